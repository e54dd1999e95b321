//! Quotes configuration arguments so that `holdfast_resp::split_args` parses them back unchanged.

/// Escapes `word` and wraps it in double quotes.
pub fn quote(word: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(word.len() + 2);
    out.push(b'"');
    holdfast_resp::escape(word, &mut out);
    out.push(b'"');
    out
}

/// Returns `word`, quoted only if the configuration parser would otherwise misread it.
pub fn quote_if_needed(word: &[u8]) -> Vec<u8> {
    let bare = !word.is_empty()
        && word
            .iter()
            .all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b'#'));
    if bare { word.to_vec() } else { quote(word) }
}

#[cfg(test)]
mod tests {
    use holdfast_resp::split_args as split;

    use super::*;

    #[test]
    fn quoting_reads_back() {
        let every: Vec<u8> = (0..=255).collect();
        assert_eq!(split(&quote(&every)), Some(vec![every.clone()]));
        for word in [&b""[..], b"a", b"a b", b"#", b"'", b"\xff\0", b"\\"] {
            assert_eq!(split(&quote_if_needed(word)), Some(vec![word.to_vec()]));
        }
        assert_eq!(quote_if_needed(b"/tmp/x"), b"/tmp/x");
    }
}
