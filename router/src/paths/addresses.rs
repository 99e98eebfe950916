//! Where a neighbour's paths come from: the addresses that are named for it, and those that it is heard from.
//!
//! Invariant: a path moves only with the *newest* authentic request, so that neither a replayed nor an overtaken one moves
//! it back.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::message::Heartbeat;

use super::path::{Path, Source, Transport};
use super::stream::Stream;
use super::{Paths, Via, close_stream};
use crate::ConnId;
use crate::probes::path_mtu::PathMtu;

/// The addresses that gossip and targets name for a neighbour, the likeliest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// Where it may listen, by TCP and UDP.
    pub(crate) listening: Vec<SocketAddr>,
    /// Where others see its datagrams come from.
    pub(crate) datagrams: Vec<SocketAddr>,
}

impl Paths {
    /// Sets the addresses that are named for the neighbour. The path in use stays, whatever they are.
    pub(crate) fn set_addresses(&mut self, mut addresses: Addresses, now: Instant) {
        keep_distinct(&mut addresses.listening, MAX_LISTENING);
        keep_distinct(&mut addresses.datagrams, MAX_DATAGRAMS);
        self.addresses = addresses;
        self.follow_addresses(now);
        self.update(now);
    }

    /// The neighbour has opened a data stream from this address.
    pub(crate) fn handle_accepted(&mut self, id: ConnId, from: SocketAddr, now: Instant) {
        self.learn(Path::new(from, Source::Learned, Transport::Tcp(Stream::open(id, now)), now));
        self.update(now);
    }

    /// The neighbour has probed a path.
    pub(super) fn handle_request(&mut self, via: Via, request: Heartbeat, now: Instant) {
        let is_chosen = !request.trial && self.newest_request.is_none_or(|newest| request.stamp > newest);
        if is_chosen {
            self.newest_request = Some(request.stamp);
        }
        if let Via::Udp(from) = via {
            let is_new = self.all().all(|path| path.via() != Some(via));
            if is_new && is_chosen {
                self.follow_move(from, now);
            } else if is_new && request.trial {
                let path = self.udp_path(from, Source::Learned, now);
                self.learn(path);
            }
        }
        let chosen_before = self.all().filter(|path| path.chosen_at.is_some()).max_by_key(|path| path.chosen_at);
        let has_switched = is_chosen && chosen_before.is_some_and(|path| path.via() != Some(via));
        let path = match via {
            Via::Udp(_) => self.all_mut().find(|path| path.via() == Some(via)),
            Via::Stream(id) => self.with_stream(id),
        };
        if let Some(path) = path {
            note_request(path, request, is_chosen, now);
        }
        if has_switched && self.in_use.via() != Some(via) {
            // The neighbour may have noticed a failure before us.
            self.in_use.liveness.doubt(now);
        }
    }

    /// Forgets the learned paths whose streams are closed, and those that have been silent for long.
    pub(super) fn forget_learned(&mut self, now: Instant) {
        self.others.retain(|path| {
            let is_gone =
                path.via().is_none() || (!path.liveness.is_alive() && now >= path.heard_at + LEARNED_LIFETIME);
            path.source != Source::Learned || !is_gone
        });
    }

    /// A path by UDP about which nothing is known.
    pub(super) fn udp_path(&mut self, address: SocketAddr, source: Source, now: Instant) -> Path {
        self.probe_numbers = self.probe_numbers.wrapping_add(PROBE_NUMBERS);
        Path::new(address, source, Transport::Udp(PathMtu::new(self.mtu, self.probe_numbers, now)), now)
    }

    /// Adds and removes paths, so that they match the named addresses.
    fn follow_addresses(&mut self, now: Instant) {
        let Addresses { listening, datagrams } = self.addresses.clone();
        for path in self.others.iter_mut().filter(|path| path.source == Source::Named) {
            if !listening.contains(&path.address) && !datagrams.contains(&path.address) {
                // What works is kept for as long as it does.
                path.source = Source::Learned;
                path.heard_at = now;
                self.actions.extend(close_stream(path));
            }
        }
        self.others.retain(|path| path.source != Source::Learned || path.is_tcp() || path.liveness.is_tried());
        for &address in listening.iter().chain(&datagrams) {
            if !self.name(address, false) {
                let path = self.udp_path(address, Source::Named, now);
                self.others.push(path);
            }
        }
        for address in listening {
            if !self.name(address, true) {
                self.others.push(Path::new(address, Source::Named, Transport::Tcp(Stream::closed(now)), now));
            }
        }
        self.limit_learned();
    }

    /// Marks the path to an address as named; returns false if there is none.
    fn name(&mut self, address: SocketAddr, is_tcp: bool) -> bool {
        let Some(path) = self.all_mut().find(|path| path.address == address && path.is_tcp() == is_tcp) else {
            return false;
        };
        if path.source == Source::Learned {
            path.source = Source::Named;
        }
        true
    }

    /// The neighbour's path in use leads to a new address, as when a NAT changes its port. It would have tried any other
    /// path first, so this is the same one, and frames follow at once.
    fn follow_move(&mut self, to: SocketAddr, now: Instant) {
        let by_udp = self.all_mut().filter(|path| !path.is_tcp());
        let Some(path) = by_udp.max_by_key(|path| (path.chosen_at, path.is_preferred())) else {
            return;
        };
        path.address = to;
        if path.source == Source::Named {
            path.source = Source::Learned;
        }
        if let Some(mtu) = path.mtu_mut() {
            mtu.begin(now);
        }
        self.follow_addresses(now);
    }

    fn learn(&mut self, path: Path) {
        self.others.push(path);
        self.limit_learned();
    }

    /// Drops learned paths beyond the limit, those first that were heard from longest ago.
    fn limit_learned(&mut self) {
        loop {
            let learned = self.others.iter().enumerate().filter(|(_, path)| path.source == Source::Learned);
            if learned.clone().count() <= MAX_LEARNED {
                return;
            }
            if let Some((oldest, _)) = learned.min_by_key(|(_, path)| path.heard_at) {
                let mut path = self.others.remove(oldest);
                self.actions.extend(close_stream(&mut path));
            }
        }
    }
}

fn note_request(path: &mut Path, request: Heartbeat, is_chosen: bool, now: Instant) {
    let is_watched = now < path.heard_at + WATCHED_INTERVAL;
    if let Some(stream) = path.stream_mut() {
        stream.handle_heartbeat();
        if !request.trial || is_watched {
            stream.needed_at = now;
        }
    }
    path.heard_at = now;
    if is_chosen {
        path.chosen_at = Some(now);
    }
    if !path.liveness.is_alive() {
        // The way back has just been opened, if there is a NAT on it.
        path.liveness.hurry(now);
    }
}

fn keep_distinct(addresses: &mut Vec<SocketAddr>, most: usize) {
    let mut distinct = Vec::new();
    for address in addresses.drain(..) {
        if distinct.len() < most && !distinct.contains(&address) {
            distinct.push(address);
        }
    }
    *addresses = distinct;
}

/// The most addresses of each kind, and the most learned paths.
const MAX_LISTENING: usize = 8;
const MAX_DATAGRAMS: usize = 4;
const MAX_LEARNED: usize = 6;
/// How long a learned path is kept while it does not answer and the neighbour does not probe it.
const LEARNED_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// A neighbour whose requests follow each other so closely is measuring the path.
const WATCHED_INTERVAL: Duration = Duration::from_secs(1);
/// How far apart the numbers of the size probes of two paths begin. One path needs years to use so many.
const PROBE_NUMBERS: u32 = 1 << 26;
