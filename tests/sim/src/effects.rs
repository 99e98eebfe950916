//! Carries out what a peer wants, on simulated streams and disks, as `src/node/effects.rs` does on a host.
//!
//! Invariant: effects are carried out in the order the peer gave them, and a crash may come between any two.

use std::net::IpAddr;

use weft_dns::{Filter, Name};
use weft_ipam::{ContainerId, Event as IpamEvent};
use weft_peer::Effect;
use weft_router::frames::macs::local::Port;
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::{Datapath, Event, FastDatapathEvent};

use crate::broken::Broken;
use crate::dataplane::Receiver;
use crate::peer::{Session, Up};
use crate::world::World;

impl World {
    /// Carries out effects until this peer has none left.
    pub(crate) fn work(&mut self, n: usize) {
        let now = self.clock(n);
        while let Some(effect) = self.peers[n].up.as_mut().and_then(|up| up.poll_effect(now)) {
            // What the allocator wants is rarer than what the router wants, and matters more.
            let crashes = match effect {
                Effect::Ipam(_) => 20 * self.crashes,
                _ => self.crashes,
            };
            if crashes > 0 && self.random(100_000) < crashes {
                return self.crash(n, &effect);
            }
            self.on_effect(n, effect);
        }
        let deadline = self.peers[n].deadline(now);
        let due = deadline.map(|(at, _)| self.by_our_clock(n, at));
        self.set_due(n, due);
        let Some(up) = &mut self.peers[n].up else {
            return;
        };
        let sent = up.gossip_counters().bytes;
        self.net.carried.gossip +=
            sent.saturating_sub(std::mem::replace(&mut up.gossip_sent, sent));
        if up.take_name_change() {
            up.copy_names(self.broken);
        }
        up.stale |= up.take_forwarding_change();
        // Where only costs are of interest no frames are sent.
        if up.stale && !self.unchecked {
            self.replace_forwarding(n);
        }
    }

    fn crash(&mut self, n: usize, lost: &Effect) {
        if matches!(lost, Effect::Ipam(event) if matches!(**event, IpamEvent::Persist(_))) {
            self.fault("write lost");
        }
        self.fault("killed before an effect");
        let silently = self.chance(500);
        self.kill(n, silently);
        let down = std::time::Duration::from_millis(self.random(5_000));
        self.later(down, crate::world::Delivery::Start(n));
    }

    fn up(&mut self, n: usize) -> &mut Up {
        self.peers[n].up.as_mut().unwrap()
    }

    fn on_effect(&mut self, n: usize, effect: Effect) {
        let now = self.clock(n);
        match effect {
            Effect::Router(event) => self.on_router(n, event),
            Effect::Ipam(event) => self.on_ipam(n, *event),
            Effect::KeepNames => {
                let names = self.up(n).peer.names().own().cloned().collect();
                self.peers[n].disk.names = names;
            }
            // All containers of a host are at one bridge, and that has no other port.
            Effect::FindPorts(keys) => {
                for key in keys {
                    self.up(n).handle_port(key, Some(Port(1)), now);
                }
            }
            Effect::CaughtUp(peer) => self.up(n).handle_enforced(peer, now),
            Effect::Renewed(generation) => self.peers[n].disk.generation = generation,
            Effect::Trouble(trouble) => panic!("n{n}: {trouble}"),
            // There is no bridge to be told, and the cluster has neither networks nor other passwords.
            Effect::Place(_)
            | Effect::Published(..)
            | Effect::Withdrawn(..)
            | Effect::Forget(_) => {}
        }
    }

    fn on_router(&mut self, n: usize, event: Event) {
        let now = self.clock(n);
        match event {
            Event::Dial { conn, target } => self.dial(self.end(n, conn), &target),
            Event::Transmit { conn, bytes } => self.transmit(self.end(n, conn), bytes),
            Event::Close { conn } => self.close(self.end(n, conn)),
            Event::InstallSend {
                conn,
                peer,
                key,
                remote,
                ..
            } => {
                let send = SendSession::new(key.suite, &key.key, key.receiver).into();
                let session = Session { peer, send, remote };
                self.up(n).sessions.insert(conn, session);
                self.up(n).stale = true;
            }
            Event::InstallReceive { conn, peer, key } => {
                let session = RecvSession::new(key.suite, &key.key);
                let receiver = Receiver {
                    conn,
                    peer,
                    session,
                    suite: key.suite,
                    key: key.key,
                };
                let before = self.up(n).receivers.insert(key.receiver, receiver);
                assert!(before.is_none(), "a session number is used twice");
            }
            Event::RetireReceive { receiver } => {
                self.up(n).receivers.remove(&receiver);
            }
            Event::Remote { conn, addr, .. } => {
                if let Some(session) = self.up(n).sessions.get_mut(&conn) {
                    session.remote = addr;
                    self.up(n).stale = true;
                }
            }
            Event::SendHeartbeat { conn, heartbeat } => self.send_heartbeat(n, conn, heartbeat),
            Event::PunchHole {
                conn,
                to,
                heartbeat,
            } => self.punch(n, conn, to, heartbeat),
            Event::SendProbe { conn, probe } => self.send_probe(n, conn, probe),
            Event::Uninstall { conn } => {
                let up = self.up(n);
                up.sessions.remove(&conn);
                up.receivers.retain(|_, receiver| receiver.conn != conn);
                up.stale = true;
            }
            Event::Connected { peer, .. } => {
                if self.broken == Broken::NoBarrier {
                    self.up(n).router.set_synced(peer, now);
                }
            }
            Event::TargetsChanged => {
                let targets = self.up(n).router.targets();
                let targets = targets.into_iter().map(|t| t.target.to_string());
                self.peers[n].disk.targets = targets.collect();
            }
            Event::Refused { text, .. } => self.model.note_refusal(n, text),
            // Nobody trusts anybody here: routers carry all frames.
            Event::FastDatapath { event, .. } => match event {
                FastDatapathEvent::Use { datapath, .. } => assert_eq!(datapath, Datapath::Router),
                FastDatapathEvent::Admit(_)
                | FastDatapathEvent::Revoke
                | FastDatapathEvent::Probe { .. } => {
                    panic!("{event:?} without trust")
                }
            },
            // Frames are small here.
            Event::Limit { .. } => {}
            Event::Established { .. } | Event::Disconnected { .. } => {}
            Event::Message { .. }
            | Event::Gossip { .. }
            | Event::LinksChanged
            | Event::RoutesChanged => panic!("{event:?} is the peer's own business"),
        }
    }

    fn on_ipam(&mut self, n: usize, event: IpamEvent) {
        let now = self.clock(n);
        match event {
            IpamEvent::Persist(saved) => {
                if self.broken != Broken::ForgetfulDisk {
                    let pools = &mut self.peers[n].disk.pools;
                    pools.insert(saved.pool, saved.emit());
                }
            }
            IpamEvent::Answer { id, result } => self.note_answer(n, id, result),
            IpamEvent::Send { to, bytes } => {
                let lost = self.net.weather.message_loss;
                if self.chance(lost) {
                    self.fault("message lost");
                } else {
                    // No way there is like a message that is lost on the way.
                    let _ = self.up(n).router.send(to, bytes, now);
                }
            }
            IpamEvent::Forget(pool) => {
                self.peers[n].disk.pools.remove(&pool);
            }
            IpamEvent::Conflict {
                container, addr, ..
            } => self.model.note_conflict(n, &container, addr),
            IpamEvent::Joined(_) => {}
            IpamEvent::Announce { .. } | IpamEvent::Synced { .. } => {
                panic!("{event:?} is the peer's own business")
            }
        }
    }

    pub(crate) fn add_name(&mut self, n: usize, name: Name, container: &ContainerId, addr: IpAddr) {
        let now = self.clock(n);
        if let Some(up) = &mut self.peers[n].up {
            up.peer
                .add_name(name, container.as_str(), addr, now)
                .unwrap();
            self.work(n);
        }
    }

    pub(crate) fn remove_names(&mut self, n: usize, container: &ContainerId) {
        let filter = Filter {
            container: Some(container.as_str().to_owned()),
            ..Filter::default()
        };
        let now = self.clock(n);
        if let Some(up) = &mut self.peers[n].up {
            up.peer.remove_names(&filter, now);
            self.work(n);
        }
    }
}

impl Up {
    /// Has the resolver answer from the names as they are.
    fn copy_names(&mut self, broken: Broken) {
        let mut names = self.peer.names().clone();
        if broken == Broken::StickyNames {
            for record in self.names.records().filter(|r| r.origin != self.us) {
                names.set(record.clone()).unwrap();
            }
        }
        self.names = names;
    }
}
