//! Tunnels: a second seal, from source to destination, for unicast frames that other peers relay.
//!
//! ```text
//!  | sender's key (2) | receiver's key (2) | counter (4) | frame, sealed in place | tag (16) |
//! ```
//!
//! Each peer publishes two X25519 keys, which live only in memory. It sends with the older one, to the newer one of the
//! destination, and from time to time replaces the older by a new one. So the keys in use are known at both ends
//! whichever hears of a change first, and the first frame waits for no handshake. The cipher is ChaCha20-Poly1305, the
//! associated data are the frame's header without its hop count, and a key is named by its first bytes.
//!
//! Invariant: a sending key has one counter for all destinations, so no nonce repeats however often a pair's keys are
//! derived anew. A successor gets only the newer key, with which nothing was sent.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand_core::CryptoRng;
use ring::aead::{Aad, CHACHA20_POLY1305, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use weft_wire::PeerName;
use weft_wire::message::{UNICAST_LEN, UnicastHeader};
use weft_wire::packet::{Counter, TAG_LEN};
use x25519_dalek::x25519;
use zeroize::Zeroizing;

use super::aead_key::AeadKey;
use super::drop_reason::DropReason;
use super::session::ReplayWindow;
use crate::Identity;

/// Bytes before the frame.
const PREFIX_LEN: usize = 8;
/// Bytes that a tunnel adds to a frame.
pub const TUNNEL_OVERHEAD: usize = PREFIX_LEN + TAG_LEN;

type PublicKey = [u8; 32];

/// The tunnels to all peers. A copy is cheap, and shares counters and replay windows.
#[derive(Debug, Clone, Default)]
pub struct Tunnels {
    /// The older first; none without a certificate.
    own: Vec<Arc<OwnKey>>,
    peers: Arc<BTreeMap<PeerName, Tunnel>>,
    /// Whether we send relayed frames through tunnels.
    pub(crate) is_used: bool,
    /// Whether we take no others.
    pub(crate) is_required: bool,
}

#[derive(Debug)]
struct OwnKey {
    pair: Identity,
    /// The counter of the next frame.
    next: AtomicU64,
}

#[derive(Debug, Clone)]
struct Tunnel {
    theirs: [PublicKey; 2],
    /// Derived at their first use: most peers of a large network never exchange a frame.
    secrets: Arc<Mutex<Vec<Arc<Secrets>>>>,
}

/// What follows from one key of each end.
struct Secrets {
    own: Arc<OwnKey>,
    theirs: PublicKey,
    sending: AeadKey,
    receiving: AeadKey,
    window: Mutex<ReplayWindow>,
}

/// Seals frames for one destination.
#[derive(Debug)]
pub struct Sealer(Arc<Secrets>);

impl Tunnels {
    /// The keys to publish.
    pub fn public_keys(&self) -> Option<[PublicKey; 2]> {
        let [older, newer] = self.own.as_slice() else {
            return None;
        };
        Some([*older.pair.public(), *newer.pair.public()])
    }

    /// What a frame for a peer that is not the next hop is sealed with; `None` if it goes without a tunnel.
    ///
    /// # Errors
    /// It needs a tunnel, and the peer's keys are not known.
    pub fn sealer(&self, to: PeerName) -> Result<Option<Sealer>, DropReason> {
        if !self.is_used {
            return Ok(None);
        }
        let both = self.peers.get(&to).zip(self.own.first());
        let secrets = both.and_then(|(tunnel, own)| tunnel.secrets(own, tunnel.theirs[1]));
        Ok(Some(Sealer(secrets.ok_or(DropReason::NoRoute)?)))
    }

    /// Checks a frame that the neighbour `from` has sent without a tunnel.
    ///
    /// # Errors
    /// The neighbour says that it is another peer's, which nothing proves.
    pub fn check_bare(&self, header: &UnicastHeader, from: PeerName) -> Result<(), DropReason> {
        if self.is_required && header.source != from {
            return Err(DropReason::Forged);
        }
        Ok(())
    }

    /// Opens a frame in place.
    ///
    /// # Errors
    /// It is not what the header's source has sealed for us, or was received before.
    pub fn open<'a>(&self, header: &UnicastHeader, sealed: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        let (prefix, sealed) = sealed.split_first_chunk_mut().ok_or(DropReason::MalformedPacket)?;
        let [s0, s1, r0, r1, counter @ ..]: [u8; PREFIX_LEN] = *prefix;
        let counter = u32::from_be_bytes(counter);
        let secrets = self.peers.get(&header.source).and_then(|tunnel| {
            let theirs = tunnel.theirs.into_iter().find(|key| name(key) == [s0, s1])?;
            let own = self.own.iter().find(|own| name(own.pair.public()) == [r0, r1])?;
            tunnel.secrets(own, theirs)
        });
        let secrets = secrets.ok_or(DropReason::UnknownReceiver)?;
        let opened = secrets.receiving.open_in_place(nonce(counter), associated(header), sealed);
        let frame = opened.map_err(|_| DropReason::Forged)?;
        locked(&secrets.window).mark(Counter(counter.into()))?;
        Ok(frame)
    }

    pub(crate) fn set_peer(&mut self, peer: PeerName, keys: Option<[PublicKey; 2]>) {
        let peers = Arc::make_mut(&mut self.peers);
        let secrets = peers.remove(&peer).map(|tunnel| tunnel.secrets).unwrap_or_default();
        if let Some(theirs) = keys {
            locked(&secrets).retain(|secrets| theirs.contains(&secrets.theirs));
            peers.insert(peer, Tunnel { theirs, secrets });
        }
    }

    /// Replaces the older key, or makes those that are missing.
    pub(crate) fn rotate(&mut self, rng: &mut impl CryptoRng) {
        self.own.drain(..self.own.len().saturating_sub(1));
        while self.own.len() < 2 {
            let pair = Identity::generate(rng);
            if self.own.iter().all(|own| name(own.pair.public()) != name(pair.public())) {
                self.add_key(pair);
            }
        }
        for tunnel in self.peers.values() {
            locked(&tunnel.secrets).retain(|secrets| self.own.iter().any(|own| Arc::ptr_eq(own, &secrets.own)));
        }
    }

    pub(crate) fn add_key(&mut self, pair: Identity) {
        self.own.push(Arc::new(OwnKey { pair, next: AtomicU64::new(0) }));
    }

    /// The key for a successor.
    pub(crate) fn unused_key(&self) -> Option<&Identity> {
        Some(&self.own.get(1)?.pair)
    }

    /// Whether half of the sending key's counters are used.
    pub(crate) fn is_worn(&self) -> bool {
        self.own.first().is_some_and(|own| own.next.load(Ordering::Relaxed) > u64::from(u32::MAX / 2))
    }
}

impl Tunnel {
    fn secrets(&self, own: &Arc<OwnKey>, theirs: PublicKey) -> Option<Arc<Secrets>> {
        let mut all = locked(&self.secrets);
        if let Some(known) = all.iter().find(|it| Arc::ptr_eq(&it.own, own) && it.theirs == theirs) {
            return Some(known.clone());
        }
        let shared = Zeroizing::new(x25519(**own.pair.secret(), theirs));
        // From a point of small order, everybody would know it.
        if *shared == [0; 32] {
            return None;
        }
        let secret = Salt::new(HKDF_SHA256, b"weft tunnel 1").extract(shared.as_slice());
        let derive = |sender: &PublicKey, receiver: &PublicKey| {
            let mut key = Zeroizing::new([0; 32]);
            secret.expand(&[sender, receiver], HKDF_SHA256).ok()?.fill(key.as_mut_slice()).ok()?;
            Some(AeadKey::new(&CHACHA20_POLY1305, &key))
        };
        all.push(Arc::new(Secrets {
            own: own.clone(),
            theirs,
            sending: derive(own.pair.public(), &theirs)?,
            receiving: derive(&theirs, own.pair.public())?,
            window: Mutex::new(ReplayWindow::new()),
        }));
        all.last().cloned()
    }
}

impl Sealer {
    /// Fills `room`, which is [`TUNNEL_OVERHEAD`] longer than the frame that `write` writes. If the key is used up, it
    /// holds only zeroes afterwards.
    pub fn seal(&self, header: &UnicastHeader, room: &mut [u8], write: impl FnOnce(&mut [u8])) {
        let Secrets { own, theirs, sending, .. } = &*self.0;
        let sealed = || {
            let (prefix, rest) = room.split_first_chunk_mut::<PREFIX_LEN>()?;
            let (frame, tag) = rest.split_last_chunk_mut::<TAG_LEN>()?;
            write(frame);
            let counter = u32::try_from(own.next.fetch_add(1, Ordering::Relaxed)).ok()?;
            let ([s0, s1], [r0, r1], [c0, c1, c2, c3]) = (name(own.pair.public()), name(theirs), counter.to_be_bytes());
            *prefix = [s0, s1, r0, r1, c0, c1, c2, c3];
            let made = sending.seal_in_place_separate_tag(nonce(counter), associated(header), frame);
            *tag = made.ok()?.as_ref().try_into().ok()?;
            Some(())
        };
        if sealed().is_none() {
            room.fill(0);
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

const fn name(key: &PublicKey) -> [u8; 2] {
    [key[0], key[1]]
}

fn nonce(counter: u32) -> Nonce {
    let [a, b, c, d] = counter.to_be_bytes();
    Nonce::assume_unique_for_key([0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d])
}

fn associated(header: &UnicastHeader) -> Aad<[u8; UNICAST_LEN]> {
    Aad::from(UnicastHeader { hops: 0, ..*header }.emit_tunnelled())
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;
    use weft_wire::Network;

    use super::*;

    const FRAME: &[u8] = b"what a container says";

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([n; 6])
    }

    fn header(source: u8, destination: u8) -> UnicastHeader {
        UnicastHeader {
            hops: 9,
            unfinished: false,
            network: Network::DEFAULT,
            source: peer(source),
            destination: peer(destination),
        }
    }

    /// Peers 0, 1 and 2, which know each other's keys.
    fn three() -> ([Tunnels; 3], ChaCha20Rng) {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut all = [(); 3].map(|()| Tunnels { is_used: true, is_required: true, ..Tunnels::default() });
        all.iter_mut().for_each(|one| one.rotate(&mut rng));
        publish(&mut all);
        (all, rng)
    }

    fn publish(all: &mut [Tunnels; 3]) {
        for n in 0..3 {
            let keys = all[usize::from(n)].public_keys();
            all.iter_mut().for_each(|other| other.set_peer(peer(n), keys));
        }
    }

    fn seal(from: &Tunnels, header: &UnicastHeader) -> Vec<u8> {
        let mut room = vec![0; FRAME.len() + TUNNEL_OVERHEAD];
        let sealer = from.sealer(header.destination).unwrap().unwrap();
        sealer.seal(header, &mut room, |frame| frame.copy_from_slice(FRAME));
        room
    }

    #[test]
    fn a_relay_can_neither_read_nor_forge_nor_repeat() {
        let ([source, relay, destination], _) = three();
        let (header, open) = (header(0, 2), |at: &Tunnels, header, mut sealed: Vec<u8>| {
            at.open(&header, &mut sealed).map(<[u8]>::to_vec)
        });
        let sealed = seal(&source, &header);
        assert!(!sealed.windows(4).any(|part| FRAME.starts_with(part)));
        assert!(open(&relay, header, sealed.clone()).is_err());
        assert!(open(&destination, header, seal(&relay, &header)).is_err());
        assert_eq!(destination.check_bare(&header, peer(1)), Err(DropReason::Forged));
        let elsewhere = UnicastHeader { network: Network::from_bytes([0, 0, 1]), ..header };
        assert_eq!(open(&destination, elsewhere, sealed.clone()), Err(DropReason::Forged));
        let relayed = UnicastHeader { hops: 8, ..header };
        assert_eq!(open(&destination, relayed, sealed.clone()).unwrap(), FRAME);
        assert_eq!(open(&destination, relayed, sealed), Err(DropReason::Replayed));
    }

    #[test]
    fn without_the_destinations_keys_nothing_is_sent_and_with_them_no_counter_repeats() {
        let (mut all, _) = three();
        let first = seal(&all[0], &header(0, 2));
        all[0].set_peer(peer(2), None);
        assert_eq!(all[0].sealer(peer(2)).unwrap_err(), DropReason::NoRoute);
        publish(&mut all);
        assert_ne!(first[..PREFIX_LEN], seal(&all[0], &header(0, 2))[..PREFIX_LEN]);
    }

    proptest! {
        #[test]
        fn frames_pass_before_and_after_the_other_end_hears_of_new_keys(steps: [(bool, bool, bool); 4]) {
            let (mut all, mut rng) = three();
            for (source_changes, destination_changes, is_successor) in steps {
                for n in [source_changes.then_some(0), destination_changes.then_some(2)].into_iter().flatten() {
                    if is_successor {
                        let key = all[n].unused_key().unwrap().clone();
                        all[n].own.clear();
                        all[n].add_key(key);
                    }
                    all[n].rotate(&mut rng);
                }
                for _ in 0..2 {
                    let mut sealed = seal(&all[0], &header(0, 2));
                    prop_assert_eq!(all[2].open(&header(0, 2), &mut sealed), Ok(FRAME));
                    publish(&mut all);
                }
            }
        }
    }
}
