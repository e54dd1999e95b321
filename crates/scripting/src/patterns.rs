//! Lua 5.1 pattern matching: `string.find`, `match`, `gmatch` and `gsub`.
//!
//! This module replaces Lua's built-in functions, which have two problems. They recurse once per pattern item, with no
//! limit. They can also take exponential time and cannot be interrupted, because Lua's hook does not run in C code.
//!
//! This implementation limits the recursion depth, as Lua 5.2 does. It can also abort the script in the middle of a
//! search.

use std::cell::Cell;

use memchr::memmem;
use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::args::{LuaArgs, add};
use crate::limits::BufferLimit;
use crate::numbers::c_int;
use crate::step_counter::StepCounter;

const MAX_CAPTURES: usize = 32;
/// Maximum nesting depth of pattern items and captures, as in Lua 5.2.
const MAX_DEPTH: usize = 200;
/// Characters with a special meaning in patterns. A pattern without these characters is plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// Adds the pattern functions to `table`. The native `gsub` supports only a string as the replacement. `sandbox.lua`
/// implements the other replacement types on top of `next_match`.
pub(crate) fn install(lua: &Lua, table: &Table) -> Result<()> {
    add(lua, table, "find", |args| search(args, true))?;
    add(lua, table, "match", |args| search(args, false))?;
    add(lua, table, "gmatch", gmatch)?;
    add(lua, table, "gsub", gsub)?;
    add(lua, table, "next_match", next_match)
}

/// Implements `find` and `match`.
fn search(args: &LuaArgs<'_>, is_find: bool) -> Result<MultiValue> {
    let (text, pattern) = (args.string(1)?, args.string(2)?);
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let start = start_of(args.integer_or(3, 1)?, text.len());
    let is_plain = || matches!(args.value(4), value if !matches!(value, Value::Nil | Value::Boolean(false)));
    if is_find && (is_plain() || !until_nul(&pattern).iter().any(|byte| SPECIALS.contains(byte))) {
        let found = memmem::find(&text[start..], &pattern);
        return Ok(found.map_or_else(nothing, |at| {
            let begin = start + at;
            let bounds = [begin + 1, begin + pattern.len()];
            MultiValue::from_iter(bounds.map(|n| Value::Number(n as f64)))
        }));
    }
    let (is_anchored, items) = anchor(until_nul(&pattern));
    let mut matcher = Matcher::new(args, &text, items);
    match matcher.first(start, is_anchored)? {
        None => Ok(nothing()),
        Some(found) if is_find => {
            let bounds = [found.begin + 1, found.end].map(|n| Value::Number(n as f64));
            let captures = (0..matcher.level).map(|i| matcher.capture(i, found));
            bounds.into_iter().map(Ok).chain(captures).collect()
        }
        Some(found) => matcher.captures(found),
    }
}

/// Converts a Lua string position to a zero-based offset. Lua positions start at 1, and negative positions count from
/// the end.
fn start_of(position: i64, len: usize) -> usize {
    match usize::try_from(position) {
        Ok(position) => position.saturating_sub(1).min(len),
        Err(_) => len.saturating_sub(usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX)),
    }
}

fn nothing() -> MultiValue {
    MultiValue::from_iter([Value::Nil])
}

/// Truncates a pattern at the first NUL, because patterns are C strings.
fn until_nul(pattern: &[u8]) -> &[u8] {
    memchr::memchr(0, pattern).map_or(pattern, |end| &pattern[..end])
}

fn anchor(pattern: &[u8]) -> (bool, &[u8]) {
    pattern
        .strip_prefix(b"^")
        .map_or((false, pattern), |rest| (true, rest))
}

fn gmatch(args: &LuaArgs<'_>) -> Result<Value> {
    let (text, pattern) = (args.string(1)?, args.string(2)?);
    let next = Cell::new(0);
    let step = args.lua().create_function(move |lua, values: MultiValue| {
        let args = LuaArgs::new(lua, values);
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        if next.get() > text.len() {
            return Ok(MultiValue::new());
        }
        let mut matcher = Matcher::new(&args, &text, until_nul(&pattern));
        let Some(found) = matcher.first(next.get(), false)? else {
            return Ok(MultiValue::new());
        };
        next.set(found.end + usize::from(found.end == found.begin));
        matcher.captures(found)
    })?;
    Ok(Value::Function(step))
}

/// Returns the position at which `gsub` continues after a match, or `None` at the end of the text.
fn position_after_match(found: MatchSpan, text: &[u8], kept: &mut Vec<u8>) -> Option<usize> {
    if found.end > found.begin {
        return Some(found.end);
    }
    kept.push(*text.get(found.begin)?);
    Some(found.begin + 1)
}

/// Implements `gsub` with a string replacement. Returns the new string and the number of matches.
fn gsub(args: &LuaArgs<'_>) -> Result<(LuaString, f64)> {
    let (text, pattern) = (args.string(1)?, args.string(2)?);
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let most = match args.is_missing_or_nil(4) {
        true => usize::MAX,
        false => usize::try_from(c_int(args.number(4)?)).unwrap_or(0),
    };
    if !matches!(
        args.value(3),
        Value::String(_) | Value::Integer(_) | Value::Number(_)
    ) {
        return Err(args.error(3, "string/function/table expected"));
    }
    let replacement = args.string(3)?;
    let (is_anchored, items) = anchor(until_nul(&pattern));
    let mut matcher = Matcher::new(args, &text, items);
    let limit = BufferLimit::of(args.lua()).for_output();
    let (mut out, mut at, mut count) = (Vec::new(), Some(0), 0);
    while let Some(from) = at
        && count < most
    {
        let Some(found) = matcher.first(from, is_anchored)? else {
            break;
        };
        count += 1;
        out.extend_from_slice(&text[from..found.begin]);
        matcher.expand(&replacement.as_bytes(), found, limit, &mut out)?;
        at = position_after_match(found, &text, &mut out);
        if is_anchored {
            break;
        }
    }
    out.extend_from_slice(&text[at.unwrap_or(text.len())..]);
    Ok((args.new_string(&out)?, count as f64))
}

/// Finds the first match at or after a given position. Returns the start, end and captures of the match. Returns no
/// values if nothing matches.
fn next_match(args: &LuaArgs<'_>) -> Result<MultiValue> {
    let (text, pattern) = (args.string(1)?, args.string(2)?);
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let start = start_of(args.integer(3)?, text.len());
    let (is_anchored, items) = anchor(until_nul(&pattern));
    let mut matcher = Matcher::new(args, &text, items);
    let Some(found) = matcher.first(start, is_anchored)? else {
        return Ok(MultiValue::new());
    };
    let mut all = matcher.captures(found)?;
    all.push_front(Value::Number(found.end as f64));
    all.push_front(Value::Number((found.begin + 1) as f64));
    Ok(all)
}

/// The byte range `begin..end` of a match.
#[derive(Clone, Copy)]
struct MatchSpan {
    begin: usize,
    end: usize,
}

#[derive(Clone, Copy)]
struct Capture {
    begin: usize,
    len: Len,
}

#[derive(Clone, Copy)]
enum Len {
    /// The capture is not closed yet.
    Open,
    /// A position capture, `()`.
    Position,
    Bytes(usize),
}

/// State for matching one pattern against one string.
struct Matcher<'a> {
    args: &'a LuaArgs<'a>,
    text: &'a [u8],
    /// The pattern without its `^` anchor. It never contains a NUL byte, so the `item` method can use 0 to mean the end
    /// of the pattern.
    pattern: &'a [u8],
    captures: [Capture; MAX_CAPTURES],
    level: usize,
    depth: usize,
    pace: StepCounter<'a>,
}

/// The result of matching a pattern item: the end position, or `None` if the item does not match. This type is returned
/// very frequently, so the error is boxed to keep the type small.
type Match = std::result::Result<Option<usize>, Box<Error>>;

impl<'a> Matcher<'a> {
    fn new(args: &'a LuaArgs<'a>, text: &'a [u8], pattern: &'a [u8]) -> Self {
        let unused = Capture {
            begin: 0,
            len: Len::Open,
        };
        Self {
            args,
            text,
            pattern,
            captures: [unused; MAX_CAPTURES],
            level: 0,
            depth: 0,
            pace: StepCounter::new(args.lua()),
        }
    }

    /// Returns the first match at or after `start`. An anchored pattern must match exactly at `start`.
    fn first(&mut self, start: usize, is_anchored: bool) -> Result<Option<MatchSpan>> {
        let last = if is_anchored { start } else { self.text.len() };
        for begin in start..=last {
            self.level = 0;
            if let Some(end) = self.matches(begin, 0).map_err(|error| *error)? {
                return Ok(Some(MatchSpan { begin, end }));
            }
        }
        Ok(None)
    }

    fn fail(&self, message: &str) -> Box<Error> {
        Box::new(self.args.raise(message))
    }

    fn item(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// Matches `pattern[p..]` against the text, starting at text offset `s`.
    fn matches(&mut self, s: usize, p: usize) -> Match {
        if self.depth >= MAX_DEPTH {
            return Err(self.fail("pattern too complex"));
        }
        self.depth += 1;
        let end = self.rest(s, p);
        self.depth -= 1;
        end
    }

    fn rest(&mut self, mut s: usize, mut p: usize) -> Match {
        loop {
            self.pace.spend(1)?;
            match (self.item(p), self.item(p + 1)) {
                (0, _) => return Ok(Some(s)),
                (b'(', b')') => return self.begin_capture(s, p + 2, Len::Position),
                (b'(', _) => return self.begin_capture(s, p + 1, Len::Open),
                (b')', _) => return self.end_capture(s, p + 1),
                (b'$', 0) => return Ok((s == self.text.len()).then_some(s)),
                (b'%', b'b') => {
                    let Some(end) = self.balanced(s, p + 2)? else {
                        return Ok(None);
                    };
                    (s, p) = (end, p + 4);
                    continue;
                }
                (b'%', b'f') => {
                    let Some(next) = self.frontier(s, p + 2)? else {
                        return Ok(None);
                    };
                    p = next;
                    continue;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.repeated(s, digit)? else {
                        return Ok(None);
                    };
                    (s, p) = (end, p + 2);
                    continue;
                }
                _ => {}
            }
            let next = self.class_end(p)?;
            let is_hit = self.is_single(s, p, next);
            match self.item(next) {
                b'?' => {
                    if is_hit && let Some(end) = self.matches(s + 1, next + 1)? {
                        return Ok(Some(end));
                    }
                    p = next + 1;
                }
                b'*' => return self.most(s, p, next),
                b'+' if is_hit => return self.most(s + 1, p, next),
                b'+' => return Ok(None),
                b'-' => return self.fewest(s, p, next),
                _ if is_hit => (s, p) = (s + 1, next),
                _ => return Ok(None),
            }
        }
    }

    /// Matches as many repetitions as possible.
    fn most(&mut self, s: usize, p: usize, next: usize) -> Match {
        let mut end = s;
        while self.is_single(end, p, next) {
            end += 1;
        }
        self.pace.spend(end - s)?;
        for at in (s..=end).rev() {
            if let Some(end) = self.matches(at, next + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Matches as few repetitions as possible.
    fn fewest(&mut self, mut s: usize, p: usize, next: usize) -> Match {
        loop {
            if let Some(end) = self.matches(s, next + 1)? {
                return Ok(Some(end));
            }
            if !self.is_single(s, p, next) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn begin_capture(&mut self, s: usize, p: usize, len: Len) -> Match {
        if self.level >= MAX_CAPTURES {
            return Err(self.fail("too many captures"));
        }
        self.captures[self.level] = Capture { begin: s, len };
        self.level += 1;
        let end = self.matches(s, p)?;
        if end.is_none() {
            self.level -= 1;
        }
        Ok(end)
    }

    fn end_capture(&mut self, s: usize, p: usize) -> Match {
        let open = (0..self.level)
            .rev()
            .find(|i| matches!(self.captures[*i].len, Len::Open));
        let Some(open) = open else {
            return Err(self.fail("invalid pattern capture"));
        };
        self.captures[open].len = Len::Bytes(s - self.captures[open].begin);
        let end = self.matches(s, p)?;
        if end.is_none() {
            self.captures[open].len = Len::Open;
        }
        Ok(end)
    }

    /// Matches the pattern item `%bxy` at text offset `s`. The match runs from an opening `x` to the corresponding
    /// closing `y`.
    fn balanced(&mut self, s: usize, p: usize) -> Match {
        let (opens, closes) = (self.item(p), self.item(p + 1));
        if opens == 0 || closes == 0 {
            return Err(self.fail("unbalanced pattern"));
        }
        if self.text.get(s) != Some(&opens) {
            return Ok(None);
        }
        let mut depth = 1usize;
        for (i, byte) in self.text[s + 1..].iter().enumerate() {
            if *byte == closes {
                depth -= 1;
                if depth == 0 {
                    self.pace.spend(i)?;
                    return Ok(Some(s + i + 2));
                }
            } else if *byte == opens {
                depth += 1;
            }
        }
        self.pace.spend(self.text.len() - s)?;
        Ok(None)
    }

    /// Matches the frontier pattern `%f[set]`. It matches if the current byte is in the set and the previous byte is
    /// not. Returns the position of the next pattern item.
    fn frontier(&self, s: usize, p: usize) -> Match {
        if self.item(p) != b'[' {
            return Err(self.fail("missing '[' after '%f' in pattern"));
        }
        let next = self.class_end(p)?;
        let before = s.checked_sub(1).map_or(0, |before| self.text[before]);
        let here = self.text.get(s).copied().unwrap_or(0);
        let is_frontier = !self.in_set(before, p, next - 1) && self.in_set(here, p, next - 1);
        Ok(is_frontier.then_some(next))
    }

    /// Matches a back-reference such as `%1`.
    fn repeated(&mut self, s: usize, digit: u8) -> Match {
        let capture = usize::from(digit).checked_sub(usize::from(b'1'));
        let capture = capture.filter(|i| *i < self.level).map(|i| self.captures[i]);
        match capture {
            Some(Capture {
                begin,
                len: Len::Bytes(len),
            }) => {
                self.pace.spend(len)?;
                let is_same = self.text[s..].starts_with(&self.text[begin..begin + len]);
                Ok(is_same.then_some(s + len))
            }
            Some(Capture {
                len: Len::Position, ..
            }) => Ok(None),
            Some(Capture { len: Len::Open, .. }) | None => Err(self.fail("invalid capture index")),
        }
    }

    /// Returns the end position of the single-character pattern item that starts at `p`.
    fn class_end(&self, p: usize) -> std::result::Result<usize, Box<Error>> {
        match self.item(p) {
            b'%' if self.item(p + 1) == 0 => Err(self.fail("malformed pattern (ends with '%')")),
            b'%' => Ok(p + 2),
            b'[' => {
                let mut at = p + 1;
                if self.item(at) == b'^' {
                    at += 1;
                }
                // A `]` at the start of the set is a literal and does not close the set.
                loop {
                    match self.item(at) {
                        0 => return Err(self.fail("malformed pattern (missing ']')")),
                        b'%' if self.item(at + 1) != 0 => at += 2,
                        _ => at += 1,
                    }
                    if self.item(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Returns `true` if the byte at `s` matches the pattern item at `p..next`.
    fn is_single(&self, s: usize, p: usize, next: usize) -> bool {
        let Some(byte) = self.text.get(s).copied() else {
            return false;
        };
        match self.item(p) {
            b'.' => true,
            b'%' => in_class(byte, self.item(p + 1)),
            b'[' => self.in_set(byte, p, next - 1),
            item => item == byte,
        }
    }

    /// Returns `true` if `byte` matches a `[...]` character set. `p` and `end` are the positions of the two brackets in
    /// the pattern.
    fn in_set(&self, byte: u8, mut p: usize, end: usize) -> bool {
        let is_negated = self.item(p + 1) == b'^';
        p += 1 + usize::from(is_negated);
        while p < end {
            let (from, to) = (self.item(p), self.item(p + 2));
            let (is_hit, width) = if from == b'%' {
                (in_class(byte, self.item(p + 1)), 2)
            } else if self.item(p + 1) == b'-' && p + 2 < end {
                ((from..=to).contains(&byte), 3)
            } else {
                (from == byte, 1)
            };
            if is_hit {
                return !is_negated;
            }
            p += width;
        }
        is_negated
    }

    /// Returns the value of capture `i`. If the pattern has no captures, index 0 is the whole match.
    fn capture(&self, i: usize, found: MatchSpan) -> Result<Value> {
        let text = |begin: usize, end: usize| {
            let text = self.args.new_string(&self.text[begin..end]);
            text.map(Value::String)
        };
        if i >= self.level {
            return match i {
                0 => text(found.begin, found.end),
                _ => Err(self.args.raise("invalid capture index")),
            };
        }
        let Capture { begin, len } = self.captures[i];
        match len {
            Len::Open => Err(self.args.raise("unfinished capture")),
            Len::Position => Ok(Value::Number((begin + 1) as f64)),
            Len::Bytes(len) => text(begin, begin + len),
        }
    }

    /// Returns all captures, or the whole match if there are none.
    fn captures(&self, found: MatchSpan) -> Result<MultiValue> {
        (0..self.level.max(1)).map(|i| self.capture(i, found)).collect()
    }

    /// Expands a `gsub` replacement string and appends the result to `out`. `%0` stands for the whole match, and `%1`
    /// to `%9` for the captures. Any other byte after `%` is copied literally.
    fn expand(
        &self,
        replacement: &[u8],
        found: MatchSpan,
        limit: BufferLimit,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let mut rest = replacement;
        while let Some(at) = memchr::memchr(b'%', rest) {
            out.extend_from_slice(&rest[..at]);
            // A `%` at the very end yields a NUL byte, as in Lua's C implementation.
            match rest.get(at + 1).copied().unwrap_or(0) {
                b'0' => out.extend_from_slice(&self.text[found.begin..found.end]),
                digit @ b'1'..=b'9' => match self.capture(usize::from(digit - b'1'), found)? {
                    Value::String(text) => out.extend_from_slice(&text.as_bytes()),
                    Value::Number(place) => out.extend_from_slice(place.to_string().as_bytes()),
                    _ => {}
                },
                byte => out.push(byte),
            }
            limit.check(out.len())?;
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        out.extend_from_slice(rest);
        limit.check(out.len())
    }
}

/// Returns `true` if `byte` belongs to a character class such as `%a`, using the C locale. An upper-case letter, as in
/// `%A`, negates the class.
fn in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::install;
    use crate::lua_testing::{eval, lua};

    /// Compares this implementation with Lua's built-in functions. The built-in functions are a valid reference as long
    /// as strings and patterns are short.
    #[test]
    fn behavior_matches_lua() {
        const PIECES: [&str; 34] = [
            "a", "b", "c", "1", " ", ".", "%a", "%d", "%S", "%w", "%%", "%", "[ab]", "[^a]", "[a-c1]",
            "[%d_]", "[]a]", "[^]]", "[", "]", "(", ")", "()", "%1", "%2", "%b()", "%bab", "%f[%w]", "%f",
            "$", "^", "-", "x", "%z",
        ];
        const SUFFIXES: [&str; 5] = ["", "", "*", "+", "?"];
        let lua = lua();
        let ours = lua.create_table().unwrap();
        install(&lua, &ours).unwrap();
        lua.globals().set("ours", ours).unwrap();
        let mut rng = SmallRng::seed_from_u64(7);
        for round in 0..6000 {
            let mut pattern = String::new();
            for _ in 0..rng.random_range(0..5) {
                pattern += PIECES[rng.random_range(0..PIECES.len())];
                pattern += SUFFIXES[rng.random_range(0..SUFFIXES.len())];
            }
            let text: String = (0..rng.random_range(0..9))
                .map(|_| ['a', 'b', 'c', '1', ' ', '(', ')', '_'][rng.random_range(0..8)])
                .collect();
            let begin = rng.random_range(-4..8);
            let replacement = ["-", "<%0>", "%1", "%2", "%%", "x%"][round % 6];
            for call in [
                format!("F.find('{text}', '{pattern}', {begin})"),
                format!("F.match('{text}', '{pattern}', {begin})"),
                format!("F.gsub('{text}', '{pattern}', '{replacement}')"),
                format!("F.gsub('{text}', '{pattern}', '{replacement}', {begin})"),
                format!(
                    "(function() local t = {{}} for a, b in F.gmatch('{text}', '{pattern}') do t[#t + 1] = {{a, b}} end return t end)()"
                ),
            ] {
                let expected = eval(&lua, &call.replace("F.", "string."));
                assert_eq!(eval(&lua, &call.replace("F.", "ours.")), expected, "{call}");
            }
        }
    }
}
