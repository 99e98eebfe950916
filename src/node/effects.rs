//! Carries out the peer's effects on this host: sockets, disk, bridges, data plane.

use std::sync::Arc;
use std::time::Instant;

use tracing::{debug, error, info, warn};
use weft_gossip::Entry;
use weft_ipam::Event as IpamEvent;
use weft_peer::{Effect, Trouble};
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::{ConnId, Event as RouterEvent};
use weft_wire::PeerName;
use weft_wire::control::{RefusalReason, SessionKey};

use super::Node;
use crate::convert;
use weft_dataplane::{Activity, Egress, Receiver};

impl Node {
    /// Carries out effects until there are none, then puts a fresh forwarding snapshot in place if one is due.
    pub(super) async fn carry_out(&mut self) {
        self.tell_uptime();
        self.save_own_changes();
        loop {
            if let Some(effect) = self.peer.poll_effect(Instant::now()) {
                self.on_effect(effect).await;
            } else if !self.follow_disk() {
                break;
            }
        }
        self.drain_placements().await;
        if self.peer.take_forwarding_change() | std::mem::take(&mut self.mesh.stale) {
            self.replace_forwarding();
            self.tell_manager();
        }
        if self.peer.take_name_change() {
            self.share_names();
        }
        // Requests that wait for the rules have had them follow already.
        let _ = self.follow_shared();
        self.follow_policies();
    }

    async fn on_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Router(event) => self.on_router(event).await,
            Effect::Ipam(event) => self.on_ipam(*event),
            Effect::KeepNames => {
                self.share_names();
                self.persisted.save_names(self.names.shared.load_full());
            }
            Effect::Place(key) => self.queue_placement([key]),
            Effect::FindPorts(keys) => self.find_ports(keys).await,
            Effect::Published(peer, Entry::Network(key)) => {
                self.on_network(peer, &key, true).await;
            }
            Effect::Published(peer, Entry::Password(id, told)) => self.on_password(peer, id, &told),
            Effect::Published(peer, Entry::Shared(kind, id, revision)) => {
                self.on_shared(peer, kind, &id, revision);
                self.rejoining.last_change = Some(Instant::now());
            }
            Effect::Published(peer, Entry::Container(id, told)) => {
                self.on_container(peer, id, Some(told));
            }
            Effect::Withdrawn(peer, Entry::Network(key)) => {
                self.on_network(peer, &key, false).await;
            }
            Effect::Withdrawn(peer, Entry::Password(id, _)) => self.on_password_gone(peer, &id),
            Effect::Withdrawn(peer, Entry::Shared(kind, id, _)) => {
                self.on_shared_gone(peer, kind, &id);
            }
            Effect::Withdrawn(peer, Entry::Container(id, _)) => self.on_container(peer, id, None),
            Effect::Published(peer, Entry::Carrier(gateway, said)) => {
                self.gateways.on_carrier(peer, gateway, Some(said));
            }
            Effect::Withdrawn(peer, Entry::Carrier(gateway, _)) => {
                self.gateways.on_carrier(peer, gateway, None);
            }
            Effect::CaughtUp(peer) => {
                self.on_caught_up();
                self.policies.hold(peer);
            }
            Effect::Forget(peer) => {
                self.forget_shared_of(peer);
                self.forget_networks_of(peer).await;
                self.forget_passwords_of(peer);
            }
            Effect::Renewed(generation) => {
                self.persisted.state.generation = generation;
                self.persisted.save();
            }
            Effect::Trouble(trouble @ Trouble::MacTableFull) => self.host.warn(trouble.to_string()),
            Effect::Trouble(trouble) => warn!("{:#}", anyhow::Error::from(trouble)),
            // The peer handles all other entries itself.
            Effect::Published(..) | Effect::Withdrawn(..) => {}
        }
    }

    async fn on_router(&mut self, event: RouterEvent) {
        let now = Instant::now();
        match event {
            RouterEvent::Dial { conn, target } => {
                let port = target.port.unwrap_or(self.config.mesh.port);
                let advertised = &self.config.mesh.advertised;
                self.streams.dial(conn, target.host, port, advertised);
            }
            RouterEvent::Transmit { conn, bytes } => {
                if let Err(full) = self.streams.send(conn, bytes) {
                    self.handle_closed(conn, full.to_string());
                }
            }
            RouterEvent::Close { conn } => self.streams.close(conn),
            RouterEvent::InstallSend {
                conn,
                peer,
                key,
                remote,
                limit,
                joins,
            } => {
                let egress = Egress {
                    conn,
                    peer,
                    session: Arc::new(SendSession::new(key.suite, &key.key, key.receiver)),
                    remote,
                    limit: limit.into(),
                    joins,
                    activity: self.activity(conn),
                };
                self.mesh.sessions.insert(conn, egress);
                self.mesh.stale = true;
            }
            RouterEvent::InstallReceive { conn, peer, key } => {
                self.install_receive(conn, peer, &key)
            }
            RouterEvent::RetireReceive { receiver } => self.data.retire(receiver),
            RouterEvent::Remote { conn, addr, .. } => {
                if let Some(egress) = self.mesh.sessions.get_mut(&conn) {
                    egress.remote = addr;
                    self.mesh.stale = true;
                }
            }
            RouterEvent::SendHeartbeat { conn, heartbeat } => {
                if let Some(egress) = self.mesh.sessions.get(&conn) {
                    self.data
                        .send_heartbeat(&egress.session, egress.remote, heartbeat);
                }
            }
            RouterEvent::PunchHole {
                conn,
                to,
                heartbeat,
            } => {
                if let Some(egress) = self.mesh.sessions.get(&conn) {
                    self.data.send_heartbeat(&egress.session, to, heartbeat);
                }
            }
            RouterEvent::SendProbe { conn, probe } => {
                let egress = self.mesh.sessions.get(&conn);
                if egress.is_some_and(|e| !self.data.send_probe(&e.session, e.remote, probe)) {
                    self.peer.router.handle_too_long(conn, probe.size, now);
                }
            }
            RouterEvent::Limit { conn, peer, limit } => {
                debug!(%peer, limit, "the path MTU to a peer has changed");
                if let Some(egress) = self.mesh.sessions.get_mut(&conn) {
                    egress.limit = limit.into();
                    self.mesh.stale = true;
                }
            }
            RouterEvent::Uninstall { conn } => {
                self.mesh.sessions.remove(&conn);
                self.mesh.activity.remove(&conn);
                self.data.uninstall(conn);
                self.mesh.stale = true;
            }
            RouterEvent::Connected { peer, hello, .. } => {
                info!(%peer, nickname = %hello.nickname, "connected");
                self.greet(peer, &hello.version);
            }
            RouterEvent::Established { peer } => info!(%peer, "established: frames flow"),
            RouterEvent::Disconnected { peer, why, reason } => {
                match reason {
                    Some(
                        RefusalReason::Unneeded | RefusalReason::Limit | RefusalReason::Duplicate,
                    ) => {
                        debug!(%peer, why, "disconnected");
                    }
                    Some(_) | None => {
                        warn!(%peer, why, "disconnected");
                        self.mesh.terminations += 1;
                    }
                }
                // What was to go over the connection would come too late.
                self.persisted.held.forget(peer);
                self.forget_standing_of(peer);
            }
            RouterEvent::Message { from, body } => self.on_survey(from, &body),
            RouterEvent::TargetsChanged => {
                let targets = self.peer.router.targets().into_iter();
                self.persisted.state.targets = targets.map(|t| t.target.to_string()).collect();
                self.persisted.save();
            }
            RouterEvent::FastDatapath { peer, event } => self.on_datapath(peer, event).await,
            // Both dialled and one of the two connections stays, or there are too many to have all, or the
            // list of peers is the same on every host.
            RouterEvent::Refused {
                remote,
                reason:
                    RefusalReason::Duplicate
                    | RefusalReason::Limit
                    | RefusalReason::Unneeded
                    | RefusalReason::OwnAddress,
                text,
                ..
            } => debug!(%remote, "refused: {text}"),
            RouterEvent::Refused {
                remote,
                reason,
                text,
                by_peer,
            } => warn!(%remote, reason = reason.label(), by_peer, "refused: {text}"),
            // These concern the other machines alone.
            RouterEvent::Gossip { .. } | RouterEvent::LinksChanged | RouterEvent::RoutesChanged => {
            }
        }
    }

    fn install_receive(&mut self, conn: ConnId, peer: PeerName, key: &SessionKey) {
        let session = RecvSession::new(key.suite, &key.key);
        let activity = self.activity(conn);
        let receiver = Receiver {
            conn,
            peer,
            session,
            activity,
        };
        self.data.install(key.receiver, receiver);
    }

    /// The activity of a connection, shared across its keys.
    fn activity(&mut self, conn: ConnId) -> Arc<Activity> {
        self.mesh.activity.entry(conn).or_default().clone()
    }

    fn on_ipam(&mut self, event: IpamEvent) {
        match event {
            IpamEvent::Persist(saved) => {
                self.rejoining.last_change = Some(Instant::now());
                self.persisted
                    .save_pool(saved.pool.to_string(), Some(saved));
                self.review_fast_datapath();
            }
            // Nothing is sent before it is on disk.
            IpamEvent::Answer { id, result } => self.answer(id, result),
            IpamEvent::Send { to, bytes } => self.send_kept(to, bytes),
            IpamEvent::Joined(pool) => {
                self.host.check_overlap(convert::api_cidr(&pool));
                self.reroute_answers();
            }
            IpamEvent::Forget(pool) => {
                self.persisted.save_pool(pool.to_string(), None);
                self.host.forget_overlap(convert::api_cidr(&pool));
                self.reroute_answers();
            }
            // The status says how to give it a new address.
            IpamEvent::Conflict {
                container,
                addr,
                holder,
            } => {
                error!(%container, %addr, %holder, "address conflict: two rings met, and {holder} holds {addr} in the one that stays");
                self.review_fast_datapath();
            }
            // These concern the other machines alone.
            IpamEvent::Announce { .. } | IpamEvent::Synced { .. } => {}
        }
    }
}
