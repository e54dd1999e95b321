//! Regular expressions in filters. `regex-lite` matches them in linear time.
//!
//! RFC 9535 prescribes I-Regexp (RFC 9485), and Redis's `=~` accepts Perl-like syntax. `regex-lite` covers both after
//! two rewrites of the pattern: `.` is changed to exclude carriage returns, and Unicode categories such as `\p{Lu}`
//! become explicit ranges.

use std::fmt::Write;

use regex_lite::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, HirKind};

use super::budget::{PathTooComplex, WorkBudget};
use super::syntax::PatternMode;

/// Size limits for the compiled pattern, in bytes, tried in ascending order. The smallest limit that the pattern fits
/// in is used to estimate the cost of matching.
const SIZE_LIMITS: [usize; 5] = [1 << 10, 1 << 12, 1 << 14, 1 << 16, 1 << 18];
/// Matching costs `compiled size / COMPILED_BYTES_PER_STEP` work steps per byte of text.
const COMPILED_BYTES_PER_STEP: usize = 512;
/// Maximum length of a pattern after translation, in bytes.
const MAX_TRANSLATED_BYTES: usize = 1 << 18;
/// Maximum number of groups. The matcher's memory grows with the number of groups times the size of the pattern.
const MAX_GROUPS: usize = 100;
const MAX_CACHED_PATTERNS: usize = 16;

/// Caches compiled patterns during one path evaluation. Patterns cannot be compiled when the path is parsed, because
/// they may come from the document.
#[derive(Default)]
pub(super) struct PatternCache(Vec<CachedPattern>);

struct CachedPattern {
    source: String,
    mode: PatternMode,
    /// `None` if the pattern is invalid.
    regex: Option<Regex>,
    steps_per_byte: usize,
}

impl PatternCache {
    /// Returns `true` if `text` matches. An invalid pattern matches nothing, as RFC 9535 requires.
    pub(super) fn is_match(
        &mut self,
        source: &str,
        mode: PatternMode,
        text: &str,
        budget: &mut WorkBudget,
    ) -> Result<bool, PathTooComplex> {
        budget.spend_on_bytes(source.len())?;
        let is_wanted = |cached: &CachedPattern| cached.mode == mode && cached.source == source;
        let position = match self.0.iter().position(is_wanted) {
            Some(position) => position,
            None => {
                self.0.truncate(MAX_CACHED_PATTERNS - 1);
                self.0.push(CachedPattern::compile(source, mode, budget)?);
                self.0.len() - 1
            }
        };
        let pattern = &self.0[position];
        budget.spend((text.len() + 1) * pattern.steps_per_byte)?;
        Ok(pattern.regex.as_ref().is_some_and(|regex| regex.is_match(text)))
    }
}

/// Fails with the reason if `source` is not a pattern that can be matched.
pub(super) fn check(source: &str, budget: &mut WorkBudget) -> Result<(), &'static str> {
    let translated = translate(source, budget).map_err(|_| "the regular expression is too complex")?;
    match is_valid(&translated) {
        true => Ok(()),
        false => Err("the regular expression is invalid or not supported"),
    }
}

impl CachedPattern {
    fn compile(source: &str, mode: PatternMode, budget: &mut WorkBudget) -> Result<Self, PathTooComplex> {
        let pattern = |regex, steps_per_byte| Self {
            source: source.to_owned(),
            mode,
            regex,
            steps_per_byte,
        };
        if source.matches('(').count() > MAX_GROUPS {
            return Err(PathTooComplex::Work);
        }
        let translated = translate(source, budget)?;
        // Validate the pattern before anchoring it, because wrapping it in a group would make `a)(b` valid.
        if !is_valid(&translated) {
            return Ok(pattern(None, 0));
        }
        let anchored = match mode {
            PatternMode::Match => format!(r"\A(?:{translated})\z"),
            PatternMode::Search => translated,
        };
        for limit in SIZE_LIMITS {
            budget.spend(anchored.len() + limit / 8)?;
            if let Ok(regex) = RegexBuilder::new(&anchored).size_limit(limit).build() {
                return Ok(pattern(Some(regex), limit / COMPILED_BYTES_PER_STEP));
            }
        }
        Err(PathTooComplex::Work)
    }
}

/// Parses a translated pattern without compiling it.
fn is_valid(translated: &str) -> bool {
    // Check the message, because `regex-lite` has no error kinds.
    let error = RegexBuilder::new(translated).size_limit(0).build().err();
    error.is_none_or(|error| error.to_string().contains("size limit"))
}

fn translate(source: &str, budget: &mut WorkBudget) -> Result<String, PathTooComplex> {
    let (mut out, mut rest, mut is_in_class) = (String::new(), source, false);
    while !rest.is_empty() {
        let (token, tail) = rest.split_at(token_len(rest));
        let start = out.len();
        match (token, category_ranges(token)) {
            (_, Some(ranges)) if is_in_class => out.push_str(&ranges),
            (_, Some(ranges)) => out.extend(["[", &ranges, "]"]),
            (".", None) if !is_in_class => out.push_str(r"[^\n\r]"),
            (_, None) => out.push_str(token),
        }
        is_in_class = token == "[" || (is_in_class && token != "]");
        rest = tail;
        budget.spend(out.len() - start)?;
        if out.len() > MAX_TRANSLATED_BYTES {
            return Err(PathTooComplex::Work);
        }
    }
    Ok(out)
}

/// Returns the length in bytes of the first character or escape sequence.
fn token_len(pattern: &str) -> usize {
    if is_category(pattern) {
        return pattern.find('}').map_or(pattern.len(), |end| end + 1);
    }
    let characters = if pattern.starts_with('\\') { 2 } else { 1 };
    pattern.chars().take(characters).map(char::len_utf8).sum()
}

fn is_category(pattern: &str) -> bool {
    pattern.starts_with(r"\p{") || pattern.starts_with(r"\P{")
}

/// If `token` is a Unicode category such as `\p{Lu}`, returns its character ranges, for use inside `[...]`.
fn category_ranges(token: &str) -> Option<String> {
    let parsed = is_category(token).then(|| regex_syntax::parse(token).ok())??;
    let ranges: Vec<(char, char)> = match parsed.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            class.iter().map(|range| (range.start(), range.end())).collect()
        }
        HirKind::Literal(literal) => str::from_utf8(&literal.0)
            .ok()?
            .chars()
            .map(|only| (only, only))
            .collect(),
        _ => return None,
    };
    let mut out = String::new();
    for (start, end) in ranges {
        write!(out, r"\x{{{:x}}}-\x{{{:x}}}", u32::from(start), u32::from(end)).ok()?;
    }
    Some(out)
}
