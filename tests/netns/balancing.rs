//! The choices of a backend beside the random one.

use std::collections::BTreeSet;

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

use super::service_reach::{lists, sh};
use super::services::{attach, calls, come_to};

#[test]
fn a_client_keeps_its_backend_on_every_host_while_others_come_and_go() {
    let lab = Lab::up("balance-client", 3, 1, &[]);
    let backends = [("host1", "c1"), ("host2", "c2"), ("host3", "c3")];
    let addresses = backends.map(|(host, container)| attach(&lab, host, container, &["app=web"]));
    let _servers = backends.map(|(_, container)| lab.helper(container, &["service-serve"]));
    sh(&lab, "host1", "weft service add web --port 80:8080 --label app=web --balance client --publish 81:80");
    let backend_of = |client: u8| {
        sh(&lab, "lan", &format!("ip -4 addr flush dev lan; ip addr add 198.18.0.{client}/24 dev lan"));
        eventually("all hosts choose the same backend", SOON, || {
            let said = (1..=3).flat_map(|host| calls(&lab, "lan", &format!("198.18.0.{host}:81"), 5));
            let chosen: BTreeSet<String> = said.map(|said| said.split(' ').next().unwrap().to_owned()).collect();
            ensure(chosen.len() == 1 && chosen.iter().all(|one| addresses.contains(one)), format!("{chosen:?}"))?;
            Ok::<_, String>(chosen.into_iter().next().unwrap())
        })
    };
    let before: Vec<String> = (100..112).map(backend_of).collect();
    assert!(BTreeSet::from_iter(&before).len() > 1, "{before:?}");
    sh(&lab, "host3", &format!("weft service drain {}", addresses[2]));
    for (client, before) in (100..).zip(before) {
        let after = backend_of(client);
        assert!(after != addresses[2] && (after == before || before == addresses[2]), "{client}: {before}, {after}");
    }
}

#[test]
fn labels_ask_for_the_backends_of_the_clients_own_host_first() {
    let lab = Lab::up("balance-local", 2, 2, &[]);
    let labels = ["weft.service=web", "weft.service.ports=80:8080", "weft.service.balance=local"];
    let near = attach(&lab, "host1", "c2", &labels);
    let far = attach(&lab, "host2", "c3", &labels);
    let client = attach(&lab, "host1", "c1", &[]);
    let _servers = ["c2", "c3"].map(|container| lab.helper(container, &["service-serve"]));
    lists(&lab, "host1", "2 containers  declared, balance local");
    let web = format!("{}:80", sh(&lab, "host1", "weft dns lookup web").trim());
    come_to(&lab, "the near one serves", "c1", &web, &[format!("{near} {client}")]);
    sh(&lab, "host1", &format!("weft service drain {near}"));
    come_to(&lab, "the far one serves", "c1", &web, &[format!("{far} {client}")]);
}
