//! Container names: serving them and applying changes.

mod projects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crate::resolver::Resolver;
use arc_swap::ArcSwap;
use tracing::warn;
use weft_api::project::project_of;
use weft_api::types as api;
use weft_dns::{Domain, Filter, Name, NameTable};

use self::projects::{Membership, Projects};
use super::Node;
use crate::convert;
use crate::event::Failure;

/// The resolver, and the copy of the name table that it reads.
pub(crate) struct Names {
    pub(crate) shared: Arc<ArcSwap<NameTable>>,
    pub(crate) resolver: Option<Resolver>,
    /// Whether the resolver's reachability needs checking.
    is_rerouted: bool,
    projects: Projects,
}

impl Names {
    pub(crate) fn new(shared: Arc<ArcSwap<NameTable>>, resolver: Option<Resolver>) -> Self {
        Self {
            shared,
            resolver,
            is_rerouted: false,
            projects: Projects::default(),
        }
    }
}

impl Node {
    /// Gives the resolver the current name table.
    pub(super) fn share_names(&mut self) {
        self.share_projects();
        let mut names = self.peer.names().clone();
        names.fix(self.services.names().clone());
        self.names.shared.store(Arc::new(names));
    }

    /// Tells the resolver the Compose projects of local containers, and which names those have.
    pub(super) fn share_projects(&mut self) {
        let (Some(resolver), Some(dns)) = (&self.names.resolver, &self.config.dns) else {
            return;
        };
        let mut local = BTreeMap::new();
        for binding in &self.persisted.state.bindings {
            let labels = &self.containers.labels;
            let membership = match labels.of_engine(&binding.container) {
                Some(labels) => project_of(labels).map(Membership::Project),
                None => labels
                    .are_awaited(&binding.container)
                    .then_some(Membership::Unknown),
            };
            if let Some(membership) = membership {
                let addresses = binding.addresses.iter();
                local.extend(addresses.map(|addr| (*addr, membership.clone())));
            }
        }
        let routes = self.peer.router.routes();
        let is_reachable = |peer| peer == self.config.name || routes.control.contains_key(&peer);
        let (projects, names) = (&mut self.names.projects, (self.peer.names(), &dns.domain));
        resolver.set_clients(projects.update(local, names, is_reachable, Instant::now()));
    }

    /// The warning about names that several Compose projects use, if there are any.
    pub(super) fn project_warning(&self) -> Option<String> {
        projects::warning(self.peer.names(), &self.config.dns.as_ref()?.domain)
    }

    /// Asks the resolver to listen on every bridge and to route replies to every pool.
    pub(super) fn reroute_answers(&mut self) {
        if let Some(resolver) = &self.names.resolver {
            let pools = self.peer.ipam.iter().map(|a| convert::api_cidr(&a.pool()));
            let pools: Vec<_> = pools.collect();
            resolver.set_reach(self.host.reach(&pools));
            self.names.is_rerouted = true;
        }
    }

    /// The same, but waits briefly for it to take effect, for containers that query at once.
    pub(super) async fn route_answers(&mut self) {
        self.reroute_answers();
        if let Some(resolver) = &self.names.resolver {
            resolver.reached().await;
        }
        self.review_resolver();
    }

    /// Lets what is remembered of projects expire, and records which clients cannot reach the resolver after a change.
    /// Call twice a second.
    pub(super) fn review_resolver(&mut self) {
        self.share_projects();
        let is_rerouted = self.names.is_rerouted;
        let settled = |resolver: &&Resolver| is_rerouted && resolver.is_settled();
        let Some(resolver) = self.names.resolver.as_ref().filter(settled) else {
            return;
        };
        self.names.is_rerouted = false;
        for trouble in resolver.trouble() {
            self.host.warn(trouble);
        }
    }

    pub(super) fn add_name(&mut self, body: &api::AddName) -> Result<(), Failure> {
        let name = self.name(&body.name);
        // Log it here: the runtime's hook lets the container start anyway, and then nobody sees the hook's output.
        if let Err(failure) = &name {
            if is_news(&mut self.refused_names, &body.name) {
                let container = body.container.short();
                warn!(
                    container,
                    why = failure.error,
                    "cannot register one of a container's names"
                );
            }
        }
        let (name, container) = (name?, body.container.as_str());
        let added = self
            .peer
            .add_name(name, container, body.addr, Instant::now());
        added.map_err(Failure::unavailable)
    }

    pub(super) fn remove_names(
        &mut self,
        body: api::RemoveNames,
    ) -> Result<api::RemovedNames, Failure> {
        self.domain()?;
        let name = body.name.map(|name| self.name(&name)).transpose()?;
        let container = body.container.map(|c| c.as_str().to_owned());
        let filter = Filter {
            name,
            container,
            addr: body.addr,
        };
        let mut removed = self.remove_suspended_names(&filter);
        if !body.suspended {
            removed += self.peer.remove_names(&filter, Instant::now());
        }
        Ok(api::RemovedNames {
            removed: removed as u64,
        })
    }

    /// Removes all names of a container from the name table.
    pub(super) fn remove_names_of(&mut self, container: &str) {
        let all = Filter {
            container: Some(container.to_owned()),
            ..Filter::default()
        };
        self.peer.remove_names(&all, Instant::now());
    }

    pub(super) fn find_name(&self, name: &str) -> Result<api::Found, Failure> {
        let name = self.name(name)?;
        let service = self.services.names().lookup(&name);
        let addresses = service.map_or_else(|| self.peer.names().lookup(&name), <[_]>::to_vec);
        if addresses.is_empty() {
            return Err(Failure::missing(format!("no container is called {name}")));
        }
        Ok(api::Found { addresses })
    }

    fn name(&self, text: &str) -> Result<Name, Failure> {
        Name::new(text, self.domain()?).map_err(Failure::bad)
    }

    fn domain(&self) -> Result<&Domain, Failure> {
        let dns = self.config.dns.as_ref();
        let missing = || Failure::missing("DNS is switched off (--no-dns)");
        dns.map(|dns| &dns.domain).ok_or_else(missing)
    }
}

/// Whether a name has not been logged yet, as far as we remember.
fn is_news(told: &mut BTreeSet<String>, name: &str) -> bool {
    if told.len() >= MAX_TOLD {
        told.clear();
    }
    told.insert(name.to_owned())
}

/// How many refused names are remembered.
const MAX_TOLD: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_refused_again_and_again_is_told_of_once() {
        let mut told = BTreeSet::new();
        let news = ["a", "b", "a", "b"].map(|name| is_news(&mut told, name));
        assert_eq!(news, [true, true, false, false]);
        for n in 0..3 * MAX_TOLD {
            is_news(&mut told, &n.to_string());
        }
        assert!(told.len() <= MAX_TOLD);
    }
}
