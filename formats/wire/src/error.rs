//! The parse error: what was being read and what was wrong with it.
//!
//! A single closed enum, because callers do the same with each case: count it, drop the bytes and,
//! on a control connection, report it to the other side.

use thiserror::Error;

/// Bytes that do not match their format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Malformed {
    /// The bytes end before `what` does.
    #[error("{what} is cut short")]
    Truncated {
        /// The field or structure being read.
        what: &'static str,
    },
    /// A field holds a value its format does not know.
    #[error("{what} has the unknown value {value}")]
    Unknown {
        /// The field being read.
        what: &'static str,
        /// The unknown value in the field.
        value: u64,
    },
    /// A length or count is above the bound its format sets.
    #[error("{what} is {value} long, more than the {limit} allowed")]
    TooLong {
        /// The field being read.
        what: &'static str,
        /// The length or count in the input.
        value: usize,
        /// The greatest length or count that the format allows.
        limit: usize,
    },
    /// Text that is not UTF-8.
    #[error("{what} is not UTF-8")]
    NotText {
        /// The field being read.
        what: &'static str,
    },
    /// Text that is UTF-8, but not what its field may hold.
    #[error("{what} is invalid")]
    Invalid {
        /// The field being read.
        what: &'static str,
    },
    /// Trailing bytes follow a complete structure.
    #[error("{what} has {extra} bytes too many")]
    Trailing {
        /// The structure that was complete.
        what: &'static str,
        /// The number of bytes after the structure.
        extra: usize,
    },
}

impl Malformed {
    /// Creates a [`Self::Unknown`] error for a field and its value.
    pub fn unknown(what: &'static str, value: impl Into<u64>) -> Self {
        let value = value.into();
        Self::Unknown { what, value }
    }

    /// Checks a length or count against the bound that its format sets.
    ///
    /// # Errors
    /// Returns [`Self::TooLong`] if `value` exceeds `limit`.
    pub fn check_len(what: &'static str, value: usize, limit: usize) -> Result<(), Self> {
        if value > limit {
            return Err(Self::TooLong { what, value, limit });
        }
        Ok(())
    }
}
