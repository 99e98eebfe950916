//! A network key's signed statement that another key replaces it.
//!
//! ```text
//!  succession   old key (32) | new key (32) | signature by the old key (64)
//! ```
//!
//! A succession needs no other proof, so any host can pass it on to one that was down during the rotation.

use std::collections::BTreeSet;

use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};

use crate::key::{Digest, Hasher, PublicKey, Purpose, Signature, SigningKey, Verify};
use crate::text::{Binary, as_text};

/// One rotation of the network key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Succession {
    old: PublicKey,
    new: PublicKey,
    signature: Signature,
}

impl Succession {
    /// The most successions that a host keeps and passes on.
    pub const MAX: usize = 32;

    /// Creates a succession from `old` to `new`, signed by the old key.
    pub fn new(old: &SigningKey, new: PublicKey) -> Self {
        Self { old: old.public(), new, signature: old.sign(&digest(new)) }
    }

    /// Returns the key that replaces all `trusted` ones, if one of them has signed this succession.
    pub fn successor_of(&self, trusted: &BTreeSet<PublicKey>, verify: Verify) -> Option<PublicKey> {
        let is_signed = trusted.contains(&self.old) && verify(&self.old, &digest(self.new), &self.signature);
        if is_signed { Some(self.new) } else { None }
    }
}

fn digest(new: PublicKey) -> Digest {
    Hasher::new(Purpose::Succession).bytes(new.0).finish()
}

impl Binary for Succession {
    fn write(&self, writer: &mut Writer) {
        self.old.write(writer);
        self.new.write(writer);
        self.signature.write(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { old: PublicKey::read(reader)?, new: PublicKey::read(reader)?, signature: Signature::read(reader)? })
    }
}

as_text!(Succession);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify;

    #[test]
    fn only_a_trusted_key_names_a_successor() {
        let [trusted, new, untrusted] = [1, 2, 3].map(|n| SigningKey::derive(&[n; 32]));
        let keys = [trusted.public()].into();
        let succession = Succession::new(&trusted, new.public());
        assert_eq!(succession.to_string().parse(), Ok(succession));
        assert_eq!(succession.successor_of(&keys, verify), Some(new.public()));
        assert_eq!(Succession::new(&untrusted, new.public()).successor_of(&keys, verify), None);
        assert_eq!(Succession { new: untrusted.public(), ..succession }.successor_of(&keys, verify), None);
    }
}
