//! What the API server tells, and what is kept of it.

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

fn node(name: &str, ip: &str) -> Node {
    let addresses = json!([{ "type": "InternalIP", "address": ip }]);
    object(name, json!({ "status": { "addresses": addresses } }))
}

#[test]
fn only_what_matters_is_a_change() {
    let (mut view, now) = (View::default(), Instant::now());
    assert!(view.apply(Update::<Node>::All(Vec::new()), now));
    assert!(!view.apply(Update::<Node>::All(Vec::new()), now));
    assert!(view.apply(Update::Set(node("n1", "10.0.0.1")), now));
    let before = view.clone();
    assert!(!view.apply(Update::Set(node("n1", "10.0.0.1")), now));
    assert!(Arc::ptr_eq(&before.nodes, &view.nodes) && view.nodes.len() == 1);
    assert!(view.apply(Update::Gone(node("n1", "10.0.0.1")), now));
    assert!(!view.apply(Update::Gone(node("n1", "10.0.0.1")), now));
    assert!(before.nodes.len() == 1 && view.nodes.is_empty());
}

#[test]
fn nothing_is_kept_for_the_next_run_before_all_kinds_were_told() {
    let (mut view, now) = (View::default(), Instant::now());
    view.apply(Update::<Node>::All(Vec::new()), now);
    view.apply(Update::<Namespace>::All(Vec::new()), now);
    assert!(!view.is_whole());
    view.apply(Update::<NetworkPolicy>::All(Vec::new()), now);
    assert!(!view.is_whole());
    view.apply(Update::<ClusterNetworkPolicy>::All(Vec::new()), now);
    assert!(view.is_whole());
}

#[test]
fn a_fault_lasts_until_news_come_and_changes_no_rules() {
    let (mut view, now) = (View::default(), Instant::now());
    let policy = || object::<NetworkPolicy>("shop/p", json!({ "spec": { "podSelector": {} } }));
    view.apply(Update::All(vec![policy()]), now);
    assert!(view.is_current(Kind::Policies));
    let fault = || ApiError::Broken("reset".to_owned());
    assert!(view.apply(Update::<NetworkPolicy>::Fault(fault()), now));
    view.apply(Update::<Node>::Fault(fault()), now + Duration::from_secs(3));
    assert!(!view.is_current(Kind::Policies) && view.policies.len() == 1);
    let later = now + Duration::from_secs(5);
    let fault = ("the connection ended: reset".to_owned(), (vec!["nodes", "networkpolicies"], now));
    assert_eq!(view.for_peer(String::new(), String::new()).faults, [fault].into());
    assert!(view.apply(Update::<NetworkPolicy>::Live, later));
    assert!(view.is_current(Kind::Policies));
}

#[test]
fn policies_of_the_last_run_do_only_while_the_server_is_away() {
    let (mut view, now) = (View::default(), Instant::now());
    let fault = || ApiError::Broken(String::new());
    let lose = |view: &mut View| {
        view.apply(Update::<NetworkPolicy>::Fault(fault()), now);
        view.apply(Update::<ClusterNetworkPolicy>::Fault(fault()), now);
        view.apply(Update::<Namespace>::Fault(fault()), now);
    };
    lose(&mut view);
    assert!(!view.has_policies());
    let mut view = View { is_resumed: true, ..View::default() };
    assert!(!view.has_policies());
    lose(&mut view);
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
fn a_policy_that_is_not_understood_is_closed() {
    let (mut view, now) = (View::default(), Instant::now());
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
