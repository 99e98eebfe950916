//! Attachments by CNI and by podman's driver: when they have ended, and what they ask of the host.
//!
//! Their engines say nothing if a container ends with its host, and cannot if the router is down. But an attachment
//! never outlives its interface. So one that has none is over, unless it is about to get one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_api::cni::{NOT_OBEYED_LABEL, PORT_MAPPINGS_LABEL, PREFIX, PortMapping};
use weft_desired::HostPort;
use weft_desired::policy::Labels;

use super::{Containers, Interface, MAX_WARNINGS};
use crate::mesh::Mesh;
use crate::state::Sections;

/// How long an attachment may take from its request for an address to its interface. The plugin gives up sooner.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// The attachments that may be about to get an interface, each with the end of the wait.
#[derive(Debug)]
pub(super) struct Attaching(BTreeMap<String, Instant>);

impl Attaching {
    /// Those that the last run knew no interface of may have been under way when it ended.
    pub(super) fn new(state: &Sections, mesh: &Mesh, now: Instant) -> Self {
        let mut ids = holders(mesh);
        for saved in &state.bindings {
            ids.remove(saved.container.as_str());
        }
        Self(ids.into_iter().map(|id| (id.to_owned(), now + ATTACH_TIMEOUT)).collect())
    }

    /// A container asks for an address.
    pub(super) fn begin(&mut self, container: &str, now: Instant) {
        if container.starts_with(PREFIX) {
            self.0.insert(container.to_owned(), now + ATTACH_TIMEOUT);
        }
    }

    /// A container's interface is registered.
    pub(super) fn end(&mut self, container: &str) {
        self.0.remove(container);
    }
}

/// The attachments that have an address or a name.
fn holders(mesh: &Mesh) -> BTreeSet<&str> {
    let holders = mesh.ipam.holders().map(|(id, ..)| id.as_str());
    let named = mesh.names().own().map(|record| record.container.as_str());
    holders.chain(named).filter(|id| id.starts_with(PREFIX)).collect()
}

impl Containers {
    /// Notes that a container asks for an address.
    pub(crate) fn begin_attaching(&mut self, container: &str, now: Instant) {
        self.attaching.begin(container, now);
    }

    /// The attachments that are over and still have an address or a name.
    pub(crate) fn ended_attachments(&mut self, mesh: &Mesh, now: Instant) -> Vec<String> {
        self.attaching.0.retain(|_, until| now < *until);
        let Some(ports) = self.interfaces.ports() else {
            return Vec::new();
        };
        let mut ids = holders(mesh);
        // The kernel is asked too, since an interface is no longer registered once another has its MAC.
        let registered = self.interfaces.iter().map(|one| &one.container);
        for alive in registered.chain(&ports.containers).chain(self.attaching.0.keys()) {
            ids.remove(alive.as_str());
        }
        ids.into_iter().map(str::to_owned).collect()
    }

    /// The host's ports that lead to attachments in subnets where it has these addresses.
    pub(crate) fn host_ports(&self, exposed: &BTreeSet<Cidr>) -> Vec<HostPort> {
        let mut all = Vec::new();
        for (interface, labels) in self.attachments().filter(|(one, _)| one.is_on_default_network()) {
            let text = labels.get(PORT_MAPPINGS_LABEL).map_or("", String::as_str);
            let targets = interface.addresses.iter().filter_map(|addr| {
                let host = exposed.iter().find(|host| host.contains(*addr))?;
                Some(Cidr::of(*addr, host.prefix()))
            });
            for target in targets {
                let is_of_family = |mapping: &PortMapping| {
                    mapping.host_addr.is_none_or(|addr| addr.is_ipv4() == target.addr().is_ipv4())
                };
                let ports = PortMapping::parse_all(text).filter(is_of_family).flat_map(|mapping| {
                    mapping.ports().map(move |(port, target_port)| HostPort {
                        protocol: mapping.protocol,
                        addr: mapping.host_addr.filter(|addr| !addr.is_unspecified()),
                        port,
                        target,
                        target_port,
                    })
                });
                all.extend(ports.take(PortMapping::MAX_PORTS));
            }
        }
        all
    }

    /// Warnings about networks whose configuration has keys that their running containers did not get.
    pub(super) fn not_obeyed(&self) -> impl Iterator<Item = String> {
        let warnings = self.attachments().filter_map(|(interface, labels)| {
            let (network, keys) = (interface.container.split(':').nth(1)?, labels.get(NOT_OBEYED_LABEL)?);
            Some(format!(
                "these settings of the container network {network} are not obeyed: {keys}; correct or remove them, and restart its containers"
            ))
        });
        warnings.collect::<BTreeSet<_>>().into_iter().take(MAX_WARNINGS)
    }

    fn attachments(&self) -> impl Iterator<Item = (&Interface, &Labels)> {
        let attachments = self.interfaces.iter().filter(|one| one.container.starts_with(PREFIX));
        attachments.filter_map(|one| Some((one, self.engine_labels(&one.container)?)))
    }
}
