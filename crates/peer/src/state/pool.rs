//! An address pool as the state file has it: packed by the allocator, or readable.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;
use weft_ipam::Saved;
use weft_wire::Malformed;
use weft_wire::hex::{hex, unhex};

use super::readable::{Misfit, Pool};

/// Ring and allocations of one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolState {
    /// What the `ipam` crate keeps; see its `Saved`.
    pub saved: Form,
}

/// The two forms of a saved pool. Both are read; the router writes the first, the only one older releases know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Form {
    /// The bytes that the `ipam` crate writes and reads itself, hex.
    Packed(String),
    /// For people.
    Readable(Box<Pool>),
}

impl<'de> Deserialize<'de> for Form {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = Form;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("what is saved of an address pool")
            }

            fn visit_str<E>(self, text: &str) -> Result<Form, E> {
                Ok(Form::Packed(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Form, A::Error> {
                let pool = Pool::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Form::Readable(Box::new(pool)))
            }
        }

        from.deserialize_any(Either)
    }
}

impl PoolState {
    /// In the form it is kept.
    pub fn new(saved: &Saved) -> Self {
        Self { saved: Form::Packed(hex(&saved.emit())) }
    }

    /// As the allocator takes it.
    ///
    /// # Errors
    /// What is kept is damaged, or of another format.
    pub fn saved(&self) -> Result<Saved, RingError> {
        let text = match &self.saved {
            Form::Packed(text) => text,
            Form::Readable(pool) => return Ok(pool.saved()?),
        };
        let bytes = unhex(text).unwrap_or_default();
        match Saved::unknown_format(&bytes) {
            Some(found) => Err(RingError::Format { found }),
            None => Ok(Saved::parse(&bytes)?),
        }
    }
}

/// Why a ring in the state file cannot be used.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum RingError {
    /// It is not what we wrote.
    #[error(
        "an address ring in the state file is damaged ({0}): put back a good copy of the file, or give this peer's \
         addresses up with `weft reset --force` (then run `weft host remove` for its old name on another peer)"
    )]
    Damaged(#[from] Malformed),
    /// It is not what people may write.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// It was written by another version of weft.
    #[error(
        "an address ring in the state file has format {found}, which this weft does not know: use the version that wrote it"
    )]
    Format {
        /// The format found.
        found: u8,
    },
}
