//! Reads the lines that a primary sends before the snapshot and the command stream.

/// Maximum length of a line from the primary, in bytes. Redis replicas also accept 1024.
pub const MAX_LINE_BYTES: usize = 1024;

/// Error for an overlong line, which a real primary would never send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a line of more than {MAX_LINE_BYTES} bytes")]
pub struct TooLong;

/// A buffer that assembles a line from several partial reads. It never consumes input beyond the end of the line.
#[derive(Debug, Default)]
pub struct LineBuffer {
    begun: Vec<u8>,
}

impl LineBuffer {
    /// Takes the next line from `input`, without its terminator. If the line is incomplete, buffers all of `input` and
    /// returns `None`.
    ///
    /// # Errors
    /// See [`TooLong`].
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<Vec<u8>>, TooLong> {
        let end = input.iter().position(|&b| b == b'\n');
        let (piece, rest) = input.split_at(end.unwrap_or(input.len()));
        if self.begun.len() + piece.len() > MAX_LINE_BYTES {
            return Err(TooLong);
        }
        self.begun.extend_from_slice(piece);
        *input = rest;
        if end.is_none() {
            return Ok(None);
        }
        *input = &rest[1..];
        let mut line = std::mem::take(&mut self.begun);
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        Ok(Some(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reassembles_lines_and_keeps_the_remainder() {
        let all = b"+OK\r\n\n+CONTINUE\nstream".as_slice();
        for step in 1..all.len() {
            let (mut lines, mut seen) = (LineBuffer::default(), Vec::new());
            for mut piece in all[..all.len() - 6].chunks(step) {
                while let Some(line) = lines.next(&mut piece).unwrap() {
                    seen.push(line);
                }
                assert!(piece.is_empty());
            }
            assert_eq!(seen, [&b"+OK"[..], b"", b"+CONTINUE"], "{step}");
        }
        let mut input = all;
        let mut lines = LineBuffer::default();
        for _ in 0..3 {
            lines.next(&mut input).unwrap().unwrap();
        }
        assert_eq!(input, b"stream");
    }

    #[test]
    fn unterminated_line_is_rejected() {
        let mut lines = LineBuffer::default();
        for _ in 0..MAX_LINE_BYTES / 16 {
            assert_eq!(lines.next(&mut [b'x'; 16].as_slice()), Ok(None));
        }
        assert_eq!(lines.next(&mut b"x".as_slice()), Err(TooLong));
        assert_eq!(
            LineBuffer::default().next(&mut [b'x'; 2000].as_slice()),
            Err(TooLong)
        );
    }
}
