//! Services: names and addresses that stand for several containers, for the clients on this host.
//!
//! ```text
//!   a change of services, containers or hosts within reach ──▶ rules in the containers of this host, and names
//! ```
//!
//! Each client's own kernel picks a backend, so the host is not involved in its connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weft_api::ContainerId;
use weft_api::service::HEALTH_LABEL;
use weft_desired::service::{Balanced, Service};
use weft_dns::{FixedNames, Name};
use weft_linux::Netlink;
use weft_linux::container_rules::ContainerRules;
use weft_linux::ruleset::Ruleset;
use weft_wire::PeerName;

use super::Node;
use super::shared::SharedObjects;
use crate::event::{Failure, ServiceView};
use crate::state::{BindingState, State};
use weft_desired::service::{Candidates, overshadowed};

/// How long the rules of an earlier run stay, until other peers have published their containers again.
const OLD_RULES_LIFETIME: Duration = Duration::from_secs(3);

/// Services, and what this host does for its clients.
#[derive(Debug)]
pub(crate) struct Services {
    pub(super) shared: SharedObjects<Service>,
    names: Arc<FixedNames>,
    /// In this host's containers.
    rules: ContainerRules,
    /// For the host itself, while it is exposed.
    own_rules: Ruleset,
    /// Whether the host has such rules, or may have them from an earlier run.
    has_own_rules: bool,
    /// The hosts that were within reach at the last look.
    reached: BTreeSet<PeerName>,
}

impl Services {
    /// Restores the services of the last run. Call on a tokio runtime.
    pub(crate) fn at_start(state: &State, netlink: Netlink) -> Self {
        Self {
            shared: SharedObjects::at_start(&state.services),
            names: Arc::default(),
            rules: ContainerRules::start(
                netlink,
                weft_desired::service::rules::TABLE,
                OLD_RULES_LIFETIME,
            ),
            own_rules: Ruleset::start(
                weft_desired::service::rules::TABLE,
                weft_desired::service::LIST_COMMAND,
                OLD_RULES_LIFETIME,
            ),
            has_own_rules: true,
            reached: BTreeSet::new(),
        }
    }

    /// The labels that decide which containers serve.
    pub(super) fn label_keys(&self) -> impl Iterator<Item = &str> {
        let all = self.shared.all();
        let own = all.flat_map(|service| service.spec().labels.keys().map(String::as_str));
        own.chain(self.shared.has_any().then_some(HEALTH_LABEL))
    }

    /// Their names and addresses, for the resolver.
    pub(super) fn names(&self) -> &Arc<FixedNames> {
        &self.names
    }
}

impl Node {
    /// Notices when hosts are lost or found. To be called twice a second.
    pub(super) fn review_services(&mut self) {
        if !self.services.shared.has_any() {
            return;
        }
        let reached = self.peer.router.routes().unicast.keys().copied().collect();
        if self.services.reached != reached {
            self.services.reached = reached;
            self.containers.note_change();
        }
    }

    /// Updates rules and names to match services, labels, addresses and hosts.
    pub(super) fn follow_services(&mut self) {
        if self.services.shared.revisions().next().is_none() {
            return;
        }
        self.name_services();
        let services: Vec<Arc<Service>> = self.services.shared.all().cloned().collect();
        let candidates = self.service_candidates();
        let make = Arc::new(move || {
            let balanced = services.iter().map(|service| candidates.balance(service));
            let balanced: Vec<Balanced> = balanced.collect();
            let marks = weft_desired::service::marks(&balanced);
            (weft_desired::service::rules(&balanced), marks)
        });
        let clients = { self.service_clients() }.map(|binding| binding.port.clone());
        let clients = clients.collect();
        let for_clients = make.clone();
        self.services.rules.order(clients, move || for_clients());
        let is_exposed = !self.persisted.state.exposed.is_empty();
        if is_exposed || self.services.has_own_rules {
            self.services.has_own_rules = is_exposed;
            let parts = move || match is_exposed {
                true => make().0,
                false => weft_desired::service::Parts::new(),
            };
            self.services.own_rules.order(parts);
        }
    }

    /// The interfaces of this host's containers in the network that services are in.
    fn service_clients(&self) -> impl Iterator<Item = &BindingState> {
        let bindings = self.persisted.state.bindings.iter();
        bindings.filter(|binding| binding.is_on_default_network())
    }

    /// Whether a container has the rules for services, if there are any.
    pub(super) fn is_service_client(&self, container: &ContainerId) -> bool {
        let mut own =
            { self.service_clients() }.filter(|binding| binding.container == container.as_str());
        !self.services.shared.has_any() || own.all(|binding| self.services.rules.has(&binding.port))
    }

    fn name_services(&mut self) {
        let Some(dns) = &self.config.dns else {
            return;
        };
        let names = self.services.shared.all().filter_map(|service| {
            let name = Name::new(&service.spec().name, &dns.domain).ok()?;
            let addresses = service.spec().addresses.iter().map(|cidr| cidr.addr());
            Some((name, addresses.collect()))
        });
        let names: FixedNames = names.collect();
        if *self.services.names != names {
            self.services.names = Arc::new(names);
            self.share_names();
        }
    }

    /// Applies a service on all hosts.
    pub(super) fn apply_service(&mut self, service: Service) -> Result<(), Failure> {
        let name = &service.spec().name;
        let all: Vec<_> = self.services.shared.all().collect();
        let before = all.iter().find(|one| one.spec().name == *name);
        for other in all.iter().filter(|one| one.spec().name != *name) {
            // Networks that were joined may both have one. Whoever has it already keeps it.
            let is_kept = before.is_some_and(|before| before.shares(other).is_some());
            let name = &other.spec().name;
            if let Some(addr) = service.shares(other).filter(|_| !is_kept) {
                return Err(
                    Failure::taken(format!("{addr} is the address of the service {name}"))
                        .hint("leave out --address, and the service gets a free one"),
                );
            }
        }
        self.services.shared.apply(vec![service])?;
        self.containers.note_change();
        Ok(())
    }

    /// Removes a service on all hosts.
    pub(super) fn remove_service(&mut self, name: &str) -> Result<(), Failure> {
        self.services.shared.remove(name)?;
        self.containers.note_change();
        Ok(())
    }

    fn service_candidates(&self) -> Candidates {
        let hosts = &self.peer.router.routes().unicast;
        Candidates {
            reached: self.containers_of(|peer| hosts.contains_key(&peer)),
            lost: self.containers_of(|peer| !hosts.contains_key(&peer)),
        }
    }

    pub(super) fn service_view(&self) -> ServiceView {
        let services = self.services.shared.objects();
        ServiceView {
            services: services.map(|(s, since)| (s.clone(), since)).collect(),
            candidates: self.service_candidates(),
            trouble: self.client_trouble(),
        }
    }

    /// Warnings about all services.
    pub(super) fn service_warnings(&self) -> Vec<String> {
        let all = || self.services.shared.all();
        let overshadowed = all().filter_map(|service| overshadowed(service, all()));
        overshadowed.chain(self.client_trouble()).collect()
    }

    /// Which clients on this host do not reach services.
    fn client_trouble(&self) -> Vec<String> {
        if !self.services.shared.has_any() {
            return Vec::new();
        }
        let trouble = self.services.rules.trouble();
        let clients = self.service_clients().filter_map(|binding| {
            let why = trouble.get(&binding.port)?;
            let container = &binding.container;
            Some(format!(
                "the container {container} does not reach services: {why}"
            ))
        });
        let own = self.services.own_rules.trouble();
        let own = own.map(|why| format!("this host itself does not reach services: {why}"));
        clients.chain(own).collect()
    }
}
