//! Hosts without a common password: who is admitted, and what the others are told.

use std::collections::BTreeMap;

use weft_wire::PeerUid;

use super::net::{Net, config, target};
use crate::pairing::{Acquaintances, FormerHost, KeyHash, Naming};
use crate::{Config, Event, NetworkSettings, Psk};

#[test]
fn two_hosts_connect_only_once_each_has_named_the_other() {
    let mut net = lone_hosts(2);
    net.connect(1, "n0");
    net.run_secs(200);
    assert!(!net.established(0, 1));
    assert!(net.failure(1).info().contains("on n0, run `weft connect 10.0.0.2`"), "{}", net.failure(1).info());
    let waiting = net.failure(0);
    assert!(waiting.info().starts_with("\"n1\" at 10.0.0.2 is waiting to join"), "{}", waiting.info());
    assert_eq!(waiting.peer, None, "a stranger can claim any name");

    net.connect(0, "n1");
    net.run_secs(1);
    assert!(net.established(0, 1));
    assert_eq!((net.statuses(0).len(), net.statuses(1).len()), (1, 1));
}

#[test]
fn the_line_for_the_other_host_has_a_port_that_differs() {
    let mut net = Net::new([lone(0), Config { port: 7000, ..lone(1) }]);
    pair_all(&mut net);
    net.connect(1, "n0:6783");
    net.run_secs(1);
    assert!(net.failure(1).info().contains("`weft connect 10.0.0.2:7000`"), "{}", net.failure(1).info());
}

#[test]
fn a_host_that_boots_late_is_found_at_its_first_dial_and_a_stranger_causes_few_dials() {
    let mut net = lone_hosts(3);
    net.cut.insert((0, 1));
    net.connect(0, "n1");
    net.connect(0, "nowhere");
    net.run_secs(600);
    net.cut.clear();
    net.run_secs(40);
    net.connect(1, "n0");
    net.run_secs(2);
    assert!(net.established(0, 1));

    let before = net.dials(0);
    for _ in 0..100 {
        net.connect(2, "n0");
        net.run(std::time::Duration::from_millis(100));
    }
    assert!((10..=21).contains(&(net.dials(0) - before)), "{}", net.dials(0) - before);
}

#[test]
fn a_name_admits_no_second_host_until_it_is_given_again() {
    let mut net = lone_hosts(2);
    net.connect(0, "n1");
    net.connect(1, "n0");
    net.run_secs(2);
    assert!(net.established(0, 1));

    net.restart(1, Config { nickname: config(1).nickname, ..lone(7) }, false);
    net.nodes[1].name = config(7).name;
    net.nodes[1].router.start_pairing(Acquaintances::default());
    net.connect(1, "n0");
    // The command line of the next boot has the name again, although it was forgotten.
    net.nodes[0].router.forget(&[target("n1")], net.now);
    net.connect(0, "n1");
    net.run_secs(200);
    assert!(!net.established(0, 1));
    assert!(net.statuses(0).iter().any(|status| status.info().contains("if the new one is yours")));

    net.nodes[0].router.renew_names(&[target("n1")]);
    net.connect(0, "n1");
    net.run_secs(2);
    assert!(net.established(0, 1));
}

#[test]
fn a_name_that_is_given_again_is_used_up_when_its_host_returns_by_itself() {
    let mut net = lone_hosts(2);
    net.connect(0, "n1");
    net.connect(1, "n0");
    net.run_secs(2);
    let password = vec![Psk::from_bytes([5; 32].into())];
    net.nodes[0].router.set_passwords(password.clone());
    net.restart(1, Config { uid: PeerUid(7), psks: password, ..lone(1) }, false);
    net.nodes[1].router.start_pairing(Acquaintances::default());
    net.natted.insert(1);
    net.run_secs(5);
    net.nodes[0].router.renew_names(&[target("n1")]);
    assert_eq!(net.nodes[0].router.acquaintances().names[&target("n1")], Naming::Renewed);

    net.connect(1, "n0");
    net.run_secs(5);
    assert_eq!(net.nodes[0].router.acquaintances().names, [(target("n1"), Naming::Admits(key(1)))].into());
}

#[test]
fn a_new_host_with_an_old_list_refuses_the_later_holder_of_an_address_if_another_host_knows_better() {
    for is_witness_up in [true, false] {
        let mut net = lone_hosts(3);
        let names = [(target("n1"), Naming::Admits(key(7)))].into();
        net.nodes[0].router.start_pairing(Acquaintances { names, ..Acquaintances::default() });
        net.connect(1, "n2");
        net.run_secs(1);
        net.cut.extend((!is_witness_up).then_some((0, 2)));
        net.restart(2, lone(2), false);
        net.nodes[2].router.start_pairing(Acquaintances::default());
        net.connect(2, "n1");
        net.connect(2, "n0");
        net.run_secs(100);
        assert_eq!(net.established(1, 2), !is_witness_up);

        net.nodes[2].router.renew_names(&[target("n1")]);
        net.connect(2, "n1");
        net.run_secs(2);
        assert!(net.established(1, 2), "the operator has the last word");
    }
}

#[test]
fn what_another_host_has_found_admits_nobody() {
    let mut net = lone_hosts(3);
    let names = [(target("nowhere"), Naming::Admits(key(2)))].into();
    net.nodes[1].router.start_pairing(Acquaintances { names, ..Acquaintances::default() });
    net.connect(0, "nowhere");
    net.connect(0, "n1");
    net.connect(2, "n0");
    net.run_secs(100);
    assert_eq!(net.nodes[0].router.acquaintances().names[&target("nowhere")], Naming::Expects(key(2)));
    assert!(!net.established(0, 2));
}

#[test]
fn a_copy_of_our_key_under_another_name_is_a_stranger() {
    let mut net = Net::new([lone(0), Config { name: config(1).name, uid: PeerUid(7), ..lone(0) }]);
    pair_all(&mut net);
    net.connect(1, "n0");
    net.run_secs(100);
    assert!(!net.established(0, 1));
}

#[test]
fn a_forgotten_name_admits_nobody() {
    let mut net = lone_hosts(2);
    net.connect(0, "n1");
    net.run_secs(1);
    net.nodes[0].router.forget(&[target("n1")], net.now);
    net.connect(1, "n0");
    net.run_secs(100);
    assert!(!net.established(0, 1));
}

#[test]
fn any_common_password_admits_a_host_at_its_first_dial() {
    let passwords = |keys: &[u8]| keys.iter().map(|key| Psk::from_bytes([*key; 32].into())).collect();
    let mut net = Net::new([
        Config { psks: passwords(&[1, 2, 3]), ..config(0) },
        Config { psks: passwords(&[4, 5, 3]), ..config(1) },
        Config { psks: passwords(&[6]), ..config(2) },
    ]);
    pair_all(&mut net);
    net.connect(1, "n0");
    net.connect(2, "n0");
    net.run_secs(2);
    assert!(net.established(0, 1) && net.dials(1) == 1);
    assert!(net.failure(2).info().starts_with("waiting to be named"), "{}", net.failure(2).info());
}

#[test]
fn a_router_that_neither_pairs_nor_has_a_password_admits_nobody() {
    let mut net = Net::new([lone(0), lone(1)]);
    net.connect(0, "n1");
    net.connect(1, "n0");
    net.run_secs(100);
    assert!(!net.established(0, 1));
}

#[test]
fn a_host_adopts_the_settings_of_the_one_that_it_has_named_and_of_no_stranger() {
    let mut net = lone_hosts(3);
    for (n, mtu) in [(0, "1376"), (1, "1300"), (2, "9000")] {
        let adoptable = if n == 0 { [NetworkSettings::MTU.to_owned()].into() } else { Default::default() };
        let values = [(NetworkSettings::MTU.to_owned(), mtu.to_owned())].into();
        *net.nodes[n].router.settings_mut() = NetworkSettings { values, adoptable };
    }
    net.connect(0, "n1");
    net.connect(2, "n0");
    net.run_secs(100);
    assert_eq!(net.count(0, |event| matches!(event, Event::Adopt(_))), 0);

    net.connect(1, "n0");
    net.run(super::net::LATENCY * 10);
    assert_eq!(net.count(0, |event| matches!(event, Event::Adopt(settings) if settings["mtu"] == "1300")), 1);
}

#[test]
fn a_former_host_is_recognised_by_its_key_or_by_its_name_and_address() {
    let custom = "02:00:00:00:00:09".parse().unwrap();
    let at = |address: &str| FormerHost::Unseen([address.parse().unwrap()].into());
    for (name, record, claimed, is_admitted) in [
        (config(1).name, at("192.0.2.1"), config(1).name, true),
        (custom, FormerHost::Key(key(1)), custom, true),
        (custom, at("10.0.0.2"), custom, true),
        (custom, at("10.0.0.2"), config(1).name, false),
        (custom, at("192.0.2.1"), custom, false),
        (custom, FormerHost::Key(key(7)), custom, false),
    ] {
        let mut net = Net::new([lone(0), Config { name: claimed, ..lone(1) }]);
        pair_all(&mut net);
        let former = BTreeMap::from([(name, record.clone())]);
        net.nodes[0].router.start_pairing(Acquaintances { former, ..Acquaintances::default() });
        net.connect(1, "n0");
        net.run_secs(2);
        assert_eq!(net.established(0, 1), is_admitted, "{record:?} {claimed}");
        let expected = if is_admitted { FormerHost::Key(key(1)) } else { record };
        assert_eq!(net.nodes[0].router.acquaintances().former[&name], expected);
    }
}

fn key(n: u8) -> KeyHash {
    KeyHash::of(config(n).identity.public())
}

/// Returns the configuration of a host that has no password yet.
fn lone(n: u8) -> Config {
    Config { psks: Vec::new(), ..config(n) }
}

fn lone_hosts(count: u8) -> Net {
    let mut net = Net::new((0..count).map(lone));
    pair_all(&mut net);
    net
}

fn pair_all(net: &mut Net) {
    for node in &mut net.nodes {
        node.router.start_pairing(Acquaintances::default());
    }
}
