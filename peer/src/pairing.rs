//! The passwords of a network that was given none: how they arise and spread, and how an open network closes.
//!
//! The router [admits](weft_router::pairing) two hosts that have named each other. They then exchange passwords, so
//! that each is admitted by all hosts of the other's network.
//!
//! ```text
//!   two lone hosts            the one with the lower name generates a password
//!   a lone host, a network    the host adopts the network's passwords, since it has none
//!   two networks              both keep the passwords of both, up to a limit, for the hosts that are away
//! ```
//!
//! Invariant: a password travels only between neighbours. Gossip and routed messages may pass through a host of release
//! 0.5.0, which admits anybody until it is upgraded.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tracing::{debug, info};
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_gossip::Capability;
use weft_router::pairing::{Acquaintances, FormerHost, Naming};
use weft_router::{Psk, Reason};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use crate::Now;
use crate::counted::Counted;
use crate::host_message::{self, PASSWORDS};
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::state::{KnownHosts, PairingState, State, key_from_hex};
use crate::warning::MAX_NAMED;

/// The most passwords that are kept; those with the lowest keys stay. A handshake is tried with each.
const MAX_PASSWORDS: usize = 8;
/// The time for which the status lists what a network had when it closed, and for which former hosts are recognised
/// by their addresses.
const CLOSING_TIME: Duration = Duration::from_secs(24 * 3600);
/// The most hosts and objects that the review names, which keeps it readable.
const MAX_REVIEWED: usize = 64;

/// The generated passwords of a host that pairs.
#[derive(Debug)]
pub(crate) struct Pairing {
    /// The keys of the passwords, hex; none until this host has met another.
    passwords: Counted<BTreeSet<String>>,
    /// The time at which this host has closed an open network, in Unix seconds, until the [`CLOSING_TIME`] is over.
    closed: Counted<Option<u64>>,
}

impl Pairing {
    /// Restores the passwords of the last run; `None` if this host is given a password, or has a certificate and is
    /// not in a conversion that began with pairing.
    pub(crate) fn new(state: &State, is_given_password: bool) -> Option<Self> {
        let saved = state.sections.pairing.as_ref();
        if is_given_password || state.sections.trust.is_some() && saved.is_none() {
            return None;
        }
        let passwords = saved.iter().flat_map(|saved| saved.passwords.clone()).collect();
        Some(Self { passwords: Counted::new(passwords), closed: Counted::new(saved.and_then(|saved| saved.closed)) })
    }

    /// Closes a network that was open in the last run: it keeps the hosts that it knows, and its targets admit no other.
    pub(crate) fn close(&mut self, state: &State, mesh: &mut Mesh, now: Now) {
        let mut hosts = mesh.other_hosts();
        hosts.extend(mesh.router.own_links().into_keys());
        hosts.extend(state.known_hosts.iter().filter(|(_, host)| !host.is_removed).map(|(name, _)| *name));
        hosts.remove(&mesh.name());
        let names = state.sections.targets.iter().filter_map(|target| target.parse().ok());
        mesh.router.start_pairing(Acquaintances {
            names: names.map(|name| (name, Naming::Spent)).collect(),
            former: hosts.into_iter().map(|host| (host, unseen(host, &state.known_hosts))).collect(),
        });
        *self.closed = Some(now.unix_seconds());
    }

    /// Ends what lasts only for a while after a network has closed. Call every few seconds.
    pub(crate) fn maintain(&mut self, mesh: &mut Mesh, now: Now) {
        if self.closed.is_some_and(|closed| now.unix_seconds().abs_diff(closed) >= CLOSING_TIME.as_secs()) {
            *self.closed = None;
            mesh.router.forget_former_addresses();
        }
    }

    /// Returns the keys of the passwords.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        self.passwords.iter().filter_map(|key| key_from_hex(key)).collect()
    }

    /// Merges a neighbour's passwords with this host's, and passes the result on to the neighbours that lack it.
    pub(crate) fn handle_message(&mut self, from: PeerName, text: &[u8], mesh: &mut Mesh, now: Instant) {
        let Some(theirs) = parse(text) else {
            debug!(peer = %from, "malformed list of passwords");
            return;
        };
        let mut merged: BTreeSet<String> = self.passwords.union(&theirs).take(MAX_PASSWORDS).cloned().collect();
        if merged.is_empty() && mesh.name() < from {
            merged.insert(hex(mesh.router.generate_password().bytes()));
        }
        if merged == *self.passwords {
            if merged != theirs || merged.is_empty() {
                self.send(&[from], mesh, now);
            }
            return;
        }
        info!(peer = %from, "this host shares a generated password with another");
        *self.passwords = merged;
        // During a conversion, the keys of handshakes are those that were saved with the certificate.
        if mesh.router.member().is_none() {
            mesh.router.set_passwords(self.keys());
        }
        self.send(&mesh.router.connected(), mesh, now);
    }

    /// Sends this host's passwords to these neighbours.
    pub(crate) fn send(&self, to: &[PeerName], mesh: &mut Mesh, now: Instant) {
        let Ok(body) = host_message::encode(PASSWORDS, 0, &*self.passwords) else {
            return;
        };
        for &peer in to {
            if let Err(error) = mesh.router.send_to_neighbour(peer, body.clone(), now) {
                debug!(%peer, %error, "the passwords were not sent");
            }
        }
    }

    /// Returns the section of the state file.
    pub(crate) fn saved(&self, mesh: &Mesh) -> PairingState {
        PairingState {
            passwords: self.passwords.iter().cloned().collect(),
            hosts: mesh.router.acquaintances().clone(),
            closed: *self.closed,
        }
    }

    /// Counts the changes of what this type saves.
    pub(crate) fn changes(&self) -> u64 {
        self.passwords.changes() + self.closed.changes()
    }

    /// Returns the warnings about hosts that are still open or wait to join, and the review of a network that has closed.
    pub(crate) fn warnings(&self, mesh: &Mesh, objects: &Objects) -> Vec<Problem> {
        let mut warnings = Vec::new();
        let open = open_hosts(mesh);
        if !open.is_empty() {
            let text = format!(
                "anybody can still join through {}, whose release admits hosts without a password: upgrade weft there",
                open.join(", ")
            );
            warnings.push(Problem::of_router(Code::NoPassword, text));
        }
        if self.closed.is_some() {
            let hosts =
                mesh.display_names(mesh.other_hosts().into_iter()).into_iter().map(|host| format!("host {host}"));
            let objects = objects.of_operators().into_iter().map(|(kind, id)| format!("{kind} {id}"));
            let mut found: Vec<String> = hosts.chain(objects).collect();
            if found.len() > MAX_REVIEWED {
                let more = found.split_off(MAX_REVIEWED).len();
                found.push(format!("{more} more"));
            }
            if !found.is_empty() {
                let text = format!(
                    "this network was open to anybody until its upgrade. Check that all of this is yours: {}. `weft export` shows the objects; to ban a host, run `weft admin init` and `weft host revoke HOST`",
                    found.join(", ")
                );
                warnings.push(Problem::of_router(Code::WasOpen, text));
            }
        }
        let reasons = mesh.router.connections().into_iter().filter_map(|connection| connection.reason);
        let waiting = reasons.filter(|reason| matches!(reason, Reason::Waiting { .. }));
        warnings
            .extend(waiting.take(MAX_NAMED).map(|reason| Problem::of_router(Code::HostWaiting, reason.to_string())));
        warnings
    }
}

/// Returns the names of the reachable hosts that admit anybody, if this host pairs: their release does not.
pub(crate) fn open_hosts(mesh: &Mesh) -> Vec<String> {
    let info = mesh.links().info();
    let is_open = |peer: &PeerName| info.get(peer).is_some_and(|info| !info.can(Capability::Pairing));
    mesh.display_names(mesh.reachable().into_iter().filter(is_open).take(MAX_NAMED))
}

/// Returns the record of a former host whose key is not known yet.
fn unseen(host: PeerName, known: &KnownHosts) -> FormerHost {
    let addresses = known.get(&host).into_iter().flat_map(|known| &known.addresses);
    FormerHost::Unseen(addresses.map(|address| address.ip().to_canonical()).collect())
}

/// Parses a neighbour's passwords; `None` unless each is a key in the form in which it is saved.
fn parse(text: &[u8]) -> Option<BTreeSet<String>> {
    let passwords: BTreeSet<String> = serde_json::from_slice(text).ok()?;
    let is_valid = passwords.iter().all(|text| key_from_hex(text).is_some_and(|key| hex(key.bytes()) == *text));
    (is_valid && passwords.len() <= MAX_PASSWORDS).then_some(passwords)
}
