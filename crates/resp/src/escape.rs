//! Escapes binary strings for MONITOR, configuration files and printed replies.

/// Appends `bytes` to `out` as printable ASCII, using C escapes such as `\n`. If the result is enclosed in double
/// quotes, [`crate::split_args`] turns it back into `bytes`.
pub fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            7 => out.extend_from_slice(b"\\a"),
            8 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => {
                let mut digits = [0; 2];
                hex::encode_to_slice([byte], &mut digits).expect("a byte has two hex digits");
                out.extend_from_slice(b"\\x");
                out.extend_from_slice(&digits);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_escaped() {
        let mut out = Vec::new();
        escape(b"a\x00\xff\n\r\"q'\t\x07\x08\\ ~\x7f", &mut out);
        assert_eq!(out, br#"a\x00\xff\n\r\"q'\t\a\b\\ ~\x7f"#);
    }
}
