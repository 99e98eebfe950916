//! What the manual promises for the containers that exist now.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use std::{fmt, fs, thread};

use weft_linux::net::netns::{NetNs, run_in};

use super::container::Container;
use super::probes::{ANSWER_TIMEOUT, OUTSIDE, OUTSIDE_NAME, fetch, resolve};
use super::site::Site;

/// The network that is a plain bridge on each host.
pub(super) const LOCAL_NETWORK: &str = "local";
/// The network that has no way to the outside.
const INTERNAL_NETWORK: &str = "shop_back";
/// The port of all hosts at which the step `publish` publishes the backends on the network `weft`.
const PUBLISHED_PORT: u16 = 9000;
/// The time after which a connection that must fail is taken to have failed.
const DENIAL_TIMEOUT: Duration = Duration::from_millis(700);

/// A way in which the hosts differ from the model.
#[derive(Debug, Clone)]
pub(super) struct Complaint {
    /// The name of the assertion.
    pub(super) kind: &'static str,
    details: String,
}

/// What the steps so far have set up, beside containers.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// True if the hosts have no weft.
    pub(super) is_reference: bool,
    /// The hosts that have joined, each with whether it has a scope.
    pub(super) hosts: BTreeMap<usize, bool>,
    pub(super) has_policy: bool,
    pub(super) is_published: bool,
    /// The ids of the containers that their restart policies must keep running.
    pub(super) due: BTreeSet<String>,
    /// The ids of the containers that have run during a judgement.
    pub(super) judged: BTreeSet<String>,
    /// Every name that a container has had.
    pub(super) names: BTreeSet<String>,
}

/// The model for one moment.
pub(super) struct Model<'a> {
    pub(super) site: &'a Site,
    pub(super) facts: &'a Facts,
    pub(super) all: &'a [Container],
}

/// An assertion that runs in the namespace of a client.
type Probe<'a> = Box<dyn FnOnce() -> Vec<Complaint> + Send + 'a>;

impl Complaint {
    pub(super) const fn new(kind: &'static str, details: String) -> Self {
        Self { kind, details }
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.details)
    }
}

impl Model<'_> {
    /// Tries all assertions. `weft check` is asked only if the others hold.
    pub(super) fn complaints(&self) -> Vec<Complaint> {
        let down = self.all.iter().filter(|found| self.facts.due.contains(&found.id) && !found.is_running());
        let mut complaints: Vec<_> = down
            .map(|found| Complaint::new("down", format!("{} on {}: {}", found.name, found.host, found.error)))
            .collect();

        let mut probes: Vec<(NetNs, Probe<'_>)> = vec![(self.site.outside(), Box::new(|| self.published_ports()))];
        for client in self.running() {
            let mut own: Vec<Probe<'_>> = vec![
                Box::new(|| self.names(client)),
                Box::new(|| self.services(client)),
                Box::new(|| Vec::from_iter(way_out(client))),
                Box::new(|| Vec::from_iter(own_address(client))),
            ];
            for server in self.running().filter(|server| server.id != client.id) {
                own.push(Box::new(move || self.reach(client, server)));
            }
            for probe in own {
                match NetNs::open(&client.process.as_ref().unwrap().join("ns/net")) {
                    Ok(ns) => probes.push((ns, probe)),
                    Err(error) => return vec![Complaint::new("down", format!("{} has ended: {error}", client.name))],
                }
            }
        }
        thread::scope(|scope| {
            let running: Vec<_> =
                probes.into_iter().map(|(ns, probe)| scope.spawn(move || run_in(&ns, probe))).collect();
            complaints.extend(running.into_iter().flat_map(|probe| probe.join().unwrap().unwrap()));
        });
        if complaints.is_empty() { Vec::from_iter(self.verdict()) } else { complaints }
    }

    fn running(&self) -> impl Iterator<Item = &Container> + Clone {
        self.all.iter().filter(|container| container.is_running())
    }

    /// Returns the running containers that share a network with a client.
    fn members(&self, client: &Container, network: &str) -> Vec<&Container> {
        let spans_hosts = !self.facts.is_reference && network != LOCAL_NETWORK;
        let near = self.running().filter(|other| spans_hosts || other.host == client.host);
        near.filter(|other| other.is_on(network) && client.is_on(network)).collect()
    }

    /// A name gives the addresses of its holders on one of the client's networks.
    fn names(&self, client: &Container) -> Vec<Complaint> {
        for name in &self.facts.names {
            let mut right = Vec::new();
            for network in client.endpoints.keys() {
                let holders = self.members(client, network);
                right.push(addresses_named(name, network, holders.iter().copied()));
                if network == "weft" {
                    right.push(addresses_named(
                        name,
                        network,
                        holders.into_iter().filter(|other| other.host == client.host),
                    ));
                }
            }
            right.retain(|addresses| !addresses.is_empty());
            // Docker 20.10 passes such a query on to servers that it cannot reach.
            if right.is_empty() && self.facts.is_reference && !has_way_out(client) {
                continue;
            }
            let seen = resolve(name);
            let is_right = seen.as_ref().is_some_and(|seen| {
                if !right.is_empty() {
                    return right.contains(seen);
                }
                // On the network `weft`, the names of other networks may resolve too.
                let holders =
                    self.running().filter(|other| other.endpoints.values().any(|end| end.names.contains(name)));
                let anywhere = holders.flat_map(Container::addresses).map(|(_, addr)| addr).collect();
                seen.is_empty() || client.is_on("weft") && !self.facts.is_reference && seen.is_subset(&anywhere)
            });
            if !is_right {
                return vec![Complaint::new(
                    "name",
                    format!("{} resolves {name} to {seen:?}, not {right:?}", label(client)),
                )];
            }
        }
        Vec::new()
    }

    /// A client reaches a server on the networks that they share, unless the policy forbids it, and on no other.
    fn reach(&self, client: &Container, server: &Container) -> Vec<Complaint> {
        let mut complaints = Vec::new();
        for (network, addr) in server.addresses() {
            let is_shared = self.members(client, network).iter().any(|member| member.id == server.id);
            let is_wanted = is_shared && (network == LOCAL_NETWORK || self.is_admitted(client, server));
            let answer = fetch(addr, 80, if is_wanted { ANSWER_TIMEOUT } else { DENIAL_TIMEOUT });
            let details = format!("{} to {} at {addr} on {network}: {answer:?}", label(client), label(server));
            // Docker opens a published port to its other bridges.
            let is_open_anyway = !server.ports.is_empty() && !is_shared;
            match (is_wanted, answer.as_ref() == Some(&server.id)) {
                (true, false) => complaints.push(Complaint::new("unreachable", details)),
                (false, true) if !is_open_anyway => complaints.push(Complaint::new("open", details)),
                _ => {}
            }
        }
        complaints
    }

    /// The policy selects and admits only in the namespace `default`, which a host with a scope does not have.
    fn is_admitted(&self, client: &Container, server: &Container) -> bool {
        let has_role =
            |container: &Container, role| container.label("role") == Some(role) && !self.facts.hosts[&container.host];
        !self.facts.has_policy || self.facts.is_reference || !has_role(server, "db") || has_role(client, "web")
    }

    /// The name of a network's service leads to its backends.
    fn services(&self, client: &Container) -> Vec<Complaint> {
        if self.facts.is_reference {
            return Vec::new();
        }
        let mut complaints = Vec::new();
        for network in client.endpoints.keys() {
            let backends = self.backends(network);
            if backends.is_empty() {
                continue;
            }
            let addr = resolve(&service_of(network)).and_then(|addresses| addresses.first().copied());
            let seen = BTreeSet::from_iter((0..2 * backends.len()).map(|_| fetch(addr?, 80, ANSWER_TIMEOUT)));
            if !seen.is_subset(&backends) {
                let details = format!("{} gets {seen:?} at {addr:?} on {network}, not {backends:?}", label(client));
                complaints.push(Complaint::new("service", details));
            }
        }
        complaints
    }

    /// Returns the pages of the running backends of a network's service.
    fn backends(&self, network: &str) -> BTreeSet<Option<String>> {
        let backends = self.running().filter(|found| found.label("weft.service") == Some(&service_of(network)));
        backends.map(|backend| Some(backend.id.clone())).collect()
    }

    /// The outside reaches Docker's published ports, and weft's on each host without a scope.
    fn published_ports(&self) -> Vec<Complaint> {
        let mut complaints = Vec::new();
        for server in self.running().filter(|server| has_way_out(server)) {
            for port in &server.ports {
                let answer = fetch(address_of(server.host), *port, ANSWER_TIMEOUT);
                if answer.as_ref() != Some(&server.id) {
                    complaints.push(Complaint::new("port", format!("{port} of {} gives {answer:?}", label(server))));
                }
            }
        }
        let backends = self.backends("weft");
        if self.facts.is_published && !self.facts.is_reference && !backends.is_empty() {
            for (host, has_scope) in &self.facts.hosts {
                let answer = fetch(address_of(*host), PUBLISHED_PORT, ANSWER_TIMEOUT);
                if backends.contains(&answer) == *has_scope {
                    complaints.push(Complaint::new("published", format!("host {host} gives {answer:?}")));
                }
            }
        }
        complaints
    }

    /// `weft check` fails exactly if a service has no backend.
    fn verdict(&self) -> Option<Complaint> {
        // It also warns of a way around the policy.
        if self.facts.is_reference || self.facts.has_policy && self.running().any(|found| found.is_on(LOCAL_NETWORK)) {
            return None;
        }
        let served: BTreeSet<_> = self.running().filter_map(|found| found.label("weft.service")).collect();
        let mut wanted: BTreeSet<_> = self
            .all
            .iter()
            .filter(|found| found.is_running() || self.facts.judged.contains(&found.id))
            .filter_map(|found| found.label("weft.service"))
            .collect();
        wanted.extend(self.facts.is_published.then_some("vip-weft"));
        // A container that has run only between two judgements may or may not have declared its service.
        let is_open =
            self.all.iter().filter_map(|found| found.label("weft.service")).any(|name| !served.contains(name));
        let checked = self.site.run(1, "weft check");
        // A host is right to ask that the project blog be moved off the driver. The last line is a summary.
        let mut problems = checked.stdout.lines().rev().skip(1).filter(|line| !line.starts_with("note: "));
        let is_green = checked.stderr.is_empty() && problems.all(|line| line.contains("project blog is on"));
        let is_right = if checked.code == Some(0) || is_green { wanted == served } else { wanted != served || is_open };
        (!is_right).then(|| Complaint::new("check", format!("{}{}", checked.stdout, checked.stderr)))
    }
}

/// A container reaches the outside and resolves its names, unless all its networks are internal.
fn way_out(client: &Container) -> Option<Complaint> {
    let is_wanted = has_way_out(client);
    let is_reached = fetch(OUTSIDE, 80, if is_wanted { ANSWER_TIMEOUT } else { DENIAL_TIMEOUT }).is_some();
    let is_resolved = !is_wanted || resolve(OUTSIDE_NAME) == Some([OUTSIDE].into());
    let details = format!("{} reaches it: {is_reached}, and resolves it: {is_resolved}", label(client));
    (is_reached != is_wanted || !is_resolved).then(|| Complaint::new("outside", details))
}

/// A container's own name has addresses that it has on its networks.
fn own_address(client: &Container) -> Option<Complaint> {
    let hosts = fs::read_to_string(client.process.as_ref()?.join("root/etc/hosts")).ok()?;
    let lines = hosts.lines().filter_map(|line| line.split_once('\t')).filter(|(_, names)| *names == client.id);
    let mut own: Vec<String> = lines.map(|(addr, _)| addr.to_owned()).collect();
    own.retain(|own| client.addresses().all(|(_, addr)| addr.to_string() != *own));
    (!own.is_empty()).then(|| Complaint::new("own-address", format!("{} calls itself {own:?}", label(client))))
}

/// Returns the name of the service whose backends the word `backend` of a step labels.
pub(super) fn service_of(network: &str) -> String {
    format!("vip-{}", network.replace('_', "-"))
}

fn addresses_named<'a>(name: &str, network: &str, among: impl Iterator<Item = &'a Container>) -> BTreeSet<Ipv4Addr> {
    among
        .map(|container| &container.endpoints[network])
        .filter(|end| end.names.contains(name))
        .flat_map(|end| end.addr)
        .collect()
}

fn has_way_out(container: &Container) -> bool {
    container.endpoints.keys().any(|network| network != INTERNAL_NETWORK)
}

fn address_of(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host as u8)
}

fn label(container: &Container) -> String {
    format!("{} on {} with {:?}", container.name, container.host, Vec::from_iter(container.addresses()))
}
