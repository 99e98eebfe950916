//! Carries out a peer's effects on simulated streams, disks and kernels, as `daemon/src/daemon/` does on a host.
//!
//! Invariant: effects are carried out in the order the peer gave them, and a crash may come between any two.

use std::time::Duration;

use weft_peer::{Effect, Input};
use weft_router::Event;
use weft_router::frames::session::{RecvSession, SendSession};
use weft_rules::Report;

use crate::broken::Broken;
use crate::dataplane::Receiver;
use crate::peer::{RunningPeer, Session};
use crate::world::{Delivery, World};

/// The number of a peer's rounds from one sampled full derivation to the next.
const ROUNDS_PER_CHECK: u64 = 32;

impl World {
    /// Gives a peer an input if it is up, and carries out the resulting effects.
    pub(crate) fn dispatch(&mut self, n: usize, input: Input) {
        self.handle_input(n, input);
        self.run_effects(n);
    }

    /// Gives a peer an input if it is up, and leaves the resulting effects to the caller.
    pub(crate) fn handle_input(&mut self, n: usize, input: Input) {
        let now = self.now_at(n);
        if let Some(up) = &mut self.peers[n].up {
            up.handle(input, now);
        }
    }

    /// Carries out effects until this peer has none left.
    pub(crate) fn run_effects(&mut self, n: usize) {
        let now = self.now_at(n);
        let mut has_reconciled = false;
        while let Some(effect) = self.peers[n].up.as_mut().and_then(|up| up.poll_effect(now)) {
            // Effects that depend on the disk are rarer than the router's, and crashes before them matter more.
            let weight = match effect {
                Effect::Save(_) | Effect::Release(_) | Effect::Reply(..) => 20,
                _ => 1,
            };
            if self.is_crashing(weight) {
                self.up(n).writer.is_writing |= matches!(effect, Effect::Save(_));
                self.crash(n, "killed before an effect");
                return;
            }
            has_reconciled |= matches!(effect, Effect::Reconcile);
            self.on_effect(n, effect);
        }

        let Some(up) = &mut self.peers[n].up else {
            return;
        };
        up.writer.end_round();
        assert!(
            up.status().mesh_error_count() == 0 || self.model.rogue.is_some(),
            "n{n} has logged an error about what peers send"
        );
        let sent = up.mesh().gossip_counters().bytes;
        self.net.traffic.gossip += sent.saturating_sub(std::mem::replace(&mut up.gossip_sent, sent));
        let due = up.poll_timeout(now).0;
        let is_stale = up.stale;
        self.set_due(n, Some(self.to_world_time(n, due)));

        // A run that only measures costs sends no frames, and needs no forwarding tables.
        if !self.skips_checks {
            self.check_derivation(n, has_reconciled);
            self.record_conflicts(n);
            self.check_revoked(n);
            if is_stale {
                self.replace_forwarding(n);
            }
        }
    }

    /// Compares a peer's incrementally derived state with a full derivation. An outdated result stays so until its
    /// step runs again, so a sample of the rounds in which the desired state did not change is enough.
    fn check_derivation(&mut self, n: usize, has_reconciled: bool) {
        // The policy model is meant to detect this broken rule.
        if self.broken == Broken::StaleLabels {
            return;
        }
        let now = self.now_at(n);
        let reconciler = &mut self.up(n).reconciler;
        reconciler.rounds += 1;
        if has_reconciled || reconciler.rounds.is_multiple_of(ROUNDS_PER_CHECK) {
            let differences = self.up(n).derive_in_full(now);
            assert!(
                differences.is_empty(),
                "n{n} differs from a full derivation in {differences:?} {}",
                self.replay_hint()
            );
        }
    }

    /// Draws whether a peer crashes at a point where a crash is `weight` times as likely as elsewhere.
    pub(crate) fn is_crashing(&mut self, weight: u64) -> bool {
        self.crash_rate > 0 && self.random(100_000) < weight * self.crash_rate
    }

    /// Kills a peer, half of the time by a loss of power, and starts it again within five seconds.
    pub(crate) fn crash(&mut self, n: usize, fault: &'static str) {
        self.count_fault(fault);
        let loses_power = self.chance(500);
        self.kill(n, loses_power);
        let down = Duration::from_millis(self.random(5_000));
        self.schedule_in(down, Delivery::Start(n));
    }

    fn on_effect(&mut self, n: usize, effect: Effect) {
        match effect {
            Effect::Router(event) => self.on_router(n, event),
            Effect::Save(changes) => self.start_write(n, *changes),
            Effect::SaveKnownHosts(known_hosts) => self.save_known_hosts(n, known_hosts),
            Effect::Release(message) => {
                self.check_release(n);
                if self.chance(self.net.impairments.message_loss) {
                    self.count_fault("message lost");
                } else {
                    self.handle_input(n, Input::Send(message));
                }
            }
            Effect::Reply(ticket, result) => self.on_reply(n, ticket, result),
            Effect::Reconcile => {
                self.check_objects(n);
                self.check_gateway_rules(n);
                self.reconcile(n);
            }
            // All containers of a host are at one bridge, and that has no other port.
            Effect::FindPorts(macs) => {
                for (network, mac) in macs {
                    self.handle_input(n, Input::Kernel(Report::Learned(network, mac, Some(1))));
                }
            }
            Effect::Forwarding => self.up(n).stale = true,
            Effect::Names => {
                let broken = self.broken;
                self.up(n).copy_names(broken);
            }
            // No subnet is trusted here, so the routers forward all frames.
            Effect::ProbeVxlan(..) => panic!("a probe of the fast datapath without trust"),
            Effect::FindEnded(ids) => self.handle_input(n, Input::Ended(self.model.engines.ended(&ids))),
            // There is no bridge to notify, and no container belongs to a Compose project.
            Effect::Deliver(..) | Effect::Place(..) | Effect::Inspect(..) | Effect::Clients(_) => {}
        }
    }

    fn on_router(&mut self, n: usize, event: Event) {
        match event {
            Event::Dial { conn, target, .. } => self.dial(self.end(n, conn), &target),
            Event::Transmit { conn, bytes } => self.transmit(self.end(n, conn), bytes),
            Event::Close { conn } => {
                self.up(n).streams.remove(&conn);
                self.close(self.end(n, conn));
            }
            Event::InstallStream { conn, stream, opening } => {
                self.up(n).streams.insert(stream, conn);
                if !opening.is_empty() {
                    self.transmit(self.end(n, stream), opening);
                }
            }
            Event::Transport { conn, stream, .. } => {
                if let Some(session) = self.up(n).sessions.get_mut(&conn) {
                    session.stream = stream;
                    self.up(n).stale = true;
                }
            }
            Event::InstallSend { conn, peer, key, remote, limit, .. } => {
                let send = SendSession::new(key.suite, &key.key, key.receiver).into();
                let stream = self.up(n).sessions.get(&conn).and_then(|old| old.stream);
                let session = Session { peer, send, remote, limit, stream };
                self.up(n).sessions.insert(conn, session);
                self.up(n).stale = true;
            }
            Event::InstallReceive { conn, peer, key, .. } => {
                let session = RecvSession::new(key.suite, &key.key);
                let receiver = Receiver { conn, peer, session, fragments: None, suite: key.suite, key: key.key };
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
            Event::Limit { conn, limit, .. } => {
                if let Some(session) = self.up(n).sessions.get_mut(&conn) {
                    session.limit = limit;
                    self.up(n).stale = true;
                }
            }
            Event::SendHeartbeat { conn, via, heartbeat } => self.send_short(n, conn, via, &heartbeat.emit()),
            Event::SendSegment { conn, header, payload } => self.send_segment(n, conn, header, &payload),
            Event::SendProbe { conn, to, probe } => self.send_probe(n, conn, to, probe),
            Event::Uninstall { conn } => {
                let up = self.up(n);
                up.sessions.remove(&conn);
                up.receivers.retain(|_, receiver| receiver.conn != conn);
                up.stale = true;
            }
            // Frames are neither TCP nor UDP here, so all take the main lane.
            Event::Lanes { .. } => {}
            event => panic!("the peer should have handled {event:?} itself"),
        }
    }
}

impl RunningPeer {
    /// Updates the resolver's copy of the name table.
    fn copy_names(&mut self, broken: Broken) {
        let mut names = self.mesh().names().clone();
        if broken == Broken::StickyNames {
            for record in self.names.records().filter(|r| r.origin != self.mesh().name()) {
                names.set(record.clone()).unwrap();
            }
        }
        self.names = names;
    }
}
