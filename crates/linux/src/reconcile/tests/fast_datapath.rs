//! The VXLAN is there only behind its guard, and MACs follow it.

use tokio::net::UdpSocket;

use super::*;
use crate::switch::fdb::fdb_dump_extern;
use crate::switch::vxlan;

const VXLAN: &str = "weft-vx";
const FRIEND: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const OTHER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
const AT_FRIEND: Placement = Placement::Vxlan { to: (FRIEND, 6784), is_pinned: true };

async fn admit(host: &mut Host, hosts: &[Ipv4Addr]) -> Vec<Trouble> {
    let spec = weft_desired::FastDatapath { is_enabled: true, admitted: hosts.iter().copied().collect() };
    host.apply(Part::FastDatapath, |all| all.fast_datapath.set(spec)).await
}

async fn until_at(netlink: &Netlink, port: &str) {
    until(port, async || fdb_dump_extern(netlink, port).await.is_ok_and(|macs| macs == [FAR])).await;
}

#[test]
#[ignore = "needs root"]
fn the_device_and_its_guard_come_back_and_go_with_the_last_host() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        host.kernel.place(NetworkKey::Default, FAR, AT_FRIEND);
        until_at(&netlink, TAP).await;
        assert_eq!(admit(&mut host, &[FRIEND]).await, []);
        let rules = sh("nft -s list ruleset");
        assert!(rules.contains("192.0.2.2") && rules.contains("udp dport 6784"), "{rules}");
        for harm in [
            "nft flush ruleset",
            "nft flush chain inet weft fast",
            "nft add element inet weft fast { 192.0.2.99 }",
            "ip link del weft-vx",
            "ip link set weft-vx nomaster",
            "ip link del weft",
        ] {
            sh(harm);
            until(harm, async || sh("nft -s list ruleset") == rules).await;
            until_at(&netlink, VXLAN).await;
            assert_eq!(vxlan::entries(&netlink, VXLAN).await.unwrap(), [(FAR, FRIEND)]);
        }
        assert_eq!(admit(&mut host, &[]).await, []);
        assert!(!netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list ruleset"), "");
        until_at(&netlink, TAP).await;
    });
}

#[test]
#[ignore = "needs root"]
fn what_an_earlier_run_left_is_adopted_and_goes_at_a_stop() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        assert_eq!(admit(&mut host, &[FRIEND]).await, []);
        host.kernel.place(NetworkKey::Default, FAR, AT_FRIEND);
        until_at(&netlink, VXLAN).await;
        let index = netlink.link_index(VXLAN).await.unwrap();
        drop(host);

        let mut host = Host::start().await;
        host.kernel.place(NetworkKey::Default, FAR, AT_ROUTER);
        assert_eq!(admit(&mut host, &[OTHER]).await, []);
        sleep(Duration::from_millis(200)).await;
        assert_eq!(netlink.link_index(VXLAN).await.unwrap(), index);
        assert_eq!(fdb_dump_extern(&netlink, VXLAN).await.unwrap(), [FAR]);
        let admitted = sh("nft list set inet weft fast");
        assert!(admitted.contains("192.0.2.2") && admitted.contains("192.0.2.3"), "{admitted}");
        let decided = Placement::Router { is_pinned: false, may_adopt: false };
        host.kernel.place(NetworkKey::Default, FAR, decided);
        until_at(&netlink, TAP).await;
        until("forgotten", async || vxlan::entries(&netlink, VXLAN).await.unwrap().is_empty()).await;

        host.kernel.stop().await;
        assert!(netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list set inet weft fast"), admitted);
    });
}

#[test]
#[ignore = "needs root"]
fn a_device_that_cannot_be_made_is_trouble_even_when_nobody_is_admitted_any_more() {
    in_namespace(async |netlink, _| {
        let mut host = Host::start().await;
        netlink.add_bridge(VXLAN).await.unwrap();
        let trouble = admit(&mut host, &[FRIEND]).await;
        assert!(trouble[0].why.contains("not a VXLAN"), "{trouble:?}");
        assert_eq!(admit(&mut host, &[]).await, trouble);
        assert!(netlink.exists(VXLAN).await.unwrap());
        assert_eq!(sh("nft list ruleset"), "");
    });
}

#[test]
#[ignore = "needs root"]
fn a_verified_sender_outlasts_its_cache_entry_but_not_its_admission() {
    in_namespace(async |_, _| {
        let (peer, stranger) = (Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3));
        let port = UdpSocket::bind("127.0.0.1:6784").await.unwrap();
        let passes = async |from: Ipv4Addr, within| {
            let sender = UdpSocket::bind((from, 0)).await.unwrap();
            sender.send_to(b"x", "127.0.0.1:6784").await.unwrap();
            timeout(within, port.recv(&mut [0])).await.is_ok()
        };
        let (long, short) = (Duration::from_secs(10), Duration::from_millis(200));
        let mut guard = nftables::TableWriter::new(vxlan_guard::TABLE);
        let mut admit = |hosts| {
            let best = vxlan_guard::Variant::all().next().unwrap();
            guard.sync(Some(&Arc::new(vxlan_guard::table(6784, &hosts, best)))).unwrap();
        };
        admit([peer].into());
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(1500) {
            assert!(passes(peer, long).await);
            sleep(Duration::from_millis(5)).await;
        }
        assert!(!passes(stranger, short).await);
        admit(BTreeSet::new());
        until("barred", async || !passes(peer, short).await).await;
    });
}
