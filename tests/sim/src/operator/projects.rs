//! Services that several Compose projects declare under one name.

use std::net::IpAddr;

use serde_json::json;
use weft_api::compose::PROJECT_LABEL;
use weft_api::service::{NAME_LABEL, PORTS_LABEL};

use super::{Network, document};

#[test]
fn each_project_has_its_own_service_and_the_bare_name_ends_with_the_second() {
    let mut network = Network::invited(3);
    let shop = declare(&mut network, 0, "shop");
    let first = network.lookup(2, "app");
    let stage = [0, 1].map(|n| declare(&mut network, n, "stage"));
    for n in 0..3 {
        assert_eq!(backends(&network, n), [("app".to_owned(), vec![shop]), ("app.stage".to_owned(), stage.to_vec())]);
        assert_eq!(network.lookup(n, "app.shop.weft.local"), first);
        assert_eq!(network.lookup(n, "app.stage.weft.local"), network.lookup(0, "app.stage.weft.local"));
        let refusal = network.world.peers[n].up().status().find_name("app").unwrap_err();
        assert!(refusal.error.contains("shop, stage"), "{refusal:?}");
    }
    assert_ne!(network.lookup(2, "app.stage.weft.local"), first);
    network.assert_healthy(0);
}

#[test]
fn hosts_that_gave_the_bare_name_to_different_projects_come_to_agree() {
    let mut network = Network::invited(2);
    network.world.stop(0);
    network.settle();
    let stage = declare(&mut network, 1, "stage");
    network.world.stop(1);
    network.start(0);
    network.settle();
    let shop = declare(&mut network, 0, "shop");
    network.start(1);
    network.settle();
    for n in 0..2 {
        assert_eq!(backends(&network, n), [("app".to_owned(), vec![shop]), ("app.stage".to_owned(), vec![stage])]);
    }
    assert_ne!(network.lookup(0, "app.shop.weft.local"), network.lookup(0, "app.stage.weft.local"));
    network.assert_healthy(0);
}

#[test]
fn an_added_service_replaces_only_that_of_the_project_which_it_selects() {
    let mut network = Network::invited(2);
    let shop = declare(&mut network, 0, "shop");
    let first = network.lookup(0, "app");
    let stage = declare(&mut network, 1, "stage");
    let labels = json!({ NAME_LABEL: "app", PROJECT_LABEL: "shop" });
    network.apply(0, &[document("Service", "app", &json!({ "ports": [80], "labels": labels }))]);
    network.settle();
    for n in 0..2 {
        assert_eq!(backends(&network, n), [("app".to_owned(), vec![shop]), ("app.stage".to_owned(), vec![stage])]);
        assert_eq!(network.lookup(n, "app"), first);
    }
    network.assert_healthy(0);
}

/// Starts a container of a project that declares the service `app`; returns its address.
fn declare(network: &mut Network, n: usize, project: &str) -> IpAddr {
    let labels = [(NAME_LABEL, "app"), (PORTS_LABEL, "80"), (PROJECT_LABEL, project)];
    let c = network.attach(n, &format!("{project}-web-{n}"), &labels);
    network.world.run_secs(5);
    network.address(c)
}

/// Returns the name and the backends of each service, as a host lists them.
fn backends(network: &Network, n: usize) -> Vec<(String, Vec<IpAddr>)> {
    let all = network.world.peers[n].up().status().service_view().describe_all();
    all.into_iter().map(|status| (status.service.name, status.backends)).collect()
}
