//! Serde support through a type's human-readable text form.

/// Serialises these types as they are displayed, and parses that text back: in JSON a peer's name is a string, and can
/// be a key. For crates that depend on serde.
#[macro_export]
macro_rules! serde_as_text {
    ($($Type:ty),+) => {$(
        impl ::serde::Serialize for $Type {
            fn serialize<S: ::serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> ::serde::Deserialize<'de> for $Type {
            fn deserialize<D: ::serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = <String as ::serde::Deserialize>::deserialize(from)?;
                text.parse().map_err(::serde::de::Error::custom)
            }
        }
    )+};
}

serde_as_text!(crate::Addr, crate::Subnet);
serde_as_text!(crate::MacAddr, crate::NetworkKey, crate::PeerName);
