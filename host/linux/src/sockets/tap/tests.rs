//! Tests of attaching to real TAP devices and passing frames through them.

use std::iter;
use std::net::UdpSocket;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use nix::unistd::{Pid, gettid};
use weft_api::Cidr;

use super::device::IFF_BACKPRESSURE;
use super::*;
use crate::Netlink;
use crate::testing;

/// Retries until a released device is free. A process that another test is starting holds a copy of our
/// descriptor until it executes its program, so that takes a moment.
fn retry_while_busy<T>(attach: impl Fn() -> Result<T, TapError>) -> T {
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        match attach() {
            Err(error) if deadline < Instant::now() => panic!("{error}"),
            Err(_) => thread::sleep(Duration::from_millis(1)),
            Ok(attached) => return attached,
        }
    }
}

fn attach_when_free(queues: usize) -> Tap {
    retry_while_busy(|| Tap::with_queues("weft-tap", queues.try_into().unwrap()))
}

fn frame(tail: &[u8]) -> Vec<u8> {
    let mut frame = vec![0xff; 6];
    frame.extend([2, 0, 0, 0, 0, 1, 0x88, 0xb5]);
    frame.extend(tail);
    frame.resize(60, 0);
    frame
}

#[test]
#[ignore = "needs root"]
fn attaching_to_a_device_in_use_fails_as_busy() {
    for (first, second) in [(1, 1), (1, 3), (3, 1), (3, 3)] {
        testing::in_namespace(async move |netlink, _| {
            let tap = attach_when_free(first);
            let error = Tap::with_queues("weft-tap", second.try_into().unwrap()).unwrap_err();
            assert!(matches!(error, TapError::Busy(_)), "{error}");
            assert!(error.to_string().contains("--tap"), "{error}");
            drop(tap);
            assert!(netlink.exists("weft-tap").await.unwrap());
        });
    }
}

#[test]
#[ignore = "needs root"]
fn the_device_outlives_the_router_and_is_attached_to_again() {
    testing::in_namespace(async |netlink, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        let index = netlink.link_index("weft-tap").await.unwrap();
        drop(tap);
        assert!(netlink.exists("weft-tap").await.unwrap());
        let _tap = attach_when_free(1);
        assert_eq!(netlink.link_index("weft-tap").await.unwrap(), index);
    });
}

#[test]
#[ignore = "needs root"]
fn a_tun_or_tap_device_of_the_wrong_kind_is_recreated() {
    for (queues, wanted_kind) in [(1, SINGLE_QUEUE), (3, MULTI_QUEUE)] {
        for kind in KINDS {
            testing::in_namespace(async move |netlink, _| {
                leave_behind(kind);
                let index = netlink.link_index("weft-tap").await.unwrap();
                let _tap = attach_when_free(queues);
                let is_kept = netlink.link_index("weft-tap").await.unwrap() == index;
                assert_eq!(is_kept, kind == wanted_kind, "{kind:#x} for {queues} queues");
            });
        }
    }
}

#[test]
#[ignore = "needs root"]
fn attaching_enables_offload_headers_on_an_existing_device() {
    for (queues, wanted_kind) in [(1, SINGLE_QUEUE), (3, MULTI_QUEUE)] {
        testing::in_namespace(async move |_, _| {
            leave_behind(wanted_kind & !nix::libc::IFF_VNET_HDR);
            let tap = attach_when_free(queues);
            assert_eq!(device::flags(&tap.queue().file).unwrap() & wanted_kind, wanted_kind);
        });
    }
}

/// Creates a device that nobody is attached to.
fn leave_behind(kind: i32) {
    device::set_persistent(&device::open("weft-tap", kind).unwrap(), true).unwrap();
}

#[test]
#[ignore = "needs root"]
fn a_bridge_with_the_taps_name_is_refused_and_kept() {
    testing::in_namespace(async |netlink, _| {
        netlink.add_bridge("weft-tap").await.unwrap();
        let error = Tap::attach("weft-tap").unwrap_err();
        assert!(matches!(error, TapError::NotATap(_)), "{error}");
        assert!(netlink.exists("weft-tap").await.unwrap());
    });
}

/// Makes these links ports of the bridge `lan`, and waits until it forwards their frames.
async fn connect_to_lan(netlink: &Netlink, links: &[&str]) {
    for link in links {
        netlink.disable_ipv6_address_generation(link).await.unwrap();
        netlink.set_master(link, "lan").await.unwrap();
        netlink.set_up(link).await.unwrap();
        crate::net::links::wait_until_forwarding(netlink, link).await;
    }
}

async fn add_lan_bridge(netlink: &Netlink) {
    netlink.add_bridge("lan").await.unwrap();
    netlink.disable_ipv6_address_generation("lan").await.unwrap();
    netlink.set_up("lan").await.unwrap();
}

#[test]
#[ignore = "needs root"]
fn frames_pass_in_both_directions_with_blocking_and_polled_reads() {
    for is_polled in [false, true] {
        testing::in_namespace(async |netlink, _| {
            let [one, other] = ["one", "other"].map(|name| {
                let tap = Tap::attach(name).unwrap();
                if is_polled { tap.with_polled_reads().unwrap() } else { tap }
            });
            add_lan_bridge(&netlink).await;
            connect_to_lan(&netlink, &["one", "other"]).await;
            let mut buf = [0; 128];
            for (from, to) in [(&one, &other), (&other, &one)] {
                assert_eq!(to.queue().recv_now(&mut buf).unwrap(), None);
                let sent = frame(b"hello");
                let len = thread::scope(|scope| {
                    // The reader gets the frame whether or not it is already waiting.
                    let waiting = scope.spawn(|| to.queue().recv(&mut buf).unwrap());
                    from.send(&[0; HEADER_LEN], &sent).unwrap();
                    waiting.join().unwrap()
                });
                assert_eq!(&buf[HEADER_LEN..len], sent);
                assert_eq!(to.queue().recv_now(&mut buf).unwrap(), None);
            }
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_queue_blocks_the_sender_if_the_kernel_has_backpressure() {
    const MORE_THAN_FIT: usize = 3000;
    testing::in_namespace(async |netlink, _| {
        let probe = device::open("probe", SINGLE_QUEUE | IFF_BACKPRESSURE).unwrap();
        let has_backpressure = device::flags(&probe).unwrap() & IFF_BACKPRESSURE != 0;
        let tap = Tap::attach("tap").unwrap();
        netlink.disable_ipv6_address_generation("tap").await.unwrap();
        netlink.set_up("tap").await.unwrap();
        let own = [10, 0, 0, 1].into();
        netlink.add_address("tap", Cidr::of(own, 24)).await.unwrap();
        let socket = UdpSocket::bind((own, 0)).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket2::SockRef::from(&socket).set_send_buffer_size(50_000).unwrap();

        let sends = iter::repeat_with(|| socket.send_to(b"hello", "10.0.0.255:9"));
        let sent = sends.take(MORE_THAN_FIT).map_while(Result::ok).count();
        assert_eq!(sent < MORE_THAN_FIT, has_backpressure, "{sent} were sent");
        if has_backpressure {
            let deadline = Instant::now() + Duration::from_secs(5);
            let mut received = 0;
            while received < sent && Instant::now() < deadline {
                if tap.queue().recv_now(&mut [0; 128]).unwrap().is_some() {
                    received += 1;
                }
            }
            assert_eq!(received, sent);
        }
    });
}

/// Builds a frame with a UDP datagram from a client to a name server, or with the reply to it.
fn datagram(client: u8, is_reply: bool) -> Vec<u8> {
    let (from, to) = if is_reply { (2, client) } else { (client, 2) };
    let (source, destination) = if is_reply { (53, 99) } else { (99, 53) };
    let ethernet = [2, 0, 0, 0, 0, to, 2, 0, 0, 0, 0, from, 8, 0];
    let mut ip = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, from, 10, 0, 0, to];
    // A bridge that filters looks at the checksum.
    ip[10..12].copy_from_slice(&(0x66d0 - u16::from(client)).to_be_bytes());
    [&ethernet[..], &ip, &[0, source, 0, destination, 0, 8, 0, 0]].concat()
}

/// Sends a datagram from a client through `sender`, and returns the index of the queue of `receiver` that gets it.
fn queue_of_flow(sender: &Tap, receiver: &Tap, client: u8) -> usize {
    sender.send(&[0; HEADER_LEN], &datagram(client, false)).unwrap();
    let deadline = Instant::now() + Duration::from_secs(5);
    loop {
        let position = receiver.queues().iter().position(|queue| queue.recv_now(&mut [0; 128]).unwrap().is_some());
        assert!(Instant::now() < deadline, "no queue received the datagram in time");
        if let Some(position) = position {
            return position;
        }
    }
}

#[test]
#[ignore = "needs root"]
fn flows_are_spread_over_the_queues_and_stay_there_when_they_are_answered() {
    testing::in_namespace(async |netlink, _| {
        let tap = attach_when_free(3);
        let other = Tap::attach("other").unwrap();
        add_lan_bridge(&netlink).await;
        for _ in ["as attached first", "as attached again"] {
            connect_to_lan(&netlink, &["weft-tap", "other"]).await;
            let before: Vec<_> = (100..200).map(|client| queue_of_flow(&other, &tap, client)).collect();
            assert!((0..3).all(|queue| before.contains(&queue)), "{before:?}");
            for client in 100..200 {
                tap.send(&[0; HEADER_LEN], &datagram(client, true)).unwrap();
                other.queue().recv(&mut [0; 128]).unwrap();
            }
            assert_eq!((100..200).map(|client| queue_of_flow(&other, &tap, client)).collect::<Vec<_>>(), before);
            netlink.del_link("weft-tap").await.unwrap();
            retry_while_busy(|| tap.attach_again());
        }
    });
}

/// Returns the kernel's count of this thread's `read` calls. Reading the count adds a constant number of calls.
fn read_calls() -> u32 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let mut reads = counts.lines().filter_map(|line| line.strip_prefix("syscr: "));
    reads.next().unwrap().parse().unwrap()
}

/// Returns whether a thread of this process is sleeping in a system call.
fn is_asleep(thread: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.starts_with('S')
}

#[test]
#[ignore = "needs root"]
fn a_polled_queue_waits_for_a_frame_and_then_reads_once() {
    testing::in_namespace(async |netlink, _| {
        let [one, other] = ["one", "other"].map(|name| Tap::attach(name).unwrap().with_polled_reads().unwrap());
        add_lan_bridge(&netlink).await;
        connect_to_lan(&netlink, &["one", "other"]).await;
        let (id_sender, id_receiver) = mpsc::channel();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                let first = read_calls();
                let second = read_calls();
                id_sender.send(gettid()).unwrap();
                other.queue().recv(&mut [0; 128]).unwrap();
                read_calls() - second - (second - first)
            });
            let reader = id_receiver.recv().unwrap();
            while !is_asleep(reader) {
                thread::yield_now();
            }
            one.send(&[0; HEADER_LEN], &frame(b"hello")).unwrap();
            assert_eq!(waiting.join().unwrap(), 1);
        });
    });
}

#[test]
#[ignore = "needs root"]
fn reattaching_recreates_a_deleted_device_behind_the_same_handle() {
    for is_polled in [false, true] {
        testing::in_namespace(async |netlink, _| {
            let tap = Tap::attach("weft-tap").unwrap();
            let tap = if is_polled { tap.with_polled_reads().unwrap() } else { tap };
            let other = Tap::attach("other").unwrap();
            add_lan_bridge(&netlink).await;
            connect_to_lan(&netlink, &["weft-tap", "other"]).await;
            netlink.del_link("weft-tap").await.unwrap();
            let mut buf = [0; 128];
            let error = tap.queue().recv_now(&mut buf).unwrap_err();
            assert!(is_gone(&error), "{error}");
            let error = tap.queue().recv(&mut buf).unwrap_err();
            assert!(is_gone(&error), "{error}");

            tap.attach_again().unwrap();
            connect_to_lan(&netlink, &["weft-tap"]).await;
            assert_eq!(tap.queue().recv_now(&mut buf).unwrap(), None);
            for (from, to) in [(&tap, &other), (&other, &tap)] {
                from.send(&[0; HEADER_LEN], &frame(b"again")).unwrap();
                let len = to.queue().recv(&mut buf).unwrap();
                assert_eq!(&buf[HEADER_LEN..len], frame(b"again"));
            }
            // The new device is persistent too.
            drop(tap);
            assert!(netlink.exists("weft-tap").await.unwrap());
        });
    }
}

#[test]
#[ignore = "needs root"]
fn the_error_for_a_missing_driver_suggests_modprobe() {
    testing::in_namespace(async |_, _| {
        // Hide the driver's device file from this thread only.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        crate::system::mounts::stop_mount_propagation().unwrap();
        crate::system::mounts::mount_tmpfs(std::path::Path::new("/dev/net")).unwrap();
        let error = Tap::attach("weft-tap").unwrap_err();
        assert!(matches!(error, TapError::NoDriver(_)), "{error}");
        assert!(error.to_string().contains("modprobe tun"), "{error}");
    });
}

#[test]
#[ignore = "needs root"]
fn sending_into_a_device_that_is_down_is_refused() {
    testing::in_namespace(async |_, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        assert!(tap.send(&[0; HEADER_LEN], &frame(b"hello")).is_err());
    });
}

#[test]
#[ignore = "needs root"]
fn reading_a_deleted_device_fails_instead_of_blocking() {
    testing::in_namespace(async |netlink, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        netlink.del_link("weft-tap").await.unwrap();
        assert!(tap.queue().recv(&mut [0; 128]).is_err());
        assert!(tap.queue().recv_now(&mut [0; 128]).is_err());
    });
}

#[test]
#[ignore = "needs root"]
fn deleting_the_device_wakes_a_blocked_reader() {
    testing::in_namespace(async |netlink, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        netlink.set_up("weft-tap").await.unwrap();
        let reader = thread::spawn(move || {
            // Skip the frames that the kernel itself sends before the device is deleted.
            while tap.queue().recv(&mut [0; 2048]).is_ok() {}
        });
        netlink.del_link("weft-tap").await.unwrap();
        reader.join().unwrap();
    });
}
