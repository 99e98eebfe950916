//! The bytes of a ring, in messages and on the disk.
//!
//! ```text
//!  | id (17) | founders | decisions (4), electors, removed ones | takeover epochs | entries | claims |
//! ```
//!
//! Every list is preceded by its length.

use weft_wire::Malformed;
use weft_wire::codec::Writer;

use crate::codec::{Field, Input, fields, unexpected, unknown, variants, write_list};
use crate::ring::{
    Claim, Entry, MAX_CLAIMS, MAX_ELECTORS, MAX_ENTRIES, MAX_EPOCHS, MAX_FOUNDERS, Ring, RingError, RingId, RingKind,
    SavedRing,
};

variants! { RingKind, "kind of ring",
    1 Seed {}
    2 Consensus {}
    3 Standalone {}
}

fields! {
    RingId { kind, bits }
    Entry { decision, version, owner, stamp, free }
    Claim { stamp, held }
}

impl Field for SavedRing {
    fn write(&self, w: &mut Writer) {
        self.id.write(w);
        write_list(&self.founders, w);
        self.decisions.write(w);
        write_list(&self.electors, w);
        write_list(&self.removed, w);
        write_list(&self.epochs, w);
        write_list(&self.entries, w);
        write_list(&self.claims, w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        let ring = Self {
            id: input.read(what)?,
            founders: input.list(MAX_FOUNDERS, "founders")?,
            decisions: input.read("number of decisions")?,
            electors: input.list(MAX_ELECTORS, "electors")?,
            removed: input.list(MAX_ELECTORS, "removed electors")?,
            epochs: input.list(MAX_EPOCHS, "takeover epochs")?,
            entries: input.list(MAX_ENTRIES, "ring entries")?,
            claims: input.list(MAX_CLAIMS, "claims")?,
        };
        match ring.epochs.iter().find(|(first, last, _)| last < first) {
            Some((_, last, _)) => Err(unexpected("end of a takeover epoch", *last)),
            None => Ok(ring),
        }
    }
}

impl Field for Ring {
    fn write(&self, w: &mut Writer) {
        SavedRing::from_ring(self).write(w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        let parts = input.read(what)?;
        Self::from_parts(input.pool, parts).map_err(malformed)
    }
}

fn malformed(error: RingError) -> Malformed {
    match error {
        RingError::Start => unknown("first token of the ring", 0),
        RingError::Outside(token) => unexpected("token or claim outside of the pool", token),
        RingError::Order(token) => unexpected("token or claim out of order", token),
        RingError::Void(token) => unexpected("token of an earlier epoch", token),
        RingError::TooMany | RingError::Founders => unknown("founders of the ring", 0),
        RingError::Electors => unknown("electors of the ring", 0),
    }
}
