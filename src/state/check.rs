//! Finds invalid data in a state, and dangerous changes to it.
//!
//! At a start the router ignores much of what is invalid. Here somebody can correct it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_desired::gateway::Gateway;
use weft_desired::policy::Policy;
use weft_desired::service::Service;
use weft_dns::{Domain, Name};
use weft_ipam::{Init, Pools, PoolsConfig, Rules, Saved, Times};
use weft_peer::Object;
use weft_router::Target;
use weft_wire::hex::unhex;
use weft_wire::{MacAddr, NetworkKey, PeerName};

use super::{PoolState, SharedState, State};

/// The length of a key in bytes.
const KEY: usize = 32;

/// What is invalid, each with its place.
pub(super) fn problems(state: &State) -> Vec<String> {
    let bindings = &state.bindings;
    let keys = { state.passwords.values() }.filter_map(|password| password.key.as_ref());
    let mut found: Vec<String> = [
        flaws("secret", [&state.secret], key),
        flaws("passwords", keys, key),
        flaws("trust", state.trust.iter().flat_map(|it| it.psks.iter().chain(&it.network_key)), key),
        flaws("targets", &state.targets, is::<Target>),
        flaws("names", state.names.iter().map(|name| &name.name), name),
        flaws("suspended_names", state.suspended_names.iter().map(|name| &name.name), name),
        flaws("attachments", { state.attachments.values().flatten() }.map(|kept| &kept.network), is::<NetworkKey>),
        flaws("exposed", state.exposed.iter().map(|e| &e.cidr), is::<Cidr>),
        flaws("bindings", bindings.iter().map(|b| &b.network), is::<NetworkKey>),
        flaws("bindings", bindings.iter().map(|b| &b.mac), is::<MacAddr>),
        flaws("networks", state.networks.keys(), is::<NetworkKey>),
        flaws("kubernetes_nodes", state.kubernetes_nodes.keys(), is::<PeerName>),
        objects::<Policy>("policies", &state.policies),
        objects::<Gateway>("gateways", &state.gateways),
        objects::<Service>("services", &state.services),
    ]
    .concat();
    for (range, pool) in &state.pools {
        let place = format!("pools: {range}");
        match pool.saved() {
            Ok(saved) if saved.pool.to_string() != *range => {
                found.push(format!("{place}: what is in it is of {}", saved.pool));
            }
            Ok(saved) => found.extend(allocator(saved).err().map(|why| format!("{place}: {why}"))),
            Err(error) => found.push(format!("{place}: {error}")),
        }
    }
    found
}

/// Which changes are dangerous to the network. Without a state before, only some can be found.
pub(super) fn dangers(before: Option<&State>, after: &State) -> Vec<String> {
    let (was, is) = (before.map(allocated), allocated(after));
    let was_held = |addr: &IpAddr| was.as_ref().is_none_or(|was| was.contains(addr));
    let freed = in_use(after).filter(|(addr, _)| was_held(addr) && !is.contains(addr));
    let freed =
        freed.map(|(addr, user)| format!("{addr} may be given to another container, while {user} still has it"));
    let pools = before.into_iter().flat_map(|before| &before.pools);
    let changed = pools.filter_map(|(range, pool)| danger(range, pool, after.pools.get(range)));
    freed.chain(changed).collect()
}

fn danger(range: &str, before: &PoolState, after: Option<&PoolState>) -> Option<String> {
    let Some(after) = after else {
        return Some(format!(
            "{range} is gone: this host forgets which of its addresses are in use, and gives them out again"
        ));
    };
    // A damaged pool is reported by [`problems`].
    let (was, is) = (before.saved().ok()?, after.saved().ok()?);
    if was.us != is.us {
        let us = is.us;
        return Some(format!("{range} is said to be the state of {us}: only a router of that name starts with it"));
    }
    (was.ring != is.ring).then(|| {
        format!(
            "the ring of {range} is another one: it is agreed on by all hosts, and if one alone changes it, two containers \
             may get one address; `weft host remove` takes over what a dead peer owned"
        )
    })
}

/// The allocated addresses.
fn allocated(state: &State) -> BTreeSet<IpAddr> {
    let pools = state.pools.values().filter_map(|pool| pool.saved().ok());
    let held = pools.flat_map(|saved| saved.allocations);
    held.map(|held| held.addr.into()).collect()
}

/// The addresses of interfaces, and what has each.
fn in_use(state: &State) -> impl Iterator<Item = (IpAddr, &str)> {
    let of_containers = state.bindings.iter().flat_map(|binding| {
        let addresses = binding.addresses.iter();
        addresses.map(|addr| (*addr, binding.container.as_str()))
    });
    of_containers.chain(state.exposed_addresses().map(|addr| (addr, "this host")))
}

fn flaws<'a>(
    place: &str,
    texts: impl IntoIterator<Item = &'a String>,
    check: impl Fn(&str) -> Result<(), String>,
) -> Vec<String> {
    let wrong = texts.into_iter().filter_map(|text| check(text).err());
    wrong.map(|why| format!("{place}: {why}")).collect()
}

fn is<T: FromStr<Err: Display>>(text: &str) -> Result<(), String> {
    let parsed = text.parse::<T>();
    parsed.map(drop).map_err(|why| match why.to_string() {
        why if why.contains(text) => why,
        why => format!("{text:?}: {why}"),
    })
}

fn key(text: &str) -> Result<(), String> {
    let is_key = unhex(text).is_some_and(|key| key.len() == KEY);
    let otherwise = || format!("a key has {} hex digits; this one was damaged", KEY * 2);
    is_key.then_some(()).ok_or_else(otherwise)
}

/// Any domain will do: weft's own is an argument of the next `launch`.
fn name(text: &str) -> Result<(), String> {
    let (_, domain) = text.split_once('.').unwrap_or_default();
    let domain: Domain =
        domain.parse().map_err(|_| format!("{text:?} is not a fully qualified name, such as db.weft.local."))?;
    Name::new(text, &domain).map(drop).map_err(|why| why.to_string())
}

/// Objects that do not parse. Those of a later release do not either, but this one has not written them.
fn objects<T: Object>(place: &str, kept: &BTreeMap<String, SharedState>) -> Vec<String> {
    let is_wrong = |(id, kept): &(&String, &SharedState)| {
        let manifest = kept.manifest.as_ref();
        let object = manifest.map(|manifest| T::decode(&manifest.to_string()));
        object.is_some_and(|object| object.is_none_or(|object| object.id() != **id))
    };
    let wrong = kept.iter().filter(is_wrong);
    wrong.map(|(id, _)| format!("{place}: {id}: its manifest is invalid")).collect()
}

/// Whether the allocator can start with this.
fn allocator(saved: Saved) -> Result<(), weft_ipam::LoadError> {
    let settings = PoolsConfig {
        us: saved.us,
        pools: Vec::new(),
        default_subnets: Vec::new(),
        init: Init::Observer,
        targets: 0,
        shared: false,
        times: Times::DEFAULT,
        rules: Rules::KEPT,
        uptime: Duration::ZERO,
    };
    Pools::new(settings, vec![saved], [0; 32], Instant::now()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::Form;
    use super::super::tests::released;
    use super::*;

    const RANGE: &str = "10.32.0.0/12";

    /// The state with what is saved of its one pool changed.
    fn with_pool(change: impl Fn(&mut Saved)) -> State {
        let mut state = released();
        let pool = state.pools.get_mut(RANGE).unwrap();
        let mut saved = pool.saved().unwrap();
        change(&mut saved);
        *pool = PoolState::new(&saved);
        state
    }

    #[test]
    fn what_makes_no_sense_is_found_with_its_place() {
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
        let places = [
            "pools: 10.32.0.0/12: the saved allocation of 10.37.213.137 ",
            "secret: a key has 64 hex digits",
            "targets: ",
            "names: \"c1\" is not a fully qualified name",
            "exposed: ",
            "bindings: ",
            "policies: default/web: ",
        ];
        assert_eq!(found.len(), places.len(), "{found:#?}");
        for (found, place) in found.iter().zip(places) {
            assert!(found.starts_with(place), "{found}");
        }
    }

    #[test]
    fn what_may_do_harm_is_told_from_what_does_none() {
        let before = released();
        let harm = |after: &State| dangers(Some(&before), after).concat();
        let mut renamed = released();
        renamed.names[0].name = "web.weft.local.".to_owned();
        assert_eq!(harm(&renamed), "");

        let mut without = released();
        without.pools.clear();
        assert!(harm(&without).contains("10.32.0.0/12 is gone"));
        let mut damaged = released();
        damaged.pools.get_mut(RANGE).unwrap().saved = Form::Packed("57".to_owned());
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
