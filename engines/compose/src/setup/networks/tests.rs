//! Tests of the settings that a project's networks get.

use serde_json::{Value, json};
use weft_api::project::ProjectNetwork;

use super::super::surroundings::Existing;
use super::*;

#[test]
fn given_subnets_stay_and_the_file_reads_back() {
    let project = project(json!({
        "back": { "name": "shop_back", "ipam": { "config": [{ "subnet": "172.28.0.0/24" }] }, "enable_ipv6": true },
        "front": { "name": "shop_front", "ipam": { "config": [{ "subnet": "172.29.0.0/24" }] } },
        "lan": { "driver": "macvlan" },
        "proxy": { "external": true },
    }));
    let networks = on_bridges(&project, &Networks::default(), &Surroundings::default());
    assert_eq!(Vec::from_iter(networks.names()), ["back", "front"]);
    let back = networks.subnets_of("back");
    assert!(back[0] == cidr("172.28.0.0/24") && back[1].addr().is_ipv6(), "{back:?}");
    assert_eq!(networks.subnets_of("front"), []);
    assert_eq!(Networks::parse(&networks.to_string()).unwrap(), networks);
}

#[test]
fn a_bridge_avoids_what_any_host_has_unless_it_is_the_same_network() {
    let project = project(json!({ "default": { "name": "shared" } }));
    let chosen =
        |surroundings: &Surroundings| on_bridges(&project, &Networks::default(), surroundings).subnets_of("default");
    let first = chosen(&Surroundings::default());
    assert!(cidr("172.16.0.0/16").contains(first[0].addr()));
    assert_ne!(chosen(&elsewhere("other", first[0])), first);
    assert_eq!(chosen(&elsewhere("shared", cidr("172.16.252.0/22"))), [cidr("172.16.252.0/22")]);

    let mut routed = Surroundings { routes: vec![cidr("172.16.0.0/12")], ..Surroundings::default() };
    assert!(cidr("10.0.0.0/8").contains(chosen(&routed)[0].addr()));
    routed.routes.push(cidr("10.0.0.0/8"));
    let full = Networks::new(&project, &Networks::default(), &routed).unwrap_err();
    assert!(full.to_string().contains("give the network default one under `ipam`"), "{full}");
}

#[test]
fn a_recorded_subnet_changes_only_where_the_project_could_not_start() {
    let project = project(json!({ "default": { "name": "shop_default" } }));
    let earlier = on_bridges(&project, &Networks::default(), &Surroundings::default());
    let subnets = earlier.subnets_of("default");

    let mut here = Surroundings { routes: subnets.clone(), ..Surroundings::default() };
    assert_eq!(on_bridges(&project, &earlier, &here), earlier, "this machine runs no weft");
    here.mtu = earlier.mtu();
    assert_ne!(on_bridges(&project, &earlier, &here), earlier);
    here.existing.insert("shop_default".to_owned(), Existing { carrier: BRIDGE_IPAM.to_owned(), subnets });
    assert_eq!(on_bridges(&project, &earlier, &here), earlier, "the route is the network's own");
}

#[test]
fn the_mtu_is_the_lower_of_wefts_and_the_files() {
    for (given, written) in [("1500", Some(1376)), ("0", Some(1376)), ("1300", None)] {
        let project = project(json!({ "default": { "name": "shop_default", "driver_opts": { MTU_OPTION: given } } }));
        assert_eq!(on_bridges(&project, &Networks::default(), &Surroundings::default()).mtu(), written);
    }
}

#[test]
fn the_files_of_release_0_5_0_with_wefts_driver_are_recognised_and_give_a_bridge_no_subnet() {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/0.5.0/compose");
    for file in ["single/compose.weft.yaml", "folder/.weft/fallback.yaml"] {
        assert!(has_any_on_driver(&recorded.join(file)).unwrap(), "{file}");
        assert_eq!(Networks::read(&recorded.join(file)).unwrap(), Networks::default(), "{file}");
    }
    for file in ["folder/.weft/shop/networks.yaml", "folder/.weft/none.yaml", "absent.yaml"] {
        assert!(!has_any_on_driver(&recorded.join(file)).unwrap(), "{file}");
    }
}

/// All hosts need the same file, whichever release has written it.
#[test]
fn the_networks_in_the_folder_of_release_0_5_0_are_read_whole_and_written_the_same() {
    let project =
        project(json!({ "back": { "name": "shop_back", "internal": true }, "front": { "name": "shop_front" } }));
    let recorded = include_str!("../../../../../tests/released/0.5.0/compose/folder/.weft/shop/networks.yaml");
    let bridges = Networks::parse(recorded).unwrap();
    assert_eq!(bridges.to_string(), recorded);
    assert_eq!(on_bridges(&project, &Networks::default(), &Surroundings::default()), bridges);
}

fn project(networks: Value) -> Project {
    let mut project = json!({ "name": "shop" });
    project["networks"] = networks;
    serde_json::from_value(project).unwrap()
}

fn on_bridges(project: &Project, earlier: &Networks, surroundings: &Surroundings) -> Networks {
    Networks::new(project, earlier, surroundings).unwrap()
}

/// Returns surroundings in which another host has a bridge.
fn elsewhere(name: &str, subnet: Cidr) -> Surroundings {
    let mut network = ProjectNetwork::default();
    name.clone_into(&mut network.name);
    network.subnets.push(subnet);
    network.is_bridged = true;
    Surroundings { networks: vec![network], ..Surroundings::default() }
}

fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}
