//! The hosts that a change of the whole network misses: those that are down or cut off.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::codes::Code;
use weft_api::report::Reach;
use weft_api::{Client, Report};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::joined;
use weft_wire::PeerName;

/// A set of hosts, each with its display name.
type Hosts = BTreeMap<PeerName, String>;

/// The hosts that a change does not take effect on.
#[derive(Debug, Default)]
pub(super) struct MissedHosts {
    down: Hosts,
    /// All hosts that own addresses.
    owners: BTreeSet<PeerName>,
}

impl MissedHosts {
    /// Finds the missed hosts in the router's status. Finds none if the call fails: the command's own call reports that.
    pub(super) async fn find(client: &Client) -> Self {
        client.status().await.as_ref().map_or_default(Self::of)
    }

    fn of(report: &Report) -> Self {
        let mut missed = Self::default();
        // The mesh soon forgets a host that is gone, but its addresses stay its own.
        for owner in report.all_pools().flat_map(|pool| &pool.owners) {
            missed.owners.insert(owner.peer);
            if !owner.reachable {
                insert_host(&mut missed.down, owner.peer, &owner.nickname);
            }
        }
        for (peer, nickname, reach) in report.router.hosts() {
            if reach == Reach::Unreachable {
                insert_host(&mut missed.down, peer, nickname);
            }
        }
        missed
    }

    /// Leaves out the hosts with these names or nicknames.
    pub(super) fn except(mut self, named: &[String]) -> Self {
        self.down.retain(|peer, nickname| !named.contains(nickname) && !named.contains(&peer.to_string()));
        self
    }

    /// Leaves out hosts that are down and own no addresses, such as a revoked one that the mesh has yet to forget.
    pub(super) fn except_departed(mut self) -> Self {
        if !self.owners.is_empty() {
            self.down.retain(|peer, _| self.owners.contains(peer));
        }
        self
    }

    /// Returns the number of hosts that are down or cut off.
    pub(super) fn down(&self) -> usize {
        self.down.len()
    }

    /// Returns a summary such as `host2, host3 are down`, or `None` if no host is missed.
    pub(super) fn summary(&self) -> Option<String> {
        describe(&self.down, "down")
    }

    /// Warns of the hosts on which a change of `what`, such as "policies", has not taken effect.
    pub(super) async fn note(caller: &mut Caller, what: &str) {
        let missed = Self::find(&caller.client).await;
        if let Some(down) = describe(&missed.down, "not reached") {
            caller
                .output
                .note(&format!("{down}: a host that is down or cut off keeps its old {what} until it connects again"));
        }
        Self::note_unable(caller, what).await;
    }

    /// Warns of the hosts that may ignore changes of `what` that this host signs: they are too old or lack a network key.
    pub(super) async fn note_unable(caller: &mut Caller, what: &str) {
        let Ok(report) = caller.client.status().await else {
            return;
        };
        for (text, _) in report.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.code == Code::Version) {
            caller.output.note(text);
        }
        let hosts: Vec<String> = report
            .diagnosed_warnings()
            .filter(|(_, diagnosis)| diagnosis.code == Code::KeysDiffer)
            .filter_map(|(_, diagnosis)| diagnosis.host)
            .collect();
        if !hosts.is_empty() {
            caller.output.note(&format!(
                "{}: a host that has missed `weft admin recover` ignores {what} until the line that the recovery printed is run there",
                hosts.join(", ")
            ));
        }
    }

    /// Lists the missed hosts before a change that may exclude them, and on a terminal asks for confirmation.
    pub(super) fn confirm(&self, caller: &mut Caller, consequence: &str, force: bool) -> CommandResult {
        let Some(summary) = self.summary() else {
            return Ok(());
        };
        caller.output.note(&format!("{summary}: {consequence}"));
        if force { Ok(()) } else { caller.confirm() }
    }
}

/// Adds a host under its nickname, or under its peer name if it has none.
fn insert_host(hosts: &mut Hosts, peer: PeerName, nickname: &str) {
    let name = if nickname.is_empty() { peer.to_string() } else { nickname.to_owned() };
    hosts.insert(peer, name);
}

/// Returns a clause such as `host2, host3 are down`, or `None` if there are no hosts.
fn describe(hosts: &Hosts, state: &str) -> Option<String> {
    if hosts.is_empty() {
        return None;
    }
    let mut names: Vec<_> = hosts.values().collect();
    names.sort();
    let verb = if names.len() == 1 { "is" } else { "are" };
    Some(format!("{} {verb} {state}", joined(names, ", ")))
}

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[test]
    fn hosts_that_are_down_are_named_unless_excepted() {
        let mut report = busy();
        report.ipam = None;
        report.pools = Vec::new();
        for peer in &mut report.router.peers {
            peer.reachable = Reach::Direct;
        }
        assert_eq!(MissedHosts::of(&report).summary(), None);

        report.router.peers[2].reachable = Reach::Unreachable;
        report.router.peers[3].reachable = Reach::Unreachable;
        let summary = MissedHosts::of(&report).summary().unwrap();
        assert_eq!(summary, "host3, host5 are down");

        let named = ["host2".to_owned(), report.router.peers[2].name.to_string()];
        let summary = MissedHosts::of(&report).except(&named).summary().unwrap();
        assert_eq!(summary, "host5 is down");
    }
}
