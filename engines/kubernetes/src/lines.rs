//! Splits a stream of arbitrary chunks into lines.

use bytes::{Buf, BytesMut};

use crate::error::ApiError;

/// A splitter of a byte stream into lines, which buffers the incomplete last line.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    rest: BytesMut,
    /// The number of bytes of `rest` that have been searched for a newline.
    searched: usize,
}

impl Lines {
    /// Maximum line length in bytes: larger than any object that a server stores.
    const MAX_LINE_LENGTH: usize = 16 << 20;

    /// Appends a chunk of the stream.
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        self.rest.extend_from_slice(chunk);
    }

    /// Removes and returns the next complete line, without its newline.
    pub(crate) fn next(&mut self) -> Result<Option<BytesMut>, ApiError> {
        let new = self.rest.get(self.searched..).unwrap_or_default();
        match new.iter().position(|byte| *byte == b'\n') {
            Some(at) => {
                let line = self.rest.split_to(self.searched + at);
                self.rest.advance(1);
                self.searched = 0;
                Ok(Some(line))
            }
            None if self.rest.len() > Self::MAX_LINE_LENGTH => Err(ApiError::TooLong(Self::MAX_LINE_LENGTH >> 20)),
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
    fn lines_are_reassembled_from_chunks_of_any_size() {
        let text = b"one\n\ntwo three\nfo";
        for size in 1..text.len() {
            let mut lines = Lines::default();
            let mut found = Vec::new();
            for chunk in text.chunks(size) {
                lines.add(chunk);
                while let Some(line) = lines.next().unwrap() {
                    found.push(line);
                }
            }
            assert_eq!(found, ["one", "", "two three"]);
        }
    }

    #[test]
    fn a_line_longer_than_the_limit_is_an_error() {
        let mut lines = Lines::default();
        lines.add(&vec![b'x'; Lines::MAX_LINE_LENGTH]);
        assert_eq!(lines.next(), Ok(None));
        lines.add(b"x");
        assert_eq!(lines.next(), Err(ApiError::TooLong(16)));
    }
}
