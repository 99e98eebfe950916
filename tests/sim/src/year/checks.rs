//! What must be true after each chapter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::codes::Code;
use weft_api::roster::HostRole;
use weft_gossip::Kind;
use weft_wire::PeerName;

use super::{MACHINES, Year, settings};

/// The longest wait between two dials is 90 s, and objects that were not signed anew stay for 40 s.
const BOUND: Duration = Duration::from_secs(240);

impl Year {
    /// Waits until exactly the hosts of the roster are connected, and all agree with the operator.
    pub(super) fn check(&mut self) {
        self.wait_until_nothing(|year| year.roles.keys().find_map(|n| Some(format!("n{n} {}", year.lack(*n)?))));
        // What each host has just saved, it has yet to tell the others.
        self.world.run_secs(1);
    }

    /// A host that has missed a recovery lacks the later policies, and both sides say so.
    pub(super) fn check_named(&mut self, n: usize) {
        self.wait_until_nothing(|year| {
            let is_named = year.warns_of_keys(year.holder, n) && year.warns_of_keys(n, year.holder);
            (!is_named).then(|| format!("n{n} has missed a recovery, and is not named"))
        });
    }

    /// Somebody boots the disk of a host whose certificate has ended.
    pub(super) fn check_that_an_ended_host_stays_out(&mut self) {
        if self.ended.is_empty() {
            return;
        }
        let which = self.world.pick(self.ended.len());
        let (identity, disk) = self.ended[which].clone();
        let n = MACHINES - 1;
        let peer = &mut self.world.peers[n];
        (peer.name, peer.identity, peer.disk, peer.settings) = (identity.peer_name(), identity, disk, settings(n));
        self.world.start(n);
        self.world.run_secs(3);
        self.world.model.checked(1);
        let neighbours = self.world.peers[n].up().router().neighbours();
        assert!(neighbours.is_empty(), "{neighbours:?} admits a host that has ended {}", self.world.replay());
        self.world.kill(n, false);
    }

    /// A new container on any host gets an address.
    pub(super) fn check_that_addresses_come(&mut self) {
        let n = self.any_host(|_, _| true);
        let c = self.world.launch(n);
        self.wait_until_nothing(|year| {
            let pools = year.world.peers[n].up().ipam().iter();
            let pending: Vec<_> = pools.flat_map(|pool| pool.status().pending).collect();
            year.world.model.address(c).is_none().then(|| format!("n{n} gets no address: {pending:?}"))
        });
    }

    /// How many connections have ended on hosts that are up; none if a host is absent, whose connections may.
    pub(super) fn terminations(&self) -> Option<u64> {
        let running = self.roles.keys().filter_map(|n| self.world.peers[*n].up.as_ref());
        self.absent.is_none().then(|| running.map(|up| up.status().counters().terminations).sum())
    }

    /// No connection has ended since [`Self::terminations`] was counted.
    pub(super) fn check_undisturbed(&self, before: Option<u64>) {
        self.world.model.checked(1);
        assert_eq!(self.terminations(), before, "a host has lost a connection {}", self.world.replay());
    }

    fn wait_until_nothing(&mut self, lack: impl Fn(&Self) -> Option<String>) {
        let deadline = self.world.now + BOUND;
        while let Some(lack) = lack(self) {
            assert!(self.world.now < deadline, "{lack}, in the chapters {:?} {}", self.told, self.world.replay());
            self.world.run_ms(500);
        }
        self.world.model.checked(self.roles.len());
    }

    /// The first way in which a host differs from what the operator believes.
    fn lack(&self, n: usize) -> Option<String> {
        let (peer, name) = (&self.world.peers[n], |n: &usize| self.world.peers[*n].name);
        let up = peer.up();
        let ephemeral = self.roles.iter().filter(|(_, role)| **role == HostRole::Ephemeral);
        let ephemeral: BTreeSet<PeerName> = ephemeral.map(|(n, _)| name(n)).collect();
        let pools: Vec<_> = up.ipam().iter().map(|pool| pool.status()).collect();
        let mut electors = pools.iter().flat_map(|pool| &pool.electors);
        if let Some(elector) = electors.find(|elector| ephemeral.contains(&elector.peer)) {
            panic!("{} is ephemeral and an elector {}", elector.peer, self.world.replay());
        }
        if !up.requires_certificates() {
            return Some("requires no certificates".to_owned());
        }

        let others: BTreeSet<PeerName> = self.roles.keys().filter(|other| **other != n).map(name).collect();
        let neighbours = up.router().neighbours();
        if let Some(missing) = self.roles.keys().find(|other| **other != n && !neighbours.contains(&name(other))) {
            let reasons = up.router().connections().into_iter().filter_map(|connection| connection.reason);
            let refusals: Vec<_> = reasons.filter(|why| why.refusal().is_some()).map(|why| why.to_string()).collect();
            return Some(format!("cannot connect to n{missing}: {refusals:?}"));
        }
        if let Some(stranger) = up.mesh().reachable().difference(&others).next() {
            return Some(format!("admits a host that has ended: {stranger}"));
        }
        if peer.trust().network_keys != self.world.peers[self.holder].trust().network_keys {
            return Some("trusts other keys than the holder".to_owned());
        }

        let roster = up.status().roster(self.world.now_at(n)).hosts;
        let listed: BTreeMap<_, _> =
            roster.into_iter().map(|host| (host.name, (host.nickname, host.role, host.holds_key))).collect();
        let expected = self.roles.iter().map(|(n, role)| (name(n), (format!("n{n}"), *role, self.holds_key(*n))));
        let expected: BTreeMap<_, _> = expected.collect();
        if listed != expected {
            return Some(format!("lists other hosts than {expected:?}: {listed:?}"));
        }
        let mut owners = pools.iter().flat_map(|pool| &pool.owners);
        if let Some(owner) = owners.find(|owner| !expected.contains_key(&owner.peer)) {
            return Some(format!("leaves addresses to {}, which has ended", owner.peer));
        }

        // A revision whose signature no longer counts has the time 0, and would be dropped soon.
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

    /// Whether one host warns that another has other network keys.
    fn warns_of_keys(&self, n: usize, other: usize) -> bool {
        let report = self.world.peers[n].up().status().report(self.world.now_at(n));
        let nickname = format!("n{other}");
        report.diagnosed_warnings().any(|(_, diagnosis)| {
            matches!(diagnosis.code, Code::KeysDiffer | Code::UnknownKey) && diagnosis.host.as_ref() == Some(&nickname)
        })
    }
}
