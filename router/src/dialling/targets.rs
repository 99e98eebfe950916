//! Targets: the configured addresses to connect to, when each is dialled next, and the outcome.
//!
//! ```text
//!              due                    TCP and Hello                 ended
//!   Waiting ─────────▶ Dialling ──────────────────▶ Connected ──────────────▶ Waiting
//!      ▲                  │ failed
//!      └──────────────────┘
//! ```
//!
//! A target whose peer is connected by another dial, or from its side, counts as connected too. One
//! that leads to ourselves is kept, but not dialled again.
//!
//! A host name is resolved afresh at every dial, because the target keeps the name, not an address.
//! Invariant: at most one dial per target, and none while its peer has a connection.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::num::NonZeroU16;
use std::str::FromStr;
use std::time::Instant;

use rand_core::Rng;
use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;
use weft_wire::PeerName;

use crate::dialling::schedule::{Dial, DialOutcome, TargetState};
use crate::{ConnId, Reason};

/// A destination to connect to: a host name or an address, with an optional port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Target {
    /// Host name, IPv4 or IPv6 address (without brackets).
    pub host: String,
    /// The port; `None` means the port that this router listens on.
    pub port: Option<u16>,
}

/// A string that is not a valid target.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("invalid peer name {0:?}, should be host[:port] or [IPv6][:port]")]
pub struct ParseTargetError(String);

impl FromStr for Target {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or_else(|| ParseTargetError(text.to_owned()))
    }
}

impl Target {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if is_ipv6(text) {
            return Some(Self { host: text.to_owned(), port: None });
        }

        let (host, port) = if let Some(bracketed) = text.strip_prefix('[') {
            let (host, rest) = bracketed.split_once(']')?;
            if !is_ipv6(host) {
                return None;
            }
            let port = if rest.is_empty() { None } else { Some(rest.strip_prefix(':')?) };
            (host, port)
        } else if let Some((host, port)) = text.split_once(':') {
            (host, Some(port))
        } else {
            (text, None)
        };
        let port = match port {
            Some(digits) => Some(digits.parse::<NonZeroU16>().ok()?.get()),
            None => None,
        };

        // A trailing dot marks a fully qualified name, which resolvers recognise without it.
        let host = host.strip_suffix('.').unwrap_or(host);
        if !is_host(host) {
            return None;
        }
        let host = if is_ipv6(host) { host.to_owned() } else { host.to_ascii_lowercase() };
        Some(Self { host, port })
    }
}

impl From<SocketAddr> for Target {
    fn from(address: SocketAddr) -> Self {
        let host = match address {
            SocketAddr::V6(v6) if v6.scope_id() != 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
            SocketAddr::V4(_) | SocketAddr::V6(_) => address.ip().to_string(),
        };
        let port = Some(address.port());
        Self { host, port }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.port, self.host.contains(':')) {
            (None, _) => f.write_str(&self.host),
            (Some(port), true) => write!(f, "[{}]:{port}", self.host),
            (Some(port), false) => write!(f, "{}:{port}", self.host),
        }
    }
}

/// The status of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetStatus {
    /// The target as it was given.
    pub target: Target,
    /// The target's dial state.
    pub state: TargetState,
    /// The peer that the target last led to.
    pub peer: Option<PeerName>,
    /// The reason why the target is not connected.
    pub last_error: Option<Reason>,
    /// The time of the next dial.
    pub retry_at: Option<Instant>,
}

/// The configured targets, each with its dial state.
#[derive(Debug, Default)]
pub(crate) struct Targets {
    entries: BTreeMap<Target, Entry>,
}

#[derive(Debug)]
struct Entry {
    dial: Dial,
    /// The peer that the target last led to.
    peer: Option<PeerName>,
    /// The static key of the last handshake with the target, even if the peer refused us.
    key: Option<[u8; 32]>,
    /// The remote address of that handshake.
    address: Option<SocketAddr>,
}

impl Targets {
    /// Adds targets and makes them due at once, even those that wait for a retry. Returns whether any target is new.
    pub(crate) fn add(&mut self, targets: &[Target], now: Instant) -> bool {
        let before = self.entries.len();
        for target in targets {
            let entry = self.entries.entry(target.clone()).or_insert_with(|| Entry {
                dial: Dial::at(now),
                peer: None,
                key: None,
                address: None,
            });
            entry.dial.make_due(now);
        }
        self.entries.len() != before
    }

    /// Drops the targets for which `keep` is false. Returns whether any was dropped, and their dials in progress.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Target) -> bool) -> (bool, Vec<ConnId>) {
        let before = self.entries.len();
        let mut dials = Vec::new();
        self.entries.retain(|target, entry| {
            if keep(target) {
                return true;
            }
            dials.extend(entry.dial.conn());
            false
        });
        (self.entries.len() != before, dials)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Target> {
        self.entries.keys()
    }

    /// Moves the waiting dials of the targets that `which` selects forward to this time.
    pub(crate) fn hurry(&mut self, which: impl Fn(&Target) -> bool, to: Instant) {
        for (_, entry) in self.entries.iter_mut().filter(|(target, _)| which(target)) {
            entry.dial.hurry(to);
        }
    }

    /// Returns the targets that are due to be dialled.
    pub(crate) fn due(&self, now: Instant) -> Vec<Target> {
        self.entries.iter().filter(|(_, entry)| entry.dial.is_due(now)).map(|(target, _)| target.clone()).collect()
    }

    /// Returns the dial state of one target.
    pub(crate) fn dial(&mut self, target: &Target) -> Option<&mut Dial> {
        self.entries.get_mut(target).map(|entry| &mut entry.dial)
    }

    /// Records the peer that a target leads to. That peer may already have another connection.
    pub(crate) fn leads_to(&mut self, target: &Target, peer: PeerName) {
        if let Some(entry) = self.entries.get_mut(target) {
            entry.peer = Some(peer);
        }
    }

    /// Records the address and the static key of a handshake with a target.
    pub(crate) fn set_handshake_key(&mut self, target: &Target, address: SocketAddr, key: [u8; 32]) {
        if let Some(entry) = self.entries.get_mut(target) {
            entry.key = Some(key);
            entry.address = Some(address);
        }
    }

    /// Returns the addresses at which targets have led to a peer.
    pub(crate) fn addresses_of(&self, peer: PeerName) -> impl Iterator<Item = SocketAddr> {
        self.entries.values().filter(move |entry| entry.peer == Some(peer)).filter_map(|entry| entry.address)
    }

    /// Records that `key` belongs to `peer`, so that a target which refused us with that key is known to lead to the
    /// peer.
    pub(crate) fn identify(&mut self, key: [u8; 32], peer: PeerName) {
        for entry in self.entries.values_mut().filter(|entry| entry.key == Some(key)) {
            entry.peer.get_or_insert(peer);
        }
    }

    /// Stops dialling the targets of a peer that is connected by `conn`, in either direction.
    pub(crate) fn peer_connected(&mut self, peer: PeerName, conn: ConnId) {
        for entry in self.entries_of(peer) {
            entry.dial.connected(conn);
        }
    }

    /// Schedules the targets of a disconnected peer to be dialled again.
    pub(crate) fn peer_disconnected(
        &mut self,
        peer: PeerName,
        outcome: &DialOutcome,
        rng: &mut impl Rng,
        now: Instant,
    ) {
        for entry in self.entries_of(peer) {
            entry.dial.disconnected(outcome, rng, now);
        }
    }

    /// Returns the time at which the next target is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.entries.values().filter_map(|entry| entry.dial.due_at()).min()
    }

    /// Returns the status of each target.
    pub(crate) fn statuses(&self) -> Vec<TargetStatus> {
        self.entries
            .iter()
            .map(|(target, entry)| TargetStatus {
                target: target.clone(),
                state: entry.dial.state(),
                peer: entry.peer,
                last_error: entry.dial.error().cloned(),
                retry_at: entry.dial.due_at(),
            })
            .collect()
    }

    fn entries_of(&mut self, peer: PeerName) -> impl Iterator<Item = &mut Entry> {
        self.entries.values_mut().filter(move |entry| entry.peer == Some(peer))
    }
}

/// Returns whether the text is an IP address or a host name: letters, digits, `-`, `.` (RFC 1123) and the common `_`.
fn is_host(text: &str) -> bool {
    if is_ipv6(text) {
        return true;
    }
    (1..=253).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
        && !text.starts_with(['-', '.'])
}

/// Returns whether the text is an IPv6 address, with an optional zone as in `fe80::1%eth0`.
fn is_ipv6(text: &str) -> bool {
    match text.split_once('%') {
        Some((address, zone)) => address.parse::<Ipv6Addr>().is_ok() && is_zone(zone),
        None => text.parse::<Ipv6Addr>().is_ok(),
    }
}

/// Returns whether the text can be the name or the index of a network interface.
fn is_zone(text: &str) -> bool {
    (1..=15).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@'))
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn targets_are_read_and_printed_back() {
        for (text, host, port) in [
            ("host1", "host1", None),
            ("host1.example.org:7000", "host1.example.org", Some(7000)),
            ("192.0.2.1", "192.0.2.1", None),
            ("192.0.2.1:6783", "192.0.2.1", Some(6783)),
            ("2001:db8::1", "2001:db8::1", None),
            ("[2001:db8::1]:6783", "2001:db8::1", Some(6783)),
        ] {
            let target: Target = text.parse().unwrap();
            assert_eq!((target.host.as_str(), target.port), (host, port));
            assert_eq!(target.to_string(), text);
        }
        assert_eq!("[fd00::1]".parse::<Target>().unwrap().host, "fd00::1");
    }

    #[test]
    fn equivalent_spellings_of_a_target_are_normalised() {
        for (text, meant) in [
            ("Host1.Example.ORG.", "host1.example.org"),
            ("host1.:7000", "host1:7000"),
            (" host1\n", "host1"),
            ("[fd00::1]", "fd00::1"),
            ("[fe80::1%eth0]", "fe80::1%eth0"),
            ("[fe80::1%eth0]:7000", "[fe80::1%eth0]:7000"),
        ] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), meant, "{text:?}");
        }
        for text in ["fe80::1%", "fe80::1%a b", "host%eth0", "."] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_invalid_target_is_refused_with_the_expected_syntax() {
        for text in [
            "",
            ":1",
            "host:",
            "host:0",
            "host:70000",
            "host:x",
            "a b",
            "[::1",
            "[host]:1",
            "[::1]x",
            "[::1]:",
            "a:b:c",
            "-x",
            "http://host",
        ] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(error.to_string().ends_with("should be host[:port] or [IPv6][:port]"), "{text}");
        }
    }

    #[test]
    fn a_target_is_not_dialled_while_its_peer_has_any_connection() {
        let (mut targets, mut rng, now) = start();
        targets.dial(&target()).unwrap().begin(ConnId(1));
        targets.leads_to(&target(), peer());
        targets.peer_connected(peer(), ConnId(1));
        assert_eq!(targets.statuses()[0].state, TargetState::Connected);
        targets.peer_disconnected(peer(), &DialOutcome::because(Reason::RelayClosed), &mut rng, now);
        assert!(targets.poll_timeout().is_some());
        targets.peer_connected(peer(), ConnId(7));
        assert_eq!(targets.poll_timeout(), None);
    }

    #[test]
    fn a_target_that_is_ourselves_is_kept_and_not_dialled_until_it_is_added_anew() {
        let (mut targets, mut rng, now) = start();
        let dial = targets.dial(&target()).unwrap();
        dial.begin(ConnId(1));
        let outcome = DialOutcome {
            is_own_address: true,
            ..DialOutcome::because(Reason::Postponed(weft_wire::control::RefusalReason::OwnAddress))
        };
        dial.failed(ConnId(1), &outcome, &mut rng, now);
        assert_eq!(targets.poll_timeout(), None);
        assert_eq!(targets.statuses()[0].state, TargetState::Suspended);
        assert!(!targets.add(&[target()], now));
        assert_eq!(targets.due(now), [target()]);
    }

    #[test]
    fn forgetting_a_target_returns_its_dial_in_progress() {
        let (mut targets, _, now) = start();
        targets.dial(&target()).unwrap().begin(ConnId(1));
        assert!(targets.add(&["other".parse().unwrap()], now));
        assert_eq!(targets.retain(|t| *t != target()), (true, vec![ConnId(1)]));
        assert_eq!(targets.statuses().len(), 1);
        assert_eq!(targets.retain(|_| true), (false, vec![]));
    }

    fn start() -> (Targets, ChaCha20Rng, Instant) {
        let mut targets = Targets::default();
        let now = crate::clock::start();
        assert!(targets.add(&[target()], now));
        assert_eq!(targets.due(now), [target()]);
        (targets, ChaCha20Rng::seed_from_u64(1), now)
    }

    fn target() -> Target {
        "host1:6783".parse().unwrap()
    }

    fn peer() -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, 1])
    }
}
