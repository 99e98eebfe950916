//! Tests that containers' ports are reported, their interfaces are restored, and their tables of services are written.

use weft_api::interface::InterfaceOptions;
use weft_rules::{ContainerPort, ServiceRules, Subject};

use super::tables::services;
use super::*;
use crate::container::attach::by_engine::{expect_addresses, expect_routes};
use crate::container::attach::{AttachSpec, attach};

async fn set_ports(host: &mut Host, ports: &[impl ToString], services: Option<ServiceRules>) -> Vec<ReconcileFault> {
    let port = ContainerPort {
        return_routes: None,
        network: Some(weft_wire::Network::DEFAULT),
        mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
        routes: None,
        closed_links: None,
        awaits_engine: false,
    };
    let ports = ports.iter().map(|name| (name.to_string(), port.clone())).collect();
    let containers = weft_rules::Containers { ports, services };
    host.apply(Part::Containers, |all| all.containers.set(containers)).await
}

async fn plug_guest(netlink: &Netlink, port: &str) -> Guest {
    let guest = Guest::new();
    netlink.add_veth(port, "guest").await.unwrap();
    netlink.set_ns("guest", &guest.ns).await.unwrap();
    guest
}

#[test]
#[ignore = "needs root"]
fn ports_are_reported_as_they_come_and_go() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        set_ports(&mut host, &[CONTAINER_PORT], None).await;
        assert_eq!(host.ports(), Ports { version: 1, ..Ports::default() });
        netlink.add_veth(CONTAINER_PORT, "other").await.unwrap();
        until("there", async || host.ports().present.iter().eq([CONTAINER_PORT])).await;
        netlink.del_link(CONTAINER_PORT).await.unwrap();
        // A link of this name that is registered now must not be reported as created.
        set_ports(&mut host, &[CONTAINER_PORT, "weftplnext"], None).await;
        assert!(host.ports().present.is_empty());
        until("gone", async || host.ports().restorable.is_empty()).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_containers_table_of_services_is_written_updated_and_restored() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let early = set_ports(&mut host, &[CONTAINER_PORT], Some(services(81, true))).await;
        assert_eq!(early[0].subject, Subject::Services(CONTAINER_PORT.to_owned()));
        let guest = plug_guest(&netlink, CONTAINER_PORT).await;
        until("found", async || host.errors(Part::Containers).is_empty()).await;
        let has_rule_for = |port: u16| guest.sh("nft list ruleset").contains(&format!("dport {port}"));
        assert!(has_rule_for(81));
        assert_eq!(set_ports(&mut host, &[CONTAINER_PORT], Some(services(82, true))).await, []);
        assert!(has_rule_for(82) && !has_rule_for(81));
        guest.sh("nft flush ruleset");
        until("it has them again", async || has_rule_for(82)).await;

        drop(host);
        let mut host = Host::start().await;
        assert_eq!(set_ports(&mut host, &[CONTAINER_PORT], Some(services(83, false))).await, []);
        assert!(has_rule_for(82), "a run that has not caught up leaves the table");
        let none = ServiceRules { is_complete: true, ..ServiceRules::default() };
        assert_eq!(set_ports(&mut host, &[CONTAINER_PORT], Some(none)).await, []);
        assert_eq!(guest.sh("nft list ruleset"), "");
    });
}

#[test]
#[ignore = "needs root"]
fn a_container_that_reuses_a_port_name_gets_the_table_of_services() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let _first = plug_guest(&netlink, CONTAINER_PORT).await;
        assert_eq!(set_ports(&mut host, &[CONTAINER_PORT], Some(services(81, true))).await, []);
        netlink.del_link(CONTAINER_PORT).await.unwrap();
        let second = plug_guest(&netlink, CONTAINER_PORT).await;
        until("written", async || second.sh("nft list ruleset").contains("dport 81")).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_link_that_a_slow_detach_has_deleted_causes_no_error() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        attach(&guest.ns, &full_spec()).await.unwrap();
        set_ports(&mut host, &[CONTAINER_PORT], None).await;
        until("checked", async || !host.ports().restorable.is_empty()).await;
        netlink.del_link(CONTAINER_PORT).await.unwrap();
        until("gone", async || host.ports().present.is_empty()).await;
        // Longer than a link takes to be replaced, and shorter than a detach may take.
        sleep(Duration::from_millis(300)).await;
        set_ports(&mut host, &[] as &[&str], None).await;
        let reports = host.reports.lock().unwrap();
        let with_errors =
            reports.iter().find(|report| matches!(report, Report::Applied(applied) if !applied.faults.is_empty()));
        assert_eq!(with_errors, None);
    });
}

/// Removes the numbers of links and queues from a line of `ip` or `tc`, since they change when a link is recreated.
fn without_indexes(line: &str) -> String {
    let line = line.split_once(": ").map_or(line, |(_, rest)| rest);
    let (start, rest) = line.split_once("@if").unwrap_or((line, ""));
    format!("{start}{}", rest.trim_start_matches(char::is_numeric))
}

/// Returns the spec of an interface that has addresses, routes and a rate limit to restore.
fn full_spec() -> AttachSpec {
    AttachSpec {
        bridge: BRIDGE.to_owned(),
        host_ifname: CONTAINER_PORT.to_owned(),
        ifname: "ethwe".to_owned(),
        mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
        addresses: vec!["10.32.0.1/12".parse().unwrap(), "fd00::1/64".parse().unwrap()],
        mtu: 1376,
        trains: true,
        options: InterfaceOptions { bandwidth: Some(80_000_000), ..InterfaceOptions::default() },
        resolver: Some([169, 254, 67, 83].into()),
        routes: Vec::new(),
        alias: "netns:c1".to_owned(),
        hairpin: false,
    }
}

#[test]
#[ignore = "needs root"]
fn a_containers_interface_is_restored_and_its_own_addresses_are_kept() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        attach(&guest.ns, &full_spec()).await.unwrap();
        set_ports(&mut host, &[CONTAINER_PORT], None).await;
        let snapshot = || {
            let output = guest.sh(
                "ip -o addr show dev ethwe scope global; ip route; ip -6 route; ip -o link show dev ethwe; tc qdisc show dev ethwe",
            );
            let mut lines: Vec<String> = output.lines().map(without_indexes).collect();
            lines.retain(|line| !line.contains("fe80"));
            lines.sort();
            lines.join("\n")
        };
        let before = snapshot();
        assert!(before.contains("rate 80Mbit") && before.contains("224.0.0.0/4"), "{before}");
        let wait_until_restored = async |damage: &str| {
            let restored = async {
                while snapshot() != before || host.ports().restorable.is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            let result = timeout(Duration::from_secs(20), restored).await;
            assert!(
                result.is_ok(),
                "after {damage}: {} instead of {before}; {:?}",
                snapshot(),
                host.errors(Part::Containers)
            );
        };
        wait_until_restored("nothing").await;
        for damage in [
            "ip link set ethwe down; ip link set ethwe up",
            "ip link set ethwe down",
            "ip addr flush dev ethwe",
            "ip route flush dev ethwe",
            "ip link set ethwe address 02:00:00:00:00:99",
            "tc qdisc del dev ethwe root",
            "ip link del ethwe",
        ] {
            guest.sh(damage);
            wait_until_restored(damage).await;
        }
        let elsewhere = NetNs::create().unwrap();
        netlink.set_ns(CONTAINER_PORT, &elsewhere).await.unwrap();
        wait_until_restored("its other end was moved").await;
        while netlink.alias(CONTAINER_PORT).await.unwrap().as_deref() != Some("netns:c1") {
            sleep(Duration::from_millis(50)).await;
        }
        // An address that the container added itself stays, and a detached interface is not restored.
        guest.sh("ip addr add 192.0.2.1/24 dev ethwe; ip addr flush to 10.32.0.1 dev ethwe");
        while !guest.sh("ip -o addr show dev ethwe").contains("10.32.0.1/12") {
            sleep(Duration::from_millis(50)).await;
        }
        assert!(guest.sh("ip -o addr show dev ethwe").contains("192.0.2.1/24"));
        crate::container::attach::detach(&guest.ns, "ethwe", None).await.unwrap();
        set_ports(&mut host, &[CONTAINER_PORT; 0], None).await;
        while !host.ports().restorable.is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
        assert!(!netlink.exists(CONTAINER_PORT).await.unwrap());
    });
}

#[test]
#[ignore = "needs root"]
fn a_deleted_interface_is_restored_although_the_first_and_the_last_process_of_its_container_have_ended() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let first = Guest::new();
        let [guest, last] = [(); 2].map(|()| Guest::in_namespace(NetNs::of_pid(first.process.id()).unwrap()));
        attach(&guest.ns, &full_spec()).await.unwrap();
        set_ports(&mut host, &[CONTAINER_PORT], None).await;
        until("checked", async || !host.ports().restorable.is_empty()).await;
        drop((first, last));
        netlink.del_link(CONTAINER_PORT).await.unwrap();
        until("restored", async || guest.sh("ip -o addr show dev ethwe").contains("10.32.0.1/12")).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_docker_interface_is_restored_only_after_docker_has_configured_it() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        let ns = &guest.ns;
        // Create the interface as the Docker plugin does.
        let mac = MacAddr::from_bytes([2, 0, 0, 0, 0, 1]);
        let dns = [169, 254, 67, 83].into();
        netlink.add_veth(CONTAINER_PORT, "guest").await.unwrap();
        netlink.set_alias(CONTAINER_PORT, "sandbox 10.32.0.1/12").await.unwrap();
        netlink.set_master(CONTAINER_PORT, BRIDGE).await.unwrap();
        netlink.set_up(CONTAINER_PORT).await.unwrap();
        let addresses = ["10.32.0.1/12".parse().unwrap()];
        expect_addresses(&netlink, "guest", mac, 1376, &addresses).await.unwrap();
        expect_routes(&netlink, "guest", true, Some(dns), false).await.unwrap();
        set_ports(&mut host, &[CONTAINER_PORT], None).await;
        netlink.set_ns("guest", ns).await.unwrap();
        // weft must add nothing yet: dockerd fails if a route that it adds exists already.
        guest.sh(
            "ip link set guest name ethwe0 address 02:00:00:00:00:01; ip addr add 10.32.0.1/12 brd + dev ethwe0; ip link set ethwe0 up",
        );
        sleep(Duration::from_secs(4)).await;
        let missing = guest.sh("ip route show 224.0.0.0/4; ip route show 169.254.67.83");
        assert_eq!(missing, "");
        guest.sh("ip route add 224.0.0.0/4 dev ethwe0; ip route add 169.254.67.83 dev ethwe0");
        let snapshot = || {
            let output = guest.sh(
                "ip -o -4 addr show dev ethwe0; ip route | sed 's/proto [a-z]* //'; ip -o link show ethwe0 | grep -o 'ether [^ ]*'",
            );
            let mut lines: Vec<String> =
                output.lines().map(|line| line.split_once(": ").map_or(line, |(_, rest)| rest).to_owned()).collect();
            lines.sort();
            lines.join("\n")
        };
        let before = snapshot();
        assert!(before.contains("224.0.0.0/4") && before.contains("10.32.0.1/12"), "{before}");
        for damage in [
            "true",
            "ip addr flush dev ethwe0",
            "ip route flush dev ethwe0",
            "ip link set ethwe0 down",
            "ip link del ethwe0",
        ] {
            guest.sh(damage);
            let restored = async {
                while snapshot() != before || host.ports().restorable.is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            let result = timeout(Duration::from_secs(20), restored).await;
            assert!(result.is_ok(), "after {damage}: {}", snapshot());
        }
        while netlink.alias(CONTAINER_PORT).await.unwrap().as_deref() != Some("sandbox 10.32.0.1/12") {
            sleep(Duration::from_millis(50)).await;
        }
    });
}
