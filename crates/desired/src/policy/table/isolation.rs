//! Which policies isolate each local container, and the maps and chains that lead its packets to theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::Arc;

use super::Way;
use super::allowed::Allowed;
use super::base::{self, ISOLATED, ISOLATED_EGRESS, KNOWN, MIDSTREAM, denial};
use super::members::Query;
use crate::PolicyRules;
use crate::nft::{Chain, Name, Rule, Set, Table, Type, Verdict};
use crate::policy::manifest::Tier;
use crate::policy::{Container, Direction, Host, Namespaces, Policy};

/// Stands for a policy in the table: its id, and a number if an earlier one has the same. A policy of Kubernetes may.
type Label = Arc<str>;

/// The part of the table that only local containers and policies change.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    policies: Vec<Arc<Policy>>,
    labelled: BTreeMap<Label, Arc<Policy>>,
    namespaces: Arc<Namespaces>,
    /// The local containers, by their ports.
    local: BTreeMap<String, Local>,
    /// What the policies that isolate any of them allow.
    allowed: BTreeMap<(Label, Direction), Allowed>,
    /// The isolated ports, each with whether it was up when it became isolated.
    was_up: BTreeMap<String, bool>,
    chains: BTreeMap<Name, Arc<Chain>>,
    sets: BTreeMap<Name, Arc<Set>>,
    queries: BTreeMap<Name, Arc<Query>>,
}

#[derive(Debug)]
struct Local {
    container: Arc<Container>,
    /// The policies that select it.
    policies: BTreeSet<Label>,
}

impl Isolation {
    pub(super) fn update(&mut self, rules: &PolicyRules, hasher: &RandomState) {
        let mut changed = self.update_policies(&rules.policies);
        if mem::replace(&mut self.namespaces, rules.namespaces.clone()) != rules.namespaces {
            let of_cluster = self.labelled.iter().filter(|(_, policy)| policy.id.is_of_cluster());
            changed.extend(of_cluster.map(|(label, _)| label.clone()));
        }
        if self.update_containers(&rules.containers, &changed) || !changed.is_empty() {
            self.allowed.retain(|(label, _), _| !changed.contains(label));
            self.link(hasher);
        }
        self.update_midstream(&rules.host);
    }

    /// The sets of containers that its chains use.
    pub(super) fn queries(&self) -> &BTreeMap<Name, Arc<Query>> {
        &self.queries
    }

    pub(super) fn add_to(&self, table: &mut Table) {
        table.chains.extend(self.chains.clone());
        table.sets.extend(self.sets.clone());
    }

    /// Returns the policies that were added, changed or removed.
    fn update_policies(&mut self, policies: &[Arc<Policy>]) -> BTreeSet<Label> {
        if self.policies == policies {
            return BTreeSet::new();
        }
        self.policies = policies.to_vec();
        let mut old = mem::take(&mut self.labelled);
        let mut changed = BTreeSet::new();
        let mut namesakes = BTreeMap::new();
        for policy in policies {
            let count = namesakes.entry(&policy.id).or_insert(0_usize);
            *count += 1;
            let label: Label = match count {
                1 => policy.id.to_string().into(),
                _ => format!("{}/{count}", policy.id).into(),
            };
            if old.remove(&label).as_ref() != Some(policy) {
                changed.insert(label.clone());
            }
            self.labelled.insert(label, policy.clone());
        }
        changed.extend(old.into_keys());
        changed
    }

    /// Tries all policies on the containers that changed, and the `changed` policies on the others. Returns whether any
    /// container changed.
    fn update_containers(&mut self, containers: &[Arc<Container>], changed: &BTreeSet<Label>) -> bool {
        let mut old = mem::take(&mut self.local);
        let mut has_changed = false;
        for container in containers {
            let Some(port) = &container.port else {
                continue;
            };
            let selects = |(_, policy): &(&Label, &Arc<Policy>)| {
                let labels = container.labels.as_ref();
                labels.is_some_and(|labels| policy.selects(labels, &self.namespaces))
            };
            let label = |(label, _): (&Label, _)| label.clone();
            let policies = match old.remove(port).filter(|old| old.container == *container) {
                Some(Local { mut policies, .. }) => {
                    policies.retain(|label| !changed.contains(label));
                    let changed = changed.iter().filter_map(|one| self.labelled.get_key_value(one));
                    policies.extend(changed.filter(selects).map(label));
                    policies
                }
                None => {
                    has_changed = true;
                    self.labelled.iter().filter(selects).map(label).collect()
                }
            };
            let container = container.clone();
            self.local.insert(port.clone(), Local { container, policies });
        }
        has_changed || !old.is_empty()
    }

    /// The policies that isolate a container in a direction, in the order in which they are asked; none if it is not isolated. While its labels are unknown,
    /// any policy isolates it and none allows it anything.
    fn isolating(&self, local: &Local, direction: Direction) -> Option<Vec<Label>> {
        let isolates = |policy: &Arc<Policy>| policy.restricts(direction);
        if local.container.labels.is_none() {
            return self.policies.iter().any(|policy| policy.restricts_unlabelled(direction)).then(Vec::new);
        }
        let mut labels: Vec<Label> =
            local.policies.iter().filter(|label| self.labelled.get(*label).is_some_and(isolates)).cloned().collect();
        labels.sort_by_key(|label| self.rank(label));
        (!labels.is_empty()).then_some(labels)
    }

    fn rank(&self, label: &Label) -> (Tier, u64) {
        self.labelled.get(label).map_or((Tier::Namespace, 0), |policy| policy.rank())
    }

    /// Leads each isolated port to the chains of its policies, and keeps only the policies that some port needs.
    fn link(&mut self, hasher: &RandomState) {
        // Containers with the same policies share a chain.
        let mut groups: BTreeMap<_, Vec<&String>> = BTreeMap::new();
        let (mut isolated, mut isolated_egress) = (Vec::new(), Vec::new());
        for (port, local) in &self.local {
            let [ingress, egress] = Direction::ALL.map(|direction| self.isolating(local, direction));
            if ingress.is_none() && egress.is_none() {
                continue;
            }
            isolated.push(port);
            isolated_egress.extend(egress.is_some().then_some(port));
            groups.entry((Direction::Ingress, ingress)).or_default().push(port);
            groups.entry((Direction::Egress, egress)).or_default().push(port);
        }

        let mut compiled = mem::take(&mut self.allowed);
        for (direction, labels) in groups.keys() {
            for (label, policy) in labels.iter().flatten().filter_map(|l| self.labelled.get_key_value(l)) {
                self.allowed.entry((label.clone(), *direction)).or_insert_with_key(|key| {
                    let compile = || Allowed::new(label, policy, *direction, hasher);
                    compiled.remove(key).unwrap_or_else(compile)
                });
            }
        }
        let of_namespaces = self.allowed.iter().filter(|((label, _), _)| self.rank(label).0 == Tier::Namespace);
        let mut chains: BTreeMap<_, _> = of_namespaces.flat_map(|(_, one)| one.chains.values().cloned()).collect();
        for allowed in self.allowed.values() {
            chains.extend(allowed.exceptions.clone());
        }
        self.queries = self.allowed.values().flat_map(|one| one.queries.clone()).collect();

        for way in Way::ALL {
            let mut map = Set::map([Type::Ifname], Type::Verdict);
            for ((_, labels), ports) in groups.iter().filter(|((direction, _), _)| *direction == way.direction) {
                let target = labels
                    .as_ref()
                    .map_or_else(|| way.pass(), |labels| self.add_chain(&mut chains, labels, way, hasher));
                for port in ports {
                    map.insert_data([(*port).into()], Verdict::Goto(target.clone()));
                }
            }
            self.sets.insert(way.name().into(), Arc::new(map));
        }
        self.chains = chains;
        self.was_up.retain(|port, _| isolated.binary_search(&port).is_ok());
        for (name, ports) in [(ISOLATED, isolated), (ISOLATED_EGRESS, isolated_egress)] {
            let set = Set::new([Type::Ifname]).with_keys(ports);
            self.sets.insert(name.into(), Arc::new(set));
        }
    }

    /// Adds the chain that asks these policies tier by tier, and returns its name. The rules of a cluster-wide tier are in
    /// one chain, so that passing is returning from it.
    fn add_chain(
        &self,
        chains: &mut BTreeMap<Name, Arc<Chain>>,
        labels: &[Label],
        way: Way,
        hasher: &RandomState,
    ) -> Name {
        let name = |kind: &str, labels: &[Label]| -> Name {
            format!("{}_{kind}{:016x}", way.name(), hasher.hash_one(labels)).into()
        };
        let mut rules = Vec::from_iter((!way.is_reply).then(|| Rule::new().jump(KNOWN)));
        // A container without policies here is one whose labels are unknown.
        let mut is_closed = labels.is_empty();
        for tier in labels.chunk_by(|one, next| self.rank(one).0 == self.rank(next).0) {
            let own =
                tier.iter().filter_map(|label| self.allowed.get(&(label.clone(), way.direction))?.chains.get(&way));
            if tier.iter().any(|label| self.rank(label).0 == Tier::Namespace) {
                rules.extend(own.map(|(name, _)| Rule::new().jump(name.clone())));
                is_closed = true;
                break;
            }
            let joined = Chain::new(own.flat_map(|(_, chain)| chain.rules.iter().cloned()));
            chains.insert(name("tier_", tier), Arc::new(joined));
            rules.push(Rule::new().jump(name("tier_", tier)));
        }
        rules.push(if is_closed { denial(Rule::new(), way) } else { Rule::new().goto(way.pass()) });
        chains.insert(name("", labels), Arc::new(Chain::new(rules)));
        name("", labels)
    }

    /// Gives a port a few seconds in which its open flows are picked up: when it becomes isolated while it is up, and
    /// when the table is made anew. A port that comes up isolated has no flows that nobody saw begin.
    fn update_midstream(&mut self, host: &Host) {
        let isolated = self.sets.get(ISOLATED);
        let mut midstream = base::midstream();
        for interface in &host.interfaces {
            let key = vec![(&interface.port).into()];
            if !isolated.is_some_and(|set| set.elements.contains_key(&key)) {
                continue;
            }
            if *self.was_up.entry(interface.port.clone()).or_insert(interface.is_up) {
                midstream.insert(key);
            } else if interface.is_up {
                midstream.initial.insert(key);
            }
        }
        self.sets.insert(MIDSTREAM.into(), Arc::new(midstream));
    }
}
