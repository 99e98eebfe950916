//! The values of a handover, in which a router passes its work on to its successor as JSON.
//!
//! Each release reads what the one before it hands over. So a field is never renamed, and a new one has a default.

use std::fmt;
use std::time::{Duration, Instant};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::hex::{hex, unhex};

/// Bytes, written in hex. They may be secret, so they are never printed, and wiped when they are dropped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bytes(pub Zeroizing<Vec<u8>>);

impl Bytes {
    /// Returns the bytes as a 32-byte key, or `None` if they have another length.
    pub fn key(&self) -> Option<[u8; 32]> {
        self.0.as_slice().try_into().ok()
    }
}

impl<T: Into<Vec<u8>>> From<T> for Bytes {
    fn from(bytes: T) -> Self {
        Self(Zeroizing::new(bytes.into()))
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&Zeroizing::new(hex(&self.0)))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = unhex(&Zeroizing::new(String::deserialize(from)?));
        bytes.map(Self::from).ok_or_else(|| Error::custom("not hex"))
    }
}

/// A point in time, as microseconds after the handover; negative before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment(i64);

impl Moment {
    /// Converts the instant `at` to a time relative to a handover that happens `now`.
    pub fn of(at: Instant, now: Instant) -> Self {
        Self(micros(at.saturating_duration_since(now)) - micros(now.saturating_duration_since(at)))
    }

    /// Converts the moment to an instant on the clock of the successor, which takes over `now`.
    pub fn at(self, now: Instant) -> Instant {
        let distance = Duration::from_micros(self.0.unsigned_abs());
        let instant = if self.0 >= 0 { now.checked_add(distance) } else { now.checked_sub(distance) };
        instant.unwrap_or(now)
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
