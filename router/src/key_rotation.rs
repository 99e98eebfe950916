//! Rotates the keys that seal one connection's datagrams: schedules new keys, and retires old ones.
//!
//! Each side chooses the key it *receives* with and sends it over the control connection, so the two
//! sides rekey independently. But a side that gets a new key replies with one of its own, unless that
//! is also fresh. So a side whose *sending* key is worn out only needs to offer a new receiving key.
//!
//! Invariant: a receiving key outlives its successor's offer by [`OLD_KEY_LIFETIME`], for packets in flight.

use std::time::{Duration, Instant};

use rand_core::Rng;
use serde::{Deserialize, Serialize};
use weft_wire::control::{SessionKey, Suite};
use weft_wire::lane::Lane;
use weft_wire::packet::ReceiverIndex;

use crate::dialling::backoff::with_jitter;

/// The session keys of one connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Keys<Time = Instant> {
    suite: Suite,
    /// The receiver index of our current receiving key, and the time at which it was offered.
    receiving: Option<(ReceiverIndex, Time)>,
    /// Earlier receiving keys, each with the time at which it expires.
    retiring: Vec<(ReceiverIndex, Time)>,
    /// The time of the next regular key rotation.
    rekey_at: Time,
    /// True once the peer has offered a key, so that we can send.
    can_send: bool,
}

impl<Time: Copy> Keys<Time> {
    /// Returns a copy with all times converted to another clock, for a handover.
    pub(crate) fn convert_times<New>(&self, convert: impl Fn(Time) -> New) -> Keys<New> {
        Keys {
            suite: self.suite,
            receiving: self.receiving.map(|(receiver, at)| (receiver, convert(at))),
            retiring: self.retiring.iter().copied().map(|(receiver, at)| (receiver, convert(at))).collect(),
            rekey_at: convert(self.rekey_at),
            can_send: self.can_send,
        }
    }
}

impl Keys {
    /// Creates the key state for the agreed cipher. The first key is due at once.
    pub(crate) fn new(suite: Suite, now: Instant) -> Self {
        Self { suite, receiving: None, retiring: Vec::new(), rekey_at: now, can_send: false }
    }

    /// Generates a new receiving key, and schedules the previous one for retirement. `taken` says whether another
    /// connection uses a receiver index.
    pub(crate) fn offer(
        &mut self,
        taken: impl Fn(ReceiverIndex) -> bool,
        rng: &mut impl Rng,
        now: Instant,
    ) -> SessionKey {
        let mut receiver = ReceiverIndex(rng.next_u32()).on(Lane::MAIN);
        while taken(receiver) || self.holds(receiver) {
            receiver = ReceiverIndex(rng.next_u32()).on(Lane::MAIN);
        }
        if let Some((old, _)) = self.receiving.replace((receiver, now)) {
            self.retiring.push((old, now + OLD_KEY_LIFETIME));
        }
        self.rekey_at =
            now + KEY_ROTATION_INTERVAL - KEY_ROTATION_INTERVAL / 10 + with_jitter(KEY_ROTATION_INTERVAL / 10, rng);
        let mut key = [0; 32];
        rng.fill_bytes(&mut key);
        SessionKey { receiver, suite: self.suite, key }
    }

    /// Records that the peer has offered a key. Returns whether our key is to be renewed too.
    pub(crate) fn handle_offer(&mut self, now: Instant) -> bool {
        self.can_send = true;
        self.may_renew(now)
    }

    /// Returns whether our key is old enough to be renewed ahead of schedule.
    pub(crate) fn may_renew(&self, now: Instant) -> bool {
        self.receiving.is_some_and(|(_, offered)| now >= offered + OLD_KEY_LIFETIME)
    }

    /// Returns whether the regular key rotation is due.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.rekey_at
    }

    /// Postpones the rotation until a key exchange has ended. Returns `false` if the key is too old to wait any longer.
    pub(crate) fn await_exchange(&mut self, now: Instant) -> bool {
        self.rekey_at = now + OLD_KEY_LIFETIME;
        self.receiving.is_none_or(|(_, offered)| now < offered + MAX_KEY_AGE)
    }

    /// Removes the old keys that have expired, and returns their receiver indexes.
    pub(crate) fn retire(&mut self, now: Instant) -> Vec<ReceiverIndex> {
        let due: Vec<_>;
        (due, self.retiring) = self.retiring.drain(..).partition(|(_, at)| now >= *at);
        due.into_iter().map(|(receiver, _)| receiver).collect()
    }

    /// Returns the time of the next key rotation or retirement.
    pub(crate) fn poll_timeout(&self) -> Instant {
        self.retiring.iter().map(|(_, at)| *at).fold(self.rekey_at, Instant::min)
    }

    /// Returns whether one of our receiving keys has this receiver index.
    pub(crate) fn holds(&self, receiver: ReceiverIndex) -> bool {
        self.receiving.iter().chain(&self.retiring).any(|(held, _)| *held == receiver)
    }

    pub(crate) fn can_send(&self) -> bool {
        self.can_send
    }

    pub(crate) fn suite(&self) -> Suite {
        self.suite
    }
}

/// The mean time for which a session key is used; each rotation has a jitter of ±5%.
const KEY_ROTATION_INTERVAL: Duration = Duration::from_secs(120);
/// The age of a key at which a connection ends whose peer does not complete a key exchange.
const MAX_KEY_AGE: Duration = Duration::from_mins(5);
/// The time for which a receiving key stays valid after its successor was offered. No key is renewed sooner than this.
const OLD_KEY_LIFETIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn an_old_key_stays_for_ten_seconds() {
        let (mut keys, mut rng, now) = start();
        let old = keys.offer(|_| false, &mut rng, now);
        let later = now + Duration::from_secs(100);
        let new = keys.offer(|_| false, &mut rng, later);
        assert_ne!((old.receiver, old.key), (new.receiver, new.key));
        assert!(keys.holds(old.receiver) && keys.holds(new.receiver));
        assert_eq!(keys.poll_timeout(), later + OLD_KEY_LIFETIME);
        assert!(keys.retire(later + OLD_KEY_LIFETIME - Duration::from_millis(1)).is_empty());
        assert_eq!(keys.retire(later + OLD_KEY_LIFETIME), [old.receiver]);
        assert!(!keys.holds(old.receiver));
    }

    #[test]
    fn a_new_key_is_due_after_about_two_minutes() {
        let (mut keys, mut rng, now) = start();
        assert!(keys.is_due(now));
        for _ in 0..50 {
            keys.offer(|_| false, &mut rng, now);
            let due = (keys.poll_timeout() - now).as_secs();
            assert!(due == OLD_KEY_LIFETIME.as_secs() || (114..=126).contains(&due), "{due}");
        }
        assert!(keys.is_due(now + Duration::from_secs(126)));
        assert!(!keys.is_due(now + Duration::from_secs(113)));
    }

    #[test]
    fn a_key_offer_renews_our_key_unless_that_is_fresh() {
        let (mut keys, mut rng, now) = start();
        assert!(!keys.can_send());
        keys.offer(|_| false, &mut rng, now);
        assert!(!keys.handle_offer(now + OLD_KEY_LIFETIME / 2));
        assert!(keys.can_send());
        assert!(keys.handle_offer(now + OLD_KEY_LIFETIME));
    }

    #[test]
    fn a_receiver_index_in_use_is_not_chosen_again() {
        let (mut keys, _, now) = start();
        let mut other = ChaCha20Rng::seed_from_u64(1);
        let first = keys.offer(|_| false, &mut ChaCha20Rng::seed_from_u64(1), now).receiver;
        let second = keys.offer(|_| false, &mut other, now).receiver;
        assert_ne!(first, second);
        let third = keys.offer(|r| r == second, &mut ChaCha20Rng::seed_from_u64(1), now).receiver;
        assert!(third != first && third != second);
    }

    fn start() -> (Keys, ChaCha20Rng, Instant) {
        let now = crate::clock::start();
        (Keys::new(Suite::Aes256Gcm, now), ChaCha20Rng::seed_from_u64(7), now)
    }
}
