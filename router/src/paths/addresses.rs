//! The sources of a neighbour's paths: the addresses that are named for it, and those that its heartbeats come from.
//!
//! Invariant: a path moves only with the *newest* authentic request, so that neither a replayed nor an overtaken one moves
//! it back.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::message::Heartbeat;

use super::path::{Path, Source, Transport};
use super::stream::Stream;
use super::underlay::Underlay;
use super::{Paths, Via, close_stream};
use crate::ConnId;
use crate::probes::path_mtu::PathMtu;

/// The addresses that gossip and targets name for a neighbour, the likeliest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// The addresses at which the neighbour may listen, by TCP and UDP.
    pub(crate) listening: Vec<SocketAddr>,
    /// The addresses from which other peers see the neighbour's datagrams come.
    pub(crate) datagrams: Vec<SocketAddr>,
}

impl Paths {
    /// Sets the addresses that are named for the neighbour. The path in use stays, whatever they are.
    pub(crate) fn set_addresses(&mut self, mut addresses: Addresses, underlay: Underlay, now: Instant) {
        keep_distinct(&mut addresses.listening, MAX_LISTENING_ADDRESSES);
        keep_distinct(&mut addresses.datagrams, MAX_OBSERVED_ADDRESSES);
        self.addresses = addresses;
        self.underlay = underlay;
        self.apply_addresses(now);
        self.update(now);
    }

    /// Adds a path for a data stream that the neighbour has opened from this address.
    pub(crate) fn handle_accepted(&mut self, id: ConnId, from: SocketAddr, now: Instant) {
        self.learn(Path::new(from, Source::Learned, Transport::Tcp(Stream::open(id, now)), now));
        self.update(now);
    }

    /// Handles a heartbeat request of the neighbour, which may reveal a new path or a changed address.
    pub(super) fn handle_request(&mut self, via: Via, request: Heartbeat, now: Instant) {
        let is_chosen = !request.trial && self.newest_request.is_none_or(|newest| request.stamp > newest);
        if is_chosen {
            self.newest_request = Some(request.stamp);
        }

        if let Via::Udp(from) = via {
            let is_new = self.all().all(|path| path.via() != Some(via));
            if is_new && is_chosen {
                self.apply_address_change(from, now);
            } else if is_new && request.trial {
                let path = self.new_udp_path(from, Source::Learned, now);
                self.learn(path);
            }
        }

        let chosen_before = self.all().filter(|path| path.chosen_at.is_some()).max_by_key(|path| path.chosen_at);
        let has_switched = is_chosen && chosen_before.is_some_and(|path| path.via() != Some(via));
        let path = match via {
            Via::Udp(_) => self.all_mut().find(|path| path.via() == Some(via)),
            Via::Stream(id) => self.path_of_stream(id),
        };
        if let Some(path) = path {
            record_request(path, request, is_chosen, now);
        }
        if has_switched && self.in_use.via() != Some(via) {
            // The neighbour may have noticed a failure before us.
            self.in_use.liveness.doubt(now);
        }
    }

    /// Forgets the learned paths whose streams are closed, and those that have been silent for long.
    pub(super) fn forget_learned(&mut self, now: Instant) {
        self.others.retain(|path| {
            let is_gone = path.via().is_none()
                || (!path.liveness.is_alive() && now >= path.last_request_at + LEARNED_PATH_LIFETIME);
            path.source != Source::Learned || !is_gone
        });
    }

    /// Creates an unprobed UDP path, with its own range of probe numbers.
    pub(super) fn new_udp_path(&mut self, address: SocketAddr, source: Source, now: Instant) -> Path {
        self.first_probe_number = self.first_probe_number.wrapping_add(PROBE_NUMBERS_PER_PATH);
        Path::new(address, source, Transport::Udp(PathMtu::new(self.mtu, self.first_probe_number, now)), now)
    }

    /// Adds and removes paths, so that they match the named addresses.
    fn apply_addresses(&mut self, now: Instant) {
        let Addresses { listening, datagrams } = self.addresses.clone();
        for path in self.others.iter_mut().filter(|path| path.source == Source::Named) {
            if !listening.contains(&path.address) && !datagrams.contains(&path.address) {
                // An address that is no longer named is kept for as long as it works.
                path.source = Source::Learned;
                path.last_request_at = now;
                self.actions.extend(close_stream(path));
            }
        }
        self.others.retain(|path| path.source != Source::Learned || path.is_tcp() || path.liveness.was_probed());

        for &address in listening.iter().chain(&datagrams) {
            if !self.mark_named(address, false) {
                let path = self.new_udp_path(address, Source::Named, now);
                self.others.push(path);
            }
        }
        for address in listening {
            if !self.mark_named(address, true) {
                self.others.push(Path::new(address, Source::Named, Transport::Tcp(Stream::closed(now)), now));
            }
        }
        self.limit_learned();
    }

    /// Marks the path to an address as named; returns false if there is none.
    fn mark_named(&mut self, address: SocketAddr, is_tcp: bool) -> bool {
        let Some(path) = self.all_mut().find(|path| path.address == address && path.is_tcp() == is_tcp) else {
            return false;
        };
        if path.source == Source::Learned {
            path.source = Source::Named;
        }
        true
    }

    /// Moves the neighbour's chosen UDP path to a new address, as when a NAT changes its port. The neighbour would have
    /// tried any other path first, so this is the same path, and frames follow at once.
    fn apply_address_change(&mut self, to: SocketAddr, now: Instant) {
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
        self.apply_addresses(now);
    }

    fn learn(&mut self, path: Path) {
        self.others.push(path);
        self.limit_learned();
    }

    /// Drops learned paths beyond the limit, starting with those whose last request is oldest.
    fn limit_learned(&mut self) {
        loop {
            let learned = self.others.iter().enumerate().filter(|(_, path)| path.source == Source::Learned);
            if learned.clone().count() <= MAX_LEARNED_PATHS {
                return;
            }
            if let Some((oldest, _)) = learned.min_by_key(|(_, path)| path.last_request_at) {
                let mut path = self.others.remove(oldest);
                self.actions.extend(close_stream(&mut path));
            }
        }
    }
}

fn record_request(path: &mut Path, request: Heartbeat, is_chosen: bool, now: Instant) {
    let is_being_measured = now < path.last_request_at + MAX_MEASURING_INTERVAL;
    if let Some(stream) = path.stream_mut() {
        stream.handle_heartbeat();
        if !request.trial || is_being_measured {
            stream.needed_at = now;
        }
    }
    path.last_request_at = now;
    if is_chosen {
        path.chosen_at = Some(now);
    }
    if !path.liveness.is_alive() {
        // If there is a NAT on the path, the request has just opened it for our heartbeats.
        path.liveness.hurry(now);
    }
}

fn keep_distinct(addresses: &mut Vec<SocketAddr>, max_count: usize) {
    let mut distinct = Vec::new();
    for address in addresses.drain(..) {
        if distinct.len() < max_count && !distinct.contains(&address) {
            distinct.push(address);
        }
    }
    *addresses = distinct;
}

/// The most listening addresses that are tried for one neighbour.
const MAX_LISTENING_ADDRESSES: usize = 8;
/// The most addresses that are tried for one neighbour because other peers see its datagrams come from them.
const MAX_OBSERVED_ADDRESSES: usize = 4;
/// The most learned paths to one neighbour, apart from the path in use.
const MAX_LEARNED_PATHS: usize = 6;
/// The time for which a learned path is kept while it does not answer and the neighbour does not probe it.
const LEARNED_PATH_LIFETIME: Duration = Duration::from_mins(5);
/// A neighbour whose requests follow each other within this time is measuring the path.
const MAX_MEASURING_INTERVAL: Duration = Duration::from_secs(1);
/// The distance between the first MTU probe numbers of two paths. One path needs years to use so many numbers.
const PROBE_NUMBERS_PER_PATH: u32 = 1 << 26;
