//! Binary values, and their text in files, gossip and JSON: base64url without padding.

use data_encoding::BASE64URL_NOPAD;
use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};

/// A value with exactly one encoding.
pub trait Binary: Sized {
    /// Appends the fields.
    fn write(&self, w: &mut Writer);

    /// Reads the fields.
    ///
    /// # Errors
    /// One is cut short or unknown.
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed>;

    /// Its bytes.
    fn emit(&self) -> Vec<u8> {
        let mut w = Writer::new();
        self.write(&mut w);
        w.into_bytes()
    }

    /// Reads what [`Binary::emit`] wrote.
    ///
    /// # Errors
    /// The bytes are anything else.
    fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let value = Self::read(&mut r)?;
        r.finish("key or certificate")?;
        Ok(value)
    }
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    BASE64URL_NOPAD.encode(bytes)
}

pub(crate) fn decode(text: &str) -> Result<Vec<u8>, Malformed> {
    let what = "key or certificate";
    BASE64URL_NOPAD.decode(text.as_bytes()).map_err(|_| Malformed::NotText { what })
}

/// Implements `Display`, `FromStr` and serde for [`Binary`] types.
macro_rules! as_text {
    ($($Type:ty),+) => {$(
        impl std::fmt::Display for $Type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&$crate::text::encode(&self.emit()))
            }
        }

        impl std::str::FromStr for $Type {
            type Err = weft_wire::Malformed;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Self::parse(&$crate::text::decode(text)?)
            }
        }

        impl serde::Serialize for $Type {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $Type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
            }
        }
    )+};
}
pub(crate) use as_text;
