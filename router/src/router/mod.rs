//! The router's control side: one state machine, made of smaller ones.
//!
//! Any step may end a connection, and an end may admit the next one. So [`Router`] itself leads a connection through
//! its life, in these files:
//!
//! * `mod.rs`: the main public calls, the bytes of control connections, and messages to peers further away.
//! * `outbound.rs`: connections that we dial.
//! * `admission.rs`: from the handshake to the peer's connection; contests, certificates and applicants.
//! * `pairing.rs`: connections whose handshake had no password.
//! * `establishment.rs`: a connection that is up: keys, heartbeats, readiness, time.
//! * `paths.rs`, `data_streams.rs`: the path that its frames take.
//! * `detachment.rs`: how it continues when its transport fails.
//! * `relayed_control.rs`: control connections that go over peers in between.
//! * `teardown.rs`: how a connection ends, and who is notified.
//! * `handover.rs`: connections that go on in a successor.
//!
//! These parts have their own types. They decide or keep state, and never send on a connection or end one:
//!
//! * `verdict.rs`: which connection to a peer is kept; refusals, clones, duplicates.
//! * `release.rs`: which releases are too old to connect.
//! * `connection_budget.rs`: which peers are worth a connection when there are too many for all.
//! * `introduction.rs`, `trust.rs`, `revocation.rs`: the network's settings, certificates, and revoked peers.
//! * `datapaths.rs`: the fast datapath to each peer.
//! * `report.rs`: status reports.
//! * `event_queue.rs`: the order in which events reach the caller.
//!
//! Invariants, checked by `check` in tests: `peers` names exactly the connections that are `Up`, each
//! under its peer's name; no session number is used twice.
//!
//! A message to a peer goes over the connection with its destination if there is one, established or not, else along the
//! control routes. Invariant: each relay decrements its hop limit, so that differing views of the mesh can lose a
//! message but not keep it going round.

mod admission;
mod connection_budget;
mod data_streams;
mod datapaths;
mod detachment;
mod establishment;
mod event_queue;
mod handover;
mod introduction;
mod outbound;
mod pairing;
mod paths;
mod relayed_control;
mod release;
mod report;
mod revocation;
mod teardown;
#[cfg(test)]
mod tests;
mod trust;
mod verdict;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use thiserror::Error;
use weft_wire::control::{Control, MAX_CONTROL, Refusal, RefusalReason, Routed};
use weft_wire::message::HOP_LIMIT;
use weft_wire::{PeerName, Subnet};
use zeroize::Zeroizing;

use crate::control::{Channel, Credentials, Joining, Shown, Side, Step};
use crate::dialling::discovery::Discovery;
use crate::dialling::failures::Failures;
use crate::dialling::targets::Targets;
use crate::handshake_limits::{HandshakeLimits, HandshakeRefusal, LOCKOUT_TIME};
use crate::neighbours::link::{Link, Origin, Stage};
use crate::neighbours::link_table::LinkTable;
use crate::neighbours::relayed::Relays;
use crate::neighbours::selection::NeighbourSelection;
use crate::pairing::Acquaintances;
use crate::routing::mesh::Mesh;
use crate::routing::routes::Routes;
use crate::routing::topology::{LinkState, Topology};
use crate::{Config, ConnId, ConnectionStatus, Event, OwnLink, Psk, Reason, ciphers};
use connection_budget::Budget;
use datapaths::Datapaths;
use event_queue::EventQueue;
use report::Report;
use revocation::Muted;
use teardown::End;

pub use handover::HandedRouter;
pub use introduction::NetworkSettings;
pub use outbound::PeerInfo;
pub use paths::Usage;
pub use release::TOO_OLD;

/// The control side of one peer.
#[derive(Debug)]
pub struct Router {
    config: Config,
    credentials: Arc<Credentials>,
    settings: NetworkSettings,
    trust: trust::Trust,
    /// The hosts that are admitted without a password; none unless this host pairs.
    acquaintances: Acquaintances,
    inquiry: Option<pairing::Inquiry>,
    /// The time of the latest search for a waiting host among the targets, which may still be due.
    last_search: Option<Instant>,
    rng: ChaCha20Rng,
    /// The time at which the router started; heartbeat timestamps count from it.
    epoch: Instant,
    conns: Conns,
    targets: Targets,
    discovery: Discovery,
    selection: NeighbourSelection,
    /// The subnets of this host's tunnel interfaces, such as a VPN's.
    tunnel_subnets: Vec<Subnet>,
    /// The time until which this host counts as moving enough frames to fill a queue.
    loaded_until: Option<Instant>,
    handshakes: HandshakeLimits,
    failures: Failures,
    mesh: Mesh,
    datapaths: Datapaths,
    events: EventQueue,
    /// Set while another router with our name has precedence: the time until which we stay off the mesh, and the
    /// reason.
    holds_off: Option<(Instant, String)>,
    muted: Muted,
    /// The time at which addresses that led to this router itself are dialled again, since they may have moved to
    /// another host.
    redial_own_addresses_at: Option<Instant>,
    /// The number of messages, and of pieces of relayed connections, that a rate limit has dropped.
    relayed_dropped: u64,
    /// True if our links may differ from those last published.
    links_changed: bool,
    /// True once the router is stopping: no more connections are dialled or accepted.
    stopping: bool,
}

/// All connections, by stage.
#[derive(Debug, Default)]
struct Conns {
    /// The last connection ID that was assigned.
    last: u64,
    /// TCP connections the caller is opening.
    dials: BTreeMap<ConnId, Origin>,
    links: LinkTable,
    /// The connection of each peer.
    peers: BTreeMap<PeerName, ConnId>,
    /// Data streams, each with the connection whose frames it carries.
    streams: BTreeMap<ConnId, ConnId>,
    /// The connections in `links` and `lingering` whose bytes other peers relay.
    relays: Relays,
    /// Refused connections; closed when the other side closes, or at their deadline.
    lingering: BTreeMap<ConnId, Lingering>,
    /// Connections with buffered bytes that [`Router::finish`] is to read.
    released: Vec<ConnId>,
}

/// A refused connection that stays open so that the other side can read the reason.
#[derive(Debug)]
struct Lingering {
    until: Instant,
    /// The address whose handshake slot the connection still occupies.
    slot: Option<IpAddr>,
}

impl Router {
    /// Creates a router without connections. `seed` is the source of all its keys: it must be fresh from the system,
    /// and never used again.
    pub fn new(config: Config, seed: [u8; 32], now: Instant) -> Self {
        let credentials = Credentials {
            identity: config.identity.clone(),
            psks: config.psks.clone(),
            pairs: false,
            findings: Vec::new(),
            cluster: config.cluster.clone(),
            ciphers: ciphers::emit(&config.ciphers),
            joining: Joining::No,
        };
        let seed = Zeroizing::new(seed);
        Self {
            credentials: Arc::new(credentials),
            settings: NetworkSettings::default(),
            trust: trust::Trust::default(),
            acquaintances: Acquaintances::default(),
            inquiry: None,
            last_search: None,
            rng: ChaCha20Rng::from_seed(*seed),
            epoch: now,
            conns: Conns::default(),
            targets: Targets::default(),
            discovery: Discovery::new(config.name),
            selection: NeighbourSelection::new(config.name, config.conn_limit),
            tunnel_subnets: Vec::new(),
            loaded_until: None,
            handshakes: HandshakeLimits::default(),
            failures: Failures::default(),
            mesh: Mesh::new(config.name),
            datapaths: Datapaths::new(),
            events: EventQueue::default(),
            holds_off: None,
            muted: Muted::default(),
            redial_own_addresses_at: None,
            relayed_dropped: 0,
            links_changed: false,
            stopping: false,
            config,
        }
    }

    /// Sets the accepted passwords; existing connections stay.
    pub fn set_passwords(&mut self, psks: Vec<Psk>) {
        Arc::make_mut(&mut self.credentials).psks = psks;
    }

    /// Returns the network settings that are sent to neighbours.
    pub fn settings(&self) -> &NetworkSettings {
        &self.settings
    }

    /// Returns the network settings for modification. A change applies to future connections only.
    pub fn settings_mut(&mut self) -> &mut NetworkSettings {
        &mut self.settings
    }

    /// Mixes fresh randomness into the source of all future keys. To be called often: a virtual machine restored
    /// from a memory snapshot would otherwise generate the same keys again.
    pub fn reseed(&mut self, fresh: [u8; 32]) {
        let mut seed = Zeroizing::new([0; 32]);
        self.rng.fill_bytes(&mut *seed);
        for (byte, fresh) in seed.iter_mut().zip(fresh) {
            *byte ^= fresh;
        }
        self.rng = ChaCha20Rng::from_seed(*seed);
    }

    /// Handles an inbound TCP connection and returns its ID; `None` means that the caller must close it at once.
    pub fn handle_accepted(&mut self, remote: SocketAddr, now: Instant) -> Option<ConnId> {
        if self.stopping {
            return None;
        }
        match self.handshakes.accept(remote.ip(), now) {
            Ok(evicted) => {
                if let Some(evicted) = evicted {
                    self.free_handshake_slot(evicted, now);
                }
                let conn = self.conns.next();
                self.open(conn, Side::Responder, remote, Origin::Inbound, now);
                Some(conn)
            }
            Err(HandshakeRefusal::LockedOut { first: true }) => {
                let text = format!("{} is not answered for {} s", remote.ip(), LOCKOUT_TIME.as_secs());
                let refusal = Refusal::new(RefusalReason::Throttled, text);
                self.report_refusal(remote, refusal, false);
                None
            }
            Err(HandshakeRefusal::Busy | HandshakeRefusal::LockedOut { first: false }) => None,
        }
    }

    /// Returns the number of inbound connections that were closed before the end of their handshake, because too many
    /// came.
    pub fn rejected_handshakes(&self) -> u64 {
        self.handshakes.rejected_handshakes
    }

    /// Returns whether an inbound connection found all handshake slots taken within the last minute.
    pub fn is_crowded(&self, now: Instant) -> bool {
        self.handshakes.crowded.is_some_and(|at| now.saturating_duration_since(at) < CROWDED_WARNING_TIME)
    }

    /// Handles bytes that have arrived on a control connection.
    pub fn handle_bytes(&mut self, conn: ConnId, bytes: &[u8], now: Instant) {
        if let Some(&owner) = self.conns.streams.get(&conn) {
            self.handle_stream_preamble(owner, conn, bytes.len(), now);
            return;
        }
        let Some(link) = self.conns.links.get_mut(&conn).filter(|link| !link.is_detached()) else {
            // The connection is lingering, or its stream was closed while these bytes were in flight.
            return;
        };
        match link.push_attached(bytes) {
            Ok(()) => self.read(conn, now),
            Err(error) => self.end(conn, End::Broken(error), now),
        }
        self.finish(now);
    }

    /// Handles the end of a control connection or a data stream that [`Event::Close`] did not ask for.
    pub fn handle_closed(&mut self, conn: ConnId, why: String, now: Instant) {
        self.stream_ended(conn, now);
        if let Some(lingering) = self.conns.lingering.remove(&conn) {
            self.close(conn, lingering.slot, now);
        }
        self.handle_transport_ended(conn, Reason::Closed(why), now);
        self.finish(now);
    }

    /// Renews a connection's keys, because the data plane has sealed about as much as one key should.
    pub fn handle_rekey_due(&mut self, conn: ConnId, now: Instant) {
        if self.conns.links.up(conn).is_some_and(|up| up.keys.may_renew(now)) {
            self.renew_keys(conn, now);
        }
        self.finish(now);
    }

    /// Handles the connections that a peer has published by gossip.
    pub fn handle_links(&mut self, peer: PeerName, links: BTreeMap<PeerName, LinkState>, now: Instant) {
        if self.mesh.set_links(peer, links, now) {
            self.peers_changed(now);
        }
    }

    /// Schedules an update of the neighbour selection, because the set of peers may have changed.
    fn peers_changed(&mut self, now: Instant) {
        let peers = self.mesh.topology().count();
        self.selection.peers_changed(peers, now);
    }

    /// Removes a peer that is gone from gossip: discovery stops dialling it, and no route leads to it.
    pub fn handle_peer_gone(&mut self, peer: PeerName, now: Instant) {
        if self.mesh.remove(peer, now) {
            self.peers_changed(now);
        }
        if let Some(conn) = self.discovery.gone(peer) {
            self.abandon(conn, now);
        }
        self.finish(now);
    }

    /// Records that our address rings equal this peer's and that its policies are in force, so that our end may let
    /// frames flow.
    pub fn set_synced(&mut self, peer: PeerName, now: Instant) {
        let Some(conn) = self.conns.peers.get(&peer).copied() else {
            return;
        };
        if let Some(up) = self.conns.links.up_mut(conn) {
            up.synced = true;
        }
        self.update_ready(conn, now);
        self.finish(now);
    }

    /// Notifies all peers that we are stopping, and closes all connections. Targets are kept.
    pub fn shutdown(&mut self, now: Instant) {
        self.stopping = true;
        self.refuse_all(RefusalReason::Stopping, "weft is being stopped there", now);
        self.close_lingering(|_| true, now);
        self.finish(now);
    }

    /// Handles all timers that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.close_lingering(|lingering| lingering.until <= now, now);
        for conn in self.conns.links.due(now) {
            self.handle_link_timeout(conn, now);
        }
        self.failures.handle_timeout(now);

        for peer in self.datapaths.due(now) {
            self.datapaths.handle_timeout(peer, &self.config, self.mesh.routes(), now);
            self.carry_out_datapath(peer, now);
            self.datapaths.expire(now);
        }
        self.trust.handle_timeout(&mut self.rng, &mut self.events, now);
        if self.mesh.handle_timeout(now) {
            self.events.push_back(Event::RoutesChanged);
        }

        self.holds_off.take_if(|(until, _)| *until <= now);
        if self.redial_own_addresses_at.take_if(|until| *until <= now).is_some() {
            self.redial_own_addresses(now);
        }
        if self.inquiry.as_ref().is_some_and(|inquiry| inquiry.deadline <= now) {
            self.end_inquiry(now);
        }
        self.update_neighbour_selection(now);
        self.dial_due(now);
        self.finish(now);
    }

    /// Returns the time at which [`Router::handle_timeout`] is to be called, and the name of the timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        if self.stopping {
            return None;
        }
        let lingering = self.conns.lingering.values().map(|lingering| lingering.until);
        [
            timer(lingering.min(), "linger"),
            timer(self.selection.poll_timeout(), "neighbour selection"),
            timer(self.holds_off.as_ref().map(|(at, _)| *at), "name clash"),
            self.conns.links.poll_timeout(),
            timer(self.targets.poll_timeout(), "dial"),
            timer(self.discovery.poll_timeout(), "dial"),
            timer(self.failures.poll_timeout(), "failures"),
            timer(self.mesh.poll_timeout(), "routes"),
            timer(self.datapaths.poll_timeout(), "fast datapath"),
            timer(self.trust.poll_timeout(), "relay key"),
            timer(self.inquiry.as_ref().map(|inquiry| inquiry.deadline), "inquiry"),
            timer(self.redial_own_addresses_at, "own addresses"),
        ]
        .into_iter()
        .flatten()
        .min_by_key(|(at, _)| *at)
    }

    /// Takes the next event, if any.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the routes: the next hop to each peer, and the broadcast trees.
    pub fn routes(&self) -> &Routes {
        self.mesh.routes()
    }

    /// Returns the connections that all peers have published.
    pub fn topology(&self) -> &Topology {
        self.mesh.topology()
    }

    /// Returns the peers whose connection with us is established.
    pub fn neighbours(&self) -> Vec<PeerName> {
        self.own_links().into_iter().filter(|(_, link)| link.established).map(|(peer, _)| peer).collect()
    }

    /// Returns the peers to gossip with: those that have a connection with us, established or not. Relayed connections
    /// are left out, since they are for frames only.
    pub fn connected(&self) -> Vec<PeerName> {
        self.conns.peers.iter().filter(|(_, conn)| !self.conns.relays.contains(**conn)).map(|(peer, _)| *peer).collect()
    }

    /// Returns the state of each of our links. Relayed ones are included only while they are established.
    pub fn own_links(&self) -> BTreeMap<PeerName, LinkState> {
        self.conns.link_states(&self.config)
    }

    /// Returns the status of every connection that exists or is being made, of every target and discovered peer that
    /// failed, and of the inbound connections that failed in the last five minutes.
    pub fn connections(&self) -> Vec<ConnectionStatus> {
        self.report().connections()
    }

    /// Returns the links to publish: those that are or were established, or are a second old. `listens` gives the port
    /// that a peer listens on, which is needed for a peer that dialled us.
    pub fn published_links(&self, listens: impl Fn(PeerName) -> Option<u16>) -> BTreeMap<PeerName, OwnLink> {
        self.report().published_links(listens)
    }

    fn report(&self) -> Report<'_> {
        Report {
            config: &self.config,
            conns: &self.conns,
            routes: self.mesh.routes(),
            targets: &self.targets,
            discovery: &self.discovery,
            failures: &self.failures,
            datapaths: &self.datapaths,
        }
    }

    fn budget(&self) -> Budget<'_> {
        Budget { config: &self.config, conns: &self.conns, mesh: &self.mesh, selection: &self.selection }
    }

    /// Completes each `handle_*` call: reads the released connections until none is left, and reports changed links.
    fn finish(&mut self, now: Instant) {
        while let Some(conn) = self.conns.released.pop() {
            self.read(conn, now);
        }
        self.publish_links(now);
    }

    fn publish_links(&mut self, now: Instant) {
        if !std::mem::take(&mut self.links_changed) {
            return;
        }
        let (links_changed, routes_changed) = self.mesh.set_own(self.own_links(), now);
        if links_changed {
            self.events.push_back(Event::LinksChanged);
        }
        if routes_changed {
            self.events.push_back(Event::RoutesChanged);
        }
    }

    /// Creates the link for a new connection, and sends our preamble.
    fn open(&mut self, conn: ConnId, side: Side, remote: SocketAddr, origin: Origin, now: Instant) {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let dial = match &origin {
            Origin::Target(target) => self.targets.dial(target),
            Origin::Discovered(candidate) => self.discovery.dial(candidate.peer),
            Origin::Inbound | Origin::Relayed { .. } => None,
        };
        let refused = dial.map_or(0, |dial| dial.refused());
        let channel = Channel::new(side, self.credentials.clone(), seed, refused);
        let link = Link::new(side, remote, origin, channel, now);
        self.conns.links.insert(conn, link);
        self.transmit(conn, now);
    }

    /// Processes what a connection has received, in order.
    fn read(&mut self, conn: ConnId, now: Instant) {
        while let Some(link) = self.conns.links.get_mut(&conn) {
            if link.is_paused() {
                return;
            }
            match link.channel.step() {
                Ok(Some(step)) => self.handle_step(conn, step, now),
                Ok(None) => break,
                Err(error) => self.end(conn, End::Broken(error), now),
            }
        }
        self.transmit(conn, now);
        if self.conns.links.get_mut(&conn).is_some_and(|link| link.update_last_received(now)) {
            self.handle_sign_of_life(conn, false, now);
        }
    }

    fn handle_step(&mut self, conn: ConnId, step: Step, now: Instant) {
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        let greeting = matches!(link.stage, Stage::Greeting { .. });
        let invitation = link.channel.invitation();
        match step {
            Step::Secured { key, shown } => self.handle_secured(conn, key, &shown, now),
            Step::DataStream(ticket) => self.accept_stream(conn, ticket, now),
            // Its text is shown as a command, so nobody on the path may have forged it.
            Step::Refused(Refusal { reason: RefusalReason::NotNamed, .. }) => {
                self.refuse_unexpected(conn, "refusal in clear", now);
            }
            Step::Refused(refusal) | Step::Message(Control::Refusal(refusal)) => {
                self.end(conn, End::Refused(refusal), now);
            }
            Step::Message(message) => match (message, invitation) {
                (message, Some(invitation)) => self.handle_application(conn, invitation, message, now),
                (Control::Introduction(introduction), None) if greeting => {
                    self.handle_introduction(conn, introduction, now)
                }
                (Control::Hello(hello), None) if greeting => self.handle_hello(conn, hello, now),
                (message, None) if greeting => self.refuse_unexpected(conn, name_of(&message), now),
                (message, None) => self.handle_message(conn, message, now),
            },
        }
    }

    /// Handles the end of a handshake, in which the other side has shown this key.
    fn handle_secured(&mut self, conn: ConnId, key: [u8; 32], shown: &Shown, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        link.key = Some(key);
        link.proof = Some(shown.proof);
        link.ciphers = ciphers::parse(&shown.ciphers);
        // Such a router would drop the connection at our introduction, before its `Hello` has named its version.
        if link.side == Side::Initiator && !ciphers::reads_introductions(&shown.ciphers) {
            self.end(conn, End::Refuse(release::refusal("the dialled host")), now);
            return;
        }
        if let Origin::Target(target) = link.origin.clone() {
            self.targets.set_handshake_key(&target, link.remote, key);
            if self.handle_answer(conn, &target, &key, &shown.findings, now) {
                return;
            }
        }
        self.introduce(conn, now);
    }

    /// Sends the first messages after a handshake, unless the other side is a stranger.
    fn introduce(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get(&conn) else {
            return;
        };
        let side = link.side;
        let wants_introduction = link.channel.invitation().is_none();
        match self.check_acquainted(conn) {
            Ok(()) => {}
            Err(end) if side == Side::Initiator => return self.end(conn, end, now),
            // The stranger is sent nothing, and is refused once its `Hello` has said who is waiting.
            Err(_) => return,
        }
        if wants_introduction && let Some(introduction) = self.settings.introduction(self.trust.member()) {
            self.send_control(conn, &Control::Introduction(introduction), now);
        }
        // The accepting side answers when it has decided, so that nobody is connected at one end and refused at the
        // other.
        if side == Side::Initiator {
            self.greet(conn, now);
        }
    }

    /// Sends our `Hello`, once.
    fn greet(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        if !std::mem::replace(&mut link.greeted, true) {
            let remote = link.remote.ip();
            let mut hello = self.config.hello(remote);
            // The address that the frames of a relayed connection will take is not known yet.
            hello.trusts &= !self.conns.relays.contains(conn);
            self.send_control(conn, &Control::Hello(hello), now);
        }
    }

    /// Refuses a connection that has sent a message which is not allowed at its stage.
    fn refuse_unexpected(&mut self, conn: ConnId, what: &str, now: Instant) {
        let refusal = Refusal::new(RefusalReason::Protocol, format!("a {what} was not due"));
        self.end(conn, End::Refuse(refusal), now);
    }

    fn send_control(&mut self, conn: ConnId, message: &Control, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        match link.channel.send(message) {
            Ok(()) => self.transmit(conn, now),
            Err(_) => self.disconnect(conn, Reason::KeyExhausted, now),
        }
    }

    /// Sends what a connection's channel has sealed, and the acknowledgements that are due.
    fn transmit(&mut self, conn: ConnId, now: Instant) {
        let Some(link) = self.conns.links.get_mut(&conn) else {
            return;
        };
        let bytes = link.channel.take_output();
        if !bytes.is_empty() {
            if let Some(up) = link.up_mut() {
                up.postpone_keepalive(now);
                if up.segments.send(&bytes).is_err() {
                    self.disconnect(conn, Reason::NotAcknowledged, now);
                    return;
                }
            }
            if !link.is_detached() {
                self.write(conn, bytes, now);
            }
        }
        self.send_segments(conn, now);
    }

    /// Sends a message to the same kind of state machine on another peer. Delivery is not guaranteed.
    ///
    /// # Errors
    /// The peer cannot be reached, the rate limit is exceeded, or the message is too long.
    pub fn send(&mut self, to: PeerName, body: Vec<u8>, now: Instant) -> Result<(), SendError> {
        let conn = self.connection_to(to).ok_or(SendError::NoRoute(to))?;
        if !self.charge_rate_limit(conn, body.len(), now) {
            return Err(SendError::Busy(to));
        }
        self.send_urgent(to, body, now)
    }

    /// Sends an essential message like [`Self::send`], but regardless of the rate limit.
    ///
    /// # Errors
    /// The peer cannot be reached, or the message is too long.
    pub fn send_urgent(&mut self, to: PeerName, body: Vec<u8>, now: Instant) -> Result<(), SendError> {
        if body.len() > MAX_BODY {
            return Err(SendError::TooLong(body.len()));
        }
        let conn = self.connection_to(to).ok_or(SendError::NoRoute(to))?;
        let message = Control::Routed(Routed {
            source: self.config.name,
            destination: to,
            hops: HOP_LIMIT,
            body: if self.conns.direct(to).is_some() { body } else { self.trust.protect(self.config.name, to, body) },
        });
        self.send_control(conn, &message, now);
        self.finish(now);
        Ok(())
    }

    /// Sends an essential message that no other peer may see, and so only over a connection with its destination.
    ///
    /// # Errors
    /// The peer has no connection with us, or the message is too long.
    pub fn send_to_neighbour(&mut self, to: PeerName, body: Vec<u8>, now: Instant) -> Result<(), SendError> {
        self.conns.direct(to).ok_or(SendError::NoRoute(to))?;
        self.send_urgent(to, body, now)
    }

    /// Sends a gossip envelope to a neighbour, or to a peer that is about to be one.
    ///
    /// # Errors
    /// The peer has no connection with us, or the envelope is too long.
    pub fn send_gossip(&mut self, to: PeerName, bytes: Vec<u8>, now: Instant) -> Result<(), SendError> {
        if bytes.len() > MAX_BODY {
            return Err(SendError::TooLong(bytes.len()));
        }
        let conn = self.conns.direct(to).ok_or(SendError::NoRoute(to))?;
        self.send_control(conn, &Control::Gossip(bytes), now);
        self.finish(now);
        Ok(())
    }

    /// Drops the messages that a neighbour relays, or wants relayed, since it may still listen to a revoked peer. Its
    /// own messages for us become events as before; see [`Self::is_muted`].
    pub fn mute(&mut self, peer: PeerName, now: Instant) {
        self.muted.insert(peer, now);
    }

    /// Ends [`Self::mute`]; returns whether the peer was muted.
    pub fn unmute(&mut self, peer: PeerName) -> bool {
        self.muted.remove(peer)
    }

    /// Returns whether this peer's gossip and address messages must be ignored.
    pub fn is_muted(&self, peer: PeerName) -> bool {
        self.muted.contains(peer)
    }

    /// Delivers or forwards a routed message from a neighbour.
    fn handle_routed(&mut self, from: ConnId, routed: Routed, now: Instant) {
        if !self.conns.links.up_mut(from).is_some_and(|up| up.received_messages.take(0, now)) {
            self.relayed_dropped += 1;
            return;
        }

        let neighbour = self.conns.links.get(&from).and_then(|link| link.name());
        let is_direct = Some(routed.source) == neighbour && routed.destination == self.config.name;
        if !is_direct && neighbour.is_some_and(|peer| self.is_muted(peer)) {
            return;
        }
        if routed.destination == self.config.name {
            let source = routed.source;
            if let Some(body) = self.trust.authenticate(routed, is_direct) {
                self.events.push_back(Event::Message { from: source, is_direct, body });
            }
            return;
        }

        // Looped, expired and unroutable messages are dropped: a sender that waits for a reply
        // needs a deadline anyway.
        let onward = self.onward(from, routed.source, routed.destination);
        let (Some(onward), Some(hops)) = (onward, routed.hops.checked_sub(1)) else {
            return;
        };
        if self.charge_rate_limit(onward, routed.body.len(), now) {
            self.send_control(onward, &Control::Routed(Routed { hops, ..routed }), now);
        }
    }

    /// Charges a message of this size to a connection's rate limit, and returns whether it may be sent. Senders are not
    /// authenticated, so the limit is per connection: no peer can make others fill a third peer's queue.
    fn charge_rate_limit(&mut self, conn: ConnId, bytes: usize, now: Instant) -> bool {
        let is_allowed = self.conns.links.up_mut(conn).is_some_and(|up| up.messages.take(bytes, now));
        if !is_allowed {
            self.relayed_dropped += 1;
        }
        is_allowed
    }

    /// Returns the connection that control messages for this peer go over, never a relayed one.
    fn connection_to(&self, to: PeerName) -> Option<ConnId> {
        self.conns.towards(to, self.mesh.routes())
    }

    /// Returns the connection over which to forward a message that came by `from`; `None` if there is no route, if the
    /// message would go back, or if it is our own.
    fn onward(&self, from: ConnId, source: PeerName, to: PeerName) -> Option<ConnId> {
        if source == self.config.name {
            return None;
        }
        self.connection_to(to).filter(|next_hop| *next_hop != from)
    }
}

impl Conns {
    /// Returns the connection with a peer, if it is not relayed.
    fn direct(&self, peer: PeerName) -> Option<ConnId> {
        self.peers.get(&peer).copied().filter(|conn| !self.relays.contains(*conn))
    }

    /// Returns the connection with a peer, or else with the next hop of the control route to it; never a relayed one.
    fn towards(&self, peer: PeerName, routes: &Routes) -> Option<ConnId> {
        self.direct(peer).or_else(|| self.direct(*routes.control.get(&peer)?))
    }

    /// Returns the state of each of our links. Relayed ones are included only while they are established.
    fn link_states(&self, config: &Config) -> BTreeMap<PeerName, LinkState> {
        let mut states = BTreeMap::new();
        for (&peer, &conn) in &self.peers {
            let state = LinkState {
                established: self.links.get(&conn).is_some_and(Link::is_established),
                relayed: self.relays.contains(conn),
                cost: self.links.up(conn).map_or(0, |up| up.cost.value() + config.surcharge()),
            };
            if state.established || !state.relayed {
                states.insert(peer, state);
            }
        }
        states
    }

    fn next(&mut self) -> ConnId {
        self.last += 1;
        ConnId(self.last)
    }
}

/// The time for which a refused connection stays open, so that the other side can read the reason.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which [`Router::is_crowded`] stays true after all handshake slots were taken.
const CROWDED_WARNING_TIME: Duration = Duration::from_secs(60);

/// Pairs a deadline, if there is one, with the name of its timer.
fn timer(at: Option<Instant>, name: &'static str) -> Option<(Instant, &'static str)> {
    Some((at?, name))
}

/// Returns the name of a kind of message, for the text of a refusal.
fn name_of(message: &Control) -> &'static str {
    match message {
        Control::Hello(_) => "hello",
        Control::Refusal(_) => "refusal",
        Control::Heartbeat => "heartbeat",
        Control::Key(_) => "key",
        Control::Ready(_) => "ready",
        Control::Gossip(_) => "gossip",
        Control::Routed(_) => "routed message",
        Control::FastDatapath(_) => "word about the fast datapath",
        Control::Relayed(_) => "relayed piece",
        Control::Introduction(_) => "introduction",
        Control::Join(_) => "application",
        Control::StreamRequest => "request for a data stream",
        Control::StreamTicket(_) => "ticket for a data stream",
        Control::PathOptions(_) => "list of path options",
        Control::Exchange(_) => "key exchange",
    }
}

/// An error in sending a message to another peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SendError {
    /// There is no route to the peer.
    #[error("no route to peer {0}")]
    NoRoute(PeerName),
    /// The rate limit of the route to the peer is exceeded.
    #[error("too many messages go to peer {0}")]
    Busy(PeerName),
    /// The message is longer than a control message may be.
    #[error("a message of {0} bytes is too long; {MAX_BODY} may be sent")]
    TooLong(usize),
}

/// The maximum length of a message body: the longest control message, less the fields of a routed message and a
/// signature.
const MAX_BODY: usize = MAX_CONTROL - 14 - trust::SIGNED_LEN;
