//! The consensus on the first ring ([`paxos`](crate::paxos)).
//!
//! Every peer is an acceptor, and one that needs a ring is a proposer too. The proposer makes the ring that was
//! agreed on and sends it to all. A peer that receives a ring takes it and stops voting.
//!
//! The founders are the peers that promised. After a quorum of promises the proposer waits a moment for the
//! others, so that each peer that is up gets a part of the pool.

use std::collections::BTreeSet;
use std::time::Instant;

use rand_core::Rng;
use weft_wire::PeerName;

use crate::decision::Decree;
use crate::digest::Digest;
use crate::message::Message;
use crate::paxos::{Acceptor, Ballot, Proposer, accepted_before};

/// The peers at the moment of a step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Participants<'a> {
    pub(crate) us: PeerName,
    /// The peers within reach, without us.
    pub(crate) reachable: &'a BTreeSet<PeerName>,
    pub(crate) quorum: usize,
}

/// Messages to send, each to one peer.
pub(crate) type Outbox = Vec<(PeerName, Message)>;

/// Our part in the consensus.
#[derive(Debug, Clone)]
pub(crate) struct Election {
    pub(crate) acceptor: Acceptor<Decree>,
    pub(crate) proposer: Proposer<Decree>,
    /// The peers that told us they do not vote.
    pub(crate) abstained: BTreeSet<PeerName>,
}

impl Election {
    pub(crate) fn new(acceptor: Acceptor<Decree>) -> Self {
        Self { proposer: Proposer::new(&acceptor), acceptor, abstained: BTreeSet::new() }
    }

    /// Starts the next attempt if it is due, or goes on with the current one. Returns the decree if one is
    /// chosen.
    pub(crate) fn step(
        &mut self,
        participants: Participants<'_>,
        rng: &mut impl Rng,
        out: &mut Outbox,
        now: Instant,
    ) -> Option<Decree> {
        if self.proposer.is_due(now) {
            if let Some(ballot) = self.proposer.prepare(participants.us, &mut self.acceptor, rng, now) {
                let prepare = |peer: &PeerName| (*peer, Message::Prepare { ballot });
                out.extend(participants.reachable.iter().map(prepare));
            }
        }
        self.propose(participants, rng, out, now)
    }

    /// A proposer asks for our promise; returns the reply.
    pub(crate) fn handle_prepare(&mut self, ballot: Ballot) -> Message {
        self.proposer.note(ballot);
        match self.acceptor.promise(ballot) {
            Ok(accepted) => Message::Promise { ballot, accepted },
            Err(promised) => Message::Outbid { ballot, promised },
        }
    }

    /// A proposer asks us to accept its decree; returns the reply.
    pub(crate) fn handle_accept(&mut self, ballot: Ballot, decree: &Decree) -> Message {
        self.proposer.note(ballot);
        match self.acceptor.accept(ballot, decree) {
            Ok(()) => Message::Accepted { ballot },
            Err(promised) => Message::Outbid { ballot, promised },
        }
    }

    /// A peer accepted our decree; returns the decree if that chooses it.
    pub(crate) fn handle_accepted(&mut self, from: PeerName, ballot: Ballot, quorum: usize) -> Option<Decree> {
        let counts = self.proposer.handle_accepted(from, ballot);
        self.proposer.chosen(|accepted| accepted.len() >= quorum).filter(|_| counts).cloned()
    }

    /// Proposes a decree once there are enough promises; returns it if our own vote chooses it.
    fn propose(
        &mut self,
        participants: Participants<'_>,
        rng: &mut impl Rng,
        out: &mut Outbox,
        now: Instant,
    ) -> Option<Decree> {
        let abstained = &self.abstained;
        let (ballot, promises) = self.proposer.promises(
            participants.quorum,
            |promises| participants.reachable.difference(abstained).all(|peer| promises.contains_key(peer)),
            now,
        )?;
        let decree = accepted_before(promises).cloned().unwrap_or_else(|| {
            let bits = Digest(random_bits(rng));
            let founders = promises.keys().copied().collect();
            Decree { bits, founders }
        });
        let ours = self.acceptor.accept(ballot, &decree).is_ok();
        let accepted = ours.then_some(participants.us).into_iter().collect();
        self.proposer.propose(decree.clone(), accepted);
        for peer in participants.reachable {
            let decree = decree.clone();
            out.push((*peer, Message::Accept { ballot, decree }));
        }
        let chosen = |accepted: &BTreeSet<PeerName>| accepted.len() >= participants.quorum;
        self.proposer.chosen(chosen).cloned()
    }
}

/// The bits of a new ring's id.
pub(super) fn random_bits(rng: &mut impl Rng) -> u128 {
    u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    const PEERS: u8 = 5;

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn start() -> Instant {
        Instant::now()
    }

    /// Proposers and acceptors on a network that loses, repeats and reorders messages. Peers crash and keep
    /// what was on the disk. They go on after a decree was chosen, and must all choose the same one.
    struct Cluster {
        rng: ChaCha20Rng,
        now: Instant,
        peers: Vec<Election>,
        wire: Vec<(PeerName, PeerName, Message)>,
        chosen: Vec<Decree>,
    }

    impl Cluster {
        fn new(seed: u64) -> Self {
            Self {
                rng: ChaCha20Rng::seed_from_u64(seed),
                now: start(),
                peers: (0..PEERS).map(|_| Election::new(Acceptor::default())).collect(),
                wire: Vec::new(),
                chosen: Vec::new(),
            }
        }

        fn draw(&mut self, below: u64) -> u64 {
            self.rng.next_u64() % below
        }

        fn round(&mut self) {
            self.now += Duration::from_millis(100);
            let n = usize::try_from(self.draw(PEERS.into())).unwrap();
            if self.draw(10) == 0 {
                self.peers[n] = Election::new(self.peers[n].acceptor.clone());
            }
            self.advance(n);
            for _ in 0..self.draw(12) {
                self.deliver();
            }
        }

        fn advance(&mut self, n: usize) {
            let us = peer(u8::try_from(n).unwrap());
            let reachable = (0..PEERS).map(peer).filter(|p| *p != us).collect();
            let participants = Participants { us, reachable: &reachable, quorum: 3 };
            let mut out = Outbox::new();
            let chosen = self.peers[n].step(participants, &mut self.rng, &mut out, self.now);
            self.chosen.extend(chosen);
            let sent = out.into_iter().map(|(to, message)| (us, to, message));
            self.wire.extend(sent);
        }

        fn deliver(&mut self) {
            let Ok(len) = u64::try_from(self.wire.len()) else {
                return;
            };
            if len == 0 {
                return;
            }
            let at = usize::try_from(self.draw(len)).unwrap();
            let (from, to, message) = match self.draw(10) {
                0 => return drop(self.wire.swap_remove(at)),
                1 => self.wire[at].clone(),
                _ => self.wire.swap_remove(at),
            };
            let n = usize::from(to.to_bytes()[5]);
            let election = &mut self.peers[n];
            let reply = match message {
                Message::Prepare { ballot } => Some(election.handle_prepare(ballot)),
                Message::Accept { ballot, decree } => Some(election.handle_accept(ballot, &decree)),
                Message::Promise { ballot, accepted } => {
                    election.proposer.handle_promise(from, ballot, accepted);
                    None
                }
                Message::Accepted { ballot } => {
                    let chosen = election.handle_accepted(from, ballot, 3);
                    self.chosen.extend(chosen);
                    None
                }
                Message::Outbid { ballot, promised } => {
                    election.proposer.handle_outbid(ballot, promised);
                    None
                }
                other @ (Message::Sync { .. }
                | Message::Same { .. }
                | Message::Ring { .. }
                | Message::Space { .. }
                | Message::NoSpace { .. }
                | Message::Claim { .. }
                | Message::Taken { .. }
                | Message::Adopted { .. }
                | Message::Settled { .. }
                | Message::Start
                | Message::Elector { .. }
                | Message::Abstain) => panic!("no vote: {other:?}"),
            };
            self.wire.extend(reply.map(|reply| (to, from, reply)));
            self.advance(n);
        }
    }

    #[test]
    fn only_one_decree_is_chosen_despite_loss_and_crashes() {
        let mut decided = 0;
        for seed in 0..300 {
            let mut cluster = Cluster::new(seed);
            for _ in 0..400 {
                cluster.round();
            }
            if let Some((first, others)) = cluster.chosen.split_first() {
                decided += usize::from(!others.is_empty());
                assert!(others.iter().all(|d| d == first), "seed {seed}");
            }
        }
        assert!(decided > 200, "only {decided} clusters chose twice or more");
    }

    #[test]
    fn a_lower_ballot_is_refused_with_the_one_that_stands() {
        let mut election = Election::new(Acceptor::default());
        let ballot = |round| Ballot { round, proposer: peer(1) };
        election.handle_prepare(ballot(5));
        let outbid = Message::Outbid { ballot: ballot(4), promised: ballot(5) };
        assert_eq!(election.handle_prepare(ballot(4)), outbid);
        let decree = Decree { bits: Digest(1), founders: BTreeSet::from([peer(1)]) };
        assert_eq!(election.handle_accept(ballot(4), &decree), outbid);
        assert_eq!(election.handle_accept(ballot(5), &decree), Message::Accepted { ballot: ballot(5) });
    }
}
