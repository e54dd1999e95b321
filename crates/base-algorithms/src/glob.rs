//! Glob patterns for KEYS, SCAN MATCH, PSUBSCRIBE and CONFIG GET. Matching works on raw bytes, with no special handling
//! of text encodings, file paths or braces.
//!
//! - `?` matches any one byte.
//! - `*` matches zero or more bytes.
//! - `[abc]` and `[a-c]` match one byte in the set, and `[^a]` matches one byte not in the set. The bounds of a
//!   reversed range are swapped.
//! - `\x` matches the literal byte `x`, even inside a set.
//! - Any other byte is matched literally.
//!
//! An unclosed set extends to the end of the pattern. Two Redis quirks are preserved. Empty text matches only the empty
//! pattern, and not `*`. A range may end with any byte, including `]`.
//!
//! On a mismatch, the matcher backtracks only to the last `*`, because backtracking to an earlier one cannot find any
//! additional match. The time is linear, with one exception: a long part between two `*` that has a `?` or a set, or that
//! ignores case, can take O(part length * text length).
//!
//! Source: the KEYS command page, and the replies of Redis 7.0.15 to random patterns.

/// After an attempt that failed this many bytes into the pattern, the matcher searches for the next start, instead of
/// trying each position.
const LONG_ATTEMPT_BYTES: usize = 32;

/// Returns `true` if all of `text` matches `pattern`. With `nocase`, ASCII letters match case-insensitively, except for
/// escaped letters inside a set.
pub fn matches(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
    matches_within(pattern, text, nocase, |_| true)
}

/// Works like [`matches()`], but limits the work. Calls `spend` with the number of pattern bytes that each step has read,
/// and gives up with `false` as soon as `spend` returns `false`.
#[inline]
pub fn matches_within(
    pattern: &[u8],
    text: &[u8],
    nocase: bool,
    mut spend: impl FnMut(usize) -> bool,
) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    let mut pattern = pattern;
    let mut rest = text;
    // Where to resume after a mismatch. The first slice is the pattern after the most recent `*`. The second is the
    // text that the first slice was last tried against.
    let mut retry: Option<(&[u8], &[u8])> = None;
    // True if `skip_ahead` has been called since the most recent `*`.
    let mut has_skipped = false;
    loop {
        let matched = match (pattern.split_first(), rest.split_first()) {
            (None, None) => return true,
            (Some((b'*', after)), _) => {
                if after.is_empty() {
                    return true;
                }
                if !spend(1) {
                    return false;
                }
                retry = Some((after, rest));
                has_skipped = false;
                pattern = after;
                continue;
            }
            (Some(_), Some((&byte, next))) => {
                let (matched, after) = match_one(pattern, byte, nocase);
                if !spend(pattern.len() - after.len()) {
                    return false;
                }
                (pattern, rest) = (after, next);
                matched
            }
            // The text ended before the pattern. Backtracking cannot help, because it would leave even less text.
            (Some(_), None) => return false,
            (None, Some(_)) => false,
        };
        if matched {
            continue;
        }
        let Some((after, from)) = retry else { return false };
        let from = if after.len() - pattern.len() >= LONG_ATTEMPT_BYTES && !has_skipped {
            has_skipped = true;
            skip_ahead(after, &from[1..], nocase, &mut spend)
        } else {
            next_start(after, &from[1..], nocase)
        };
        let Some(from) = from else { return false };
        retry = Some((after, from));
        pattern = after;
        rest = from;
    }
}

/// Returns `true` if `pattern` contains a glob metacharacter, which means that it cannot be treated as a literal
/// string.
pub fn is_pattern(pattern: &[u8]) -> bool {
    pattern
        .iter()
        .any(|byte| matches!(byte, b'*' | b'?' | b'[' | b'\\'))
}

/// Skips to the first position in `text` where the remaining pattern, `after`, could match. Returns the text from that
/// position, or `None` if there is no such position.
fn next_start<'t>(after: &[u8], text: &'t [u8], nocase: bool) -> Option<&'t [u8]> {
    let first = *after.first()?;
    if nocase || matches!(first, b'*' | b'?' | b'[' | b'\\') {
        return (!text.is_empty()).then_some(text);
    }
    memchr::memchr(first, text).map(|at| &text[at..])
}

/// Works like [`next_start`], but considers the whole part of `after` that precedes its first `*`. Takes linear time.
#[cold]
fn skip_ahead<'t>(
    after: &[u8],
    text: &'t [u8],
    nocase: bool,
    spend: &mut dyn FnMut(usize) -> bool,
) -> Option<&'t [u8]> {
    // Each item of the part matches exactly one byte. `literal` holds these bytes, unless an item matches several.
    let (mut rest, mut items, mut literal) = (after, 0, (!nocase).then(Vec::new));
    while rest.first().is_some_and(|first| *first != b'*') {
        let (_, next) = match_one(rest, 0, false);
        match (&rest[..rest.len() - next.len()], &mut literal) {
            ([b'?' | b'[', ..], _) => literal = None,
            ([.., byte], Some(literal)) => literal.push(*byte),
            _ => {}
        }
        (rest, items) = (next, items + 1);
    }
    if !spend(after.len() - rest.len()) {
        return None;
    }
    let start = match literal {
        // The last part must match the end of the text.
        _ if rest.is_empty() => text.len().checked_sub(items)?,
        Some(literal) => memchr::memmem::find(text, &literal)?,
        None => 0,
    };
    Some(&text[start..]).filter(|text| !text.is_empty())
}

/// Matches `byte` against the first item of `pattern`, which is not empty and does not start with `*`.
/// Returns whether the byte matches, and the pattern after that item.
fn match_one(pattern: &[u8], byte: u8, nocase: bool) -> (bool, &[u8]) {
    match pattern {
        [b'?', after @ ..] => (true, after),
        [b'[', set @ ..] => match_set(set, byte, nocase),
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (same(*literal, byte, nocase), after),
        [] => (false, pattern),
    }
}

/// Matches `byte` against a character class. `set` starts just after the `[`. Returns whether the byte matches, and
/// the pattern after the class.
fn match_set(set: &[u8], byte: u8, nocase: bool) -> (bool, &[u8]) {
    let (negated, mut set) = match set {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut found = false;
    loop {
        match set {
            [] => break,
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                set = rest;
            }
            [b']', rest @ ..] => {
                set = rest;
                break;
            }
            [a, b'-', b, rest @ ..] => {
                found |= in_range(*a.min(b), *a.max(b), byte, nocase);
                set = rest;
            }
            [literal, rest @ ..] => {
                found |= same(*literal, byte, nocase);
                set = rest;
            }
        }
    }
    (found != negated, set)
}

fn same(a: u8, b: u8, nocase: bool) -> bool {
    if nocase {
        a.eq_ignore_ascii_case(&b)
    } else {
        a == b
    }
}

/// Returns `true` if `byte` is in the range. As in Redis, the bounds are sorted first and lowercased afterwards. A
/// case-insensitive `[Z-a]` therefore becomes the empty range `z-a` and matches nothing.
fn in_range(low: u8, high: u8, byte: u8, nocase: bool) -> bool {
    if nocase {
        (low.to_ascii_lowercase()..=high.to_ascii_lowercase()).contains(&byte.to_ascii_lowercase())
    } else {
        (low..=high).contains(&byte)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Matches by trying every length for every `*`. This is the reference implementation for the tests.
    fn naive(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', after @ ..], _) => (0..=text.len()).any(|n| naive(after, &text[n..], nocase)),
            (_, []) => false,
            (_, [byte, rest @ ..]) => {
                let (matched, after) = match_one(pattern, *byte, nocase);
                matched && naive(after, rest, nocase)
            }
        }
    }

    fn m(pattern: &str, text: &str) -> bool {
        matches(pattern.as_bytes(), text.as_bytes(), false)
    }

    #[test]
    fn doc_examples() {
        assert!(m("h?llo", "hallo") && m("h?llo", "hxllo") && !m("h?llo", "hllo"));
        assert!(m("h*llo", "hllo") && m("h*llo", "heeeello") && !m("h*llo", "hell"));
        assert!(m("h[ae]llo", "hallo") && m("h[ae]llo", "hello") && !m("h[ae]llo", "hillo"));
        assert!(m("h[^e]llo", "hbllo") && !m("h[^e]llo", "hello"));
        assert!(m("h[a-b]llo", "hbllo") && m("h[b-a]llo", "hallo") && !m("h[a-b]llo", "hcllo"));
        assert!(m("h\\*llo", "h*llo") && !m("h\\*llo", "hello"));
    }

    #[test]
    fn corners() {
        assert!(m("", "") && !m("*", "") && !m("**", "") && !m("", "a"));
        assert!(m("a*", "a") && m("a**", "a") && m("*a*", "a") && !m("a*?", "a"));
        assert!(m("[abc", "b") && m("[^", "x") && !m("[", "x") && m("[a-", "-"));
        assert!(m("[A-]", "Z") && m("[\\]]", "]") && m("[\\", "\\") && m("a\\", "a\\"));
        assert!(m("*b*d", "abcbdd") && !m("*b*d", "abcbc"));
    }

    #[test]
    fn case_insensitive_matching() {
        assert!(matches(b"MaxMemory*", b"maxmemory-policy", true));
        assert!(matches(b"[A-C]x", b"bX", true) && !matches(b"[Z-a]", b"z", true));
        assert!(!matches(b"[\\A]", b"a", true) && matches(b"\\A", b"a", true));
    }

    #[test]
    fn many_stars_stay_cheap() {
        let pattern = "a*".repeat(5000) + "b";
        let text = "a".repeat(20_000);
        assert!(!m(&pattern, &text));
    }

    #[test]
    fn long_parts_take_linear_work() {
        let (run, text) = ("a".repeat(50_000), "a".repeat(100_000));
        for pattern in [
            format!("*{run}b"),
            format!("*{run}b*"),
            format!("*{}b*", "\\a".repeat(50_000)),
            format!("*{}b", "a?[a-c]".repeat(10_000)),
        ] {
            for (text, expected) in [(text.clone(), false), (text.clone() + "b", true)] {
                let mut work = 0;
                let spend = |bytes| {
                    work += bytes;
                    work < 4 * (pattern.len() + text.len())
                };
                let found = matches_within(pattern.as_bytes(), text.as_bytes(), false, spend);
                assert!(
                    found == expected && work < 4 * (pattern.len() + text.len()),
                    "{work}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn equals_the_naive_matcher_after_long_attempts(
            pattern in r"(\*(a{32,34}|(\\a){16,17})(b|B|\?|\[ab\]|\\\*){0,2}){1,2}\*?",
            text in r"(a{30,40}[b\*]{0,2}){1,4}",
            nocase: bool,
        ) {
            prop_assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), nocase),
                naive(pattern.as_bytes(), text.as_bytes(), nocase)
            );
        }

        #[test]
        fn equals_the_naive_matcher(
            pattern in r"[abA\*\?\[\]\^\\-]{0,12}",
            text in r"[abA\]\\\-]{1,12}",
            nocase: bool,
        ) {
            prop_assert_eq!(
                matches(pattern.as_bytes(), text.as_bytes(), nocase),
                naive(pattern.as_bytes(), text.as_bytes(), nocase)
            );
        }
    }
}
