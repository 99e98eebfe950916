//! Tests that the VXLAN exists only behind its guard, and that the entries for remote MACs move with it.

use tokio::net::UdpSocket;

use super::*;
use crate::switch::fdb::fdb_dump_extern;
use crate::switch::vxlan;

const VXLAN: &str = "weft-vx";
const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const OTHER_PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
const AT_PEER: Placement = Placement::Vxlan { to: (PEER, 6784), is_pinned: true };

async fn admit(host: &mut Host, hosts: &[Ipv4Addr]) -> Vec<ReconcileFault> {
    let spec = weft_rules::FastDatapath {
        is_enabled: true,
        admitted: hosts.iter().copied().collect(),
        networks: BTreeMap::new(),
    };
    host.apply(Part::FastDatapath, |all| all.fast_datapath.set(spec)).await
}

async fn wait_for_mac_at(netlink: &Netlink, port: &str) {
    until(port, async || fdb_dump_extern(netlink, port).await.is_ok_and(|macs| macs == [REMOTE_MAC])).await;
}

#[test]
#[ignore = "needs root"]
fn the_vxlan_and_its_guard_are_restored_and_removed_with_the_last_admitted_host() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        host.kernel.place(NetworkKey::Default, REMOTE_MAC, AT_PEER);
        wait_for_mac_at(&netlink, TAP).await;
        assert_eq!(admit(&mut host, &[PEER]).await, []);
        let rules = sh("nft -s list ruleset");
        assert!(rules.contains("192.0.2.2") && rules.contains("udp dport 6784"), "{rules}");
        for damage in [
            "nft flush ruleset",
            "nft flush chain inet weft fast",
            "nft add element inet weft fast { 192.0.2.99 }",
            "ip link del weft-vx",
            "ip link set weft-vx nomaster",
            "ip link del weft",
        ] {
            sh(damage);
            until(damage, async || sh("nft -s list ruleset") == rules).await;
            wait_for_mac_at(&netlink, VXLAN).await;
            assert_eq!(vxlan::entries(&netlink, VXLAN).await.unwrap(), [(REMOTE_MAC, PEER)]);
        }
        assert_eq!(admit(&mut host, &[]).await, []);
        assert!(!netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list ruleset"), "");
        wait_for_mac_at(&netlink, TAP).await;
    });
}

#[test]
#[ignore = "needs root"]
fn the_vxlan_of_an_earlier_run_is_adopted_and_outlasts_a_stop() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        assert_eq!(admit(&mut host, &[PEER]).await, []);
        host.kernel.place(NetworkKey::Default, REMOTE_MAC, AT_PEER);
        wait_for_mac_at(&netlink, VXLAN).await;
        let index = netlink.link_index(VXLAN).await.unwrap();
        drop(host);

        let mut host = Host::start().await;
        host.kernel.place(NetworkKey::Default, REMOTE_MAC, AT_ROUTER);
        assert_eq!(admit(&mut host, &[OTHER_PEER]).await, []);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(netlink.link_index(VXLAN).await.unwrap(), index);
        assert_eq!(fdb_dump_extern(&netlink, VXLAN).await.unwrap(), [REMOTE_MAC]);
        let admitted = sh("nft list set inet weft fast");
        assert!(admitted.contains("192.0.2.2") && admitted.contains("192.0.2.3"), "{admitted}");
        let decided = Placement::Router { is_pinned: false, may_adopt: false };
        host.kernel.place(NetworkKey::Default, REMOTE_MAC, decided);
        wait_for_mac_at(&netlink, TAP).await;
        until("forgotten", async || vxlan::entries(&netlink, VXLAN).await.unwrap().is_empty()).await;

        host.kernel.stop().await;
        assert!(netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list set inet weft fast"), admitted);
    });
}

#[test]
#[ignore = "needs root"]
fn a_failure_to_create_the_vxlan_is_still_reported_after_the_last_host_has_left() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        netlink.add_bridge(VXLAN).await.unwrap();
        let errors = admit(&mut host, &[PEER]).await;
        assert!(errors[0].message.contains("not a VXLAN"), "{errors:?}");
        assert_eq!(admit(&mut host, &[]).await, errors);
        assert!(netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list ruleset"), "");
    });
}

#[test]
#[ignore = "needs root"]
fn the_guard_passes_a_sender_beyond_its_cache_timeout_but_only_while_it_is_admitted() {
    in_namespace(async |_, _| {
        let peer = Ipv4Addr::new(127, 0, 0, 2);
        let unknown_host = Ipv4Addr::new(127, 0, 0, 3);
        let port = UdpSocket::bind("127.0.0.1:6784").await.unwrap();
        let passes = async |from: Ipv4Addr, within| {
            let sender = UdpSocket::bind((from, 0)).await.unwrap();
            sender.send_to(b"x", "127.0.0.1:6784").await.unwrap();
            timeout(within, port.recv(&mut [0])).await.is_ok()
        };
        let long = Duration::from_secs(10);
        let short = Duration::from_millis(200);
        let mut guard = nftables::TableWriter::new(vxlan_guard::TABLE);
        let mut admit = |hosts| {
            let best = vxlan_guard::Variant::all().next().unwrap();
            guard.sync(Some(&Arc::new(vxlan_guard::table(6784, &hosts, best)))).unwrap();
        };
        admit([peer].into());
        let started = Instant::now();
        while started.elapsed() < Duration::from_millis(1500) {
            assert!(passes(peer, long).await);
            sleep(Duration::from_millis(5)).await;
        }
        assert!(!passes(unknown_host, short).await);
        admit(BTreeSet::new());
        until("barred", async || !passes(peer, short).await).await;
    });
}
