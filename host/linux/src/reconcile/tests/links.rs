//! Tests that weft's links are repaired after other programs change them, and that other links are left alone.

use rtnetlink::packet_route::link::LinkFlags;
use weft_rules::Subject;

use super::*;
use crate::net::links::{group_for_bridge, link_group_of};
use crate::switch::bridge::{is_configured_bridge, is_container_port, is_router_port};
use crate::switch::bridge_link;
use crate::switch::fdb::fdb_dump_extern;

/// The time to wait for a repair that should not happen.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

async fn exposed_host() -> Host {
    let mut host = Host::start().await;
    assert_eq!(host.expose(&["10.32.0.9/12"]).await, []);
    host.kernel.place(NetworkKey::Default, REMOTE_MAC, AT_ROUTER);
    wait_until_repaired(&host, "the start").await;
    host
}

/// Waits until the bridge, the TAP, a container's end if there is one, the address and the remote MAC are as desired.
async fn wait_until_repaired(host: &Host, after: &str) {
    let netlink = host.kernel.netlink();
    let config = Switch::new(&host.config, &NetworkKey::Default, &host.config.links).bridge;
    let is_repaired = async || {
        let bridge = netlink.link(BRIDGE).await?;
        let tap = netlink.link(TAP).await?;
        let index = bridge.header.index;
        let end = netlink.find_link(CONTAINER_PORT).await?;
        let addresses = netlink.list_addresses(BRIDGE).await?;
        Ok::<_, NetlinkError>(
            is_configured_bridge(&bridge, &config)
                && !bridge.header.flags.contains(LinkFlags::NoArp)
                && is_router_port(&tap, index)
                && end.is_none_or(|end| is_container_port(&end, index, 1376))
                && addresses.contains(&"10.32.0.9/12".parse().unwrap())
                && fdb_dump_extern(&netlink, TAP).await? == [REMOTE_MAC]
                && !netlink.exists("stray").await?
                && host.errors(Part::Links).is_empty(),
        )
    };
    until(after, async || is_repaired().await.unwrap_or(false)).await;
}

#[test]
#[ignore = "needs root"]
fn changes_to_bridge_tap_and_container_ports_are_repaired() {
    in_namespace(async |netlink, _| {
        let host = exposed_host().await;
        netlink.add_veth(CONTAINER_PORT, "inside").await.unwrap();
        netlink.set_master(CONTAINER_PORT, BRIDGE).await.unwrap();
        netlink.set_up(CONTAINER_PORT).await.unwrap();
        until("marked", async || {
            link_group_of(&netlink.link(CONTAINER_PORT).await.unwrap()) == group_for_bridge(BRIDGE)
        })
        .await;
        let index = netlink.link_index(BRIDGE).await.unwrap();
        for line in [
            "ip link del weft",
            "ip link set weft down",
            "ip link set weft address 02:00:00:00:00:01 mtu 1400 type bridge stp_state 1",
            "ip addr flush dev weft",
            "ip addr del 10.32.0.9/12 dev weft; ip addr add 10.32.0.9/24 dev weft",
            "ip link set weft down; ip link set weft name stray",
            "ip link set weft-tap nomaster",
            "ip link set weft-tap down",
            "ip link set weft-tap type bridge_slave learning on isolated off",
            "ip link set weftpl1 type bridge_slave isolated on",
            "ip link set weftpl1 type bridge_slave state 0",
            "ip link set weft-tap type bridge_slave state 4",
            "ip link set weftpl1 type bridge_slave learning off flood off mcast_flood off bcast_flood off",
            "ip link set weftpl1 mtu 600",
            "ip link set weft arp off",
            "ip link set weftpl1 nomaster",
            "ip link set weftpl1 down",
            "ip link set weftpl1 down; ip link set weftpl1 name stray",
            "ip link add other type bridge; ip link set weftpl1 master other; ip link set weft-tap master other",
        ] {
            sh(line);
            wait_until_repaired(&host, line).await;
            // The bridge keeps its index, so sockets that are bound to it keep receiving.
            assert_eq!(netlink.link_index(BRIDGE).await.unwrap(), index, "{line}");
            assert!(netlink.exists(CONTAINER_PORT).await.unwrap(), "{line}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn deleted_routes_to_exposed_subnets_are_restored() {
    in_namespace(async |_, _| {
        let mut host = Host::start().await;
        assert_eq!(host.expose(&["10.32.0.9/12", "fd00::9/64", "10.99.0.1/32"]).await, []);
        let routes = || sh("ip -4 route show dev weft proto kernel; ip -6 route show dev weft proto kernel");
        let before = routes();
        assert!(before.contains("10.32.0.0/12") && before.contains("fd00::/64"), "{before}");
        for flush in [
            "ip route flush dev weft",
            "ip -6 route flush dev weft",
            "ip route del 10.32.0.0/12; ip -6 route del fd00::/64",
            "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6",
        ] {
            sh(flush);
            until(flush, async || routes() == before).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_bridge_has_a_link_local_address_while_it_has_another_ipv6_address() {
    in_namespace(async |netlink, _| {
        let _host = exposed_host().await;
        let own = "fe80::7801:2ff:fe03:405";
        for (line, expected) in [
            ("ip addr add fd00::9/64 dev weft", &[own][..]),
            ("ip -6 addr flush dev weft scope link", &[own]),
            ("ip addr add fe80::1/64 dev weft; ip addr del fd00::9/64 dev weft", &["fe80::1"]),
        ] {
            sh(line);
            let link_local = async || {
                let all = netlink.host_addresses().await.unwrap();
                all.iter()
                    .map(|address| address.cidr.addr().to_string())
                    .filter(|addr| addr.starts_with("fe80"))
                    .collect::<Vec<_>>()
            };
            until(line, async || link_local().await == expected).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_missing_tap_is_reported_until_it_is_recreated() {
    in_namespace(async |netlink, _| {
        let mut host = exposed_host().await;
        host.tap = None;
        netlink.del_link(TAP).await.unwrap();
        until("reported", async || host.errors(Part::Links).iter().any(|error| error.message.contains(TAP))).await;
        let _tap = Tap::attach(TAP).unwrap();
        wait_until_repaired(&host, "the TAP is there again").await;
    });
}

#[test]
#[ignore = "needs root"]
fn repairs_leave_foreign_addresses_and_ports_alone() {
    in_namespace(async |netlink, _| {
        let host = exposed_host().await;
        let theirs = "192.0.2.1/24".parse().unwrap();
        netlink.add_address(BRIDGE, theirs).await.unwrap();
        netlink.add_veth("theirs", "far").await.unwrap();
        netlink.set_master("theirs", BRIDGE).await.unwrap();
        netlink.set_down(BRIDGE).await.unwrap();
        wait_until_repaired(&host, "the bridge was down").await;
        let addresses = netlink.list_addresses(BRIDGE).await.unwrap();
        assert!(addresses.contains(&theirs), "{addresses:?}");
        let port = netlink.link("theirs").await.unwrap();
        assert_eq!(link_group_of(&port), 0);
        // Nothing is repaired after the reconciler has stopped.
        drop(host);
        sleep(QUIET_PERIOD).await;
        netlink.del_link(BRIDGE).await.unwrap();
        sleep(QUIET_PERIOD).await;
        assert!(!netlink.exists(BRIDGE).await.unwrap());
    });
}

/// The kernel gives a link that comes from another namespace the index that it had there, if that is free.
#[test]
#[ignore = "needs root"]
fn a_foreign_link_with_the_index_of_the_deleted_bridge_is_not_renamed() {
    in_namespace(async |netlink, _| {
        let host = exposed_host().await;
        let index = netlink.link(BRIDGE).await.unwrap().header.index;
        netlink.del_link(BRIDGE).await.unwrap();
        netlink.add_bridge_again("other", Some(index)).await.unwrap();
        wait_until_repaired(&host, "another link with its number").await;
        assert!(netlink.exists("other").await.unwrap());
    });
}

#[test]
#[ignore = "needs root"]
fn the_link_to_a_joined_bridge_is_repaired_until_it_is_disconnected() {
    in_namespace(async |netlink, _| {
        let host = exposed_host().await;
        let list = host.config.bridge_links.clone();
        netlink.add_bridge("docker0").await.unwrap();
        bridge_link::join(&netlink, &list, (BRIDGE, "docker0")).await.unwrap();
        for damage in [
            "ip link del weftjndocker0",
            "ip link set weftjfdocker0 down",
            "ip link set weftjfdocker0 nomaster",
            "ip link del docker0; ip link add docker0 type bridge",
        ] {
            sh(damage);
            let is_up_at = |end, bridge| sh(&format!("ip -o link show up master {bridge}")).contains(end);
            until(damage, async || is_up_at("weftjndocker0@", BRIDGE) && is_up_at("weftjfdocker0@", "docker0")).await;
        }
        assert!(bridge_link::disconnect(&netlink, &list, "docker0").await.unwrap());
        sleep(QUIET_PERIOD).await;
        assert!(netlink.list_ports("docker0").await.unwrap().is_empty());
    });
}

#[test]
#[ignore = "needs root"]
fn an_exposed_address_is_added_and_removed_unless_it_shadows_a_route() {
    in_namespace(async |netlink, _| {
        let mut host = exposed_host().await;
        sh("ip link add eth0 up type bridge; ip addr add 192.0.2.1/24 dev eth0");
        let refused = host.expose(&["10.32.0.9/12", "192.0.2.9/24"]).await;
        assert_eq!(refused[0].subject, Subject::Exposed);
        assert!(refused[0].message.contains("own network 192.0.2.0/24 through eth0"), "{refused:?}");
        assert_eq!(netlink.list_addresses(BRIDGE).await.unwrap().len(), 1);
        assert_eq!(host.expose(&["10.32.0.9/16"]).await, []);
        let changed: Cidr = "10.32.0.9/16".parse().unwrap();
        assert_eq!(netlink.list_addresses(BRIDGE).await.unwrap(), [changed]);
        let reported = host.last(|report| {
            let Report::Addresses(all) = report else {
                return None;
            };
            Some(all.contains(&changed))
        });
        assert_eq!(reported, Some(true));
        assert_eq!(host.expose(&[]).await, []);
        assert_eq!(netlink.list_addresses(BRIDGE).await.unwrap(), []);
    });
}

#[test]
#[ignore = "needs root"]
fn a_network_takes_the_first_free_names_and_gets_the_macs_placed_before() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        let key: NetworkKey = "name:blue".parse().unwrap();
        let names =
            ["weft-1", "weft-2"].map(|bridge| LinkNames { bridge: bridge.to_owned(), tap: format!("{bridge}t") });
        netlink.add_bridge("weft-1").await.unwrap();
        host.kernel.place(key.clone(), REMOTE_MAC, AT_ROUTER);
        let mut links = weft_rules::Links::default();
        links.networks.insert(key.clone(), names.to_vec());
        assert_eq!(host.apply(Part::Links, |all| all.links.set(links)).await, []);
        let up = Report::Network(key.clone(), Ok(names[1].clone()));
        assert!(host.reports.lock().unwrap().contains(&up));
        assert!(host.kernel.taps().keys().eq([&key]));
        until("placed", async || fdb_dump_extern(&netlink, "weft-2t").await.unwrap() == [REMOTE_MAC]).await;
        host.kernel.find_ports(vec![(key.clone(), REMOTE_MAC)]);
        let expected = Report::Learned(key, REMOTE_MAC, None);
        until("answered", async || host.reports.lock().unwrap().contains(&expected)).await;

        let none = weft_rules::Links::default();
        assert_eq!(host.apply(Part::Links, |all| all.links.set(none)).await, []);
        assert!(host.kernel.taps().is_empty());
        assert_eq!(netlink.list_links("weft-").await.unwrap(), ["weft-1", TAP]);
    });
}

#[test]
#[ignore = "needs root"]
fn fdb_entries_of_an_earlier_run_expire_and_flushed_ones_are_restored() {
    in_namespace(async |netlink, _| {
        drop(exposed_host().await);
        let host = Host::start().await;
        let started = Instant::now();
        let other = MacAddr::from_bytes([2, 0, 0, 0, 0, 8]);
        host.kernel.place(NetworkKey::Default, other, AT_ROUTER);
        let has_entries = async |macs: &[MacAddr]| fdb_dump_extern(&netlink, TAP).await.unwrap() == macs;
        until("both", async || has_entries(&[REMOTE_MAC, other]).await).await;
        crate::switch::fdb::fdb_del(&netlink, other, TAP).await.unwrap();
        until("only the confirmed one", async || has_entries(&[other]).await).await;
        assert!(started.elapsed() > Duration::from_secs(5));
    });
}
