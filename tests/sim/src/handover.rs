//! Handovers from a router to its successor, as in `daemon/src/daemon/succession.rs`, including failed ones.

use weft_peer::Handover;
use weft_router::frames::session::{RecvSession, SendSession};

use crate::world::World;

/// The way in which a handover ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandoverOutcome {
    Done,
    /// The successor dies before it is ready.
    Abandoned,
}

impl World {
    /// Tries a handover; returns whether the router came to rest and could offer one.
    pub(crate) fn hand_over(&mut self, n: usize, outcome: HandoverOutcome) -> bool {
        let Some(handover) = self.offer(n) else {
            return false;
        };
        let streams: Vec<_> = handover.streams().collect();
        let mut successor = self.assemble(n, Some(handover));
        if outcome == HandoverOutcome::Abandoned {
            self.count_fault("handover abandoned");
            return true;
        }

        self.count_fault("handed over");
        let old = self.peers[n].up.take().unwrap();
        for (conn, mut session) in old.sessions {
            let (receiver, handed) = session.send.hand_over();
            session.send = SendSession::resume(receiver, &handed).unwrap().into();
            successor.sessions.insert(conn, session);
        }
        successor.receivers = old.receivers;
        for receiver in successor.receivers.values_mut() {
            receiver.session = RecvSession::resume(&receiver.session.hand_over()).unwrap();
        }
        successor.streams = old.streams;
        successor.numbers = old.numbers;
        successor.splits = old.splits;
        self.close_pipes_of(n, |conn| !streams.contains(&conn));
        self.forget_requests(n);
        self.start_run(n, successor);
        true
    }

    /// Waits until the router is at rest, and returns its handover after a round trip through the real format.
    fn offer(&mut self, n: usize) -> Option<Handover> {
        for _ in 0..500 {
            let now = self.now_at(n);
            self.peers[n].up.as_mut()?.flush_gossip(now);
            self.run_effects(n);
            let up = self.peers[n].up.as_ref()?;
            if up.is_at_rest() {
                let text = serde_json::to_vec(&up.handover(now).ok()?).unwrap();
                return Some(serde_json::from_slice(&text).unwrap());
            }
            self.run_ms(10);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::HandoverOutcome;
    use crate::world::World;

    /// Returns each peer's names, routes, readiness and count of lost connections, as text.
    fn views(world: &World) -> Vec<String> {
        let mut views = Vec::new();
        for (n, peer) in world.peers.iter().enumerate() {
            let up = peer.up();
            let names: Vec<_> = up.names.records().collect();
            let routes = &up.router().routes().unicast;
            let lost = up.status().counters().terminations;
            views.push(format!("{names:?} {routes:?} {:?} {lost}", up.status().not_ready_reason(world.now_at(n))));
        }
        views
    }

    /// Peers 0 and 3 cannot dial each other; in the second case they cannot exchange datagrams either.
    #[test]
    fn a_handover_changes_no_name_or_route_and_loses_no_frame() {
        for (seed, has_datagrams) in [(1, true), (2, false)] {
            let mut world = World::with_peers(seed, 4);
            world.net.dial_cut.extend([(0, 3), (3, 0)]);
            if !has_datagrams {
                world.net.udp_cut.extend([(0, 3), (3, 0)]);
            }
            for n in 1..4 {
                world.connect(n, n - 1);
            }
            let containers = [0, 1, 2, 3].map(|n| world.launch(n));
            world.run_secs(60);
            world.exchange_frames();
            let before = views(&world);
            for round in 0..40 {
                let from = round % 4;
                let to = (round + 1 + round / 4 % 3) % 4;
                let frame = world.send_frame(containers[from], Some(containers[to])).unwrap();
                let outcome = if round % 5 == 4 { HandoverOutcome::Abandoned } else { HandoverOutcome::Done };
                let n = world.pick(4);
                assert!(world.hand_over(n, outcome));
                for _ in 0..world.random(8).pow(3) + 15 {
                    assert_eq!(views(&world), before, "round {round}");
                    world.run_ms(10);
                }
                assert_eq!(world.model.deliveries(frame, to, world.peers[to].run), 1, "round {round}");
            }
        }
    }

    #[test]
    fn a_successor_gives_out_addresses_while_no_elector_answers() {
        let mut world = World::with_peers(3, 3);
        world.connect(1, 0);
        world.connect(2, 0);
        world.launch(0);
        world.settle();
        world.kill(1, false);
        world.kill(2, false);
        world.run_secs(2);
        let names = world.peers[0].up().names.records().count();
        assert!(world.hand_over(0, HandoverOutcome::Done));
        assert_eq!(world.peers[0].up().names.records().count(), names, "their grace goes on");
        let c = world.launch(0);
        world.run_secs(1);
        assert!(world.model.address(c).is_some());
        world.run_secs(15);
        assert!(world.peers[0].up().mesh().links().info().is_empty(), "and ends");
    }
}
