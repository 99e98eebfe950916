//! Tunnels: a second seal, from source to destination, for the unicast frames and the messages that other peers relay.
//!
//! ```text
//!  | sender's key (2) | receiver's key (2) | counter (4) | frame, sealed in place | tag (16) |
//! ```
//!
//! Each peer publishes two X25519 keys, which live only in memory. It sends with the older one, to the newer one of the
//! destination, and from time to time replaces the older by a new one. So the keys in use are known at both ends
//! whichever learns of a change first, and the first frame waits for no handshake. The cipher is ChaCha20-Poly1305, the
//! associated data are the frame's header without its hop count, and a key is identified by its first bytes.
//!
//! Messages travel apart from frames, so they have counters and replay windows of their own.
//!
//! Invariants: a sending key has one counter for all destinations, so no nonce repeats however often a pair's keys are
//! derived anew. A replay window lasts as long as its receiving key. A successor gets only the newer key, with which
//! nothing was sent, and how far its windows have come.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand_core::CryptoRng;
use ring::aead::{Aad, CHACHA20_POLY1305, Nonce};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use serde::{Deserialize, Serialize};
use weft_wire::PeerName;
use weft_wire::message::UnicastHeader;
use weft_wire::packet::{Counter, TAG_LEN};
use x25519_dalek::x25519;
use zeroize::Zeroizing;

use super::aead_key::AeadKey;
use super::drop_reason::DropReason;
use super::session::ReplayWindow;
use crate::Identity;

/// The length of the key ids and the counter before a tunnelled frame.
const PREFIX_LEN: usize = 8;
/// The number of bytes that a tunnel adds to a frame.
pub const TUNNEL_OVERHEAD: usize = PREFIX_LEN + TAG_LEN;

/// The most pairs of keys that are kept for one peer. An honest peer has three in two hours, and one more at each restart.
const MAX_SECRETS_PER_PEER: usize = 64;

type PublicKey = [u8; 32];

/// The tunnel keys that a peer publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerKeys {
    /// The key that the peer sends with, and its next key.
    pub keys: [PublicKey; 2],
}

/// The tunnels to all peers. A copy is cheap, and shares counters and replay windows.
#[derive(Debug, Clone, Default)]
pub struct Tunnels {
    /// This host's tunnel keys, the older first; empty without a certificate.
    own: Vec<Arc<OwnKey>>,
    peers: Arc<BTreeMap<PeerName, Tunnel>>,
    /// True if we send relayed frames through tunnels.
    pub(crate) is_used: bool,
    /// True if we refuse relayed frames that come without a tunnel.
    pub(crate) is_required: bool,
}

/// The kind of payload that a tunnel carries.
#[derive(Debug, Clone, Copy)]
enum PayloadKind {
    Frame,
    Message,
}

#[derive(Debug)]
struct OwnKey {
    pair: Identity,
    /// The next counter, for each [`PayloadKind`].
    next: [AtomicU64; 2],
}

#[derive(Debug, Clone, Default)]
struct Tunnel {
    /// The peer's keys; `None` while it publishes none. A relay could bring the old keys back, so their secrets stay.
    theirs: Option<PeerKeys>,
    /// The secrets for each pair of keys, derived at first use: most peers of a large network never exchange a frame.
    secrets: Arc<Mutex<Vec<Arc<Secrets>>>>,
}

/// The cipher keys and replay windows that are derived from one key of each end.
struct Secrets {
    own: Arc<OwnKey>,
    theirs: PublicKey,
    sending: AeadKey,
    receiving: AeadKey,
    /// One replay window for each [`PayloadKind`].
    windows: [Mutex<ReplayWindow>; 2],
}

/// Seals frames for one destination.
#[derive(Debug)]
pub struct Sealer(Arc<Secrets>);

/// The positions of the replay windows between one key of a peer and the key that a successor gets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedWindows {
    pub(crate) peer: PeerName,
    theirs: PublicKey,
    next: [u64; 2],
}

impl Tunnels {
    /// Returns the tunnel keys to publish, the older first.
    pub fn public_keys(&self) -> Option<[PublicKey; 2]> {
        let [older, newer] = self.own.as_slice() else {
            return None;
        };
        Some([*older.pair.public(), *newer.pair.public()])
    }

    /// Returns the sealer for frames to a peer that is not the next hop, or `None` if they travel without a tunnel.
    ///
    /// # Errors
    /// The frames need a tunnel, and the peer's keys are not known.
    pub fn sealer(&self, to: PeerName) -> Result<Option<Sealer>, DropReason> {
        if !self.is_used {
            return Ok(None);
        }
        Ok(Some(Sealer(self.sending_secrets(to).ok_or(DropReason::NoRoute)?)))
    }

    /// Checks a frame that the neighbour `from` has sent without a tunnel.
    ///
    /// # Errors
    /// Tunnels are required, and the header names another peer as the source, which nothing proves.
    pub fn check_untunnelled(&self, header: &UnicastHeader, from: PeerName) -> Result<(), DropReason> {
        if self.is_required && header.source != from {
            return Err(DropReason::Forged);
        }
        Ok(())
    }

    /// Opens a frame in place.
    ///
    /// # Errors
    /// The frame was not sealed for us by the header's source, or was received before.
    pub fn open<'a>(&self, header: &UnicastHeader, sealed: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        self.open_payload(PayloadKind::Frame, header.source, &without_hops(header).emit_tunnelled(), sealed)
    }

    /// Returns whether messages to and from a peer take its tunnel.
    pub(crate) fn carries_messages(&self, peer: PeerName) -> bool {
        let theirs = self.peers.get(&peer).and_then(|tunnel| tunnel.theirs);
        !self.own.is_empty() && theirs.is_some()
    }

    /// Seals a message; `None` if the destination's keys are unknown or unusable.
    pub(crate) fn seal_message(&self, us: PeerName, to: PeerName, body: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = vec![0; body.len() + TUNNEL_OVERHEAD];
        let ends = [us.to_bytes(), to.to_bytes()];
        self.sending_secrets(to)?
            .seal(PayloadKind::Message, ends.as_flattened(), &mut buffer, |buffer| buffer.copy_from_slice(body))?;
        Some(buffer)
    }

    /// Opens a message; `None` unless `from` has sealed it for us, and it has not come before.
    pub(crate) fn open_message(&self, from: PeerName, us: PeerName, sealed: &[u8]) -> Option<Vec<u8>> {
        let ends = [from.to_bytes(), us.to_bytes()];
        let mut buffer = sealed.to_vec();
        let body = self.open_payload(PayloadKind::Message, from, ends.as_flattened(), &mut buffer).ok()?;
        Some(body.to_vec())
    }

    /// Returns the replay windows of the key that a successor gets.
    pub fn hand_over(&self) -> Vec<HandedWindows> {
        let mut handed = Vec::new();
        for (peer, tunnel) in self.peers.iter() {
            for secrets in locked(&tunnel.secrets).iter() {
                if self.own.get(1).is_some_and(|newer| Arc::ptr_eq(newer, &secrets.own)) {
                    let next = secrets.windows.each_ref().map(|window| locked(window).next());
                    handed.push(HandedWindows { peer: *peer, theirs: secrets.theirs, next });
                }
            }
        }
        handed
    }

    /// Restores the replay windows that the previous process has handed over, so that nothing it received is accepted
    /// again.
    pub fn resume(&self, handed: &[HandedWindows]) {
        for HandedWindows { peer, theirs, next } in handed {
            let Some((tunnel, own)) = self.peers.get(peer).zip(self.own.first()) else {
                continue;
            };
            let Some(secrets) = tunnel.secrets(own, *theirs) else {
                continue;
            };
            for (window, next) in secrets.windows.iter().zip(next) {
                let mut window = locked(window);
                if window.next() < *next {
                    *window = ReplayWindow::starting_at(*next);
                }
            }
        }
    }

    pub(crate) fn set_peer(&mut self, peer: PeerName, keys: Option<PeerKeys>) {
        if keys.is_some() || !self.own.is_empty() {
            Arc::make_mut(&mut self.peers).entry(peer).or_default().theirs = keys;
        }
    }

    /// Replaces the older key, or generates the keys that are missing.
    pub(crate) fn rotate(&mut self, rng: &mut impl CryptoRng) {
        self.own.drain(..self.own.len().saturating_sub(1));
        while self.own.len() < 2 {
            let pair = Identity::generate(rng);
            if self.own.iter().all(|own| key_id(own.pair.public()) != key_id(pair.public())) {
                self.add_key(pair);
            }
        }
        Arc::make_mut(&mut self.peers).retain(|_, tunnel| {
            let mut secrets = locked(&tunnel.secrets);
            secrets.retain(|secrets| self.own.iter().any(|own| Arc::ptr_eq(own, &secrets.own)));
            tunnel.theirs.is_some() || !secrets.is_empty()
        });
    }

    pub(crate) fn add_key(&mut self, pair: Identity) {
        self.own.push(Arc::new(OwnKey { pair, next: Default::default() }));
    }

    /// Returns the newer key, which a successor gets because nothing was sent with it.
    pub(crate) fn unused_key(&self) -> Option<&Identity> {
        Some(&self.own.get(1)?.pair)
    }

    /// Returns whether half of the sending key's counters are used.
    pub(crate) fn needs_rotation(&self) -> bool {
        let mut counters = self.own.first().into_iter().flat_map(|own| &own.next);
        counters.any(|next| next.load(Ordering::Relaxed) > u64::from(u32::MAX / 2))
    }

    fn sending_secrets(&self, to: PeerName) -> Option<Arc<Secrets>> {
        let tunnel = self.peers.get(&to)?;
        tunnel.secrets(self.own.first()?, tunnel.theirs?.keys[1])
    }

    fn open_payload<'a>(
        &self,
        kind: PayloadKind,
        source: PeerName,
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a [u8], DropReason> {
        let (prefix, sealed) = sealed.split_first_chunk_mut().ok_or(DropReason::MalformedPacket)?;
        let [s0, s1, r0, r1, counter @ ..]: [u8; PREFIX_LEN] = *prefix;
        let counter = u32::from_be_bytes(counter);
        let secrets = self.peers.get(&source).and_then(|tunnel| {
            let theirs = tunnel.theirs?.keys.into_iter().find(|key| key_id(key) == [s0, s1])?;
            let own = self.own.iter().find(|own| key_id(own.pair.public()) == [r0, r1])?;
            tunnel.secrets(own, theirs)
        });
        let secrets = secrets.ok_or(DropReason::UnknownReceiver)?;
        let opened = secrets.receiving.open_in_place(nonce(kind, counter), Aad::from(associated), sealed);
        let content = opened.map_err(|_| DropReason::Forged)?;
        locked(kind.of(&secrets.windows)).mark(Counter(counter.into()))?;
        Ok(content)
    }
}

impl PayloadKind {
    /// Selects the element for this kind from a pair that has one for frames and one for messages.
    const fn of<T>(self, [frames, messages]: &[T; 2]) -> &T {
        match self {
            Self::Frame => frames,
            Self::Message => messages,
        }
    }
}

impl Tunnel {
    fn secrets(&self, own: &Arc<OwnKey>, theirs: PublicKey) -> Option<Arc<Secrets>> {
        let mut all = locked(&self.secrets);
        if let Some(known) = all.iter().rfind(|secrets| Arc::ptr_eq(&secrets.own, own) && secrets.theirs == theirs) {
            return Some(known.clone());
        }
        let shared = Zeroizing::new(x25519(**own.pair.secret(), theirs));
        // A public key of small order yields this secret, which everybody knows.
        if *shared == [0; 32] {
            return None;
        }
        let secret = Salt::new(HKDF_SHA256, b"weft tunnel 1").extract(shared.as_slice());
        if all.len() >= MAX_SECRETS_PER_PEER {
            all.remove(0);
        }
        all.push(Arc::new(Secrets {
            own: own.clone(),
            theirs,
            sending: derive_key(&secret, own.pair.public(), &theirs)?,
            receiving: derive_key(&secret, &theirs, own.pair.public())?,
            windows: Default::default(),
        }));
        all.last().cloned()
    }
}

impl Secrets {
    /// Seals what `write` writes into `buffer`; `None` if the key is used up.
    fn seal(
        &self,
        kind: PayloadKind,
        associated: &[u8],
        buffer: &mut [u8],
        write: impl FnOnce(&mut [u8]),
    ) -> Option<()> {
        let (prefix, rest) = buffer.split_first_chunk_mut::<PREFIX_LEN>()?;
        let (content, tag) = rest.split_last_chunk_mut::<TAG_LEN>()?;
        write(content);
        let counter = u32::try_from(kind.of(&self.own.next).fetch_add(1, Ordering::Relaxed)).ok()?;
        let [s0, s1] = key_id(self.own.pair.public());
        let [r0, r1] = key_id(&self.theirs);
        let [c0, c1, c2, c3] = counter.to_be_bytes();
        *prefix = [s0, s1, r0, r1, c0, c1, c2, c3];
        let computed_tag =
            self.sending.seal_in_place_separate_tag(nonce(kind, counter), Aad::from(associated), content);
        *tag = computed_tag.ok()?.as_ref().try_into().ok()?;
        Some(())
    }
}

impl Sealer {
    /// Fills `buffer`, which is [`TUNNEL_OVERHEAD`] longer than the frame that `write` writes. If the key is used up, it
    /// holds only zeroes afterwards.
    pub fn seal(&self, header: &UnicastHeader, buffer: &mut [u8], write: impl FnOnce(&mut [u8])) {
        if self.0.seal(PayloadKind::Frame, &without_hops(header).emit_tunnelled(), buffer, write).is_none() {
            buffer.fill(0);
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// Derives the cipher key for one direction of a tunnel from the shared secret.
fn derive_key(secret: &Prk, sender: &PublicKey, receiver: &PublicKey) -> Option<AeadKey> {
    let mut key = Zeroizing::new([0; 32]);
    secret.expand(&[sender, receiver], HKDF_SHA256).ok()?.fill(key.as_mut_slice()).ok()?;
    Some(AeadKey::new(&CHACHA20_POLY1305, &key))
}

/// Returns the two bytes that identify a key in a tunnelled frame.
const fn key_id(key: &PublicKey) -> [u8; 2] {
    [key[0], key[1]]
}

fn nonce(kind: PayloadKind, counter: u32) -> Nonce {
    let [a, b, c, d] = counter.to_be_bytes();
    Nonce::assume_unique_for_key([kind as u8, 0, 0, 0, 0, 0, 0, 0, a, b, c, d])
}

/// Returns the header as it is authenticated, without the hop count: relays change that.
const fn without_hops(header: &UnicastHeader) -> UnicastHeader {
    UnicastHeader { hops: 0, ..*header }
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

    /// Creates the tunnels of peers 0, 1 and 2, which know each other's keys.
    fn three_peers() -> ([Tunnels; 3], ChaCha20Rng) {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut all = [(); 3].map(|()| Tunnels { is_used: true, is_required: true, ..Tunnels::default() });
        for tunnels in &mut all {
            tunnels.rotate(&mut rng);
        }
        publish(&mut all);
        (all, rng)
    }

    fn publish(all: &mut [Tunnels; 3]) {
        for n in 0..3 {
            let keys = all[usize::from(n)].public_keys().map(|keys| PeerKeys { keys });
            for tunnels in all.iter_mut() {
                tunnels.set_peer(peer(n), keys);
            }
        }
    }

    fn open(at: &Tunnels, header: UnicastHeader, mut sealed: Vec<u8>) -> Result<Vec<u8>, DropReason> {
        at.open(&header, &mut sealed).map(<[u8]>::to_vec)
    }

    fn seal(from: &Tunnels, header: &UnicastHeader) -> Vec<u8> {
        let mut buffer = vec![0; FRAME.len() + TUNNEL_OVERHEAD];
        let sealer = from.sealer(header.destination).unwrap().unwrap();
        sealer.seal(header, &mut buffer, |frame| frame.copy_from_slice(FRAME));
        buffer
    }

    #[test]
    fn a_relay_cannot_read_forge_or_replay_a_tunnelled_frame() {
        let ([source, relay, destination], _) = three_peers();
        let header = header(0, 2);
        let sealed = seal(&source, &header);
        assert!(!sealed.windows(4).any(|part| FRAME.starts_with(part)));
        assert!(open(&relay, header, sealed.clone()).is_err());
        assert!(open(&destination, header, seal(&relay, &header)).is_err());
        assert_eq!(destination.check_untunnelled(&header, peer(1)), Err(DropReason::Forged));
        let elsewhere = UnicastHeader { network: Network::from_bytes([0, 0, 1]), ..header };
        assert_eq!(open(&destination, elsewhere, sealed.clone()), Err(DropReason::Forged));
        let relayed = UnicastHeader { hops: 8, ..header };
        assert_eq!(open(&destination, relayed, sealed.clone()).unwrap(), FRAME);
        assert_eq!(open(&destination, relayed, sealed), Err(DropReason::Replayed));
    }

    #[test]
    fn without_the_destinations_keys_nothing_is_sent_and_with_them_no_counter_repeats() {
        let (mut all, _) = three_peers();
        let first = seal(&all[0], &header(0, 2));
        all[0].set_peer(peer(2), None);
        assert_eq!(all[0].sealer(peer(2)).unwrap_err(), DropReason::NoRoute);
        publish(&mut all);
        assert_ne!(first[..PREFIX_LEN], seal(&all[0], &header(0, 2))[..PREFIX_LEN]);
    }

    #[test]
    fn replays_are_refused_after_keys_are_republished_and_after_a_handover() {
        let (mut all, mut rng) = three_peers();
        let frame = seal(&all[0], &header(0, 2));
        let message = all[0].seal_message(peer(0), peer(2), b"once").unwrap();
        let open_both = |at: &Tunnels| {
            (at.open(&header(0, 2), &mut frame.clone()).err(), at.open_message(peer(0), peer(2), &message))
        };
        assert_eq!(open_both(&all[2]), (None, Some(b"once".to_vec())));

        all[2].set_peer(peer(0), None);
        publish(&mut all);
        assert_eq!(open_both(&all[2]), (Some(DropReason::Replayed), None));

        let key = all[2].unused_key().unwrap().clone();
        let windows = all[2].hand_over();
        all[2] = Tunnels::default();
        all[2].add_key(key);
        all[2].rotate(&mut rng);
        let next = seal(&all[0], &header(0, 2));
        publish(&mut all);
        all[2].resume(&windows);
        assert_eq!(open_both(&all[2]), (Some(DropReason::Replayed), None));
        assert_eq!(all[2].open(&header(0, 2), &mut next.clone()), Ok(FRAME));
    }

    proptest! {
        #[test]
        fn frames_pass_before_and_after_the_other_end_learns_of_new_keys(steps: [(bool, bool, bool); 4]) {
            let (mut all, mut rng) = three_peers();
            for (source_changes, destination_changes, is_successor) in steps {
                for (n, changes) in [(0, source_changes), (2, destination_changes)] {
                    if !changes {
                        continue;
                    }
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
