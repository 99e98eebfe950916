//! Splits a stream of arbitrary chunks into lines.

use bytes::{Buf, BytesMut};

use crate::error::ApiError;

/// Buffers an incomplete line.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    rest: BytesMut,
    /// Bytes already searched for a newline.
    searched: usize,
}

impl Lines {
    /// Maximum line length in bytes: larger than any object that a server stores.
    const MAX: usize = 16 << 20;

    /// Appends a chunk.
    pub(crate) fn add(&mut self, piece: &[u8]) {
        self.rest.extend_from_slice(piece);
    }

    /// The next complete line, without its newline.
    pub(crate) fn next(&mut self) -> Result<Option<BytesMut>, ApiError> {
        let new = self.rest.get(self.searched..).unwrap_or_default();
        match new.iter().position(|byte| *byte == b'\n') {
            Some(at) => {
                let line = self.rest.split_to(self.searched + at);
                self.rest.advance(1);
                self.searched = 0;
                Ok(Some(line))
            }
            None if self.rest.len() > Self::MAX => Err(ApiError::TooLong(Self::MAX >> 20)),
            None => {
                self.searched = self.rest.len();
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_whole_however_they_are_cut() {
        let text = b"one\n\ntwo three\nfo";
        for size in 1..text.len() {
            let (mut lines, mut found) = (Lines::default(), Vec::new());
            for piece in text.chunks(size) {
                lines.add(piece);
                while let Some(line) = lines.next().unwrap() {
                    found.push(line);
                }
            }
            assert_eq!(found, ["one", "", "two three"]);
        }
    }

    #[test]
    fn a_line_without_end_ends() {
        let mut lines = Lines::default();
        lines.add(&vec![b'x'; Lines::MAX]);
        assert_eq!(lines.next(), Ok(None));
        lines.add(b"x");
        assert_eq!(lines.next(), Err(ApiError::TooLong(16)));
    }
}
