//! The balancing modes of a service other than the random one: `client` and `local`.

use std::collections::BTreeSet;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::reach::wait_for_service_list;
use super::services::{attach_with_labels, call_service, wait_for_replies};

#[test]
#[ignore = "needs root"]
fn a_client_keeps_its_backend_on_every_host_while_others_come_and_go() {
    let lab = Lab::up("balance-client", 3, 1, &[]);
    let backends = [("host1", "c1"), ("host2", "c2"), ("host3", "c3")];
    let addresses = backends.map(|(host, container)| attach_with_labels(&lab, host, container, &["app=web"]));
    let _servers = backends.map(|(_, container)| lab.helper(container, &["service-serve"]));
    lab.sh("host1", "weft service add web --port 80:8080 --label app=web --balance client --publish 81:80");

    let before: Vec<String> = (100..112).map(|client| agreed_backend(&lab, client, &addresses)).collect();
    assert!(BTreeSet::from_iter(&before).len() > 1, "{before:?}");

    lab.sh("host3", &format!("weft service drain {}", addresses[2]));
    for (client, before) in (100..).zip(before) {
        let after = agreed_backend(&lab, client, &addresses);
        assert!(after != addresses[2] && (after == before || before == addresses[2]), "{client}: {before}, {after}");
    }
}

/// Gives the LAN the client address `198.18.0.CLIENT`, waits until all hosts send that client to the same one of
/// `backends`, and returns that backend.
fn agreed_backend(lab: &Lab, client: u8, backends: &[String]) -> String {
    lab.sh("lan", &format!("ip -4 addr flush dev lan; ip addr add 198.18.0.{client}/24 dev lan"));
    eventually("all hosts choose the same backend", PROPAGATION_TIMEOUT, || {
        let replies = (1..=3).flat_map(|host| call_service(lab, "lan", &format!("198.18.0.{host}:81"), 5));
        let chosen: BTreeSet<String> = replies.map(|reply| reply.split(' ').next().unwrap().to_owned()).collect();
        ensure(chosen.len() == 1 && chosen.iter().all(|backend| backends.contains(backend)), format!("{chosen:?}"))?;
        Ok::<_, String>(chosen.into_iter().next().unwrap())
    })
}

#[test]
#[ignore = "needs root"]
fn the_local_balance_label_prefers_backends_on_the_clients_host() {
    let lab = Lab::up("balance-local", 2, 2, &[]);
    let labels = ["weft.service=web", "weft.service.ports=80:8080", "weft.service.balance=local"];
    let near = attach_with_labels(&lab, "host1", "c2", &labels);
    let far = attach_with_labels(&lab, "host2", "c3", &labels);
    let client = attach_with_labels(&lab, "host1", "c1", &[]);
    let _servers = ["c2", "c3"].map(|container| lab.helper(container, &["service-serve"]));
    wait_for_service_list(&lab, "host1", "2 containers  declared, balance local");
    let web = format!("{}:80", lab.sh("host1", "weft dns lookup web").trim());
    wait_for_replies(&lab, "the near one serves", "c1", &web, &[format!("{near} {client}")]);
    lab.sh("host1", &format!("weft service drain {near}"));
    wait_for_replies(&lab, "the far one serves", "c1", &web, &[format!("{far} {client}")]);
}
