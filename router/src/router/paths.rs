//! Connects each neighbour's [list of paths](crate::paths) with the data plane and with routing.
//!
//! Every input goes to the list first. [`Router::apply_paths`] then carries out the list's actions, and reports changes
//! to the data plane and the neighbour. Where both ends trust the underlay, the kernel forwards the frames instead; see
//! `datapaths.rs`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_wire::control::{Control, PathOptions};
use weft_wire::lane::{Lane, Lanes};
use weft_wire::message::{Heartbeat, Probe};
use weft_wire::{PeerName, Subnet};

use super::Router;
use crate::paths::{Action, Addresses, NeighbourCount, PathStatus, Paths, Underlay, Via};
use crate::probes::lanes::LaneProbes;
use crate::{ConnId, Event};

/// The time for which a host counts as loaded after heavy traffic, in which the queues that it has filled drain.
const LOADED_PERIOD: Duration = Duration::from_secs(3);

/// The data plane's observations of a connection's frames in the last half second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// True if frames were sent recently, and nothing came back.
    pub is_unanswered: bool,
    /// True if several per cent of the peer's packets did not arrive.
    pub is_lossy: bool,
    /// True if enough was sent or received to fill a queue.
    pub is_busy: bool,
    /// The lanes that the flows of the frames belong on, open or not.
    pub lanes: Lanes,
}

impl Router {
    /// Handles a heartbeat that the data plane has opened, and has already answered if it was a request. `conn` is the
    /// data stream that it came over, or else the connection whose session opened it.
    pub fn handle_heartbeat(&mut self, conn: ConnId, from: SocketAddr, heartbeat: Heartbeat, now: Instant) {
        let (conn, via) = match self.conns.streams.get(&conn) {
            Some(&owner) => (owner, Via::Stream(conn)),
            None => (conn, Via::Udp(from)),
        };
        // All links of a host may share its line, so a load on either host can explain a queue.
        let heartbeat = Heartbeat { loaded: heartbeat.loaded || self.is_loaded(now), ..heartbeat };
        self.update_paths(conn, |paths| paths.handle_heartbeat(via, heartbeat, now), now);
        self.handle_sign_of_life(conn, heartbeat.reply, now);
        self.update_datapath(conn, now);
        self.finish(now);
    }

    /// Handles the answer to a probe, which the data plane has opened.
    pub fn handle_probed(&mut self, conn: ConnId, answer: Probe, now: Instant) {
        match answer.lane {
            Lane::MAIN => self.update_paths(conn, |paths| paths.handle_mtu_probe_reply(answer, now), now),
            lane => self.update_lanes(conn, |lanes| lanes.handle_answer(lane)),
        }
        self.finish(now);
    }

    /// Handles the kernel's refusal to send a datagram of this size on the connection's path in use.
    pub fn handle_too_long(&mut self, conn: ConnId, size: u16, now: Instant) {
        self.update_paths(conn, |paths| paths.handle_too_long(size, now), now);
        self.finish(now);
    }

    /// Handles the data plane's report on the recent frames of a connection.
    pub fn handle_traffic(&mut self, conn: ConnId, usage: Usage, now: Instant) {
        if usage.is_busy {
            self.loaded_until = Some(now + LOADED_PERIOD);
        }
        self.update_paths(conn, |paths| paths.handle_traffic(usage, now), now);
        self.update_lanes(conn, |lanes| lanes.handle_traffic(usage.lanes, now));
        self.finish(now);
    }

    /// Returns whether this host moves enough frames to fill a queue. Its replies to heartbeats say so.
    pub fn is_loaded(&self, now: Instant) -> bool {
        self.loaded_until.is_some_and(|until| now < until)
    }

    /// Sets the subnets of this host's tunnel interfaces. They apply to a peer when its addresses are next given.
    pub fn set_tunnel_subnets(&mut self, subnets: Vec<Subnet>) {
        self.tunnel_subnets = subnets;
    }

    /// Returns what decides between equally near addresses.
    pub fn underlay(&self) -> Underlay {
        Underlay { trusted: self.config.trusted.clone(), tunnels: self.tunnel_subnets.clone() }
    }

    /// Checks a neighbour's liveness now. Call it twice a second for one whose failure must be detected quickly.
    pub fn check_liveness(&mut self, peer: PeerName, now: Instant) {
        if let Some(&conn) = self.conns.peers.get(&peer) {
            self.update_paths(conn, |paths| paths.doubt(now), now);
        }
        self.finish(now);
    }

    /// Returns the paths to a neighbour, the one in use first; none if the peer is no neighbour.
    pub fn paths_to(&self, peer: PeerName, now: Instant) -> Vec<PathStatus> {
        let up = self.conns.peers.get(&peer).and_then(|conn| self.conns.links.up(*conn));
        up.filter(|up| up.announced).map_or_default(|up| up.paths.statuses(now))
    }

    /// Returns the neighbours to which as little as possible is to be sent, since they or we are metered.
    pub fn metered_neighbours(&self) -> impl Iterator<Item = PeerName> {
        self.conns
            .links
            .values()
            .filter(|link| link.up().is_some_and(|up| up.paths.is_metered()))
            .filter_map(|link| link.name())
    }

    /// Sends our path options to a neighbour. The first call also starts the numbering of our control bytes, and gives
    /// the neighbour a ticket for data streams.
    pub(super) fn send_path_options(&mut self, conn: ConnId, now: Instant) {
        self.send_control(conn, &Control::PathOptions(self.config.path_options), now);
        if self.conns.links.up_mut(conn).is_some_and(|up| up.segments.begin_sending()) {
            self.issue_ticket(conn, now);
        }
    }

    /// Applies a neighbour's path options.
    pub(super) fn handle_path_options(&mut self, conn: ConnId, theirs: PathOptions, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let unread = link.channel.unread();
        let Some(up) = link.up_mut() else {
            return;
        };
        up.their_options = Some(theirs);
        up.segments.begin_receiving(unread);
        let options = self.config.joint_options(theirs);
        self.update_paths(conn, |paths| paths.set_options(options, now), now);
    }

    /// Gives a neighbour's paths the addresses that gossip and targets name for it.
    pub(super) fn update_addresses(&mut self, peer: PeerName, now: Instant) {
        let Some(&conn) = self.conns.peers.get(&peer) else {
            return;
        };
        let Addresses { listening, datagrams } = self.discovery.addresses_of(peer);
        let listening = self.targets.addresses_of(peer).chain(listening).collect();
        let underlay = self.underlay();
        self.update_paths(conn, |paths| paths.set_addresses(Addresses { listening, datagrams }, underlay, now), now);
    }

    /// Sends the heartbeats and probes that are due.
    pub(super) fn probe_paths(&mut self, conn: ConnId, now: Instant) {
        let neighbours = NeighbourCount::of(self.conns.links.values().filter_map(|link| Some(&link.up()?.paths)));
        let Some(up) = self.conns.links.up_mut(conn).filter(|up| up.keys.can_send()) else {
            return;
        };
        up.paths.set_neighbours(neighbours);
        up.paths.handle_timeout(now);
        let selection = up.paths.selection();
        let mut reachability = up.paths.liveness().reachability();
        reachability.reliable &= selection.is_udp_alive;
        self.apply_paths(conn, now);

        let due = self.update_lanes(conn, |lanes| lanes.handle_timeout(reachability, now));
        for lane in due.iter() {
            // The probe is as long as the datagrams of frames, since a lane may cross a link with a smaller MTU.
            let probe = Probe { reply: false, lane, size: selection.limit, number: 0 };
            self.events.push_back(Event::SendProbe { conn, to: selection.remote, probe });
        }
    }

    /// Changes a connection's paths, if it is up, and carries out the consequences.
    pub(super) fn update_paths<T: Default>(
        &mut self,
        conn: ConnId,
        change: impl FnOnce(&mut Paths) -> T,
        now: Instant,
    ) -> T {
        let result = self.conns.links.up_mut(conn).map(|up| change(&mut up.paths));
        self.apply_paths(conn, now);
        result.unwrap_or_default()
    }

    /// Reports the path in use to the data plane, routing and the neighbour, and carries out the actions of the paths.
    fn apply_paths(&mut self, conn: ConnId, now: Instant) {
        self.apply_selection(conn, now);
        while let Some(action) = self.conns.links.up_mut(conn).and_then(|up| up.paths.poll_action()) {
            match action {
                Action::SendHeartbeat(via, heartbeat) => {
                    self.events.push_back(Event::SendHeartbeat { conn, via, heartbeat });
                }
                Action::SendProbe(to, probe) => self.events.push_back(Event::SendProbe { conn, to, probe }),
                Action::OpenStream { to, is_first } => self.open_stream(conn, to, is_first, now),
                Action::CloseStream(stream) => self.close_stream(stream),
                Action::Report(change) => {
                    if let Some((peer, _)) = self.conns.links.peer_and_up(conn) {
                        self.events.push_back(Event::PathChanged { peer, change });
                    }
                }
                Action::AddressFailed(ip) => {
                    if self.conns.links.get(&conn).is_some_and(|link| link.remote.ip() == ip) {
                        self.detach(conn, now);
                    }
                }
            }
        }

        self.links_changed |= self.conns.links.up_mut(conn).is_some_and(|up| up.update_cost(now));
        self.announce_if_punched(conn, now);
        self.update_ready(conn, now);
    }

    /// Emits an event for each property of the path in use that has changed.
    fn apply_selection(&mut self, conn: ConnId, now: Instant) {
        let Some((peer, up)) = self.conns.links.peer_and_up(conn) else {
            return;
        };
        let selection = up.paths.selection();
        let before = std::mem::replace(&mut up.selection, selection);
        if selection.remote != before.remote {
            self.events.push_back(Event::Remote { conn, peer, addr: selection.remote });
        }
        if selection.limit != before.limit {
            self.events.push_back(Event::Limit { conn, peer, limit: selection.limit });
        }
        if selection.stream != before.stream {
            self.events.push_back(Event::Transport { conn, peer, stream: selection.stream });
        }
        if selection.is_udp_alive && (selection.remote != before.remote || !before.is_udp_alive) {
            self.update_lanes(conn, |lanes| lanes.begin(now));
        }
    }

    /// Changes the state of a connection's lanes, if it has any, and emits an event if they open or close.
    fn update_lanes<T: Default>(&mut self, conn: ConnId, change: impl FnOnce(&mut LaneProbes) -> T) -> T {
        let Some(up) = self.conns.links.up_mut(conn).filter(|up| up.has_lanes) else {
            return T::default();
        };
        let before = up.lanes.open();
        let result = change(&mut up.lanes);
        let open = up.lanes.open();
        if open != before {
            self.events.push_back(Event::Lanes { conn, open });
        }
        result
    }
}
