//! The ring: which peer owns which part of the pool. It is a map from tokens to entries, and a CRDT.
//!
//! A *token* is the first address of a range, which reaches up to the next token or to the end of the pool.
//! Only the owner of a range changes its entry: it splits the range and grants parts of it, each time with a
//! higher version. So of two different entries for one token, the later one is larger in the order (decision,
//! version, owner), and wins. Only the takeover of a peer that was alive can leave two entries of which neither
//! is the later one; then the larger one wins too.
//!
//! A *claim* says that a container of the claimant holds an address whose owner is unreachable. Only the claimant
//! changes it. Of several claimants that can reach each other, the one with the smallest name keeps the address until
//! the owner can be asked.
//!
//! A takeover writes entries with the number of its decision, which outranks all versions. The ranges that it
//! takes begin a new *epoch*: entries of earlier decisions inside them are void.
//!
//! The number of *free* addresses in a range is a hint for peers that look for space. Only the owner writes it, and a
//! stamp decides which value is the latest. It is not part of the digest.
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
use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;
use weft_wire::PeerName;

use crate::addr::{Addr, Position, Span, Subnet};
use crate::digest::{Digest, Fnv, ParseDigestError};

pub(crate) use electorate::{Electorate, MAX_ELECTORS, blocking, majority};
pub(crate) use epochs::{MAX_EPOCHS, TakeoverEpochs};
pub use saved::SavedRing;

/// The maximum number of entries in a ring. Each takes up to 38 bytes, and the whole ring must fit a control message
/// ([`weft_wire::control::MAX_CONTROL`]).
pub const MAX_ENTRIES: usize = 18_000;
/// The maximum number of claims in a ring, withdrawn ones included. Each takes up to 27 bytes of a control message.
pub const MAX_CLAIMS: usize = 8_192;
/// The maximum number of founders of a ring. Each takes 6 bytes of a control message.
pub const MAX_FOUNDERS: usize = 4_096;
/// The number of entries at which peers stop splitting ranges. The remaining capacity is for splits that other peers
/// make at the same time.
const MAX_ENTRIES_TO_SPLIT: usize = MAX_ENTRIES / 2;
/// The number of claims at which peers stop adding claims. The remaining capacity is for claims that other peers add at
/// the same time.
const MAX_CLAIMS_TO_ADD: usize = MAX_CLAIMS / 2;
/// The number of versions that an operator's takeover skips, so that it outranks the last changes of the dead peer,
/// which we may not have seen.
const TAKEOVER_VERSION_STEP: u32 = 100;

weft_wire::labelled! {
    /// The method by which a ring was created. Of two rings that meet, the one with the smaller kind wins.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum RingKind {
        /// The ring was created from a list of names that every peer was given.
        Seed = "seed",
        /// The ring was created by consensus.
        Consensus = "consensus",
        /// The ring was created by a peer without targets or other peers.
        Standalone = "lone",
    }
}

/// The id of a ring. Rings with different ids were created independently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct RingId {
    /// The method by which the ring was created.
    pub kind: RingKind,
    /// A random number, or for a seeded ring a hash of the seed names.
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
        let (label, bits) = text.split_once(':').unwrap_or_default();
        let kind = RingKind::ALL
            .into_iter()
            .find(|kind| kind.label() == label)
            .ok_or_else(|| ParseDigestError(text.to_owned()))?;
        let Digest(bits) = bits.parse()?;
        Ok(Self { kind, bits })
    }
}

/// The ring's record of one range. When two entries for a token are merged, the larger one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The number of the last decision that took the range over; 0 if none did.
    pub decision: u32,
    /// A counter that grows with every change of owner.
    pub version: u32,
    /// The peer that owns the range.
    pub owner: PeerName,
    /// A counter that grows with every change of `free`.
    pub stamp: u32,
    /// The number of free addresses in the range, as last reported by the owner; only a hint.
    pub free: u32,
}

/// The reason why a range cannot be granted, or a claim cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum GrantError {
    /// The range is empty, or part of it belongs to another peer.
    #[error("the range is not all ours")]
    NotOwned,
    /// The ring has too many entries, or no higher version is left.
    #[error("the ring has too many entries")]
    Full,
}

/// The reason why a received or saved ring is invalid.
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
    /// The ring has more entries, founders, claims or epochs than are allowed.
    #[error("the ring has too many entries, founders or claims")]
    TooMany,
    /// The founders are missing, out of order or repeated.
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
    /// Creates a first ring, in which the founders get aligned parts of the pool by repeated halving.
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

    /// Creates the ring for a list of seed names. Every peer gets the same ring from the same names.
    pub(crate) fn seeded(pool: Subnet, names: &BTreeSet<PeerName>) -> Self {
        let hash = names.iter().fold(Fnv::new(), |hash, name| hash.write(&name.to_bytes()));
        Self::bootstrap(pool, RingId { kind: RingKind::Seed, bits: hash.finish() }, names)
    }

    /// Validates and builds a ring from a message or from the saved state.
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

    /// Returns whether a merge has made the ring exceed its size limits.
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
        // The founders are the same in all versions of a ring. Taking the minimum keeps the merge commutative if a
        // faulty peer differs.
        if other.founders < self.founders {
            self.founders.clone_from(&other.founders);
        }
        self.check();
    }

    /// Returns the digest of the ring, which covers everything but the free-space hints.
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
        hash = self.hash_decisions(hash);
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

    /// Returns all ranges with their entries, in address order.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (Span, Entry)> {
        let ends = self.entries.keys().skip(1).map(|token| token.to_bits()).chain([Span::of(self.pool).end]);
        self.entries.iter().zip(ends).map(|((token, entry), end)| {
            let start = token.to_bits();
            (Span { start, end }, *entry)
        })
    }

    /// Returns the owner of an address, or `None` if the address is outside of the pool.
    pub(crate) fn owner_of(&self, addr: Addr) -> Option<PeerName> {
        let (_, entry) = self.entries.range(..=addr).next_back()?;
        self.pool.contains(addr).then_some(entry.owner)
    }

    /// Returns a peer's ranges in order, with adjacent ones joined.
    pub(crate) fn owned_by(&self, peer: PeerName) -> Vec<Span> {
        let owned = self.ranges().filter(|(_, entry)| entry.owner == peer);
        Span::coalesce(owned.map(|(span, _)| span))
    }

    /// Returns the number of addresses that each owner has.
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
    /// Part of the range does not belong to `from`, or the ring is full. The ring is then unchanged.
    pub(crate) fn grant(&mut self, span: Span, from: PeerName, to: PeerName) -> Result<(), GrantError> {
        let affected: Vec<Entry> =
            self.ranges().filter(|(range, _)| range.overlaps(span)).map(|(_, entry)| entry).collect();
        if span.is_empty() || affected.iter().any(|entry| entry.owner != from) {
            return Err(GrantError::NotOwned);
        }
        let is_out_of_versions = affected.iter().any(|entry| entry.version > u32::MAX - TAKEOVER_VERSION_STEP);
        if self.entries.len() + 2 > MAX_ENTRIES_TO_SPLIT || is_out_of_versions {
            return Err(GrantError::Full);
        }

        self.split_at(span.start);
        self.split_at(span.end);
        for (token, entry) in &mut self.entries {
            if span.contains(*token) {
                *entry = entry.transferred_to(to, 1);
            }
        }
        self.check();
        Ok(())
    }

    /// Updates the free-space hints of our ranges.
    pub(crate) fn set_free(&mut self, us: PeerName, free: impl Fn(Span) -> u128) {
        let ranges: Vec<_> = self.ranges().filter(|(_, entry)| entry.owner == us).collect();
        for (span, _) in ranges {
            let free = u32::try_from(free(span)).unwrap_or(u32::MAX);
            if let Some(entry) = self.entries.get_mut(&span.first()).filter(|entry| entry.reported_free() != Some(free))
            {
                entry.free = free;
                entry.stamp = entry.stamp.saturating_add(1);
            }
        }
    }

    /// Checks the invariants in debug builds.
    fn check(&self) {
        debug_assert_eq!(self.entries.keys().next(), Some(&self.pool.first()));
        debug_assert!(self.entries.keys().all(|token| self.pool.contains(*token)));
        debug_assert!(!self.founders.is_empty());
        debug_assert!(self.entries.iter().all(|(token, entry)| entry.decision >= self.epochs.at(token.to_bits())));
    }

    /// Ensures that a range starts at a position, without changing any owner.
    fn split_at(&mut self, position: Position) {
        let token = Addr::from_bits(position);
        if !self.pool.contains(token) {
            return; // the end of the pool, where no range starts
        }
        if let Some((_, entry)) = self.entries.range(..=token).next_back() {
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
        self.claims.get(&(addr, peer)).is_some_and(|claim| claim.held)
    }

    /// Returns the peers that claim an address, in order of name.
    pub(crate) fn claimants(&self, addr: Addr) -> impl Iterator<Item = PeerName> + use<'_> {
        let all = (addr, PeerName::from_bytes([0; 6]))..=(addr, PeerName::from_bytes([0xff; 6]));
        self.claims.range(all).filter(|(_, claim)| claim.held).map(|((_, claimant), _)| *claimant)
    }

    fn set_claim(&mut self, addr: Addr, us: PeerName, held: bool) {
        let claim = self.claims.entry((addr, us)).or_insert(Claim { stamp: 0, held });
        claim.held = held;
        claim.stamp = claim.stamp.saturating_add(1);
    }

    /// Gives all ranges of one peer to another. Returns the number of addresses in them.
    pub(crate) fn take_over(&mut self, from: PeerName, to: PeerName, by: Takeover) -> u128 {
        let taken = self.owned_by(from).into_iter().map(Span::size).sum();
        let step = match by {
            Takeover::Owner => 1,
            Takeover::Operator => TAKEOVER_VERSION_STEP,
        };
        for entry in self.entries.values_mut().filter(|entry| entry.owner == from) {
            *entry = entry.transferred_to(to, step);
        }
        taken
    }

    /// Removes an elector that is gone for good. `by` replaces it if no elector is left.
    pub(crate) fn mark_removed(&mut self, peer: PeerName, by: PeerName) {
        self.electorate.mark_removed(peer, by);
    }

    /// Applies a decision: sets the new electors, and gives `spans` to the new owner. Entries inside those ranges are
    /// dropped, so the result is the same in every ring.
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

    /// Returns the peers that own any part of the given ranges.
    pub(crate) fn owners_within(&self, spans: &[Span]) -> BTreeSet<PeerName> {
        self.ranges()
            .filter(|(range, _)| spans.iter().any(|span| span.overlaps(*range)))
            .map(|(_, entry)| entry.owner)
            .collect()
    }

    /// Returns the peers that have lost ranges through decisions made since the ring `before`.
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

    /// Returns the digest of a peer's ranges and of the electors. An elector renews the peer's lease only if it
    /// computes the same digest.
    pub(crate) fn digest_of_part(&self, owner: PeerName) -> Digest {
        let hash = Fnv::new().write(&self.id.bits.to_be_bytes());
        let mut hash = self.hash_decisions(hash).write(b"part");
        for (span, entry) in self.ranges().filter(|(_, entry)| entry.owner == owner) {
            hash = hash
                .write(&span.start.to_be_bytes())
                .write(&span.end.to_be_bytes())
                .write(&entry.decision.to_be_bytes())
                .write(&entry.version.to_be_bytes());
        }
        Digest(hash.finish())
    }

    /// Adds the electors and the epochs to a hash. The byte strings `gone` and `cover` are part of the protocol: all
    /// releases must compute the same digest.
    fn hash_decisions(&self, hash: Fnv) -> Fnv {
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
    /// Returns the number of addresses in a part of the range that may be free. Hints travel only with other changes
    /// of the ring, so a range counts as unused until its new owner has reported on it.
    pub(crate) fn free_in(self, part: Span) -> u128 {
        part.size().min(self.reported_free().unwrap_or(u32::MAX).into())
    }

    fn reported_free(self) -> Option<u32> {
        (self.stamp > 0 || self.free > 0).then_some(self.free)
    }

    fn transferred_to(self, owner: PeerName, step: u32) -> Self {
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

/// Divides a range among peers by repeated halving, and adds an entry for each part.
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

/// A peer's claim to one address. When two versions of a claim are merged, the larger one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// A counter that grows with every change of the claim.
    pub stamp: u32,
    /// True if a container of the claimant holds the address; false if the claim was withdrawn.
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

/// The initiator of a transfer of all of a peer's ranges.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takeover {
    /// The owner hands its own ranges over, and knows their latest versions.
    Owner,
    /// Another peer takes the ranges at the operator's command, and may not know their latest versions.
    Operator,
}
