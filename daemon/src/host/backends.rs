//! Finds the local backends that do not listen on their services' target ports, or are paused.
//!
//! Nothing connects to a backend: its sockets are read from the kernel. That may walk a table of the whole machine,
//! so only a few backends are read in each review.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::service::Protocol;
use weft_linux::container::inside;
use weft_linux::container::listeners::{DOCKER_RESOLVER, no_listener};
use weft_linux::system::executor::block_on;
use weft_peer::NetworkSnapshot;
use weft_rules::ServiceRules;
use weft_rules::policy::ContainerList;
use weft_rules::service::{Service, balance};

/// The time that a program has to open its first port. One that needs longer needs a health check.
const START_TIME: Duration = Duration::from_secs(120);
/// The time for which a program that has started may lack the port.
const GAP_TIME: Duration = Duration::from_secs(15);
/// The most targets of one review that were fine or are new, and the most that were not.
const TARGETS_PER_REVIEW: usize = 8;

/// What is known of the sockets of local backends.
#[derive(Default)]
pub(crate) struct Backends {
    targets: BTreeMap<Target, Finding>,
    /// The services from which the targets were found.
    services: Vec<Arc<Service>>,
    /// The containers of this host from which the targets were found.
    local: ContainerList,
}

/// A socket that a service expects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    service: String,
    /// The host's end of the backend's interface.
    port: String,
    protocol: Protocol,
    socket: SocketAddr,
}

#[derive(Default)]
struct Finding {
    read_at: Option<Instant>,
    /// True once the backend has listened on any port.
    has_started: bool,
    /// The time since which the socket is missing, and a sentence about that.
    fault: Option<(Instant, String)>,
}

impl Backends {
    /// Follows a change of the services or their backends.
    pub(crate) fn set_services(&mut self, rules: &ServiceRules) {
        let local =
            ContainerList::from(Vec::from_iter(rules.reachable.iter().filter(|one| one.port.is_some()).cloned()));
        // Most changes are on other hosts, and the search takes time in proportion to services times containers.
        if self.services == rules.services && self.local == local {
            return;
        }

        let mut before = std::mem::take(&mut self.targets);
        for service in &rules.services {
            let backends = balance(service, &local, &ContainerList::default()).backends;
            for container in local.iter() {
                // Many programs listen on IPv4 alone, to which clients fall back.
                let addr = container.addresses.iter().filter(|addr| backends.binary_search(addr).is_ok()).min();
                let Some((addr, port)) = addr.zip(container.port.as_ref()) else {
                    continue;
                };
                for wanted in &service.spec().ports {
                    let target = Target {
                        service: service.spec().name.clone(),
                        port: port.clone(),
                        protocol: wanted.protocol,
                        socket: (*addr, wanted.target).into(),
                    };
                    self.targets.entry(target).or_insert_with_key(|target| before.remove(target).unwrap_or_default());
                }
            }
        }
        self.services.clone_from(&rules.services);
        self.local = local;
    }

    /// Reads the sockets that were read longest ago, and returns a warning for each service that misses one.
    pub(crate) fn review(
        &mut self,
        snapshot: &NetworkSnapshot,
        paused_ports: &BTreeSet<String>,
        now: Instant,
    ) -> Vec<Problem> {
        let mut all = Vec::from_iter(&mut self.targets);
        all.sort_by_key(|(_, finding)| finding.read_at);
        let (faulty, fine): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, finding)| finding.fault.is_some());
        let due = [faulty, fine].into_iter().flat_map(|targets| targets.into_iter().take(TARGETS_PER_REVIEW));
        read(due.collect(), snapshot, paused_ports, now);

        let mut faults = BTreeMap::new();
        for (target, finding) in &self.targets {
            let patience = if finding.has_started { GAP_TIME } else { START_TIME };
            if let Some((_, why)) =
                finding.fault.as_ref().filter(|(since, _)| finding.read_at >= Some(*since + patience))
            {
                faults.entry(target.service.clone()).or_insert_with(|| why.clone());
            }
        }
        let problems = faults.into_iter().map(|(service, why)| {
            let object = format!("service {service}");
            Problem::new(Code::NoListener, SubjectKind::Object.named(&object), format!("{object}: {why}"))
        });
        problems.collect()
    }
}

/// Updates the findings of some targets. A backend whose sockets cannot be read is given the benefit of the doubt.
fn read(
    targets: Vec<(&Target, &mut Finding)>,
    snapshot: &NetworkSnapshot,
    paused_ports: &BTreeSet<String>,
    now: Instant,
) {
    let ports: BTreeSet<String> = targets.iter().map(|(target, _)| target.port.clone()).collect();
    if ports.is_empty() {
        return;
    }
    let namespaces = block_on(inside::namespaces_behind(&ports)).ok().flatten().unwrap_or_default();
    for (target, finding) in targets {
        let why = namespaces.iter().find(|(ports, _)| ports.contains(&target.port)).and_then(|(_, ns)| {
            let sockets = inside::listeners(ns, target.protocol).ok()?;
            if !finding.has_started && sockets.iter().any(|socket| socket.ip() != DOCKER_RESOLVER) {
                *finding = Finding { has_started: true, ..Finding::default() };
            }
            let name = snapshot.name_at(target.socket.ip());
            if paused_ports.contains(&target.port) {
                return Some(format!("{name} is paused, so it answers no request: `docker unpause` resumes it"));
            }
            let why = no_listener(&name, &sockets, &target.protocol.label().to_uppercase(), target.socket)?;
            Some(format!("{why}; correct the service's target port, or the program in the container"))
        });
        let since = finding.fault.as_ref().map_or(now, |(since, _)| *since);
        finding.read_at = Some(now);
        finding.fault = why.map(|why| (since, why));
    }
}
