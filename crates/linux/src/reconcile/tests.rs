//! Everything somebody can do to our links in a namespace of its own, and that it is well again after.

use std::fmt::Debug;

use rtnetlink::packet_route::link::LinkFlags;

use super::*;
use crate::attach::by_engine::{expect_addresses, expect_routes};
use crate::attach::{AttachSpec, attach};
use crate::bridge::is_router_port;
use crate::links::{group_at, master_of, mtu_of};
use crate::netns::{NetNs, run_in};
use crate::tap::Tap;
use crate::testing::in_namespace;

const BRIDGE: &str = "weft";
const TAP: &str = "weft-tap";
const END: &str = "weftpl1";
const FAR: MacAddr = MacAddr::from_bytes([0x02, 0, 0, 0, 0, 7]);

fn desired() -> DesiredState {
    let bridge = BridgeConfig {
        name: BRIDGE.to_owned(),
        mac: MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]),
        mtu: 1376,
    };
    let switch = NetworkLinks {
        bridge,
        tap: TAP.to_owned(),
        note: "ours".to_owned(),
        addresses: BTreeMap::from([([10, 32, 0, 9].into(), 12)]),
        remote: BTreeSet::from([FAR]),
    };
    DesiredState {
        switches: BTreeMap::from([(BRIDGE.to_owned(), switch)]),
        end_prefix: "weftpl".to_owned(),
        ..DesiredState::default()
    }
}

/// What is said to be wrong, until nothing is.
async fn well(upkeep: &Upkeep, netlink: &Netlink, what: impl Debug) {
    let is_well = async {
        loop {
            let seen = HostLinks {
                links: netlink.all_links().await.unwrap(),
                addresses: netlink.addresses_by_link().await.unwrap(),
                joined: upkeep
                    .desired()
                    .await
                    .joints
                    .iter()
                    .flat_map(|(_, list)| bridge_link::listed(list))
                    .collect(),
            };
            let desired = upkeep.desired().await.clone();
            let names = seen.names(&desired, &Names::new());
            let faults = seen.faults(&desired, &names);
            let strays = seen.links.iter().any(|l| name_of(l) == "stray");
            if faults.is_empty() && !strays && upkeep.trouble().is_empty() {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let done = timeout(Duration::from_secs(10), is_well).await;
    assert!(done.is_ok(), "after {what:?}: {:?}", upkeep.trouble());
}

#[test]
fn whatever_is_done_to_our_links_is_put_right() {
    in_namespace(async |netlink, _| {
        let tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        netlink.add_veth(END, "inside").await.unwrap();
        netlink.set_master(END, BRIDGE).await.unwrap();
        let end = async || netlink.link(END).await.unwrap();
        while group_at(&end().await) != group_of(BRIDGE) {
            sleep(Duration::from_millis(20)).await;
        }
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
            let done = std::process::Command::new("sh")
                .args(["-ec", line])
                .status();
            assert!(done.unwrap().success(), "{line}");
            well(&upkeep, &netlink, line).await;
            // Sockets that are bound to the bridge, by its number, go on hearing.
            assert_eq!(netlink.link_index(BRIDGE).await.unwrap(), index, "{line}");
            assert_eq!(master_of(&end().await), Some(index), "{line}");
            assert!(mtu_of(&end().await) >= Some(1376), "{line}");
            let bridge = netlink.link(BRIDGE).await.unwrap();
            assert!(!bridge.header.flags.contains(LinkFlags::Noarp), "{line}");
            let port = netlink.link(TAP).await.unwrap();
            assert!(is_router_port(&port, index), "{line}");
            let entries = crate::fdb::fdb_dump_extern(&netlink, TAP).await.unwrap();
            assert_eq!(entries, [FAR], "{line}");
        }
        drop(tap);
    });
}

#[test]
fn the_hosts_addresses_lead_to_their_subnets_again() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let mut desired = desired();
        let switch = desired.switches.get_mut(BRIDGE).unwrap();
        let v6 = "fd00::9".parse().unwrap();
        switch
            .addresses
            .extend([(v6, 64), ([10, 99, 0, 1].into(), 32)]);
        let upkeep = Upkeep::start(desired).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let routes = || {
            let shown = ["-4", "-6"].map(|family| {
                let mut ip = std::process::Command::new("ip");
                let ip = ip.args([family, "route", "show", "dev", BRIDGE, "proto", "kernel"]);
                String::from_utf8(ip.output().unwrap().stdout).unwrap()
            });
            shown.concat()
        };
        let before = routes();
        assert!(
            before.contains("10.32.0.0/12") && before.contains("fd00::/64"),
            "{before}"
        );
        for flush in [
            "ip route flush dev weft",
            "ip -6 route flush dev weft",
            "ip route del 10.32.0.0/12; ip -6 route del fd00::/64",
            "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6",
        ] {
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", flush]).status().unwrap().success());
            let again = async {
                while routes() != before {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            let done = timeout(Duration::from_secs(10), again).await;
            assert!(done.is_ok(), "after {flush}: {}", routes());
        }
    });
}

#[test]
fn a_bridge_has_a_link_local_address_as_long_as_it_has_another_of_ipv6() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let own = "fe80::7801:2ff:fe03:405";
        for (line, expected) in [
            ("ip addr add fd00::9/64 dev weft", &[own][..]),
            ("ip -6 addr flush dev weft scope link", &[own]),
            (
                "ip addr add fe80::1/64 dev weft; ip addr del fd00::9/64 dev weft",
                &["fe80::1"],
            ),
        ] {
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", line]).status().unwrap().success());
            let link_local = async || {
                let all = netlink.host_addresses().await.unwrap().into_iter();
                let all = all.map(|has| has.addr.to_string());
                all.filter(|addr| addr.starts_with("fe80"))
                    .collect::<Vec<_>>()
            };
            let repaired = async {
                while link_local().await != expected {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            let done = timeout(Duration::from_secs(10), repaired).await;
            assert!(done.is_ok(), "after {line}: {:?}", link_local().await);
        }
    });
}

#[test]
fn what_cannot_be_put_right_is_said_until_it_is_well() {
    in_namespace(async |netlink, _| {
        let tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        drop(tap);
        netlink.del_link(TAP).await.unwrap();
        let mut trouble = upkeep.trouble.clone();
        let said = trouble.wait_for(|said| said.iter().any(|line| line.contains(TAP)));
        timeout(Duration::from_secs(10), said)
            .await
            .unwrap()
            .unwrap();
        let _tap = Tap::attach(TAP).unwrap();
        well(&upkeep, &netlink, "the TAP is there again").await;
    });
}

#[test]
fn what_weft_has_no_need_of_is_left_as_it_is() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let theirs = [192, 0, 2, 1].into();
        netlink.add_address(BRIDGE, theirs, 24).await.unwrap();
        netlink.add_veth("theirs", "far").await.unwrap();
        netlink.set_master("theirs", BRIDGE).await.unwrap();
        netlink.set_down(BRIDGE).await.unwrap();
        well(&upkeep, &netlink, "the bridge was down").await;
        let has = netlink.list_addresses(BRIDGE).await.unwrap();
        assert!(has.contains(&(theirs, 24)), "{has:?}");
        let port = netlink.link("theirs").await.unwrap();
        assert_eq!(group_at(&port), 0);
        // Nothing is brought back that nobody wants any more.
        upkeep.desired().await.switches.clear();
        netlink.del_link(BRIDGE).await.unwrap();
        sleep(SETTLE_DELAY * 3).await;
        assert!(!netlink.exists(BRIDGE).await.unwrap());
    });
}

/// The kernel gives a link that comes from another namespace the number it had there, if that is free.
#[test]
fn a_link_with_the_number_of_a_deleted_one_keeps_its_name() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let index = netlink.link(BRIDGE).await.unwrap().header.index;
        netlink.del_link(BRIDGE).await.unwrap();
        let other = netlink.add_bridge_again("other", Some(index));
        other.await.unwrap();
        well(&upkeep, &netlink, "another link with its number").await;
        assert!(netlink.exists("other").await.unwrap());
    });
}

#[test]
fn bridges_that_were_joined_stay_so_until_they_are_parted() {
    in_namespace(async |netlink, _| {
        // Parting removes it.
        let list = std::env::temp_dir().join(format!("weft-upkeep-{}", std::process::id()));
        let _tap = Tap::attach(TAP).unwrap();
        let joints = Some((BRIDGE.to_owned(), list.clone()));
        let upkeep = Upkeep::start(DesiredState {
            joints,
            ..desired()
        })
        .unwrap();
        well(&upkeep, &netlink, "the start").await;
        netlink.add_bridge("docker0").await.unwrap();
        bridge_link::join(&netlink, &list, (BRIDGE, "docker0"))
            .await
            .unwrap();
        for harm in [
            "ip link del weftjndocker0",
            "ip link set weftjfdocker0 down",
            "ip link del docker0; ip link add docker0 type bridge",
        ] {
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", harm]).status().unwrap().success());
            well(&upkeep, &netlink, harm).await;
        }
        assert!(bridge_link::part(&netlink, &list, "docker0").await.unwrap());
        sleep(SETTLE_DELAY * 3).await;
        assert!(netlink.list_ports("docker0").await.unwrap().is_empty());
    });
}

/// Ends with the test, whatever becomes of that.
struct Process(std::process::Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_container_gets_back_what_it_was_given_and_keeps_the_rest() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let ns = NetNs::create().unwrap();
        let sleep_in = || std::process::Command::new("sleep").arg("100").spawn();
        // A container is found by its processes.
        let _process = Process(run_in(&ns, sleep_in).unwrap().unwrap());
        let spec = AttachSpec {
            bridge: BRIDGE.to_owned(),
            host_ifname: END.to_owned(),
            ifname: "ethwe".to_owned(),
            mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
            addresses: vec![
                ([10, 32, 0, 1].into(), 12),
                ("fd00::1".parse().unwrap(), 64),
            ],
            mtu: 1376,
            trains: true,
            multicast_route: true,
            dns: Some([169, 254, 67, 83].into()),
            bandwidth: Some(80_000_000),
            routes: Vec::new(),
            note: "netns:c1".to_owned(),
            reflect: false,
        };
        attach(&ns, &spec).await.unwrap();
        upkeep.count_on(BTreeSet::from([END.to_owned()]));
        let sh = |line: &str| {
            let mut shell = std::process::Command::new("sh");
            let done = run_in(&ns, || shell.args(["-ec", line]).output()).unwrap();
            String::from_utf8(done.unwrap().stdout).unwrap()
        };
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
        assert!(
            before.contains("rate 80Mbit") && before.contains("224.0.0.0/4"),
            "{before}"
        );
        let again = async |harm: &str| {
            let back = async {
                while shown() != before || upkeep.kept().borrow().is_empty() {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            let done = timeout(Duration::from_secs(20), back).await;
            assert!(
                done.is_ok(),
                "after {harm}: {} instead of {before}; {:?}",
                shown(),
                upkeep.trouble()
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
        crate::attach::detach(&ns, "ethwe", None).await.unwrap();
        upkeep.count_on(BTreeSet::new());
        while !upkeep.kept().borrow().is_empty() {
            sleep(Duration::from_millis(50)).await;
        }
        assert!(!netlink.exists(END).await.unwrap());
    });
}

#[test]
fn an_interface_that_docker_configured_gets_it_back_but_not_before() {
    in_namespace(async |netlink, _| {
        let _tap = Tap::attach(TAP).unwrap();
        let upkeep = Upkeep::start(desired()).unwrap();
        well(&upkeep, &netlink, "the start").await;
        let ns = NetNs::create().unwrap();
        let sleep_in = || std::process::Command::new("sleep").arg("100").spawn();
        let _process = Process(run_in(&ns, sleep_in).unwrap().unwrap());
        // As the plugin does.
        let (mac, dns) = (
            MacAddr::from_bytes([2, 0, 0, 0, 0, 1]),
            [169, 254, 67, 83].into(),
        );
        netlink.add_veth(END, "guest").await.unwrap();
        netlink.set_note(END, "sandbox 10.32.0.1/12").await.unwrap();
        netlink.set_master(END, BRIDGE).await.unwrap();
        netlink.set_up(END).await.unwrap();
        let addresses = [([10, 32, 0, 1].into(), 12)];
        expect_addresses(&netlink, "guest", mac, 1376, &addresses)
            .await
            .unwrap();
        expect_routes(&netlink, "guest", true, Some(dns))
            .await
            .unwrap();
        upkeep.count_on(BTreeSet::from([END.to_owned()]));
        netlink.set_ns("guest", &ns).await.unwrap();
        let sh = |line: &str| {
            let mut shell = std::process::Command::new("sh");
            let done = run_in(&ns, || shell.args(["-ec", line]).output()).unwrap();
            String::from_utf8(done.unwrap().stdout).unwrap()
        };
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
        assert!(
            before.contains("224.0.0.0/4") && before.contains("10.32.0.1/12"),
            "{before}"
        );
        for harm in [
            "true",
            "ip addr flush dev ethwe0",
            "ip route flush dev ethwe0",
            "ip link set ethwe0 down",
            "ip link del ethwe0",
        ] {
            sh(harm);
            let back = async {
                while shown() != before || upkeep.kept().borrow().is_empty() {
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
