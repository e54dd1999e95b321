//! Suggests what to write in place of the syntax of other JSONPath dialects.

const LOGIC: &str = "write `&&`, `||` and `!` for and, or and not";
const MEMBERSHIP: &str =
    "to test for one of several values, write `?(@.a == 1 || @.a == 2)` or `?(@.a[*] == 1)`";
const LENGTH: &str = "to test a size, write `length(@.a) > 0`";
const EQUALITY: &str = "write `==` or `!=` to test for equality";

/// Each hint with the words or symbols that call for it if they stand at the position of the error.
const HINTS: &[(&[&str], &str)] = &[
    (&["and", "or", "not", "&", "|"], LOGIC),
    (
        &["in", "nin", "contains", "anyof", "noneof", "subsetof"],
        MEMBERSHIP,
    ),
    (&["size", "empty"], LENGTH),
    (&["="], EQUALITY),
    (
        &["/", "like"],
        "write a regular expression in quotes, as in `@.a =~ '(?i)^x'`",
    ),
    (
        &["()"],
        "a function takes the path as its argument, as in `[?length(@.a) > 0]`",
    ),
    (&["(@.length"], "write `[-1]` for the last element"),
    (&["(", "@"], "write a filter as `[?(@.a > 1)]`"),
    (
        &["true", "false", "null", "none"],
        "write `true`, `false` and `null` in lowercase",
    ),
];

/// Returns a hint for a syntax error at `offset`, if the text there is a known mistake.
pub(super) fn at(path: &[u8], offset: usize) -> Option<&'static str> {
    let (before, after) = path.split_at_checked(offset)?;
    let after = after.trim_ascii_start();
    // The parser may have consumed an unknown word.
    let word_bytes = before
        .iter()
        .rev()
        .take_while(|byte| byte.is_ascii_lowercase())
        .count();
    let (head, word) = before.split_at(offset - word_bytes);
    let is_in_name = head
        .last()
        .is_some_and(|&byte| byte == b'.' || byte == b'_' || byte.is_ascii_alphanumeric());
    let text = if word.is_empty() || is_in_name {
        after
    } else {
        &path[head.len()..]
    };
    let known = HINTS
        .iter()
        .find(|(tokens, _)| tokens.iter().any(|token| starts_with_token(text, token)));
    known.map(|(_, hint)| *hint).or_else(|| {
        (text.first().is_some_and(u8::is_ascii_alphabetic))
            .then_some("put a string or a name in quotes, as in `['a b'][?(@.c == 'd')]`")
    })
}

/// Returns `true` if `text` starts with `token` in any case, and not with a longer word.
fn starts_with_token(text: &[u8], token: &str) -> bool {
    let is_word = token.ends_with(char::is_alphabetic);
    text.split_at_checked(token.len()).is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(token.as_bytes())
            && !(is_word && rest.first().is_some_and(u8::is_ascii_alphanumeric))
    })
}
