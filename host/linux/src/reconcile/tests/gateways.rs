//! Tests that a gateway's addresses are added, renewed while the host is active, and expire otherwise.

use std::net::IpAddr;

use weft_rules::GatewayInstance;
use weft_wire::resolution::announcement;

use super::*;
use crate::sockets::packet::PacketSender;

async fn set(host: &mut Host, is_active: bool) {
    let spec = r#"{"name": "out", "to": ["0.0.0.0/0"], "address": "192.0.2.7", "inner": "10.32.0.9/12"}"#;
    let gateway = gateway::Gateway::new(serde_json::from_str(spec).unwrap());
    let instance = GatewayInstance {
        elsewhere: [].into(),
        yields: false,
        gateway: Arc::new(gateway.unwrap()),
        is_active,
        announces: false,
        probes: true,
        users: Vec::new(),
    };
    // No gateway is opened until the table with the forwarding guard exists.
    sh("nft add table inet weft_expose");
    let applied = host.apply(Part::Gateways, |all| all.gateways.set(vec![instance]));
    assert_eq!(applied.await, []);
}

/// Runs `ip` with these arguments and returns its stdout, whether or not it succeeds.
fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn has_error(host: &Host, text: &str) -> bool {
    host.gateway("out").unwrap().fault.is_some_and(|why| why.to_string().contains(text))
}

#[test]
#[ignore = "needs root"]
fn a_host_has_a_gateways_addresses_only_while_it_is_active() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        set(&mut host, true).await;
        until("no route", async || has_error(&host, "has no default route")).await;
        netlink.add_veth("eth0", "far").await.unwrap();
        netlink.set_up("eth0").await.unwrap();
        let own = "192.0.2.1".parse().unwrap();
        netlink.add_address("eth0", Cidr::of(own, 24)).await.unwrap();
        let default = "0.0.0.0/0".parse().unwrap();
        netlink.add_route(default, None, "eth0").await.unwrap();
        until("no carrier", async || has_error(&host, "eth0 is down")).await;
        netlink.set_up("far").await.unwrap();
        let has_address = async |link: &str, address: &str| {
            let all = netlink.list_addresses(link).await.unwrap();
            all.iter().any(|cidr| cidr.to_string() == address)
        };
        let has_both = async || has_address("weft", "10.32.0.9/12").await && has_address("eth0", "192.0.2.7/32").await;
        until("active", has_both).await;
        // A deleted address is restored.
        let inner = "10.32.0.9".parse().unwrap();
        netlink.del_address("weft", Cidr::of(inner, 12)).await.unwrap();
        until("back", has_both).await;
        until("known", async || host.gateway("out").is_some_and(|found| found.has_address)).await;
        set(&mut host, false).await;
        until("given up", async || {
            !has_address("weft", "10.32.0.9/12").await && !has_address("eth0", "192.0.2.7/32").await
        })
        .await;
        set(&mut host, true).await;
        until("active again", has_both).await;
        // As when the router dies.
        drop(host);
        until("expired", async || {
            !has_address("weft", "10.32.0.9/12").await && !has_address("eth0", "192.0.2.7/32").await
        })
        .await;
        assert!(has_address("eth0", "192.0.2.1/24").await);
    });
}

#[test]
#[ignore = "needs root"]
fn the_route_to_containers_stays_out_of_the_main_table_and_outlasts_a_restart() {
    in_namespace(async |_, _| {
        let mut host = Host::start().await;
        sh("ip link add eth0 up type veth peer name far; ip link set far up; ip address add 192.0.2.1/24 dev eth0
            ip route add default dev eth0");
        set(&mut host, true).await;
        until("the gateway is open", async || ip("address show dev weft").contains("10.32.0.9/12")).await;
        assert!(sh("ip route get 10.33.0.5").contains("eth0"));
        let marked = "ip route get 10.33.0.5 mark 0x8000000";
        until("marked packets reach containers", async || sh(marked).contains("weft table 6784")).await;

        drop(host);
        set(&mut Host::start().await, false).await;
        assert!(sh(marked).contains("weft table 6784"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_gateway_with_the_hosts_own_address_is_refused() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        netlink.add_bridge("eth0").await.unwrap();
        netlink.set_up("eth0").await.unwrap();
        let own = "192.0.2.7".parse().unwrap();
        netlink.add_address("eth0", Cidr::of(own, 24)).await.unwrap();
        set(&mut host, true).await;
        assert!(has_error(&host, "is this host's own address"));
        let all = netlink.host_addresses().await.unwrap();
        let address = all.iter().find(|address| address.cidr.addr() == own).unwrap();
        assert_eq!((address.cidr.prefix(), address.remaining_lifetime), (24, None));
    });
}

#[test]
#[ignore = "needs root"]
fn an_announcement_updates_the_neighbour_cache() {
    in_namespace(async |netlink, _| {
        netlink.add_veth("a", "b").await.unwrap();
        for link in ["a", "b"] {
            netlink.set_up(link).await.unwrap();
        }
        let index = netlink.link_index("a").await.unwrap();
        let sender = PacketSender::new().unwrap();
        for (addr, own) in [("10.9.0.1", "10.9.0.2/24"), ("fd09::1", "fd09::2/64")] {
            let addr: IpAddr = addr.parse().unwrap();
            netlink.add_address("b", own.parse().unwrap()).await.unwrap();
            let old = MacAddr::from_bytes([2, 0, 0, 0, 0, 1]);
            let new = MacAddr::from_bytes([2, 0, 0, 0, 0, 2]);

            ip(&format!("neigh replace {addr} lladdr {old} dev b nud stale"));
            let deadline = Instant::now() + Duration::from_secs(10);
            while !ip("neigh show dev b").contains(&format!("{addr} lladdr {new}")) {
                assert!(Instant::now() < deadline, "{addr}");
                sender.send(index, &announcement(new, addr)).unwrap();
                sleep(Duration::from_millis(20)).await;
            }
        }
    });
}
