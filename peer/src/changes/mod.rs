//! Every change of the network, by file or by command, is tried on a copy before it is made.
//!
//! ```text
//!   manifests ──▶ addresses ──▶ Batch ──▶ revisions ──▶ checks ──┬──▶ Plan: the network before and after
//!                                                                └──▶ signed, and saved in one write
//! ```
//!
//! Invariant: [`Peer::plan`] and [`Peer::apply`] get their revisions from one function, and so refuse the same.

mod addresses;
mod checks;
mod consequences;
mod network_snapshot;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use weft_api::roster::Change;
use weft_gossip::Kind;
use weft_rules::gateway::Gateway;
use weft_rules::manifest::{Manifest, OutsideName};
use weft_rules::policy::{Policy, label_keys};
use weft_rules::service::Service;
use weft_wire::PeerName;

pub use self::consequences::Plan;
pub use self::network_snapshot::NetworkSnapshot;
pub use self::usage::{Usage, UsageCounter};
use crate::containers::PATH_LABELS;
use crate::host_message::DECIDED;
use crate::io::Outcome;
use crate::objects::{Decided, Edit, Objects};
use crate::outbox::{Enforce, Save};
use crate::scope::Scope;
use crate::survey::notify;
use crate::{Failure, Goal, Now, Object, Peer};

/// The objects of one command, with their addresses.
#[derive(Debug, Default)]
pub struct Batch {
    pub(crate) policies: Vec<Policy>,
    pub(crate) services: Vec<Service>,
    pub(crate) gateways: Vec<Gateway>,
    pub(crate) names: Vec<OutsideName>,
    pub(crate) scopes: BTreeMap<PeerName, Scope>,
    /// True if all other policies, services, gateways and names are removed.
    pub(crate) prunes: bool,
}

impl Peer {
    /// Returns all that admins have set up.
    pub fn export(&self) -> Vec<Manifest> {
        self.network_snapshot().manifests().into_values().collect()
    }

    /// Takes the first step of a change: refuses more manifests than a network holds, and asks all hosts for the labels
    /// that they select by. The reply waits for those.
    pub fn prepare(&mut self, manifests: &[Manifest], now: Now) -> Outcome<()> {
        checks::ensure_within_limits(manifests)?;
        let mut keys = BTreeSet::new();
        for manifest in manifests {
            match manifest {
                Manifest::Policy(policy) => {
                    keys.extend(label_keys([policy].into_iter()).into_iter().chain(PATH_LABELS))
                }
                Manifest::Service(service) => keys.extend(service.labels.keys().map(String::as_str)),
                Manifest::Gateway(gateway) => keys.extend(gateway.labels.keys().map(String::as_str)),
                Manifest::Scope(..) | Manifest::Name(_) => {}
            }
        }
        if self.derived.selectors.select_by_all(&keys) || self.mesh.reachable().is_empty() {
            return Ok(self.reply(Save::No, Enforce::No).with(()));
        }
        self.containers.dry_run_labels.ask(keys, &mut self.mesh, now.instant);
        self.wait_for(Goal::Labels, now)
    }

    /// Makes objects of manifests whose addresses have been chosen.
    pub fn batch(&self, manifests: Vec<Manifest>, prunes: bool) -> Result<Batch, Failure> {
        if prunes && manifests.is_empty() {
            return Err(Failure::bad("there are no documents, so pruning would remove everything"));
        }
        let mut batch = Batch { prunes, ..Batch::default() };
        for manifest in manifests {
            let title = manifest.title();
            self.add_to(&mut batch, manifest).map_err(|failure| failure.during(title))?;
        }
        Ok(batch)
    }

    /// Tries a batch on a copy of the network. Any host may do that.
    pub fn plan(&self, batch: &Batch, now: Now) -> Result<Plan, Failure> {
        let mut after = self.snapshot_after(&self.revisions(batch, now)?);
        for (host, scope) in self.scopes_after(batch) {
            after.set_scope(host, self.trust.unique_name(host), Some(scope));
        }
        Ok(Plan::new(self.network_snapshot(), after, self.may_decide(self.mesh.name())))
    }

    /// Tries the change of a command that takes no manifest.
    pub fn plan_command(&self, change: &Change, now: Now) -> Result<Plan, Failure> {
        let mut after = self.network_snapshot();
        match change {
            Change::Remove { kind, names } => {
                let kinds = Kind::ALL.into_iter().filter(|known| known.label() == kind);
                after = self.snapshot_after(&Vec::from_iter(kinds.map(|kind| self.objects.removals(kind, names, now))));
            }
            // The other commands were released for networks with passwords, where they ask nothing.
            _ if !self.trust.is_enforced() => {}
            Change::Scope { host, namespaces } => {
                let host = self.trust.find_for_scope(host, !namespaces.is_empty(), &self.mesh)?;
                after.set_scope(host, self.trust.unique_name(host), Scope::parse(namespaces)?);
            }
            Change::Revoke(hosts) => {
                for host in hosts {
                    after.hosts.remove(&self.trust.find_to_revoke(host, &self.mesh)?);
                }
            }
            Change::TrustOnly(key) => {
                let mut trusted = self.objects.trust.iter().flat_map(|trust| &trust.network_keys);
                if !trusted.any(|trusted| trusted.to_string() == *key) {
                    let dropped = &self.objects.of_operators() - self.objects.signed_by_others();
                    let removals = Kind::ALL.map(|kind| {
                        let ids = dropped.iter().filter(|(other, _)| *other == kind).map(|(_, id)| id);
                        self.objects.removals(kind, ids, now)
                    });
                    after = NetworkSnapshot { dropped, ..self.snapshot_after(&removals) };
                }
            }
            Change::Domain(domain) => {
                after.domain = domain.as_deref().map(str::parse).transpose().map_err(Failure::bad)?;
            }
            _ => return Err(Failure::bad("this router cannot foresee such a change")),
        }
        Ok(Plan::new(self.network_snapshot(), after, true))
    }

    /// Applies a batch, all or none. The reply waits until its policies are in force here.
    pub fn apply(&mut self, batch: &Batch, now: Now) -> Outcome<()> {
        let revisions = self.revisions(batch, now)?;
        let mut edits = self.scope_edits(batch, now)?;
        for edit in revisions {
            edits.push(self.objects.sign(edit)?);
        }

        // Another admin may be warning that its change of one of these objects was lost.
        let decided = batch.decided();
        self.objects.acknowledge(&decided);
        let admins = self.mesh.reachable().into_iter().filter(|host| self.may_decide(*host));
        notify(admins.collect(), DECIDED, &decided, &mut self.mesh, now);

        if !edits.iter().all(Edit::is_empty) {
            return Ok(self.stage(edits, now));
        }
        let enforce = if batch.policies.is_empty() { Enforce::No } else { Enforce::SharedPolicies };
        Ok(self.reply(Save::No, enforce).with(()))
    }

    /// Returns whether a host may change objects.
    pub(crate) fn may_decide(&self, host: PeerName) -> bool {
        if host == self.mesh.name() {
            return self.objects.can_sign();
        }
        self.trust.authority().ok().is_none_or(|authority| authority.is_admin(host))
    }

    /// Returns the unsigned edits that put a batch's objects into force, once they have passed all checks.
    fn revisions(&self, batch: &Batch, now: Now) -> Result<Vec<Edit>, Failure> {
        let mut edits = batch.edits(&batch.names, &self.objects, now)?;
        edits.extend(batch.edits(&batch.gateways, &self.objects, now)?);
        edits.extend(batch.edits(&batch.services, &self.objects, now)?);
        // The kind of the last edit decides what the reply waits for.
        edits.extend(batch.edits(&batch.policies, &self.objects, now)?);
        self.check(&edits)?;
        Ok(edits)
    }

    fn add_to(&self, batch: &mut Batch, manifest: Manifest) -> Result<(), Failure> {
        match manifest {
            Manifest::Policy(policy) => batch.policies.push(policy),
            Manifest::Service(service) => batch.services.push(Service::new(service).map_err(Failure::bad)?),
            Manifest::Gateway(gateway) => batch.gateways.push(Gateway::new(gateway).map_err(Failure::bad)?),
            Manifest::Name(name) => batch.names.push(name),
            Manifest::Scope(text, namespaces) => {
                let scope = Scope::parse(&namespaces)?.ok_or_else(|| Failure::bad("it has no namespace"))?;
                let host = self.trust.find_for_scope(&text, true, &self.mesh)?;
                if self.mesh.is_ephemeral(host) {
                    return Err(Failure::bad("an ephemeral host has the scope of its invitation"));
                }
                if batch.scopes.insert(host, scope).is_some() {
                    return Err(Failure::bad("another document has a scope for the same host"));
                }
            }
        }
        Ok(())
    }

    /// Returns the scopes that permanent hosts have after a batch. Pruning lifts none: a host gets its scope with its
    /// invitation, before a file can name it.
    fn scopes_after(&self, batch: &Batch) -> BTreeMap<PeerName, Scope> {
        let kept = self.mesh.scopes().scoped.iter().filter(|(host, _)| !self.mesh.is_ephemeral(**host));
        kept.map(|(host, (scope, _))| (*host, scope.clone())).chain(batch.scopes.clone()).collect()
    }

    fn scope_edits(&self, batch: &Batch, now: Now) -> Result<Vec<Edit>, Failure> {
        let before = self.scopes_after(&Batch::default());
        let mut edits = Vec::new();
        for (host, scope) in batch.scopes.iter().filter(|(host, scope)| before.get(host) != Some(scope)) {
            edits.extend(self.trust.set_scope(
                &host.to_string(),
                Some(scope.clone()),
                &self.objects,
                &self.mesh,
                now,
            )?);
        }
        Ok(edits)
    }
}

impl Batch {
    fn edits<T: Object>(&self, own: &[T], objects: &Objects, now: Now) -> Result<Vec<Edit>, Failure> {
        let mut edits = vec![objects.revise(own, now.unix_seconds())?];
        if self.prunes {
            edits.push(objects.prune(own, now));
        }
        Ok(edits)
    }

    fn decided(&self) -> Decided {
        fn titles<T: Object>(objects: &[T]) -> Vec<String> {
            objects.iter().map(|object| format!("{} {}", T::KIND, object.id())).collect()
        }
        if self.prunes {
            return Decided::All;
        }
        Decided::Only(
            [titles(&self.policies), titles(&self.services), titles(&self.gateways), titles(&self.names)].concat(),
        )
    }
}
