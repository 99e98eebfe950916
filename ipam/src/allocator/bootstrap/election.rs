//! The consensus on the first ring ([`paxos`](crate::paxos)).
//!
//! Every peer is an acceptor, and one that needs a ring is a proposer too. The proposer creates the ring that was
//! agreed on and sends it to all peers. A peer that receives a ring adopts it and stops voting.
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

/// The peers that take part in one step of the election, and the size of a quorum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Participants<'a> {
    pub(crate) us: PeerName,
    /// The reachable peers, excluding this one.
    pub(crate) reachable: &'a BTreeSet<PeerName>,
    pub(crate) quorum: usize,
}

/// Messages to send, each to one peer.
pub(crate) type Outbox = Vec<(PeerName, Message)>;

/// This peer's state in the consensus on the first ring.
#[derive(Debug, Clone)]
pub(crate) struct Election {
    pub(crate) acceptor: Acceptor<Decree>,
    pub(crate) proposer: Proposer<Decree>,
    /// The peers that have replied that they do not vote.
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
        if self.proposer.is_due(now)
            && let Some(ballot) = self.proposer.prepare(participants.us, &mut self.acceptor, rng, now)
        {
            for peer in participants.reachable {
                out.push((*peer, Message::Prepare { ballot }));
            }
        }
        self.propose(participants, rng, out, now)
    }

    /// Handles a proposer's request for our promise. Returns the reply.
    pub(crate) fn handle_prepare(&mut self, ballot: Ballot) -> Message {
        self.proposer.observe_ballot(ballot);
        match self.acceptor.promise(ballot) {
            Ok(accepted) => Message::Promise { ballot, accepted },
            Err(promised) => Message::Outbid { ballot, promised },
        }
    }

    /// Handles a proposer's request to accept its decree. Returns the reply.
    pub(crate) fn handle_accept(&mut self, ballot: Ballot, decree: &Decree) -> Message {
        self.proposer.observe_ballot(ballot);
        match self.acceptor.accept(ballot, decree) {
            Ok(()) => Message::Accepted { ballot },
            Err(promised) => Message::Outbid { ballot, promised },
        }
    }

    /// Records that a peer accepted our decree. Returns the decree if a quorum has now accepted it.
    pub(crate) fn handle_accepted(&mut self, from: PeerName, ballot: Ballot, quorum: usize) -> Option<Decree> {
        if !self.proposer.handle_accepted(from, ballot) {
            return None;
        }
        self.proposer.chosen(|accepted| accepted.len() >= quorum).cloned()
    }

    /// Proposes a decree once there are enough promises. Returns the decree if our own vote is a quorum.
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
        let decree = match accepted_before(promises) {
            Some(decree) => decree.clone(),
            None => Decree { bits: Digest(random_bits(rng)), founders: promises.keys().copied().collect() },
        };

        let mut accepted = BTreeSet::new();
        if self.acceptor.accept(ballot, &decree).is_ok() {
            accepted.insert(participants.us);
        }
        self.proposer.propose(decree.clone(), accepted);
        for peer in participants.reachable {
            out.push((*peer, Message::Accept { ballot, decree: decree.clone() }));
        }
        self.proposer.chosen(|accepted| accepted.len() >= participants.quorum).cloned()
    }
}

/// Returns the random bits for a new ring's id.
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

    /// Proposers and acceptors on a network that loses, repeats and reorders messages. Peers crash and keep only their
    /// saved state. They go on after a decree was chosen, and must all choose the same one.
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
            let reachable = (0..PEERS).map(peer).filter(|name| *name != us).collect();
            let participants = Participants { us, reachable: &reachable, quorum: 3 };
            let mut out = Outbox::new();
            let chosen = self.peers[n].step(participants, &mut self.rng, &mut out, self.now);
            self.chosen.extend(chosen);
            let sent = out.into_iter().map(|(to, message)| (us, to, message));
            self.wire.extend(sent);
        }

        fn deliver(&mut self) {
            let len = u64::try_from(self.wire.len()).unwrap();
            if len == 0 {
                return;
            }
            let at = usize::try_from(self.draw(len)).unwrap();
            let (from, to, message) = match self.draw(10) {
                0 => {
                    self.wire.swap_remove(at); // lost
                    return;
                }
                1 => self.wire[at].clone(), // repeated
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
                assert!(others.iter().all(|decree| decree == first), "seed {seed}");
            }
        }
        assert!(decided > 200, "only {decided} clusters chose twice or more");
    }

    #[test]
    fn a_lower_ballot_is_rejected_with_the_promised_ballot() {
        let mut election = Election::new(Acceptor::default());
        let lower = Ballot { round: 4, proposer: peer(1) };
        let higher = Ballot { round: 5, proposer: peer(1) };
        election.handle_prepare(higher);
        let outbid = Message::Outbid { ballot: lower, promised: higher };
        assert_eq!(election.handle_prepare(lower), outbid);
        let decree = Decree { bits: Digest(1), founders: BTreeSet::from([peer(1)]) };
        assert_eq!(election.handle_accept(lower, &decree), outbid);
        assert_eq!(election.handle_accept(higher, &decree), Message::Accepted { ballot: higher });
    }
}
