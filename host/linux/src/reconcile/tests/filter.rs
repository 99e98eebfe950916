//! Tests that weft's rules in the host's packet filter are restored, and that those of an exposed host are added and
//! removed.

use std::net::UdpSocket;

use weft_rules::{Exposed, HostFilter, Masqueraded};

use super::*;

fn filter_bridged_frames() {
    sh("sysctl -q -w net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1");
}

async fn set(host: &mut Host, exposed: Option<Exposed>) {
    let filter = HostFilter { bridges: [BRIDGE.to_owned()].into(), exposed, ..HostFilter::default() };
    assert_eq!(host.apply(Part::Filter, |all| all.filter.set(filter)).await, []);
}

fn exposed(cidr: &str) -> Exposed {
    Exposed {
        other_bridges: [].into(),
        ports: Vec::new(),
        bridge: BRIDGE.to_owned(),
        control_port: 6783,
        addresses: [cidr.parse().unwrap()].into(),
        masqueraded: vec![Masqueraded { cidr: cidr.parse().unwrap(), is_gateway: false }],
    }
}

fn bind_udp(guest: &Guest, addr: &str) -> UdpSocket {
    let socket = run_in(&guest.ns, || UdpSocket::bind(addr)).unwrap().unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket
}

async fn filtering_host() -> Host {
    let mut host = Host::start().await;
    set(&mut host, None).await;
    host
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn flushed_forward_rules_are_restored() {
    for tool in ["iptables-legacy", "iptables-nft"] {
        in_namespace(async |_, _| {
            filter_bridged_frames();
            let host = filtering_host().await;
            for _ in 0..2 {
                // The filter is first created, and then flushed, while the reconciler runs.
                sh(&format!("{tool} -P FORWARD DROP; {tool} -F FORWARD"));
                let restored = async {
                    while !sh(&format!("{tool} -S FORWARD")).contains("--comment weft") {
                        sleep(Duration::from_millis(50)).await;
                    }
                };
                assert!(timeout(Duration::from_secs(5), restored).await.is_ok(), "{tool}: not put back");
            }
            assert_eq!(host.errors(Part::Filter), []);
        });
    }
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn the_rules_of_an_exposed_host_are_restored_and_removed_when_it_is_unexposed() {
    in_namespace(async |_, _| {
        filter_bridged_frames();
        sh("iptables-nft -P FORWARD DROP; sysctl -w net.ipv4.ip_forward=0");
        let mut host = filtering_host().await;
        let unexposed = sh("nft -s list ruleset");
        set(&mut host, Some(exposed("10.99.0.1/16"))).await;
        set(&mut host, Some(exposed("10.32.0.9/12"))).await;
        assert!(!sh("nft list ruleset").contains("10.99"));
        assert!(sh("iptables-nft -S FORWARD").contains("FORWARD -o weft"));
        assert!(sh("nft list table inet weft_expose").contains("masquerade"));
        let forwarding = "sysctl -n net.ipv4.ip_forward net.ipv4.conf.weft.forwarding";
        assert_eq!(sh(forwarding), "0\n2\n");
        sh("nft delete table inet weft_expose");
        until("back", async || sh("nft list ruleset").contains("masquerade")).await;
        set(&mut host, None).await;
        assert_eq!(sh("nft -s list ruleset"), unexposed);
        assert_eq!(sh(forwarding), "0\n0\n");
    });
}

#[test]
#[ignore = "needs root"]
fn forwarding_that_others_have_enabled_is_neither_guarded_nor_disabled() {
    in_namespace(async |_, _| {
        sh("sysctl -w net.ipv4.ip_forward=0; ip link add vm0 type bridge");
        sh("sysctl -w net.ipv4.conf.vm0.forwarding=1");
        let mut host = filtering_host().await;
        set(&mut host, Some(exposed("10.32.0.9/12"))).await;
        assert!(sh("nft list set inet weft_expose exempt_ip").contains("vm0"));

        sh("ip link add late0 type bridge");
        until("a new link forwards", async || sh("sysctl -n net.ipv4.conf.late0.forwarding") == "2\n").await;
        set(&mut host, None).await;
        let links = "sysctl -n net.ipv4.conf.vm0.forwarding net.ipv4.conf.late0.forwarding";
        assert_eq!(sh(links), "1\n0\n");

        set(&mut host, Some(exposed("10.32.0.9/12"))).await;
        // As when Docker starts.
        sh("sysctl -w net.ipv4.ip_forward=1");
        until("the guard is gone", async || !sh("nft list ruleset").contains("chain guard")).await;
        set(&mut host, None).await;
        assert_eq!(sh(links), "1\n1\n");
    });
}

#[test]
#[ignore = "needs root"]
fn a_leftover_expose_table_is_removed_from_a_host_that_is_not_exposed() {
    in_namespace(async |_, _| {
        sh("nft add table inet weft_expose");
        let _host = filtering_host().await;
        assert_eq!(sh("nft list ruleset"), "");
    });
}

/// The topology is: world (192.0.2.2) — host (192.0.2.1, 10.32.0.1) — container (10.32.0.2, no default route).
#[test]
#[ignore = "needs root"]
fn an_exposed_host_masquerades_the_packets_that_it_forwards_to_containers() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let world = Guest::new();
        let container = Guest::new();
        for (link, guest, addr) in [("eth0", &world, "192.0.2.2/24"), (CONTAINER_PORT, &container, "10.32.0.2/12")] {
            netlink.add_veth(link, "far").await.unwrap();
            netlink.set_ns("far", &guest.ns).await.unwrap();
            guest.sh(&format!("ip addr add {addr} dev far; ip link set far up"));
        }
        sh("ip addr add 192.0.2.1/24 dev eth0; ip link set eth0 up; ip link set weftpl1 master weft up");
        world.sh("ip route add 10.32.0.0/12 via 192.0.2.1");
        assert_eq!(host.expose(&["10.32.0.1/12"]).await, []);
        set(&mut host, Some(exposed("10.32.0.1/12"))).await;

        let server = bind_udp(&container, "10.32.0.2:7000");
        let client = bind_udp(&world, "192.0.2.2:7000");
        client.send_to(b"there", "10.32.0.2:7000").unwrap();
        let mut buf = [0; 16];
        let (_, from) = server.recv_from(&mut buf).unwrap();
        assert_eq!(from.ip(), Ipv4Addr::new(10, 32, 0, 1));
        server.send_to(b"back", from).unwrap();
        let (len, _) = client.recv_from(&mut buf).unwrap();
        assert_eq!(&buf[..len], b"back");
    });
}
