//! Containers get back their interfaces, and get their routes and services.

use weft_desired::{ContainerPort, ServiceRules, Subject};

use super::tables::services;
use super::*;
use crate::container::attach::by_engine::{expect_addresses, expect_routes};
use crate::container::attach::{AttachSpec, attach};

async fn bind(host: &mut Host, ports: &[impl ToString], services: Option<ServiceRules>) -> Vec<Trouble> {
    let port = ContainerPort {
        return_routes: None,
        network: Some(weft_wire::Network::DEFAULT),
        mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
        routes: None,
    };
    let ports = ports.iter().map(|name| (name.to_string(), port.clone())).collect();
    let containers = weft_desired::Containers { ports, services };
    host.apply(Part::Containers, |all| all.containers.set(containers)).await
}

async fn plug(netlink: &Netlink, port: &str) -> Guest {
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
        bind(&mut host, &[END], None).await;
        assert_eq!(host.ports(), Ports { version: 1, ..Ports::default() });
        netlink.add_veth(END, "other").await.unwrap();
        until("there", async || host.ports().present.iter().eq([END])).await;
        netlink.del_link(END).await.unwrap();
        // A new link of this name that is registered now must not be taken for made.
        bind(&mut host, &[END, "weftplnext"], None).await;
        assert!(host.ports().present.is_empty());
        until("gone", async || host.ports().restorable.is_empty()).await;
    });
}

#[test]
#[ignore = "needs root"]
fn each_container_has_the_table_of_services_and_gets_it_back() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let early = bind(&mut host, &[END], Some(services(81, true))).await;
        assert_eq!(early[0].subject, Subject::Services(END.to_owned()));
        let guest = plug(&netlink, END).await;
        until("found", async || host.trouble(Part::Containers).is_empty()).await;
        let has = |port: u16| guest.sh("nft list ruleset").contains(&format!("dport {port}"));
        assert!(has(81));
        assert_eq!(bind(&mut host, &[END], Some(services(82, true))).await, []);
        assert!(has(82) && !has(81));
        guest.sh("nft flush ruleset");
        until("it has them again", async || has(82)).await;

        drop(host);
        let mut host = Host::start().await;
        assert_eq!(bind(&mut host, &[END], Some(services(83, false))).await, []);
        assert!(has(82), "a run that has not caught up leaves the table");
        let none = ServiceRules { is_complete: true, ..ServiceRules::default() };
        assert_eq!(bind(&mut host, &[END], Some(none)).await, []);
        assert_eq!(guest.sh("nft list ruleset"), "");
    });
}

#[test]
#[ignore = "needs root"]
fn a_container_that_takes_the_port_name_of_another_gets_the_table() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let _first = plug(&netlink, END).await;
        assert_eq!(bind(&mut host, &[END], Some(services(81, true))).await, []);
        netlink.del_link(END).await.unwrap();
        let second = plug(&netlink, END).await;
        until("written", async || second.sh("nft list ruleset").contains("dport 81")).await;
    });
}

#[test]
#[ignore = "needs root"]
fn a_link_that_a_slow_detach_has_deleted_is_no_trouble() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        attach(&guest.ns, &full_spec()).await.unwrap();
        bind(&mut host, &[END], None).await;
        until("checked", async || !host.ports().restorable.is_empty()).await;
        netlink.del_link(END).await.unwrap();
        until("gone", async || host.ports().present.is_empty()).await;
        // Longer than a link takes to be replaced, and shorter than a detach may take.
        sleep(Duration::from_millis(300)).await;
        bind(&mut host, &[] as &[&str], None).await;
        let reports = host.reports.lock().unwrap();
        let is_trouble = |report: &&Report| matches!(report, Report::Applied(applied) if !applied.trouble.is_empty());
        assert_eq!(reports.iter().find(is_trouble), None);
    });
}

/// An interface with everything that can be restored.
fn full_spec() -> AttachSpec {
    AttachSpec {
        bridge: BRIDGE.to_owned(),
        host_ifname: END.to_owned(),
        ifname: "ethwe".to_owned(),
        mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
        addresses: vec!["10.32.0.1/12".parse().unwrap(), "fd00::1/64".parse().unwrap()],
        mtu: 1376,
        trains: true,
        multicast_route: true,
        dns: Some([169, 254, 67, 83].into()),
        bandwidth: Some(80_000_000),
        routes: Vec::new(),
        note: "netns:c1".to_owned(),
        reflect: false,
    }
}

#[test]
#[ignore = "needs root"]
fn a_container_gets_back_what_it_was_given_and_keeps_the_rest() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        attach(&guest.ns, &full_spec()).await.unwrap();
        bind(&mut host, &[END], None).await;
        let sh = |line: &str| guest.sh(line);
        let shown = || {
            let lines = sh(
                "ip -o addr show dev ethwe scope global; ip route; ip -6 route; ip -o link show dev ethwe; tc qdisc show dev ethwe",
            );
            // Without the numbers of links and queues, which are others when they are made anew.
            let line = |line: &str| {
                let line = line.split_once(": ").map_or(line, |(_, rest)| rest);
                let (begin, rest) = line.split_once("@if").unwrap_or((line, ""));
                format!("{begin}{}", rest.trim_start_matches(char::is_numeric))
            };
            let mut lines: Vec<String> = lines.lines().map(line).collect();
            lines.retain(|line| !line.contains("fe80"));
            lines.sort();
            lines.join("\n")
        };
        let before = shown();
        assert!(before.contains("rate 80Mbit") && before.contains("224.0.0.0/4"), "{before}");
        let again = async |harm: &str| {
            let back = async {
                while shown() != before || host.ports().restorable.is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            let done = timeout(Duration::from_secs(20), back).await;
            assert!(
                done.is_ok(),
                "after {harm}: {} instead of {before}; {:?}",
                shown(),
                host.trouble(Part::Containers)
            );
        };
        again("nothing").await;
        for harm in [
            "ip link set ethwe down; ip link set ethwe up",
            "ip link set ethwe down",
            "ip addr flush dev ethwe",
            "ip route flush dev ethwe",
            "ip link set ethwe address 02:00:00:00:00:99",
            "tc qdisc del dev ethwe root",
            "ip link del ethwe",
        ] {
            sh(harm);
            again(harm).await;
        }
        let elsewhere = NetNs::create().unwrap();
        netlink.set_ns(END, &elsewhere).await.unwrap();
        again("its other end was moved").await;
        while netlink.note(END).await.unwrap().as_deref() != Some("netns:c1") {
            sleep(Duration::from_millis(50)).await;
        }
        // What it gave itself stays, and what it is detached from does not come back.
        sh("ip addr add 192.0.2.1/24 dev ethwe; ip addr flush to 10.32.0.1 dev ethwe");
        while !sh("ip -o addr show dev ethwe").contains("10.32.0.1/12") {
            sleep(Duration::from_millis(50)).await;
        }
        assert!(sh("ip -o addr show dev ethwe").contains("192.0.2.1/24"));
        crate::container::attach::detach(&guest.ns, "ethwe", None).await.unwrap();
        bind(&mut host, &[END; 0], None).await;
        while !host.ports().restorable.is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
        assert!(!netlink.exists(END).await.unwrap());
    });
}

#[test]
#[ignore = "needs root"]
fn an_interface_that_docker_configured_gets_it_back_but_not_before() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let guest = Guest::new();
        let ns = &guest.ns;
        // As the plugin does.
        let (mac, dns) = (MacAddr::from_bytes([2, 0, 0, 0, 0, 1]), [169, 254, 67, 83].into());
        netlink.add_veth(END, "guest").await.unwrap();
        netlink.set_note(END, "sandbox 10.32.0.1/12").await.unwrap();
        netlink.set_master(END, BRIDGE).await.unwrap();
        netlink.set_up(END).await.unwrap();
        let addresses = ["10.32.0.1/12".parse().unwrap()];
        expect_addresses(&netlink, "guest", mac, 1376, &addresses).await.unwrap();
        expect_routes(&netlink, "guest", true, Some(dns)).await.unwrap();
        bind(&mut host, &[END], None).await;
        netlink.set_ns("guest", ns).await.unwrap();
        let sh = |line: &str| guest.sh(line);
        // What is added before dockerd does makes that fail.
        sh(
            "ip link set guest name ethwe0 address 02:00:00:00:00:01; ip addr add 10.32.0.1/12 brd + dev ethwe0; ip link set ethwe0 up",
        );
        sleep(Duration::from_secs(4)).await;
        let missing = sh("ip route show 224.0.0.0/4; ip route show 169.254.67.83");
        assert_eq!(missing, "");
        sh("ip route add 224.0.0.0/4 dev ethwe0; ip route add 169.254.67.83 dev ethwe0");
        let shown = || {
            let lines = sh(
                "ip -o -4 addr show dev ethwe0; ip route | sed 's/proto [a-z]* //'; ip -o link show ethwe0 | grep -o 'ether [^ ]*'",
            );
            let lines = lines.lines();
            let lines = lines.map(|line| line.split_once(": ").map_or(line, |(_, rest)| rest));
            let mut lines: Vec<String> = lines.map(str::to_owned).collect();
            lines.sort();
            lines.join("\n")
        };
        let before = shown();
        assert!(before.contains("224.0.0.0/4") && before.contains("10.32.0.1/12"), "{before}");
        for harm in [
            "true",
            "ip addr flush dev ethwe0",
            "ip route flush dev ethwe0",
            "ip link set ethwe0 down",
            "ip link del ethwe0",
        ] {
            sh(harm);
            let back = async {
                while shown() != before || host.ports().restorable.is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            let done = timeout(Duration::from_secs(20), back).await;
            assert!(done.is_ok(), "after {harm}: {}", shown());
        }
        while netlink.note(END).await.unwrap().as_deref() != Some("sandbox 10.32.0.1/12") {
            sleep(Duration::from_millis(50)).await;
        }
    });
}
