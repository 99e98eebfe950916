//! An address pool as the state file has it: packed by the allocator, or readable.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;
use weft_ipam::SavedPool;
use weft_wire::Malformed;
use weft_wire::hex::{hex, unhex};

use super::readable::{Pool, ReadablePoolError};

/// Ring and allocations of one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolState {
    /// The allocator's [`SavedPool`] state of the pool, in either form.
    pub saved: PoolForm,
}

/// The two forms of a saved pool. Both are read; the router writes the first, as release 0.5.0 does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum PoolForm {
    /// The bytes that the `ipam` crate writes and reads itself, in hex.
    Packed(String),
    /// The form that people read and edit with `weft debug state`.
    Readable(Box<Pool>),
}

impl<'de> Deserialize<'de> for PoolForm {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct FormVisitor;

        impl<'de> Visitor<'de> for FormVisitor {
            type Value = PoolForm;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("what is saved of an address pool")
            }

            fn visit_str<E>(self, text: &str) -> Result<PoolForm, E> {
                Ok(PoolForm::Packed(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PoolForm, A::Error> {
                let pool = Pool::deserialize(MapAccessDeserializer::new(map))?;
                Ok(PoolForm::Readable(Box::new(pool)))
            }
        }

        from.deserialize_any(FormVisitor)
    }
}

impl PoolState {
    /// Packs a pool into the form in which the router writes it.
    pub fn new(saved: &SavedPool) -> Self {
        Self { saved: PoolForm::Packed(hex(&saved.emit())) }
    }

    /// Decodes the pool for the allocator.
    ///
    /// # Errors
    /// Fails if the saved pool is damaged, or has an unknown format.
    pub fn saved(&self) -> Result<SavedPool, RingError> {
        let text = match &self.saved {
            PoolForm::Packed(text) => text,
            PoolForm::Readable(pool) => return Ok(pool.saved()?),
        };
        let bytes = unhex(text).ok_or(Malformed::Invalid { what: "its hexadecimal text" })?;
        match SavedPool::unknown_format(&bytes) {
            Some(found) => Err(RingError::Format { found }),
            None => Ok(SavedPool::parse(&bytes)?),
        }
    }
}

/// An error that makes a ring in the state file unusable.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum RingError {
    /// The packed form of the pool is damaged.
    #[error(
        "an address ring in the state file is damaged ({0}): put back a good copy of the file, or give this peer's \
         addresses up with `weft reset --force` (then run `weft host remove` for its old name on another peer)"
    )]
    Damaged(#[from] Malformed),
    /// The readable form of the pool is invalid.
    #[error(transparent)]
    Invalid(#[from] ReadablePoolError),
    /// The ring was written in a format that this release does not know.
    #[error(
        "an address ring in the state file has format {found}, which this weft does not know: use the version that wrote it"
    )]
    Format {
        /// The format number that the ring has.
        found: u8,
    },
}
