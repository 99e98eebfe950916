//! Finds the policies that isolate each local container, and builds the maps and chains that lead its packets to them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::Arc;

use super::HalfFlow;
use super::allowed::CompiledPolicy;
use super::base::{self, ISOLATED, ISOLATED_EGRESS, KNOWN, MIDSTREAM, denial};
use super::members::Query;
use crate::PolicyRules;
use crate::nft::{Chain, Name, Rule, Set, Table, Type, Verdict};
use crate::policy::manifest::Tier;
use crate::policy::{ContainerList, Direction, Host, Namespaces, Policy, PolicyContainer};

/// The unique key of a policy in the table: its id, followed by a number if an earlier policy has the same id. A policy
/// from Kubernetes can share its id with one of weft's own.
type PolicyKey = Arc<str>;

/// The part of the table of policies that depends only on the local containers and the policies.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    policies: Vec<Arc<Policy>>,
    by_key: BTreeMap<PolicyKey, Arc<Policy>>,
    namespaces: Arc<Namespaces>,
    /// The local containers, by their ports.
    local: BTreeMap<String, LocalContainer>,
    /// The ports in [`Host::quarantined`].
    quarantined: BTreeSet<String>,
    /// The compiled chains of the policies that isolate any local container.
    compiled: BTreeMap<(PolicyKey, Direction), CompiledPolicy>,
    /// The isolated ports, each with whether it was up when it became isolated.
    was_up: BTreeMap<String, bool>,
    chains: BTreeMap<Name, Arc<Chain>>,
    sets: BTreeMap<Name, Arc<Set>>,
    queries: BTreeMap<Name, Arc<Query>>,
}

#[derive(Debug)]
struct LocalContainer {
    container: Arc<PolicyContainer>,
    /// The policies that select the container.
    policies: BTreeSet<PolicyKey>,
}

impl Isolation {
    pub(super) fn update(&mut self, rules: &PolicyRules, touched: &[Arc<PolicyContainer>], hasher: &RandomState) {
        let mut changed = self.update_policies(&rules.policies);
        if mem::replace(&mut self.namespaces, rules.namespaces.clone()) != rules.namespaces {
            let of_cluster = self.by_key.iter().filter(|(_, policy)| policy.id.is_of_cluster());
            changed.extend(of_cluster.map(|(key, _)| key.clone()));
        }
        let is_concerned = !changed.is_empty() || touched.iter().any(|container| container.port.is_some());
        let containers_changed = is_concerned && self.update_containers(&rules.containers, &changed);
        if containers_changed || !changed.is_empty() || self.quarantined != rules.host.quarantined {
            self.quarantined.clone_from(&rules.host.quarantined);
            self.compiled.retain(|(key, _), _| !changed.contains(key));
            self.link(hasher);
        }
        self.update_midstream(&rules.host);
    }

    /// Returns the sets of containers that the policies' chains use, by name.
    pub(super) fn queries(&self) -> &BTreeMap<Name, Arc<Query>> {
        &self.queries
    }

    pub(super) fn add_to(&self, table: &mut Table) {
        table.chains.extend(self.chains.clone());
        table.sets.extend(self.sets.clone());
    }

    /// Stores the policies under their keys, and returns the keys of those that were added, changed or removed.
    fn update_policies(&mut self, policies: &[Arc<Policy>]) -> BTreeSet<PolicyKey> {
        if self.policies == policies {
            return BTreeSet::new();
        }
        self.policies = policies.to_vec();
        let mut old = mem::take(&mut self.by_key);
        let mut changed = BTreeSet::new();
        let mut namesakes = BTreeMap::new();
        for policy in policies {
            let count = namesakes.entry(&policy.id).or_insert(0_usize);
            *count += 1;
            let key: PolicyKey = match count {
                1 => policy.id.to_string().into(),
                _ => format!("{}/{count}", policy.id).into(),
            };
            if old.remove(&key).as_ref() != Some(policy) {
                changed.insert(key.clone());
            }
            self.by_key.insert(key, policy.clone());
        }
        changed.extend(old.into_keys());
        changed
    }

    /// Updates which policies select each local container: matches all policies against the containers that changed,
    /// and the `changed` policies against the others. Returns whether any container changed.
    fn update_containers(&mut self, containers: &ContainerList, changed: &BTreeSet<PolicyKey>) -> bool {
        let mut old = mem::take(&mut self.local);
        let mut has_changed = false;
        for container in containers.iter() {
            let Some(port) = &container.port else {
                continue;
            };
            let policies = match old.remove(port).filter(|old| old.container == *container) {
                Some(LocalContainer { mut policies, .. }) => {
                    policies.retain(|key| !changed.contains(key));
                    policies.extend(changed.iter().filter(|key| self.selects(key, container)).cloned());
                    policies
                }
                None => {
                    has_changed = true;
                    self.by_key
                        .iter()
                        .filter(|(_, policy)| selects(policy, container, &self.namespaces))
                        .map(|(key, _)| key.clone())
                        .collect()
                }
            };
            self.local.insert(port.clone(), LocalContainer { container: container.clone(), policies });
        }
        has_changed || !old.is_empty()
    }

    /// Returns whether the policy with this key exists and selects a container.
    fn selects(&self, key: &PolicyKey, container: &PolicyContainer) -> bool {
        self.by_key.get(key).is_some_and(|policy| selects(policy, container, &self.namespaces))
    }

    /// Returns the policies that isolate a container in a direction, in the order of evaluation, or `None` if it is not
    /// isolated. While its labels are unknown, any policy isolates it and none allows it anything: the list is empty.
    fn isolating(&self, local: &LocalContainer, direction: Direction) -> Option<Vec<PolicyKey>> {
        if local.container.port.as_ref().is_some_and(|port| self.quarantined.contains(port)) {
            return Some(Vec::new());
        }
        if local.container.labels.is_none() {
            let is_isolated = self.policies.iter().any(|policy| policy.restricts_unlabelled(direction));
            return if is_isolated { Some(Vec::new()) } else { None };
        }

        let mut keys: Vec<PolicyKey> = local
            .policies
            .iter()
            .filter(|key| self.by_key.get(*key).is_some_and(|policy| policy.restricts(direction)))
            .cloned()
            .collect();
        keys.sort_by_key(|key| self.rank(key));
        if keys.is_empty() { None } else { Some(keys) }
    }

    fn rank(&self, key: &PolicyKey) -> (Tier, u64) {
        self.by_key.get(key).map_or((Tier::Namespace, 0), |policy| policy.rank())
    }

    /// Leads each isolated port to the chains of its policies, and keeps only the policies that some port needs.
    fn link(&mut self, hasher: &RandomState) {
        // Containers with the same policies share a chain.
        let mut groups: BTreeMap<_, Vec<&String>> = BTreeMap::new();
        let mut isolated = Vec::new();
        let mut isolated_egress = Vec::new();
        for (port, local) in &self.local {
            let [ingress, egress] = Direction::ALL.map(|direction| self.isolating(local, direction));
            if ingress.is_none() && egress.is_none() {
                continue;
            }
            isolated.push(port);
            if egress.is_some() {
                isolated_egress.push(port);
            }
            groups.entry((Direction::Ingress, ingress)).or_default().push(port);
            groups.entry((Direction::Egress, egress)).or_default().push(port);
        }

        let mut previous = mem::take(&mut self.compiled);
        for (direction, keys) in groups.keys() {
            for (key, policy) in keys.iter().flatten().filter_map(|key| self.by_key.get_key_value(key)) {
                self.compiled.entry((key.clone(), *direction)).or_insert_with_key(|entry| {
                    previous.remove(entry).unwrap_or_else(|| CompiledPolicy::new(key, policy, *direction, hasher))
                });
            }
        }

        // The chains of cluster-wide policies are not added on their own: `add_chain` joins them by tier.
        let mut chains: BTreeMap<_, _> = self
            .compiled
            .iter()
            .filter(|((key, _), _)| self.rank(key).0 == Tier::Namespace)
            .flat_map(|(_, policy)| policy.chains.values().cloned())
            .collect();
        for policy in self.compiled.values() {
            chains.extend(policy.exceptions.clone());
        }
        self.queries = self.compiled.values().flat_map(|policy| policy.queries.clone()).collect();

        for half in HalfFlow::ALL {
            let mut map = Set::map([Type::Ifname], Type::Verdict);
            for ((_, keys), ports) in groups.iter().filter(|((direction, _), _)| *direction == half.direction) {
                let target = match keys {
                    Some(keys) => self.add_chain(&mut chains, keys, half, hasher),
                    None => half.pass(),
                };
                for port in ports {
                    map.insert_data([(*port).into()], Verdict::Goto(target.clone()));
                }
            }
            self.sets.insert(half.name().into(), Arc::new(map));
        }
        self.chains = chains;

        self.was_up.retain(|port, _| isolated.binary_search(&port).is_ok());
        for (name, ports) in [(ISOLATED, isolated), (ISOLATED_EGRESS, isolated_egress)] {
            let set = Set::new([Type::Ifname]).with_keys(ports);
            self.sets.insert(name.into(), Arc::new(set));
        }
    }

    /// Adds the chain that evaluates these policies tier by tier, and returns its name. The rules of a cluster-wide
    /// tier are in one chain, so that the action `Pass` is a return from it.
    fn add_chain(
        &self,
        chains: &mut BTreeMap<Name, Arc<Chain>>,
        keys: &[PolicyKey],
        half: HalfFlow,
        hasher: &RandomState,
    ) -> Name {
        let mut rules = Vec::new();
        if !half.is_reply {
            rules.push(Rule::new().jump(KNOWN));
        }

        // A container without policies here is in quarantine, or has unknown labels.
        let mut is_closed = keys.is_empty();
        for tier in keys.chunk_by(|left, right| self.rank(left).0 == self.rank(right).0) {
            let policy_chains =
                tier.iter().filter_map(|key| self.compiled.get(&(key.clone(), half.direction))?.chains.get(&half));
            if tier.iter().any(|key| self.rank(key).0 == Tier::Namespace) {
                rules.extend(policy_chains.map(|(name, _)| Rule::new().jump(name.clone())));
                is_closed = true;
                break;
            }
            let tier_name: Name = format!("{}_tier_{:016x}", half.name(), hasher.hash_one(tier)).into();
            let joined = Chain::new(policy_chains.flat_map(|(_, chain)| chain.rules.iter().cloned()));
            chains.insert(tier_name.clone(), Arc::new(joined));
            rules.push(Rule::new().jump(tier_name));
        }
        rules.push(if is_closed { denial(Rule::new(), half) } else { Rule::new().goto(half.pass()) });

        let name: Name = format!("{}_{:016x}", half.name(), hasher.hash_one(keys)).into();
        chains.insert(name.clone(), Arc::new(Chain::new(rules)));
        name
    }

    /// Gives a port a few seconds in which its open flows are picked up: when it becomes isolated while it is up, and
    /// when the table is created anew. A port that comes up isolated has no flows whose start went unrecorded.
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

/// Returns whether a policy selects a container. No policy selects one whose labels are unknown.
fn selects(policy: &Policy, container: &PolicyContainer, namespaces: &Namespaces) -> bool {
    container.labels.as_ref().is_some_and(|labels| policy.selects(labels, namespaces))
}
