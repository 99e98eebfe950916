//! The interface through which the reconciler treats the tables of policies, services and gateways alike.

use std::sync::Arc;

use weft_rules::gateway::{self, Gateway};
use weft_rules::nft::{Table, TableId};
use weft_rules::policy::{self, Policy};
use weft_rules::service::{self, Publishing, Service, Sockets};
use weft_rules::{GatewayRules, PolicyRules, ServiceRules};

/// The desired state from which one nftables table is built.
pub(super) trait Rules: Clone {
    /// The table's family and name.
    const TABLE: TableId;
    /// The cache that is kept between two builds.
    type Builder: Default;
    /// A policy, service or gateway.
    type Object: PartialEq;

    /// Builds the table; `None` if there should be none.
    fn build(&self, builder: &mut Self::Builder) -> Option<Arc<Table>>;
    /// Returns whether these rules are complete enough to replace the table of an earlier run.
    fn is_complete(&self) -> bool;
    /// Returns the objects that have rules in the table.
    fn objects(&self) -> Vec<Arc<Self::Object>>;
    /// Returns the name under which an object's error is reported.
    fn name(object: &Self::Object) -> String;
    /// Replaces the chosen objects by rules that fail closed.
    fn close(&mut self, is_chosen: impl Fn(&Arc<Self::Object>) -> bool);
    /// Builds the interlock, which only the table of policies has.
    fn interlock(&self) -> Option<Table> {
        None
    }
    /// Returns the services that the host publishes, if the table has their rules.
    fn publishing(&self) -> Option<&Publishing> {
        None
    }
    /// Leaves the clients of these sockets out of the published ports.
    fn spare(&mut self, _sockets: &Sockets) {}
}

impl Rules for PolicyRules {
    const TABLE: TableId = policy::TABLE;
    type Builder = policy::Builder;
    type Object = Policy;

    fn build(&self, builder: &mut Self::Builder) -> Option<Arc<Table>> {
        builder.build(self)
    }

    fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn objects(&self) -> Vec<Arc<Policy>> {
        self.policies.clone()
    }

    fn name(policy: &Policy) -> String {
        policy.id.to_string()
    }

    fn close(&mut self, is_chosen: impl Fn(&Arc<Policy>) -> bool) {
        for policy in self.policies.iter_mut().filter(|policy| is_chosen(policy)) {
            *policy = Arc::new(policy.to_closed());
        }
    }

    fn interlock(&self) -> Option<Table> {
        Self::interlock(self)
    }
}

impl Rules for ServiceRules {
    const TABLE: TableId = service::TABLE;
    type Builder = service::Builder;
    type Object = Service;

    fn build(&self, builder: &mut Self::Builder) -> Option<Arc<Table>> {
        builder.build(self)
    }

    fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn objects(&self) -> Vec<Arc<Service>> {
        let published = self.host.iter().flat_map(|host| &host.services);
        let only_published = published.filter(|service| !self.services.contains(service));
        self.services.iter().chain(only_published).cloned().collect()
    }

    fn name(service: &Service) -> String {
        service.spec().name.clone()
    }

    fn close(&mut self, is_chosen: impl Fn(&Arc<Service>) -> bool) {
        for service in self.services.iter_mut().filter(|service| is_chosen(service)) {
            *service = Arc::new(service.to_closed());
        }
        if let Some(host) = &mut self.host {
            host.services.retain(|service| !is_chosen(service));
        }
    }

    fn publishing(&self) -> Option<&Publishing> {
        self.host.as_ref()
    }

    fn spare(&mut self, sockets: &Sockets) {
        if let Some(host) = &mut self.host {
            host.spared.clone_from(sockets);
        }
    }
}

impl Rules for GatewayRules {
    const TABLE: TableId = gateway::TABLE;
    type Builder = gateway::Builder;
    type Object = Gateway;

    fn build(&self, builder: &mut Self::Builder) -> Option<Arc<Table>> {
        builder.build(self)
    }

    fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn objects(&self) -> Vec<Arc<Gateway>> {
        self.gateways.clone()
    }

    fn name(gateway: &Gateway) -> String {
        gateway.spec().name.clone()
    }

    /// Leaves the chosen gateways out. Nothing leaves by a gateway without rules, and its error makes another host take
    /// over.
    fn close(&mut self, is_chosen: impl Fn(&Arc<Gateway>) -> bool) {
        self.gateways.retain(|gateway| !is_chosen(gateway));
    }
}
