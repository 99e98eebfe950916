//! Binary values, and their text in files, gossip and JSON: base64url without padding.

use data_encoding::BASE64URL_NOPAD;
use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};

/// A value with exactly one encoding.
pub trait Binary: Sized {
    /// Appends the value's encoding to a writer.
    fn write(&self, writer: &mut Writer);

    /// Reads one value from a reader.
    ///
    /// # Errors
    /// A field is truncated or has an unknown value.
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;

    /// Encodes the value as bytes.
    fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        self.write(&mut writer);
        writer.into_bytes()
    }

    /// Parses a value from the bytes that [`Binary::emit`] produces.
    ///
    /// # Errors
    /// The bytes are not exactly one valid encoding.
    fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let value = Self::read(&mut reader)?;
        reader.finish("key or certificate")?;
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
