//! Finds invalid data in a state, and dangerous changes to it.
//!
//! At startup the router ignores much invalid data. These checks report it, so that an operator can correct it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_dns::{Domain, Name};
use weft_ipam::{BootstrapMode, LeaseTimes, Pools, PoolsConfig, SafetyRules, SavedPool};
use weft_peer::Object;
use weft_router::Target;
use weft_rules::gateway::Gateway;
use weft_rules::policy::Policy;
use weft_rules::service::Service;
use weft_wire::hex::unhex;
use weft_wire::{MacAddr, NetworkKey, PeerName};

use super::{PoolState, SharedState, State};

/// The length of a key in bytes.
const KEY_LEN: usize = 32;

/// Returns a message for each invalid value in a state, prefixed with its section.
pub(super) fn problems(state: &State) -> Vec<String> {
    let bindings = &state.bindings;
    let keys = state.passwords.values().filter_map(|password| password.key.as_ref());
    let mut found: Vec<String> = [
        invalid_values("secret", [&state.secret], key),
        invalid_values("passwords", keys, key),
        invalid_values("trust", state.trust.iter().flat_map(|trust| trust.psks.iter().chain(&trust.network_key)), key),
        invalid_values("targets", &state.targets, parses_as::<Target>),
        invalid_values("names", state.names.iter().map(|name| &name.name), name),
        invalid_values("suspended_names", state.suspended_names.iter().map(|name| &name.name), name),
        invalid_values(
            "attachments",
            state.attachments.values().flatten().map(|kept| &kept.network),
            parses_as::<NetworkKey>,
        ),
        invalid_values("exposed", state.exposed.iter().map(|exposed| &exposed.cidr), parses_as::<Cidr>),
        invalid_values("bindings", bindings.iter().map(|binding| &binding.network), parses_as::<NetworkKey>),
        invalid_values("bindings", bindings.iter().map(|binding| &binding.mac), parses_as::<MacAddr>),
        invalid_values("networks", state.networks.keys(), parses_as::<NetworkKey>),
        invalid_values("kubernetes_nodes", state.kubernetes_nodes.keys(), parses_as::<PeerName>),
        objects::<Policy>("policies", &state.policies),
        objects::<Gateway>("gateways", &state.gateways),
        objects::<Service>("services", &state.services),
    ]
    .concat();
    for (range, pool) in &state.pools {
        let section = format!("pools: {range}");
        match pool.saved() {
            Ok(saved) if saved.pool.to_string() != *range => {
                found.push(format!("{section}: what is in it is of {}", saved.pool));
            }
            Ok(saved) => found.extend(allocator(saved).err().map(|why| format!("{section}: {why}"))),
            Err(error) => found.push(format!("{section}: {error}")),
        }
    }
    found
}

/// Returns a message for each change that is dangerous to the network. Without the earlier state, only some can be
/// found.
pub(super) fn dangers(before: Option<&State>, after: &State) -> Vec<String> {
    let allocated_before = before.map(allocated);
    let allocated_after = allocated(after);
    let mut dangers = Vec::new();
    for (addr, user) in in_use(after) {
        let was_allocated = allocated_before.as_ref().is_none_or(|allocated| allocated.contains(&addr));
        if was_allocated && !allocated_after.contains(&addr) {
            dangers.push(format!("{addr} may be given to another container, while {user} still has it"));
        }
    }
    for (range, pool) in before.into_iter().flat_map(|before| &before.pools) {
        dangers.extend(danger(range, pool, after.pools.get(range)));
    }
    dangers
}

fn danger(range: &str, before: &PoolState, after: Option<&PoolState>) -> Option<String> {
    let Some(after) = after else {
        return Some(format!(
            "{range} is gone: this host forgets which of its addresses are in use, and gives them out again"
        ));
    };
    // A damaged pool is reported by [`problems`].
    let before = before.saved().ok()?;
    let after = after.saved().ok()?;
    if before.us != after.us {
        let us = after.us;
        return Some(format!("{range} is said to be the state of {us}: only a router of that name starts with it"));
    }
    if before.ring == after.ring {
        return None;
    }
    Some(format!(
        "the ring of {range} is another one: it is agreed on by all hosts, and if one alone changes it, two containers \
             may get one address; `weft host remove` takes over what a dead peer owned"
    ))
}

/// Returns the addresses that are allocated in any pool.
fn allocated(state: &State) -> BTreeSet<IpAddr> {
    let pools = state.pools.values().filter_map(|pool| pool.saved().ok());
    let held = pools.flat_map(|saved| saved.allocations);
    held.map(|held| held.addr.into()).collect()
}

/// Returns the addresses of interfaces, each with its container or "this host".
fn in_use(state: &State) -> impl Iterator<Item = (IpAddr, &str)> {
    let of_containers = state.bindings.iter().flat_map(|binding| {
        let addresses = binding.addresses.iter();
        addresses.map(|addr| (*addr, binding.container.as_str()))
    });
    of_containers.chain(state.exposed_addresses().map(|addr| (addr, "this host")))
}

fn invalid_values<'a>(
    section: &str,
    texts: impl IntoIterator<Item = &'a String>,
    check: impl Fn(&str) -> Result<(), String>,
) -> Vec<String> {
    let wrong = texts.into_iter().filter_map(|text| check(text).err());
    wrong.map(|why| format!("{section}: {why}")).collect()
}

fn parses_as<T: FromStr<Err: Display>>(text: &str) -> Result<(), String> {
    let parsed = text.parse::<T>();
    parsed.map(drop).map_err(|why| match why.to_string() {
        why if why.contains(text) => why,
        why => format!("{text:?}: {why}"),
    })
}

fn key(text: &str) -> Result<(), String> {
    if unhex(text).is_some_and(|key| key.len() == KEY_LEN) {
        return Ok(());
    }
    Err(format!("a key has {} hex digits; this one was damaged", KEY_LEN * 2))
}

/// Checks a fully qualified name. Any domain will do: weft's own is an argument of the next `launch`.
fn name(text: &str) -> Result<(), String> {
    let (_, domain) = text.split_once('.').unwrap_or_default();
    let domain: Domain =
        domain.parse().map_err(|_| format!("{text:?} is not a fully qualified name, such as db.weft.local."))?;
    Name::new(text, &domain).map(drop).map_err(|why| why.to_string())
}

/// Returns a message for each object that does not parse. Those of a later release would not either, but this release
/// has not written them.
fn objects<T: Object>(section: &str, kept: &BTreeMap<String, SharedState>) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, stored) in kept {
        let Some(manifest) = &stored.manifest else { continue };
        if T::decode(&manifest.to_string()).is_none_or(|object| object.id() != *id) {
            problems.push(format!("{section}: {id}: its manifest is invalid"));
        }
    }
    problems
}

/// Checks that the allocator can start with a saved pool.
fn allocator(saved: SavedPool) -> Result<(), weft_ipam::LoadError> {
    let settings = PoolsConfig {
        us: saved.us,
        pools: Vec::new(),
        default_subnets: Vec::new(),
        init: BootstrapMode::Observer,
        targets: 0,
        shared: false,
        times: LeaseTimes::DEFAULT,
        rules: SafetyRules::ALL,
        uptime: Duration::ZERO,
    };
    Pools::new(settings, vec![saved], [0; 32], Instant::now()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::PoolForm;
    use super::super::tests::released;
    use super::*;

    const RANGE: &str = "10.32.0.0/12";

    /// Returns the released state with a change to its only pool.
    fn with_pool(change: impl Fn(&mut SavedPool)) -> State {
        let mut state = released();
        let pool = state.pools.get_mut(RANGE).unwrap();
        let mut saved = pool.saved().unwrap();
        change(&mut saved);
        *pool = PoolState::new(&saved);
        state
    }

    #[test]
    fn invalid_data_is_reported_with_its_section() {
        assert_eq!(problems(&released()), Vec::<String>::new());
        let twice = with_pool(|saved| saved.allocations.push(saved.allocations[0].clone()));
        let mut texts = released();
        texts.secret.pop();
        texts.targets = vec!["host1:0x".to_owned()];
        texts.names[0].name = "c1".to_owned();
        texts.bindings[0].mac = "1a:fc".to_owned();
        texts.exposed[0].cidr = "10.37.213.141/40".to_owned();
        let object = SharedState { since: 1, manifest: Some(serde_json::json!({ "spec": 7 }).into()), signature: None };
        texts.policies.insert("default/web".to_owned(), object);
        let found = [problems(&twice), problems(&texts)].concat();
        let prefixes = [
            "pools: 10.32.0.0/12: the saved allocation of 10.37.213.137 ",
            "secret: a key has 64 hex digits",
            "targets: ",
            "names: \"c1\" is not a fully qualified name",
            "exposed: ",
            "bindings: ",
            "policies: default/web: ",
        ];
        assert_eq!(found.len(), prefixes.len(), "{found:#?}");
        for (found, section) in found.iter().zip(prefixes) {
            assert!(found.starts_with(section), "{found}");
        }
    }

    #[test]
    fn only_dangerous_edits_are_reported_as_dangers() {
        let before = released();
        let harm = |after: &State| dangers(Some(&before), after).concat();
        let mut renamed = released();
        renamed.names[0].name = "web.weft.local.".to_owned();
        assert_eq!(harm(&renamed), "");

        let mut without = released();
        without.pools.clear();
        assert!(harm(&without).contains("10.32.0.0/12 is gone"));
        let mut damaged = released();
        damaged.pools.get_mut(RANGE).unwrap().saved = PoolForm::Packed("57".to_owned());
        let found = dangers(Some(&damaged), &without);
        assert!(found[0].contains("10.32.0.0/12 is gone"), "{found:?}");
        let found = dangers(None, &without);
        assert!(found[0].contains("10.37.213.137 may be given"), "{found:?}");
        let other = with_pool(|saved| saved.us = PeerName::from_bytes([2; 6]));
        assert!(harm(&other).contains("the state of 02:02:02:02:02:02"));
        let ring = with_pool(|saved| saved.ring = None);
        assert!(harm(&ring).contains("the ring of 10.32.0.0/12"));

        let mut freed = with_pool(|saved| drop(saved.allocations.remove(0)));
        assert!(harm(&freed).contains("10.37.213.137 may be given"), "{}", harm(&freed));
        freed.bindings.remove(0);
        assert_eq!(harm(&freed), "");
    }
}
