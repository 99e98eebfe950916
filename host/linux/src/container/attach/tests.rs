//! Tests of attaching and detaching. Each container is an empty network namespace.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rtnetlink::packet_route::link::{InfoBridgePort, InfoPortData, LinkInfo};
use weft_api::Cidr;

use super::*;
use crate::net::addresses::{destination_of, link_of};
use crate::net::links::{alias_of, info_of, mtu_of};
use crate::net::netlink::attribute;
use crate::net::netns::run_in;
use crate::resolver_address::add_dns_address;
use crate::sockets::tap::Tap;
use crate::switch::bridge::{BridgeConfig, enslave_tap, ensure_bridge};
use crate::testing;

const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
const READ_TIMEOUT: Option<Duration> = Some(Duration::from_secs(5));

fn cidr(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn spec(number: u8, addresses: &[&str]) -> AttachSpec {
    AttachSpec {
        bridge: "weft".to_owned(),
        host_ifname: format!("weftpl{number}"),
        ifname: "ethwe".to_owned(),
        mac: MacAddr::from_bytes([2, 0, 0, 0, 0, number]),
        addresses: addresses.iter().map(|text| cidr(text)).collect(),
        mtu: 1376,
        trains: true,
        options: InterfaceOptions::default(),
        resolver: Some(DNS),
        routes: Vec::new(),
        alias: "c1".to_owned(),
        hairpin: false,
    }
}

async fn create_bridge(netlink: &Netlink) {
    let mac = MacAddr::from_bytes([0x7a, 0, 0, 0, 0, 9]);
    let config = BridgeConfig { name: "weft".to_owned(), mac, mtu: 1376 };
    ensure_bridge(netlink, &config).await.unwrap();
}

/// Returns the destinations of a container's routes through its weft interface.
async fn routes(ns: &NetNs) -> Vec<Cidr> {
    let listed = with_netlink(ns, async |_, inside| {
        let index = inside.link_index("ethwe").await.unwrap();
        let routes = inside.list_routes(254).await.unwrap();
        routes.iter().filter(|route| link_of(route) == Some(index)).map(destination_of).collect()
    });
    listed.await.unwrap()
}

fn udp_in(ns: &NetNs, addr: &str) -> UdpSocket {
    let socket = run_in(ns, || UdpSocket::bind(addr)).unwrap().unwrap();
    socket.set_read_timeout(READ_TIMEOUT).unwrap();
    socket
}

#[test]
#[ignore = "needs root"]
fn an_attached_container_has_the_requested_addresses_routes_and_mtu() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let wanted = spec(1, &["10.32.0.1/12", "10.99.0.1/16", "fd00::1/64"]);
        let attached = attach(&ns, &wanted).await.unwrap();
        assert_eq!(attached.host_ifname, "weftpl1");
        let view = InterfaceView { name: "ethwe".to_owned(), mac: attached.mac, addresses: wanted.addresses.clone() };
        assert_eq!(inspect(&ns, "ethwe").await.unwrap(), [view]);
        let destinations = routes(&ns).await;
        for destination in [multicast_range(), Cidr::of(DNS.into(), 32), cidr("10.32.0.0/12")] {
            assert!(destinations.contains(&destination), "{destination:?} in {destinations:?}");
        }
        let port = netlink.link("weftpl1").await.unwrap();
        assert_eq!(mtu_of(&port), Some(1376));
        assert_eq!(master_of(&port), Some(netlink.link_index("weft").await.unwrap()));
        let mtu = with_netlink(&ns, async |_, inside| mtu_of(&inside.link("ethwe").await.unwrap()));
        assert_eq!(mtu.await.unwrap(), Some(1376));
    });
}

#[test]
#[ignore = "needs root"]
fn super_frames_are_limited_to_one_train_only_if_requested() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let mut longest = Vec::new();
        for (number, trains) in [(1, true), (2, false)] {
            let ns = NetNs::create().unwrap();
            let wanted = AttachSpec { trains, ..spec(number, &["10.32.0.1/12"]) };
            attach(&ns, &wanted).await.unwrap();
            let max_segments = with_netlink(&ns, async |_, inside| {
                let link = inside.link("ethwe").await.unwrap();
                attribute!(link.attributes, LinkAttribute::GsoMaxSegs(max_segments) => *max_segments)
            });
            longest.push(max_segments.await.unwrap());
        }
        // 48 segments at an MTU of 1376 fill 64 KiB, with their headers. The kernel's own limit is higher.
        assert_eq!(longest[0], Some(48));
        assert!(longest[1] > Some(64), "{longest:?}");
    });
}

#[test]
#[ignore = "needs root"]
fn containers_reach_each_other_at_once() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let first_ns = NetNs::create().unwrap();
        let second_ns = NetNs::create().unwrap();
        attach(&first_ns, &spec(1, &["10.32.0.1/12", "fd00::1/64"])).await.unwrap();
        attach(&second_ns, &spec(2, &["10.32.0.2/12", "fd00::2/64"])).await.unwrap();
        let mut buf = [0; 2048];
        for (from, to) in [("10.32.0.1:7000", "10.32.0.2:7000"), ("[fd00::1]:7000", "[fd00::2]:7000")] {
            let client = udp_in(&first_ns, from);
            let server = udp_in(&second_ns, to);
            // The longest UDP payload that fits into one frame with IPv6.
            client.send_to(&[7; 1376 - 48], to).unwrap();
            let (len, back) = server.recv_from(&mut buf).unwrap();
            assert_eq!((len, back), (1376 - 48, from.parse().unwrap()));
            server.send_to(b"back", back).unwrap();
            assert_eq!(client.recv(&mut buf).unwrap(), 4);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn broadcast_and_multicast_leave_by_the_interface() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let first_ns = NetNs::create().unwrap();
        let second_ns = NetNs::create().unwrap();
        attach(&first_ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        attach(&second_ns, &spec(2, &["10.32.0.2/12"])).await.unwrap();
        let client = udp_in(&first_ns, "0.0.0.0:7000");
        let server = udp_in(&second_ns, "0.0.0.0:7000");
        client.set_broadcast(true).unwrap();
        let group = Ipv4Addr::new(239, 1, 2, 3);
        run_in(&second_ns, || server.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED)).unwrap().unwrap();
        let mut buf = [0; 64];
        for to in ["10.47.255.255:7000", "239.1.2.3:7000"] {
            client.send_to(b"all", to).unwrap();
            let (_, from) = server.recv_from(&mut buf).unwrap();
            assert_eq!(from, "10.32.0.1:7000".parse::<SocketAddr>().unwrap());
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_resolver_is_reachable_from_any_subnet() {
    testing::in_namespace(async |netlink, host| {
        create_bridge(&netlink).await;
        add_dns_address(&netlink, &["weft"], DNS, &[cidr("10.32.0.0/12")]).await.unwrap();
        let ns = NetNs::create().unwrap();
        attach(&ns, &spec(1, &["10.33.7.1/24"])).await.unwrap();
        let server = udp_in(&host, "169.254.67.83:53");
        let client = udp_in(&ns, "0.0.0.0:7000");
        client.send_to(b"who", "169.254.67.83:53").unwrap();
        let mut buf = [0; 64];
        let (_, from) = server.recv_from(&mut buf).unwrap();
        assert_eq!(from, "10.33.7.1:7000".parse::<SocketAddr>().unwrap());
        server.send_to(b"me", from).unwrap();
        let (_, from) = client.recv_from(&mut buf).unwrap();
        assert_eq!(from, "169.254.67.83:53".parse::<SocketAddr>().unwrap());
    });
}

#[test]
#[ignore = "needs root"]
fn a_second_attach_only_adds_addresses() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let first = attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        let again = attach(&ns, &spec(2, &["10.32.0.1/12", "10.32.0.2/12"])).await.unwrap();
        assert_eq!(again, Attached { has_new_settings: false, ..first });
        assert!(!netlink.exists("weftpl2").await.unwrap());
        let view = inspect(&ns, "ethwe").await.unwrap().remove(0);
        assert_eq!(view.addresses, [cidr("10.32.0.1/12"), cidr("10.32.0.2/12")]);
    });
}

#[test]
#[ignore = "needs root"]
fn an_ipv6_address_has_the_prefix_it_was_attached_with_last() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        for wanted in ["fd00::1/96", "fd00::1/64", "fd00::1/64", "fd00::1/112"] {
            attach(&ns, &spec(1, &[wanted])).await.unwrap();
            let views = inspect(&ns, "ethwe").await.unwrap();
            assert_eq!(views[0].addresses, [cidr(wanted)]);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn detaching_the_last_address_deletes_the_interface() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let first = cidr("10.32.0.1/12");
        let second = cidr("10.32.0.2/12");
        attach(&ns, &spec(1, &["10.32.0.1/12", "10.32.0.2/12"])).await.unwrap();
        let never = cidr("10.32.0.3/12");
        assert_eq!(detach(&ns, "ethwe", Some(&[first, never])).await.unwrap(), [first]);
        // The second address of the subnet and the interface's routes survive the removal of the first.
        assert_eq!(inspect(&ns, "ethwe").await.unwrap()[0].addresses, [second]);
        assert!(routes(&ns).await.contains(&Cidr::of(DNS.into(), 32)));
        assert_eq!(detach(&ns, "ethwe", Some(&[second])).await.unwrap(), [second]);
        assert_eq!(inspect(&ns, "ethwe").await.unwrap(), []);
        assert!(!netlink.exists("weftpl1").await.unwrap());
        assert_eq!(detach(&ns, "ethwe", None).await.unwrap(), []);
        attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        assert_eq!(detach(&ns, "ethwe", None).await.unwrap(), [first]);
        assert_eq!(netlink.list_links("weftpl").await.unwrap(), Vec::<String>::new());
    });
}

#[test]
#[ignore = "needs root"]
fn the_error_for_a_full_bridge_states_the_port_limit() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        for number in 0..1023 {
            let port = format!("port{number}");
            let peer = format!("peer{number}");
            netlink.add_veth(&port, &peer).await.unwrap();
            netlink.set_master(&port, "weft").await.unwrap();
        }
        let ns = NetNs::create().unwrap();
        let error = attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap_err();
        assert!(error.to_string().contains("at most 1,021"), "{error}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_failed_attach_leaves_nothing_behind() {
    testing::in_namespace(async |netlink, _| {
        let ns = NetNs::create().unwrap();
        let error = attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap_err();
        assert!(matches!(error, AttachError::NoBridge(_)), "{error}");
        create_bridge(&netlink).await;
        let error = attach(&ns, &spec(1, &["10.32.0.1/12", "ff02::5/64"])).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot add the address ff02::5/64"), "{error}");
        let error = attach(&ns, &AttachSpec { mtu: 70_000, ..spec(1, &[]) }).await.unwrap_err();
        assert!(error.to_string().starts_with("cannot add the veth pair"), "{error}");
        assert_eq!(netlink.list_links("").await.unwrap(), ["lo", "weft"]);
        assert_eq!(inspect(&ns, "ethwe").await.unwrap(), []);
    });
}

#[test]
#[ignore = "needs root"]
fn a_failed_second_attach_keeps_the_existing_interface() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        attach(&ns, &spec(1, &["ff02::5/64"])).await.unwrap_err();
        assert_eq!(inspect(&ns, "ethwe").await.unwrap()[0].addresses, [cidr("10.32.0.1/12")]);
    });
}

#[test]
#[ignore = "needs root"]
fn attach_and_detach_leave_foreign_interfaces_alone() {
    testing::in_namespace(async |netlink, host| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        netlink.add_bridge("weftpl1").await.unwrap();
        let error = attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap_err();
        assert!(matches!(error, AttachError::HostNameTaken(_)), "{error}");
        for foreign in ["bridge", "veth"] {
            let created = with_netlink(&ns, async move |_, inside| match foreign {
                "bridge" => inside.add_bridge("ethwe").await,
                _ => inside.add_veth("ethwe", "other").await,
            });
            created.await.unwrap().unwrap();
            let error = attach(&ns, &spec(2, &["10.32.0.1/12"])).await.unwrap_err();
            assert!(matches!(error, AttachError::Foreign { .. }), "{error}");
            // As a caller does to undo a failed attach.
            assert_eq!(detach(&ns, "ethwe", None).await.unwrap(), []);
            assert_eq!(inspect(&ns, "ethwe").await.unwrap().len(), 1);
            with_netlink(&ns, async |_, inside| inside.del_link("ethwe").await).await.unwrap().unwrap();
        }
        let error = attach(&host, &spec(2, &["10.32.0.1/12"])).await.unwrap_err();
        assert!(matches!(error, AttachError::HostNetwork), "{error}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_container_whose_bridge_went_away_is_plugged_in_again() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let first = attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        netlink.del_link("weft").await.unwrap();
        create_bridge(&netlink).await;
        assert_eq!(
            attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap(),
            Attached { has_new_settings: false, ..first }
        );
        let port = netlink.link("weftpl1").await.unwrap();
        assert_eq!(master_of(&port), Some(netlink.link_index("weft").await.unwrap()));
    });
}

#[test]
#[ignore = "needs root"]
fn a_reused_address_is_announced_to_neighbours() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let watcher = NetNs::create().unwrap();
        attach(&watcher, &spec(1, &["10.32.0.1/12", "fd00::1/64"])).await.unwrap();
        let mut buf = [0; 64];
        for number in 2..5 {
            // Each container has the addresses of the previous one, and a new MAC.
            let ns = NetNs::create().unwrap();
            attach(&ns, &spec(number, &["10.32.0.2/12", "fd00::2/64"])).await.unwrap();
            for (from, to) in [("10.32.0.1:0", "10.32.0.2:7000"), ("[fd00::1]:0", "[fd00::2]:7000")] {
                let client = udp_in(&watcher, from);
                let server = udp_in(&ns, to);
                server.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
                // The kernel activates a link and its IPv6 addresses a moment after they are set. Without an
                // announcement, a neighbour would keep the old MAC for at least 8 s.
                let has_arrived = (0..50).any(|_| {
                    client.send_to(b"you", to).unwrap();
                    server.recv(&mut buf).is_ok()
                });
                assert!(has_arrived, "container {number} is not reached at {to}");
            }
            detach(&ns, "ethwe", None).await.unwrap();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn disabled_ipv6_is_enabled_only_on_the_interface_that_needs_it() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let is_off = |link: &'static str| {
            let path = format!("/proc/sys/net/ipv6/conf/{link}/disable_ipv6");
            run_in(&ns, move || fs::read_to_string(path).unwrap()).unwrap()
        };
        run_in(&ns, || {
            for link in ["all", "default"] {
                let path = format!("/proc/sys/net/ipv6/conf/{link}/disable_ipv6");
                fs::write(path, "1").unwrap();
            }
        })
        .unwrap();
        attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        assert_eq!(is_off("ethwe").trim(), "1");
        attach(&ns, &spec(1, &["fd00::1/64"])).await.unwrap();
        let views = inspect(&ns, "ethwe").await.unwrap();
        let expected = [cidr("10.32.0.1/12"), cidr("fd00::1/64")];
        assert_eq!(views[0].addresses, expected);
        assert_eq!((is_off("ethwe").trim(), is_off("lo").trim()), ("0", "1"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_cancelled_attach_is_undone_by_detach() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        for micros in (0..8000).step_by(200) {
            let ns = NetNs::create().unwrap();
            let wanted = spec(1, &["10.32.0.1/12", "10.32.0.2/12"]);
            let attaching = attach(&ns, &wanted);
            let _ = tokio::time::timeout(Duration::from_micros(micros), attaching).await;
            detach(&ns, "ethwe", Some(&wanted.addresses)).await.unwrap();
            assert_eq!(netlink.list_links("weftpl").await.unwrap(), Vec::<String>::new(), "{micros}");
        }
    });
}

/// The kernel hands TCP super-frames to a TAP whole and without checksums, and accepts them in the same form.
#[test]
#[ignore = "needs root"]
fn tcp_super_frames_pass_between_taps_unsegmented() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let far = NetNs::create().unwrap();
        // Two bridges with a TAP each stand for two hosts, and one thread in each direction for the routers.
        let near_tap = Tap::attach("weft-tap").unwrap();
        let far_tap = run_in(&far, || Tap::attach("weft-tap")).unwrap().unwrap();
        enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
        let first_ns = NetNs::create().unwrap();
        let second_ns = NetNs::create().unwrap();
        attach(&first_ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        let second_ns_clone = second_ns.try_clone().unwrap();
        run_in(&far, || {
            testing::runtime().block_on(async {
                let netlink = Netlink::new().unwrap();
                create_bridge(&netlink).await;
                enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
                attach(&second_ns_clone, &spec(2, &["10.32.0.2/12"])).await.unwrap();
            });
        })
        .unwrap();
        wait_until_forwarding(&netlink, "weft-tap").await;
        let listener = run_in(&second_ns, || TcpListener::bind("10.32.0.2:7000")).unwrap().unwrap();
        let done = AtomicBool::new(false);
        let frames = thread::scope(|scope| {
            let forth = scope.spawn(|| forward_frames(&near_tap, &far_tap, &done));
            let back = scope.spawn(|| forward_frames(&far_tap, &near_tap, &done));
            let received = scope.spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                stream.set_read_timeout(READ_TIMEOUT).unwrap();
                let mut bytes = Vec::new();
                stream.read_to_end(&mut bytes).unwrap();
                bytes
            });
            let sent: Vec<u8> = (0..2_000_000_u32).map(|n| (n * 7 / 3) as u8).collect();
            let mut stream = run_in(&first_ns, || TcpStream::connect("10.32.0.2:7000")).unwrap().unwrap();
            stream.write_all(&sent).unwrap();
            drop(stream);
            assert!(received.join().unwrap() == sent);
            done.store(true, Ordering::Relaxed);
            back.join().unwrap();
            forth.join().unwrap()
        });
        assert!(frames < 2_000_000 / 1376, "{frames}");
    });
}

/// Forwards frames unchanged from one TAP to another until `done` is set. Returns the number of IPv4 frames.
fn forward_frames(from: &Tap, to: &Tap, done: &AtomicBool) -> usize {
    let mut frames = 0;
    let mut buf = vec![0; 70_000];
    while !done.load(Ordering::Relaxed) {
        let Some(len) = from.queue().recv_now(&mut buf).unwrap() else {
            thread::yield_now();
            continue;
        };
        let (header, frame) = buf[..len].split_first_chunk().unwrap();
        if frame[12..14] == [8, 0] {
            frames += 1;
        }
        to.send(header, frame).unwrap();
    }
    frames
}

#[test]
#[ignore = "needs root"]
fn the_hosts_end_gets_no_ipv6_address() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        attach(&ns, &spec(1, &["10.32.0.1/12"])).await.unwrap();
        // With an IPv6 address on the port, the host itself would send frames into the network.
        let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap();
        assert!(!addresses.contains("weft"), "{addresses}");
    });
}

#[test]
#[ignore = "needs root"]
fn attach_sets_extra_routes_the_alias_and_hairpin_mode() {
    testing::in_namespace(async |netlink, _| {
        create_bridge(&netlink).await;
        let ns = NetNs::create().unwrap();
        let by_neighbour = cidr("198.18.0.0/24");
        let wanted = AttachSpec {
            routes: vec![(by_neighbour, Ipv4Addr::new(10, 32, 0, 9).into())],
            hairpin: true,
            ..spec(1, &["10.32.0.1/12"])
        };
        attach(&ns, &wanted).await.unwrap();
        assert!(routes(&ns).await.contains(&by_neighbour));
        let port = netlink.link("weftpl1").await.unwrap();
        assert_eq!(alias_of(&port), Some("c1"));
        assert!(info_of(&port).iter().any(|info| {
            let LinkInfo::PortData(InfoPortData::BridgePort(options)) = info else {
                return false;
            };
            options.contains(&InfoBridgePort::HairpinMode(true))
        }));
        // An attach with an unreachable next hop leaves nothing behind.
        let second_ns = NetNs::create().unwrap();
        let nowhere = AttachSpec {
            routes: vec![(by_neighbour, Ipv4Addr::new(192, 0, 2, 1).into())],
            ..spec(2, &["10.32.0.2/12"])
        };
        assert!(attach(&second_ns, &nowhere).await.is_err());
        assert!(!netlink.exists("weftpl2").await.unwrap());
    });
}
