//! Splits Rust source into tokens, so that the scanners can tell code from comments, literals and tests.

/// A word, a literal, a comment, `::` or one punctuation character.
#[derive(Clone)]
pub struct SourceToken {
    /// The source text, including quotes or comment markers.
    pub text: String,
    /// The line on which the token starts, counted from 1.
    pub line: usize,
}

impl SourceToken {
    /// Returns `true` for a comment or a doc comment.
    pub fn is_comment(&self) -> bool {
        self.text.starts_with("//") || self.text.starts_with("/*")
    }

    /// Returns `true` for an identifier, a keyword or a number.
    pub fn is_word(&self) -> bool {
        self.text.chars().all(is_word_character)
    }
}

/// Returns all tokens of `source`, including comments.
pub fn tokenize(source: &str) -> Vec<SourceToken> {
    let (mut rest, mut line, mut tokens) = (source, 1, Vec::new());
    while let Some(first) = rest.chars().next() {
        let (text, after) = rest.split_at(token_length(first, rest).unwrap_or(rest.len()));
        if !first.is_whitespace() {
            tokens.push(SourceToken {
                text: text.to_owned(),
                line,
            });
        }
        line += text.matches('\n').count();
        rest = after;
    }
    tokens
}

/// Returns the length in bytes of the first token, or `None` if it extends to the end of `text`.
fn token_length(first: char, text: &str) -> Option<usize> {
    match first {
        '/' if text.starts_with("//") => text.find('\n'),
        '/' if text.starts_with("/*") => Some(text.find("*/")? + 2),
        ':' if text.starts_with("::") => Some(2),
        '"' => quoted_length(text),
        // Match a character literal, such as 'a' or '\n'. Any other apostrophe starts a lifetime.
        '\'' if text.starts_with("'\\") || text.chars().nth(2) == Some('\'') => quoted_length(text),
        _ if first.is_whitespace() => text.find(|c: char| !c.is_whitespace()),
        _ if is_word_character(first) => {
            raw_string_length(text).or_else(|| text.find(|c| !is_word_character(c)))
        }
        _ => Some(first.len_utf8()),
    }
}

fn is_word_character(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn quoted_length(text: &str) -> Option<usize> {
    let (bytes, mut at) = (text.as_bytes(), 1);
    while *bytes.get(at)? != bytes[0] {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    Some(at + 1)
}

fn raw_string_length(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('b').unwrap_or(text).strip_prefix('r')?;
    let (hashes, rest) = rest.split_at(rest.find(|c| c != '#')?);
    let (_, after) = rest.strip_prefix('"')?.split_once(&format!("\"{hashes}"))?;
    Some(text.len() - after.len())
}

/// Tokenizes `source`, dropping comments and `#[cfg(test)]` items.
pub fn product_code(source: &str) -> Vec<SourceToken> {
    const TEST_ONLY: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let mut tokens = tokenize(source);
    tokens.retain(|token| !token.is_comment());
    let mut at = 0;
    while at < tokens.len() {
        if tokens[at..]
            .iter()
            .map(|token| &token.text)
            .take(TEST_ONLY.len())
            .eq(TEST_ONLY)
        {
            let end = item_end(&tokens, at);
            tokens.drain(at..end);
        } else {
            at += 1;
        }
    }
    tokens
}

/// Finds the end of the item, statement or field that begins at token index `start`. Returns the index of the next
/// token.
pub fn item_end(tokens: &[SourceToken], start: usize) -> usize {
    let (mut depth, mut is_field) = (0, true);
    for (at, token) in tokens.iter().enumerate().skip(start) {
        match token.text.as_str() {
            "fn" | "impl" | "struct" | "enum" | "trait" | "type" | "let" | "const" | "static" => {
                is_field = false
            }
            "(" | "[" | "{" => depth += 1,
            "}" if depth == 1 => return at + 1,
            ")" | "]" | "}" if depth == 0 => return at,
            ")" | "]" | "}" => depth -= 1,
            ";" if depth == 0 => return at + 1,
            "," if depth == 0 && is_field => return at + 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Returns the text of the token at index `at`, or `""` if there is none.
pub fn text_at(tokens: &[SourceToken], at: usize) -> &str {
    tokens.get(at).map_or("", |token| &token.text)
}

#[test]
fn literals_and_comments_are_single_tokens() {
    let expected = [
        "'\"'",
        r#""\"//""#,
        r##"br#"a"\"#"##,
        r"'\''",
        "::",
        "/* { */",
        "// \"",
    ];
    let texts: Vec<_> = tokenize(&expected.join(" "))
        .into_iter()
        .map(|token| token.text)
        .collect();
    assert_eq!(texts, expected);
}

#[test]
fn test_items_and_fields_are_removed() {
    let tokens = product_code("#[cfg(test)]\nfn f<'a, B>() { '}' }\nS {\n#[cfg(test)]\na: 1,\nb }");
    let code: String = tokens.into_iter().map(|token| token.text).collect();
    assert_eq!(code, "S{b}");
}
