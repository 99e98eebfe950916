//! The ring: which peer owns which part of the pool. It is a map from tokens to entries, and a CRDT.
//!
//! A *token* is the first address of a range, which reaches up to the next token or to the end of the pool.
//! Only the owner of a range changes its entry: it splits the range and grants parts of it, each time with a
//! higher version. So of two different entries for one token, the later one is larger in the order (decision,
//! version, owner), and wins. Only the takeover of a peer that was alive can leave two entries of which neither
//! is the later one; then the larger one wins too.
//!
//! A *claim* says that a container of the claimant holds an address whose owner is out of reach. Only the
//! claimant changes it. Of several claimants within reach of each other, the one with the smallest name keeps
//! the address until the owner can be asked.
//!
//! A takeover writes entries with the number of its decision, which outranks all versions. The ranges that it
//! takes begin a new *epoch*: entries of earlier decisions inside them are void.
//!
//! How much of a range is *free* is a hint for peers that look for space. Only the owner writes it, and a stamp
//! decides which value is the latest. It is not part of the digest.
//!
//! Invariants: there is a token at the start of the pool and none outside of it, so every address has exactly
//! one owner. No entry is older than the epoch of its range. `merge` is total, commutative, associative and
//! idempotent.

mod electorate;
mod epochs;
mod saved;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_wire::PeerName;

use crate::addr::{Addr, Position, Span, Subnet};
use crate::digest::{Digest, Fnv, ParseDigestError};

pub(crate) use electorate::{Electorate, MAX_ELECTORS, blocking, majority};
pub(crate) use epochs::{MAX_EPOCHS, TakeoverEpochs};
pub use saved::SavedRing;

/// The most entries of a ring. Each takes up to 38 bytes, so that the whole ring fits a control message
/// ([`weft_wire::control::MAX_CONTROL`]).
pub const MAX_ENTRIES: usize = 18_000;
/// The most claims of a ring, withdrawn ones included. Each takes up to 27 bytes.
pub const MAX_CLAIMS: usize = 8_192;
/// The most founders of a ring.
pub const MAX_FOUNDERS: usize = 4_096;
/// From this many entries on, peers stop splitting ranges. The rest is room for splits made elsewhere at the
/// same time.
const MAX_ENTRIES_TO_SPLIT: usize = MAX_ENTRIES / 2;
/// From this many claims on, peers add none, for the same reason.
const MAX_CLAIMS_TO_ADD: usize = MAX_CLAIMS / 2;
/// An operator's takeover skips this many versions, so that it outranks the last changes of the dead peer,
/// which we may not have seen.
const TAKEOVER_STEP: u32 = 100;

weft_wire::labelled! {
    /// How a ring was made. Of two rings that meet, the one of the smaller kind survives.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum RingKind {
        /// From a list of names given to every peer.
        Seed = "seed",
        /// By consensus.
        Consensus = "consensus",
        /// By a peer that was alone.
        Standalone = "lone",
    }
}

/// The id of a ring. Rings with different ids were made independently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RingId {
    /// How it was made.
    pub kind: RingKind,
    /// Random, or for a seeded ring a hash of the names.
    pub bits: u128,
}

impl fmt::Display for RingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, Digest(self.bits))
    }
}

impl FromStr for RingId {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, bits) = text.split_once(':').unwrap_or_default();
        let kind =
            RingKind::ALL.into_iter().find(|k| k.label() == kind).ok_or_else(|| ParseDigestError(text.to_owned()))?;
        let Digest(bits) = bits.parse()?;
        Ok(Self { kind, bits })
    }
}

/// The entry of one range. Ordered as entries are merged: the larger one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The last decision that took the range over; 0 if none did.
    pub decision: u32,
    /// Grows with every change of owner.
    pub version: u32,
    /// Who owns the range.
    pub owner: PeerName,
    /// Grows with every change of `free`.
    pub stamp: u32,
    /// How many addresses of the range the owner last said were free; only a hint.
    pub free: u32,
}

/// Why a range was not granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum GrantError {
    /// Part of it belongs to another peer.
    #[error("the range is not all ours")]
    NotOwned,
    /// The ring has too many entries, or no higher version is left.
    #[error("the ring has too many entries")]
    Full,
}

/// Why parts do not make a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RingError {
    /// There is no entry for the start of the pool.
    #[error("the ring does not start where its pool starts")]
    Start,
    /// A token or claim lies outside of the pool.
    #[error("token or claim {0} is outside of the pool")]
    Outside(Addr),
    /// Tokens or claims are out of order or repeated.
    #[error("token or claim {0} is out of order")]
    Order(Addr),
    /// More entries, founders or claims than are allowed.
    #[error("the ring has too many entries, founders or claims")]
    TooMany,
    /// No founders, or out of order or repeated.
    #[error("the ring's founders are missing or out of order")]
    Founders,
    /// The electors are missing or too many, or the epochs are out of order.
    #[error("the ring's electors or epochs are invalid")]
    Electors,
    /// An entry is older than the epoch of its range.
    #[error("token {0} is void")]
    Void(Addr),
}

/// The ring of one pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ring {
    pool: Subnet,
    id: RingId,
    founders: Vec<PeerName>,
    electorate: Electorate,
    epochs: TakeoverEpochs,
    entries: BTreeMap<Addr, Entry>,
    claims: Claims,
}

impl Ring {
    /// The first ring: the founders get aligned parts of the pool by repeated halving.
    pub(crate) fn bootstrap(pool: Subnet, id: RingId, founders: &BTreeSet<PeerName>) -> Self {
        let founders: Vec<_> = founders.iter().copied().take(MAX_FOUNDERS).collect();
        let mut entries = BTreeMap::new();
        divide(Span::of(pool), &founders, &mut entries);
        Self {
            pool,
            id,
            electorate: Electorate::first(&founders),
            founders,
            epochs: TakeoverEpochs::default(),
            entries,
            claims: Claims::new(),
        }
    }

    /// The ring that every peer makes from these names.
    pub(crate) fn seeded(pool: Subnet, names: &BTreeSet<PeerName>) -> Self {
        let hash = names.iter().fold(Fnv::new(), |h, n| h.write(&n.to_bytes()));
        let bits = hash.finish();
        let kind = RingKind::Seed;
        Self::bootstrap(pool, RingId { kind, bits }, names)
    }

    /// A ring from a message or from the saved state.
    ///
    /// # Errors
    /// An invariant of the ring does not hold.
    pub(crate) fn from_parts(pool: Subnet, parts: SavedRing) -> Result<Self, RingError> {
        let too_many = parts.entries.len() > MAX_ENTRIES
            || parts.founders.len() > MAX_FOUNDERS
            || parts.claims.len() > MAX_CLAIMS
            || parts.epochs.len() > MAX_EPOCHS;
        if too_many {
            return Err(RingError::TooMany);
        }
        if parts.founders.is_empty() || !parts.founders.is_sorted_by(|a, b| a < b) {
            return Err(RingError::Founders);
        }
        let electors = parts.electors.into_iter().collect();
        let removed = parts.removed.into_iter().collect();
        let electorate = Electorate::from_parts(parts.decisions, electors, removed).ok_or(RingError::Electors)?;
        let epochs: Vec<_> =
            parts.epochs.iter().map(|(first, last, decision)| (Span::between(*first, *last), *decision)).collect();
        let epochs = TakeoverEpochs::from_parts(&epochs).ok_or(RingError::Electors)?;
        Ok(Self {
            pool,
            id: parts.id,
            founders: parts.founders,
            electorate,
            entries: check_entries(pool, &epochs, &parts.entries)?,
            epochs,
            claims: check_claims(pool, &parts.claims)?,
        })
    }

    pub(crate) const fn id(&self) -> RingId {
        self.id
    }

    pub(crate) fn founders(&self) -> &[PeerName] {
        &self.founders
    }

    pub(crate) const fn electorate(&self) -> &Electorate {
        &self.electorate
    }

    pub(crate) const fn epochs(&self) -> &TakeoverEpochs {
        &self.epochs
    }

    pub(crate) const fn entries(&self) -> &BTreeMap<Addr, Entry> {
        &self.entries
    }

    /// Whether a merge has made the ring larger than it may be.
    pub(crate) fn is_too_large(&self) -> bool {
        self.entries.len() > MAX_ENTRIES || self.claims.len() > MAX_CLAIMS || self.epochs.len() > MAX_EPOCHS
    }

    /// Merges another peer's version of the same ring.
    pub(crate) fn merge(&mut self, other: &Self) {
        debug_assert_eq!(self.id, other.id, "independent rings are not merged");
        for (token, theirs) in &other.entries {
            let ours = self.entries.entry(*token).or_insert(*theirs);
            *ours = (*ours).max(*theirs);
        }
        for (key, theirs) in &other.claims {
            let ours = self.claims.entry(*key).or_insert(*theirs);
            *ours = (*ours).max(*theirs);
        }
        self.electorate.merge(&other.electorate);
        self.epochs.merge(&other.epochs);
        self.drop_void();
        // They are the same in all versions of a ring. The minimum keeps the merge commutative if a faulty peer
        // differs.
        if other.founders < self.founders {
            self.founders.clone_from(&other.founders);
        }
        self.check();
    }

    /// The digest of everything but the free space.
    pub(crate) fn digest(&self) -> Digest {
        let mut hash = Fnv::new()
            .write(&[self.id.kind as u8, self.pool.prefix()])
            .write_addr(self.pool.first())
            .write(&self.id.bits.to_be_bytes());
        for founder in &self.founders {
            hash = hash.write(&founder.to_bytes());
        }
        for (token, entry) in &self.entries {
            hash = hash
                .write_addr(*token)
                .write(&entry.owner.to_bytes())
                .write(&entry.decision.to_be_bytes())
                .write(&entry.version.to_be_bytes());
        }
        hash = self.digest_of_decisions(hash);
        // Separates the two lists, whose items could be mistaken for each other.
        hash = hash.write(b"claims");
        for ((addr, claimant), claim) in &self.claims {
            hash = hash
                .write_addr(*addr)
                .write(&claimant.to_bytes())
                .write(&claim.stamp.to_be_bytes())
                .write(&[claim.held.into()]);
        }
        Digest(hash.finish())
    }

    /// All ranges in order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Span, Entry)> {
        let ends = self.entries.keys().skip(1).map(|token| token.to_bits()).chain([Span::of(self.pool).end]);
        self.entries.iter().zip(ends).map(|((token, entry), end)| {
            let start = token.to_bits();
            (Span { start, end }, *entry)
        })
    }

    /// Who owns an address; `None` outside of the pool.
    pub(crate) fn owner_of(&self, addr: Addr) -> Option<PeerName> {
        let (_, entry) = self.entries.range(..=addr).next_back()?;
        self.pool.contains(addr).then_some(entry.owner)
    }

    /// A peer's ranges in order, adjacent ones joined.
    pub(crate) fn owned_by(&self, peer: PeerName) -> Vec<Span> {
        let owned = self.ranges().filter(|(_, entry)| entry.owner == peer);
        Span::coalesce(owned.map(|(span, _)| span))
    }

    /// How many addresses each owner has.
    pub(crate) fn owners(&self) -> BTreeMap<PeerName, u128> {
        let mut owners = BTreeMap::new();
        for (span, entry) in self.ranges() {
            *owners.entry(entry.owner).or_default() += span.size();
        }
        owners
    }

    /// Grants a range to another peer.
    ///
    /// # Errors
    /// Not all of it belongs to `from`, or the ring is full. Nothing has changed then.
    pub(crate) fn grant(&mut self, span: Span, from: PeerName, to: PeerName) -> Result<(), GrantError> {
        let touched = || self.ranges().filter(|(other, _)| other.overlaps(span));
        if span.is_empty() || touched().any(|(_, entry)| entry.owner != from) {
            return Err(GrantError::NotOwned);
        }
        let used_up = touched().any(|(_, entry)| entry.version > u32::MAX - TAKEOVER_STEP);
        if self.entries.len() + 2 > MAX_ENTRIES_TO_SPLIT || used_up {
            return Err(GrantError::Full);
        }
        self.split_at(span.start);
        self.split_at(span.end);
        for (token, entry) in &mut self.entries {
            if span.contains(*token) {
                *entry = entry.owned_anew(to, 1);
            }
        }
        self.check();
        Ok(())
    }

    /// Notes how much of our ranges is free.
    pub(crate) fn set_free(&mut self, us: PeerName, free: impl Fn(Span) -> u128) {
        let ranges: Vec<_> = self.ranges().filter(|(_, e)| e.owner == us).collect();
        for (span, _) in ranges {
            let free = u32::try_from(free(span)).unwrap_or(u32::MAX);
            let entry = self.entries.get_mut(&span.first());
            if let Some(entry) = entry.filter(|entry| entry.free != free) {
                entry.free = free;
                entry.stamp = entry.stamp.saturating_add(1);
            }
        }
    }

    /// Checks the invariants in debug builds.
    fn check(&self) {
        debug_assert_eq!(self.entries.keys().next(), Some(&self.pool.first()));
        debug_assert!(self.entries.keys().all(|t| self.pool.contains(*t)));
        debug_assert!(!self.founders.is_empty());
        let void = |(t, e): (&Addr, &Entry)| e.decision < self.epochs.at(t.to_bits());
        debug_assert!(!self.entries.iter().any(void));
    }

    fn split_at(&mut self, position: Position) {
        let token = Addr::from_bits(position);
        if !self.pool.contains(token) {
            return; // the end of the pool, where no range starts
        }
        let before = self.entries.range(..=token).next_back();
        if let Some((_, entry)) = before {
            let entry = Entry { stamp: 0, free: 0, ..*entry };
            self.entries.entry(token).or_insert(entry);
        }
    }

    pub(crate) const fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Claims an address that a container here holds.
    ///
    /// # Errors
    /// There are too many claims.
    pub(crate) fn claim(&mut self, addr: Addr, us: PeerName) -> Result<(), GrantError> {
        if self.claims.len() >= MAX_CLAIMS_TO_ADD && !self.claims.contains_key(&(addr, us)) {
            return Err(GrantError::Full);
        }
        self.set_claim(addr, us, true);
        Ok(())
    }

    /// Withdraws our claim.
    pub(crate) fn withdraw(&mut self, addr: Addr, us: PeerName) {
        if self.is_claimed_by(addr, us) {
            self.set_claim(addr, us, false);
        }
    }

    pub(crate) fn is_claimed_by(&self, addr: Addr, peer: PeerName) -> bool {
        self.claims.get(&(addr, peer)).is_some_and(|c| c.held)
    }

    /// The peers that claim an address.
    pub(crate) fn claimants(&self, addr: Addr) -> impl Iterator<Item = PeerName> + use<'_> {
        let all = (addr, PeerName::from_bytes([0; 6]))..=(addr, PeerName::from_bytes([0xff; 6]));
        self.claims.range(all).filter(|(_, claim)| claim.held).map(|((_, claimant), _)| *claimant)
    }

    fn set_claim(&mut self, addr: Addr, us: PeerName, held: bool) {
        let claim = self.claims.entry((addr, us));
        let claim = claim.or_insert(Claim { stamp: 0, held });
        claim.held = held;
        claim.stamp = claim.stamp.saturating_add(1);
    }

    /// Gives all ranges of one peer to another; returns how many addresses those are.
    pub(crate) fn take_over(&mut self, from: PeerName, to: PeerName, by: Takeover) -> u128 {
        let taken = self.owned_by(from).into_iter().map(Span::size).sum();
        let step = match by {
            Takeover::Owner => 1,
            Takeover::Stranger => TAKEOVER_STEP,
        };
        for entry in self.entries.values_mut().filter(|e| e.owner == from) {
            *entry = entry.owned_anew(to, step);
        }
        taken
    }

    /// Removes an elector that is gone for good. `by` replaces it if no elector is left.
    pub(crate) fn mark_removed(&mut self, peer: PeerName, by: PeerName) {
        self.electorate.mark_removed(peer, by);
    }

    /// Applies a decision: the new electors, and the new owner of the ranges that were taken over. Entries
    /// inside those are dropped, so the result is the same in every ring.
    pub(crate) fn enact(
        &mut self,
        number: u32,
        electors: &BTreeSet<PeerName>,
        spans: &[Span],
        new_owner: PeerName,
        new_epoch: bool,
    ) {
        self.electorate.enact(number, electors);
        let entry = Entry { decision: number, version: 1, owner: new_owner, stamp: 0, free: 0 };
        let spans: Vec<_> =
            spans.iter().map(|span| span.intersect(Span::of(self.pool))).filter(|span| !span.is_empty()).collect();
        for span in &spans {
            self.split_at(span.end);
            self.entries.retain(|token, _| !span.contains(*token));
            self.entries.insert(span.first(), entry);
        }
        if new_epoch && !spans.is_empty() {
            self.epochs.add(&spans, number);
        }
        self.check();
    }

    /// The owners of any part of these ranges.
    pub(crate) fn owners_within(&self, spans: &[Span]) -> BTreeSet<PeerName> {
        let inside = |other: Span| spans.iter().any(|span| span.overlaps(other));
        self.ranges().filter(|(span, _)| inside(*span)).map(|(_, entry)| entry.owner).collect()
    }

    /// The peers that lost ranges by decisions since `before`.
    pub(crate) fn losers(&self, before: &Self) -> BTreeSet<PeerName> {
        let known = before.electorate.decisions();
        let decided: Vec<_> = self.ranges().filter(|(_, entry)| entry.decision > known).map(|(span, _)| span).collect();
        before.owners_within(&decided)
    }

    /// Drops entries that are older than the epoch of their range.
    fn drop_void(&mut self) {
        let epochs = &self.epochs;
        self.entries.retain(|token, entry| entry.decision >= epochs.at(token.to_bits()));
    }

    /// The digest of what a peer owns and of the electors: an elector that renews the peer's lease must agree
    /// on both.
    pub(crate) fn digest_of_part(&self, owner: PeerName) -> Digest {
        let hash = Fnv::new().write(&self.id.bits.to_be_bytes());
        let mut hash = self.digest_of_decisions(hash).write(b"part");
        for (span, entry) in self.ranges().filter(|(_, entry)| entry.owner == owner) {
            hash = hash
                .write(&span.start.to_be_bytes())
                .write(&span.end.to_be_bytes())
                .write(&entry.decision.to_be_bytes())
                .write(&entry.version.to_be_bytes());
        }
        Digest(hash.finish())
    }

    /// The words in it are part of the protocol: all releases must get the same digest.
    fn digest_of_decisions(&self, hash: Fnv) -> Fnv {
        let mut hash = hash.write(&self.electorate.decisions().to_be_bytes());
        for elector in self.electorate.named() {
            hash = hash.write(&elector.to_bytes());
        }
        for (peer, by) in self.electorate.removed() {
            hash = hash.write(b"gone").write(&peer.to_bytes());
            hash = hash.write(&by.to_bytes());
        }
        for (span, decision) in self.epochs.iter() {
            hash = hash.write(b"cover").write(&decision.to_be_bytes());
            hash = hash.write(&span.start.to_be_bytes());
            hash = hash.write(&span.end.to_be_bytes());
        }
        hash
    }
}

impl Entry {
    fn owned_anew(self, owner: PeerName, step: u32) -> Self {
        Self { decision: self.decision, version: self.version.saturating_add(step), owner, stamp: 0, free: 0 }
    }
}

fn check_entries(
    pool: Subnet,
    epochs: &TakeoverEpochs,
    list: &[(Addr, Entry)],
) -> Result<BTreeMap<Addr, Entry>, RingError> {
    if list.first().map(|(token, _)| *token) != Some(pool.first()) {
        return Err(RingError::Start);
    }
    let mut entries = BTreeMap::new();
    for (token, entry) in list {
        if !pool.contains(*token) {
            return Err(RingError::Outside(*token));
        }
        if entries.last_key_value().is_some_and(|(last, _)| last >= token) {
            return Err(RingError::Order(*token));
        }
        if entry.decision < epochs.at(token.to_bits()) {
            return Err(RingError::Void(*token));
        }
        entries.insert(*token, *entry);
    }
    Ok(entries)
}

fn divide(span: Span, peers: &[PeerName], entries: &mut BTreeMap<Addr, Entry>) {
    let Some(owner) = peers.first() else {
        return;
    };
    if peers.len() == 1 || span.size() == 1 {
        let entry = Entry {
            decision: 0,
            version: 1,
            owner: *owner,
            stamp: 0,
            free: u32::try_from(span.size()).unwrap_or(u32::MAX),
        };
        entries.insert(span.first(), entry);
        return;
    }
    let middle = span.start + span.size() / 2;
    let (low, high) = peers.split_at(peers.len().div_ceil(2));
    let lower = Span { end: middle, ..span };
    let upper = Span { start: middle, ..span };
    divide(lower, low, entries);
    divide(upper, high, entries);
}

/// A peer's claim to one address. Ordered as claims are merged: the larger one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// Grows with every change.
    pub stamp: u32,
    /// Whether a container of the claimant holds the address.
    pub held: bool,
}

/// All claims, by address and claimant.
pub(crate) type Claims = BTreeMap<(Addr, PeerName), Claim>;

fn check_claims(pool: Subnet, list: &[(Addr, PeerName, Claim)]) -> Result<Claims, RingError> {
    let mut claims = Claims::new();
    for (addr, claimant, claim) in list {
        let key = (*addr, *claimant);
        if !pool.contains(*addr) {
            return Err(RingError::Outside(*addr));
        }
        if claims.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(RingError::Order(*addr));
        }
        claims.insert(key, *claim);
    }
    Ok(claims)
}

/// Who hands a peer's ranges to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takeover {
    /// The peer itself, which knows its last version.
    Owner,
    /// Another peer, at the operator's command.
    Stranger,
}
