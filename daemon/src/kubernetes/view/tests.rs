//! Tests of how updates from the API server change the view.

use std::time::Duration;

use serde_json::json;
use weft_kubernetes::ApiError;

use super::*;

fn object<T: Object>(name: &str, more: Value) -> T {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let metadata = json!({ "name": name, "namespace": namespace, "uid": name });
    let mut object = json!({ "metadata": metadata });
    for (key, value) in more.as_object().unwrap() {
        object[key] = value.clone();
    }
    serde_json::from_value(object).unwrap()
}

fn connection_reset() -> ApiError {
    ApiError::Broken("reset".to_owned())
}

fn fail_policy_watches(view: &mut View, now: Instant) {
    view.apply(Update::<NetworkPolicy>::Fault(connection_reset()), now);
    view.apply(Update::<ClusterNetworkPolicy>::Fault(connection_reset()), now);
    view.apply(Update::<Namespace>::Fault(connection_reset()), now);
}

fn node(name: &str, ip: &str) -> Node {
    let addresses = json!([{ "type": "InternalIP", "address": ip }]);
    object(name, json!({ "status": { "addresses": addresses } }))
}

#[test]
fn a_repeated_update_is_not_a_change() {
    let mut view = View::default();
    let now = Instant::now();
    assert!(view.apply(Update::<Node>::All(Vec::new()), now));
    assert!(!view.apply(Update::<Node>::All(Vec::new()), now));
    assert!(view.apply(Update::Set(node("n1", "10.0.0.1")), now));
    let before = view.clone();
    assert!(!view.apply(Update::Set(node("n1", "10.0.0.1")), now));
    assert!(Arc::ptr_eq(&before.nodes, &view.nodes) && view.nodes.len() == 1);
    assert!(view.apply(Update::Deleted(node("n1", "10.0.0.1")), now));
    assert!(!view.apply(Update::Deleted(node("n1", "10.0.0.1")), now));
    assert!(before.nodes.len() == 1 && view.nodes.is_empty());
}

#[test]
fn a_view_is_whole_only_after_all_cached_kinds_are_listed() {
    let mut view = View::default();
    let now = Instant::now();
    view.apply(Update::<Node>::All(Vec::new()), now);
    view.apply(Update::<Namespace>::All(Vec::new()), now);
    assert!(!view.is_whole());
    view.apply(Update::<NetworkPolicy>::All(Vec::new()), now);
    assert!(!view.is_whole());
    view.apply(Update::<ClusterNetworkPolicy>::All(Vec::new()), now);
    assert!(view.is_whole());
}

#[test]
fn a_watch_fault_keeps_the_policies_and_clears_on_recovery() {
    let mut view = View::default();
    let now = Instant::now();
    let policy = object::<NetworkPolicy>("shop/p", json!({ "spec": { "podSelector": {} } }));
    view.apply(Update::All(vec![policy]), now);
    assert!(view.is_current(Kind::Policies));

    assert!(view.apply(Update::<NetworkPolicy>::Fault(connection_reset()), now));
    view.apply(Update::<Node>::Fault(connection_reset()), now + Duration::from_secs(3));
    assert!(!view.is_current(Kind::Policies) && view.policies.len() == 1);
    let later = now + Duration::from_secs(5);
    let fault = ("the connection ended: reset".to_owned(), (vec!["nodes", "networkpolicies"], now));
    assert_eq!(view.for_peer(String::new(), String::new()).faults, [fault].into());
    assert!(view.apply(Update::<NetworkPolicy>::Live, later));
    assert!(view.is_current(Kind::Policies));
}

#[test]
fn cached_policies_are_used_only_while_the_server_is_unreachable() {
    let mut view = View::default();
    let now = Instant::now();

    fail_policy_watches(&mut view, now);
    assert!(!view.has_policies());
    let mut view = View { is_resumed: true, ..View::default() };
    assert!(!view.has_policies());
    fail_policy_watches(&mut view, now);
    assert!(view.has_policies());
    let mut view = View::default();
    view.apply(Update::<NetworkPolicy>::All(Vec::new()), now);
    assert!(!view.has_policies());
    view.apply(Update::<Namespace>::All(Vec::new()), now);
    assert!(!view.has_policies());
    view.apply(Update::<ClusterNetworkPolicy>::All(Vec::new()), now);
    assert!(view.has_policies());
}

#[test]
fn a_policy_that_is_not_understood_isolates_its_pods() {
    let mut view = View::default();
    let now = Instant::now();
    let spec = json!({ "podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{ "weekdays": [1] }] });
    view.apply(Update::Set(object::<NetworkPolicy>("shop/p", json!({ "spec": spec }))), now);
    let info = view.policies.values().next().unwrap();
    assert!(info.fault.as_ref().unwrap().contains("weekdays"));
    assert!(info.policy.isolates());
}

#[test]
fn times_are_read_as_the_api_writes_them() {
    assert_eq!(unix_seconds("1970-01-01T00:00:00Z"), Some(0));
    assert_eq!(unix_seconds("2024-02-29T12:34:56Z"), Some(1_709_210_096));
    assert_eq!(unix_seconds("2026-12-22T08:00:00Z"), Some(1_797_926_400));
    for wrong in ["", "2026-12-22", "2026-13-01T00:00:00Z", "x-1-1T0:0:0Z"] {
        assert_eq!(unix_seconds(wrong), None);
    }
}
