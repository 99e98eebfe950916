//! The checks that follow each chapter of the story `year`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::codes::Code;
use weft_api::roster::HostRole;
use weft_gossip::Kind;
use weft_ipam::Subnet;
use weft_wire::PeerName;

use super::{MACHINES, Year, settings};

/// The time within which the network must converge. The longest wait between two dials is 90 s, and objects that were
/// not signed again stay for 40 s.
const CHAPTER_SETTLE_TIMEOUT: Duration = Duration::from_secs(240);

impl Year {
    /// Waits until exactly the hosts of the roster are connected, and all agree with the operator.
    pub(super) fn check(&mut self) {
        self.wait_until_no_problem(|year| {
            year.roles.keys().find_map(|n| Some(format!("n{n} {}", year.host_problem(*n)?)))
        });
        // The hosts have yet to announce what they have just saved.
        self.world.run_secs(1);
    }

    /// Waits until a host that has missed a recovery of the network key and the key's holder warn of each other.
    pub(super) fn check_named(&mut self, n: usize) {
        self.wait_until_no_problem(|year| {
            let is_named = year.warns_of_keys(year.holder, n) && year.warns_of_keys(n, year.holder);
            (!is_named).then(|| format!("n{n} has missed a recovery, and is not named"))
        });
    }

    /// Boots the disk of a host whose certificate has ended, and checks that no host admits it.
    pub(super) fn check_that_an_ended_host_stays_out(&mut self) {
        if self.ended.is_empty() {
            return;
        }
        let which = self.world.pick(self.ended.len());
        let (identity, disk) = self.ended[which].clone();
        let n = MACHINES - 1;
        let peer = &mut self.world.peers[n];
        peer.name = identity.peer_name();
        peer.identity = identity;
        peer.disk = disk;
        peer.settings = settings(n);
        self.world.start(n);
        self.world.run_secs(3);
        self.world.model.count_checks(1);
        let neighbours = self.world.peers[n].up().router().neighbours();
        assert!(neighbours.is_empty(), "{neighbours:?} admits a host that has ended {}", self.world.replay_hint());
        self.world.kill(n, false);
    }

    /// Checks that a new container on a random host gets an address.
    pub(super) fn check_that_addresses_come(&mut self) {
        let n = self.any_host(|_, _| true);
        self.check_that_an_address_comes_in(n, None);
    }

    /// Checks that a new container on this host gets an address of this range or the default one, and returns it.
    pub(super) fn check_that_an_address_comes_in(&mut self, n: usize, range: Option<Subnet>) -> usize {
        let c = self.world.model.add_container(n, range);
        self.world.attach_container(c);
        self.wait_until_no_problem(|year| {
            let pools = year.world.peers[n].up().ipam().iter();
            let pending: Vec<_> = pools.flat_map(|pool| pool.status().pending).collect();
            year.world.model.address(c).is_none().then(|| format!("n{n} gets no address: {pending:?}"))
        });
        c
    }

    /// Returns the number of connections that have ended on running hosts; `None` while a host is absent, since its
    /// connections may end.
    pub(super) fn terminations(&self) -> Option<u64> {
        if self.absent.is_some() {
            return None;
        }
        let running = self.roles.keys().filter_map(|n| self.world.peers[*n].up.as_ref());
        Some(running.map(|up| up.status().counters().terminations).sum())
    }

    /// Checks that no connection has ended since [`Self::terminations`] returned `before`.
    pub(super) fn check_undisturbed(&self, before: Option<u64>) {
        self.world.model.count_checks(1);
        assert_eq!(self.terminations(), before, "a host has lost a connection {}", self.world.replay_hint());
    }

    /// Runs until `find_problem` returns `None`, and panics with the last problem if that takes too long.
    fn wait_until_no_problem(&mut self, find_problem: impl Fn(&Self) -> Option<String>) {
        let deadline = self.world.now + CHAPTER_SETTLE_TIMEOUT;
        while let Some(problem) = find_problem(self) {
            assert!(
                self.world.now < deadline,
                "{problem}, in the chapters {:?} {}",
                self.chapters,
                self.world.replay_hint()
            );
            self.world.run_ms(500);
        }
        self.world.model.count_checks(self.roles.len());
    }

    pub(super) fn peer_name(&self, n: usize) -> PeerName {
        self.world.peers[n].name
    }

    /// Describes the first difference between a host's state and what the operator expects, if any.
    fn host_problem(&self, n: usize) -> Option<String> {
        let peer = &self.world.peers[n];
        let up = peer.up();
        let ephemeral: BTreeSet<PeerName> = self
            .roles
            .iter()
            .filter(|(_, role)| **role == HostRole::Ephemeral)
            .map(|(n, _)| self.peer_name(*n))
            .collect();
        let pools: Vec<_> = up.ipam().iter().map(|pool| pool.status()).collect();
        let mut electors = pools.iter().flat_map(|pool| &pool.electors);
        if let Some(elector) = electors.find(|elector| ephemeral.contains(&elector.peer)) {
            panic!("{} is ephemeral and an elector {}", elector.peer, self.world.replay_hint());
        }
        if !up.requires_certificates() {
            return Some("requires no certificates".to_owned());
        }

        let others: BTreeSet<PeerName> =
            self.roles.keys().filter(|other| **other != n).map(|other| self.peer_name(*other)).collect();
        let neighbours = up.router().neighbours();
        if let Some(missing) =
            self.roles.keys().find(|other| **other != n && !neighbours.contains(&self.peer_name(**other)))
        {
            let reasons = up.router().connections().into_iter().filter_map(|connection| connection.reason);
            let refusals: Vec<_> = reasons.filter(|why| why.refusal().is_some()).map(|why| why.to_string()).collect();
            return Some(format!("cannot connect to n{missing}: {refusals:?}"));
        }
        if let Some(unlisted) = up.mesh().reachable().difference(&others).next() {
            return Some(format!("admits a host that has ended: {unlisted}"));
        }
        if peer.trust().network_keys != self.world.peers[self.holder].trust().network_keys {
            return Some("trusts other keys than the holder".to_owned());
        }

        let roster = up.status().roster(self.world.now_at(n)).hosts;
        let listed: BTreeMap<_, _> =
            roster.into_iter().map(|host| (host.name, (host.nickname, host.role, host.holds_key))).collect();
        let expected: BTreeMap<_, _> = self
            .roles
            .iter()
            .map(|(n, role)| (self.peer_name(*n), (format!("n{n}"), *role, self.holds_key(*n))))
            .collect();
        if listed != expected {
            return Some(format!("lists other hosts than {expected:?}: {listed:?}"));
        }
        let mut owners = pools.iter().flat_map(|pool| &pool.owners);
        if let Some(owner) = owners.find(|owner| !expected.contains_key(&owner.peer)) {
            return Some(format!("leaves addresses to {}, which has ended", owner.peer));
        }
        let shares = pools.iter().filter(|pool| pool.owners.iter().any(|owner| owner.peer == peer.name));
        if !ephemeral.contains(&peer.name) && shares.count() <= self.ranges.len() {
            return Some("lacks a share of a range".to_owned());
        }

        // A revision whose signature is no longer valid has the time 0, and would be dropped soon.
        let signed = up.status().revisions().filter(|(kind, _, revision)| *kind == Kind::Policy && revision.since > 0);
        let policies: BTreeSet<String> = signed.map(|(_, id, _)| id.clone()).collect();
        if let Some(missing) = self.policies.difference(&policies).next() {
            return Some(format!("lacks the policy {missing}"));
        }
        if let Some(foreign) = policies.difference(&self.policies).next() {
            return Some(format!("has taken the policy {foreign}"));
        }
        (!self.world.is_idle(n)).then(|| "goes on writing".to_owned())
    }

    /// Returns whether one host warns that another has different network keys.
    fn warns_of_keys(&self, n: usize, other: usize) -> bool {
        let report = self.world.peers[n].up().status().report(self.world.now_at(n));
        let nickname = format!("n{other}");
        report.diagnosed_warnings().any(|(_, diagnosis)| {
            matches!(diagnosis.code, Code::KeysDiffer | Code::UnknownKey) && diagnosis.host.as_ref() == Some(&nickname)
        })
    }
}
