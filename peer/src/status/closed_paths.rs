//! Tells which published ports and which interfaces of containers the policies close.

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_rules::policy::compile;

use super::Status;
use crate::warning::{ClosedPorts, MAX_NAMED};

impl Status<'_> {
    /// Returns a note for each local container whose policies admit no client at a port that Docker publishes, and a
    /// warning for each that has an interface which is closed because policies cannot filter it.
    pub(super) fn closed_paths(&self) -> Vec<Problem> {
        let selectors = &self.derived.selectors;
        if selectors.policies.is_empty() {
            return Vec::new();
        }
        let namespaces = self.cluster.namespaces();
        let mut warnings = Vec::new();
        for (container, ranges) in self.containers.with_docker_ports() {
            let (Some(labels), Some(address)) = (&container.labels, container.addresses.first()) else {
                continue;
            };
            let policies = selectors.policies.iter().map(AsRef::as_ref);
            let selecting = policies.filter(|policy| policy.selects(labels, &namespaces));
            let closed = compile(selecting, &[], &namespaces).closed_ports(&container, &ranges);
            if !closed.is_empty() {
                let container = self.name_or_address(*address);
                let ports = ClosedPorts(closed);
                let text = format!(
                    "policies close {}, which Docker publishes for {container}: {}",
                    ports.names(),
                    ports.remedy()
                );
                warnings.push(Problem::new(Code::DockerPortClosed, SubjectKind::Container.named(container), text));
            }
        }
        warnings.truncate(MAX_NAMED);

        let endpoints = &self.containers.endpoints;
        let described = endpoints.interfaces().filter(|interface| !endpoints.awaits_labels(&interface.container));
        let closed = described.filter_map(|interface| {
            let (link, _) = self.containers.closed_links(interface, selectors, &namespaces)?.pop_first()?;
            let container = self.name_or_address(*interface.addresses.first()?);
            let text = format!(
                "the interface {link} of {container} is closed, because a policy isolates that container and the interface leads to no bridge of this host, so that weft cannot filter it: take the container off that network, or leave it out of the policy"
            );
            Some(Problem::new(Code::InterfaceClosed, SubjectKind::Container.named(container), text))
        });
        warnings.extend(closed.take(MAX_NAMED));
        warnings
    }
}
