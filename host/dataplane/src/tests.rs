//! Tests of the data-plane threads with real TAPs, each in a network namespace of its own.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use weft_linux::Netlink;
use weft_linux::net::netns::{NetNs, run_in};
use weft_linux::sockets::tap::{HEADER_LEN, Tap};
use weft_linux::switch::bridge::{BridgeConfig, enslave_tap, ensure_bridge};
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::super_frame_header;
use weft_wire::{MacAddr, Network, PeerName};

use super::{DataPlane, Forwarding, SequenceNumbers, Taps, UdpSockets};

const FRAMES: u64 = 500;

fn sockets(socket: UdpSocket) -> UdpSockets {
    UdpSockets { lanes: vec![socket.try_clone().unwrap()], receiving: vec![socket] }
}

/// Uses the fallback for kernels that cannot read a blocking TAP without waiting. The threads must not pause after each
/// frame there.
#[test]
#[ignore = "needs root"]
fn frames_are_captured_without_delay_on_older_kernels() {
    in_namespace(async |netlink| {
        let taps = ["weft-tap", "blue-tap"].map(|name| Tap::attach(name).unwrap());
        let [tap, blue] = taps.map(|tap| tap.with_polled_reads().unwrap());
        let senders = ["one", "two"].map(|name| Tap::attach(name).unwrap());
        bridge(&netlink, "weft", ["weft-tap", "one"]).await;
        bridge(&netlink, "blue", ["blue-tap", "two"]).await;
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let mut forwarding = Forwarding::empty(us, Ipv4Addr::LOCALHOST);
        let number = Network::from_bytes([0, 0, 7]);
        forwarding.taps = Taps::from([(number, blue.into())]).into();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (data, _reports) = DataPlane::new(tap.into(), sockets(socket), forwarding).unwrap();
        data.start(SequenceNumbers::default());

        for sender in senders {
            let before = frames_captured(&data);
            let deadline = Instant::now() + Duration::from_secs(10);
            let mut frame = vec![0xff; 60];
            frame[6..14].copy_from_slice(&[2, 0, 0, 0, 0, 5, 0x88, 0xb5]);
            while frames_captured(&data) < before + FRAMES {
                assert!(Instant::now() < deadline, "{} of {FRAMES}", frames_captured(&data) - before);
                sender.send(&[0; HEADER_LEN], &frame).unwrap();
                // Send the frames one by one, since a burst would hide a pause after each read.
                thread::sleep(Duration::from_micros(100));
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn two_flows_that_fill_the_queue_lose_one_super_frame() {
    const SUPER_FRAMES: u64 = 200;
    const SEGMENTS: u64 = 60;
    in_namespace(async |netlink| {
        let [tap, sender] = ["weft-tap", "sender"].map(|name| Tap::attach(name).unwrap());
        bridge(&netlink, "weft", ["weft-tap", "sender"]).await;
        // TCP over IPv6, with a thousand bytes in each segment.
        let mut frame = vec![2, 0, 0, 0, 0, 8, 2, 0, 0, 0, 0, 5, 0x86, 0xdd, 0x60, 0, 0, 0];
        frame.extend((20 + 1000 * SEGMENTS as u16).to_be_bytes());
        frame.extend([6, 64].iter().chain(&[0xfd; 32]));
        frame.extend([0, 0, 0, 80, 0, 0, 0, 0, 0, 0, 0, 1, 0x50, 0x10, 1, 0]);
        frame.resize(14 + 40 + 20 + 1000 * SEGMENTS as usize, 0);
        let header = super_frame_header(&frame, 1000).unwrap().emit();
        // 12 MB wait before the loops start.
        for number in 0..SUPER_FRAMES {
            frame[14 + 40 + 1] = (number % 2) as u8;
            sender.send(&header, &frame).unwrap();
        }
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let forwarding = Forwarding::empty(us, Ipv4Addr::LOCALHOST);
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let (data, _reports) = DataPlane::new(tap.into(), sockets(socket), forwarding).unwrap();
        data.start(SequenceNumbers::default());

        let deadline = Instant::now() + Duration::from_secs(30);
        while frames_captured(&data) < (SUPER_FRAMES - 1) * SEGMENTS {
            assert!(Instant::now() < deadline, "{} captured", frames_captured(&data));
            thread::sleep(Duration::from_millis(1));
        }
        let drops: Vec<_> = data.counters().drops().collect();
        assert!(drops.contains(&(DropReason::Congestion, SEGMENTS)), "{drops:?}");
    });
}

fn frames_captured(data: &DataPlane) -> u64 {
    data.counters().total(|counters| &counters.frames_captured)
}

/// Creates a bridge with the router's TAP and one to send from.
async fn bridge(netlink: &Netlink, name: &str, [tap, sender]: [&str; 2]) {
    let config = BridgeConfig { name: name.to_owned(), mac: MacAddr::from_bytes([2, 0, 0, 0, 0, 9]), mtu: 1376 };
    ensure_bridge(netlink, &config).await.unwrap();
    enslave_tap(netlink, tap, name).await.unwrap();
    netlink.set_master(sender, name).await.unwrap();
    netlink.set_up(sender).await.unwrap();
}

/// The environment variable that is set when the test binary runs itself as the child process whose thread panics.
const CHILD_PROCESS_VARIABLE: &str = "WEFT_TEST_LOOP";

#[test]
fn a_panic_in_a_data_plane_thread_exits_the_process() {
    if std::env::var_os(CHILD_PROCESS_VARIABLE).is_some() {
        let mut threads = super::Threads::default();
        threads.spawn("weft-frames", || panic!("on purpose")).unwrap();
        threads.start();
        thread::sleep(Duration::from_secs(60));
        return;
    }
    let program = std::env::current_exe().unwrap();
    let name = "tests::a_panic_in_a_data_plane_thread_exits_the_process";
    let output = Command::new(program).args(["--exact", name]).env(CHILD_PROCESS_VARIABLE, "1").output().unwrap();
    assert_eq!(output.status.code(), Some(super::threads::THREAD_FAILURE_EXIT_CODE));
}

fn in_namespace(test: impl AsyncFnOnce(Netlink) + Send) {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    run_in(&NetNs::create().unwrap(), || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { test(Netlink::new().unwrap()).await });
    })
    .unwrap();
}
