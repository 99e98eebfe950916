//! Status reports on connections: existing, wanted and failed.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use weft_wire::{Nickname, PeerName};

use super::Conns;
use super::datapaths::Datapaths;
use crate::control::Side;
use crate::dialling::discovery::{Candidate, Discovery};
use crate::dialling::failures::{Failure, Failures};
use crate::dialling::schedule::Dial;
use crate::dialling::targets::{TargetStatus, Targets};
use crate::neighbours::link::{Link, Origin, Stage, Up};
use crate::routing::routes::Routes;
use crate::{Config, ConnId, ConnectionState, ConnectionStatus, DatapathStatus, OwnLink, Reason, TargetState};

/// The parts of the router that its reports are made from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Report<'a> {
    pub(super) config: &'a Config,
    pub(super) conns: &'a Conns,
    pub(super) routes: &'a Routes,
    pub(super) targets: &'a Targets,
    pub(super) discovery: &'a Discovery,
    pub(super) failures: &'a Failures,
    pub(super) datapaths: &'a Datapaths,
}

impl Report<'_> {
    /// Builds the list that [`super::Router::connections`] returns.
    pub(super) fn connections(&self) -> Vec<ConnectionStatus> {
        let mut all: Vec<_> = self.conns.links.iter().map(|(conn, link)| self.link_status(*conn, link)).collect();
        all.extend(self.conns.dials.values().filter_map(|origin| self.dial_status(origin)));
        all.extend(self.targets.statuses().iter().filter_map(target_status));
        // Relayed peers are still dialled, and are listed already.
        let discovered = self.discovery.failing().filter(|(to, _)| !self.conns.peers.contains_key(&to.peer));
        all.extend(discovered.filter_map(discovered_status));
        all.extend(self.failures.iter().map(failure_status));
        all
    }

    /// Builds the links that [`super::Router::published_links`] returns.
    pub(super) fn published_links(&self, listens: impl Fn(PeerName) -> Option<u16>) -> BTreeMap<PeerName, OwnLink> {
        let mut states = self.conns.link_states(self.config);
        states.retain(|peer, _| self.is_published(*peer));
        states
            .into_iter()
            .filter_map(|(peer, state)| {
                let conn = *self.conns.peers.get(&peer)?;
                let link = self.conns.links.get(&conn)?;
                let datagrams = link.up()?.paths.proven_udp_address();
                let outbound = link.side == Side::Initiator;
                let address = if link.is_punched() {
                    datagrams?
                } else if let Some(moved) = datagrams.filter(|to| link.is_detached() && to.ip() != link.remote.ip()) {
                    SocketAddr::new(moved.ip(), listens(peer)?)
                } else if outbound {
                    link.remote
                } else {
                    SocketAddr::new(link.remote.ip(), listens(peer)?)
                };
                let link = OwnLink { state, outbound, address, datagrams: datagrams.filter(|from| *from != address) };
                Some((peer, link))
            })
            .collect()
    }

    fn is_published(&self, peer: PeerName) -> bool {
        let conn = self.conns.peers.get(&peer);
        conn.and_then(|conn| self.conns.links.get(conn)).and_then(Link::up).is_some_and(|up| up.is_public)
    }

    fn link_status(&self, conn: ConnId, link: &Link) -> ConnectionStatus {
        let state = if link.is_established() { ConnectionState::Established } else { ConnectionState::Pending };
        let up = link.up();
        // Frames may have moved to another address than the one at which the connection was made.
        let moved_to = up.map(|up| up.paths.address()).filter(|address| address.ip() != link.remote.ip());
        ConnectionStatus {
            remote: Some(moved_to.unwrap_or(link.remote)),
            target: match &link.origin {
                Origin::Inbound | Origin::Relayed { .. } => None,
                Origin::Target(target) => Some(target.clone()),
                Origin::Discovered(candidate) => Some(candidate.address.into()),
            },
            peer: link.peer(),
            suite: up.map(|up| up.keys.suite()),
            rtt: up.and_then(|up| up.paths.liveness().rtt()),
            is_over_tcp: up.is_some_and(|up| up.selection.stream.is_some()),
            mtu: up.map(|up| up.paths.mtu()),
            datapath_status: match up.and(link.name()) {
                Some(peer) => self.datapaths.status(peer),
                None => DatapathStatus::Sealed(None),
            },
            reason: match &link.stage {
                Stage::Greeting { .. } => Some(Reason::Handshake),
                Stage::Contest { .. } => Some(Reason::Contest),
                Stage::Standby { .. } => Some(Reason::Standby),
                Stage::Up(up) => self.reason_while_up(conn, up),
            },
            datagrams: up.and_then(|up| up.paths.proven_udp_address()),
            relayed: self.conns.relays.contains(conn),
            ..empty_status(link.side == Side::Initiator, state)
        }
    }

    /// Returns the reason why a connection that is up waits or is degraded, followed by its relay if it has one.
    fn reason_while_up(&self, conn: ConnId, up: &Up) -> Option<Reason> {
        let problem = pending_reason(up).or_else(|| up.paths.fault());
        match (problem, self.relay(conn)) {
            (Some(problem), Some(relay)) => Some(problem.and(relay)),
            (problem, relay) => problem.or(relay),
        }
    }

    /// Names the neighbour that a relayed connection goes through.
    fn relay(&self, conn: ConnId) -> Option<Reason> {
        if !self.conns.relays.contains(conn) {
            return None;
        }
        Some(self.relayed_via(conn).map_or(Reason::NoRelay, |(_, nickname)| Reason::Relayed(nickname)))
    }

    /// Returns the neighbour that relays a connection; `None` if the connection is not relayed or has no route.
    fn relayed_via(&self, conn: ConnId) -> Option<(PeerName, Nickname)> {
        let next_hop = self.conns.towards(self.conns.relays.peer(conn)?, self.routes)?;
        self.conns.links.get(&next_hop)?.peer()
    }

    fn dial_status(&self, origin: &Origin) -> Option<ConnectionStatus> {
        let (target, error) = match origin {
            Origin::Inbound | Origin::Relayed { .. } => return None,
            Origin::Target(target) => {
                let error = self
                    .targets
                    .statuses()
                    .into_iter()
                    .filter(|status| status.target == *target)
                    .find_map(|status| status.last_error);
                (target.clone(), error)
            }
            Origin::Discovered(candidate) => {
                let dial = self.discovery.failing().find(|(failing, _)| failing.peer == candidate.peer);
                let error = dial.and_then(|(_, dial)| dial.error());
                (candidate.address.into(), error.cloned())
            }
        };
        let state = match error {
            Some(_) => ConnectionState::Retrying,
            None => ConnectionState::Connecting,
        };
        Some(ConnectionStatus { target: Some(target), reason: error, ..empty_status(true, state) })
    }
}

/// Returns the reason why frames do not flow yet, if any.
fn pending_reason(up: &Up) -> Option<Reason> {
    let port = up.selection.remote.port();
    if !up.keys.can_send() {
        Some(Reason::AwaitingKey)
    } else if !up.paths.has_worked() {
        Some(Reason::AwaitingHeartbeat(port))
    } else if !up.synced {
        Some(Reason::AwaitingSync)
    } else if !up.we_ready {
        Some(Reason::HeartbeatLost(port))
    } else if !up.they_ready {
        Some(Reason::AwaitingPeer)
    } else {
        None
    }
}

/// Returns the status of a target; `None` if it is being dialled or is connected, since it is then listed as a
/// connection.
fn target_status(status: &TargetStatus) -> Option<ConnectionStatus> {
    let state = match (status.state, &status.last_error) {
        (TargetState::Dialling | TargetState::Connected, _) => return None,
        (TargetState::Waiting | TargetState::Suspended, Some(_)) => ConnectionState::Failed,
        (TargetState::Waiting | TargetState::Suspended, None) => ConnectionState::Connecting,
    };
    Some(ConnectionStatus {
        target: Some(status.target.clone()),
        reason: status.last_error.clone(),
        retry_at: status.retry_at,
        ..empty_status(true, state)
    })
}

fn discovered_status((candidate, dial): (Candidate, &Dial)) -> Option<ConnectionStatus> {
    Some(ConnectionStatus {
        target: Some(candidate.address.into()),
        reason: Some(dial.error()?.clone()),
        relayed: candidate.relayed,
        retry_at: Some(dial.due_at()?),
        ..empty_status(true, ConnectionState::Failed)
    })
}

fn failure_status(failure: &Failure) -> ConnectionStatus {
    ConnectionStatus {
        remote: Some(failure.remote),
        peer: failure.peer.clone(),
        reason: Some(failure.reason.clone()),
        ..empty_status(false, ConnectionState::Failed)
    }
}

fn empty_status(outbound: bool, state: ConnectionState) -> ConnectionStatus {
    ConnectionStatus {
        outbound,
        remote: None,
        target: None,
        state,
        peer: None,
        suite: None,
        rtt: None,
        is_over_tcp: false,
        mtu: None,
        datapath_status: DatapathStatus::Sealed(None),
        datagrams: None,
        relayed: false,
        reason: None,
        retry_at: None,
    }
}
