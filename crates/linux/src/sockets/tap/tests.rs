//! Frames through real TAP devices.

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

/// Waits until a device that was let go is free. A process that another test is starting holds a copy of our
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

fn attach_again(queues: usize) -> Tap {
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
fn a_device_in_use_is_another_routers() {
    for (first, second) in [(1, 1), (1, 3), (3, 1), (3, 3)] {
        testing::in_namespace(async move |netlink, _| {
            let tap = attach_again(first);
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
        let _tap = attach_again(1);
        assert_eq!(netlink.link_index("weft-tap").await.unwrap(), index);
    });
}

#[test]
#[ignore = "needs root"]
fn a_device_of_another_kind_is_made_anew() {
    for (queues, ours) in [(1, SINGLE_QUEUE), (3, MULTI_QUEUE)] {
        for kind in KINDS {
            testing::in_namespace(async move |netlink, _| {
                leave_behind(kind);
                let index = netlink.link_index("weft-tap").await.unwrap();
                let _tap = attach_again(queues);
                let is_kept = netlink.link_index("weft-tap").await.unwrap() == index;
                assert_eq!(is_kept, kind == ours, "{kind:#x} for {queues} queues");
            });
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_device_left_without_headers_has_them_after_attaching() {
    for (queues, ours) in [(1, SINGLE_QUEUE), (3, MULTI_QUEUE)] {
        testing::in_namespace(async move |_, _| {
            leave_behind(ours & !nix::libc::IFF_VNET_HDR);
            let tap = attach_again(queues);
            assert_eq!(device::flags(&tap.queue().file).unwrap() & ours, ours);
        });
    }
}

/// Creates a device that nobody is attached to.
fn leave_behind(kind: i32) {
    device::set_persistent(&device::open("weft-tap", kind).unwrap(), true).unwrap();
}

#[test]
#[ignore = "needs root"]
fn another_kind_of_link_is_not_touched() {
    testing::in_namespace(async |netlink, _| {
        netlink.add_bridge("weft-tap").await.unwrap();
        let error = Tap::attach("weft-tap").unwrap_err();
        assert!(matches!(error, TapError::NotATap(_)), "{error}");
        assert!(netlink.exists("weft-tap").await.unwrap());
    });
}

/// Makes TAPs the ports of a bridge.
async fn plug_in(netlink: &Netlink, links: &[&str]) {
    for link in links {
        netlink.set_no_own_addresses(link).await.unwrap();
        netlink.set_master(link, "lan").await.unwrap();
        netlink.set_up(link).await.unwrap();
        crate::net::links::wait_until_forwarding(netlink, link).await;
    }
}

async fn lan(netlink: &Netlink) {
    netlink.add_bridge("lan").await.unwrap();
    netlink.set_no_own_addresses("lan").await.unwrap();
    netlink.set_up("lan").await.unwrap();
}

#[test]
#[ignore = "needs root"]
fn frames_pass_both_ways_however_they_are_read() {
    for older in [false, true] {
        testing::in_namespace(async |netlink, _| {
            let [one, other] = ["one", "other"].map(|name| {
                let tap = Tap::attach(name).unwrap();
                if older { tap.older_way().unwrap() } else { tap }
            });
            lan(&netlink).await;
            plug_in(&netlink, &["one", "other"]).await;
            let mut buf = [0; 128];
            for (from, to) in [(&one, &other), (&other, &one)] {
                assert_eq!(to.queue().recv_now(&mut buf).unwrap(), None);
                let sent = frame(b"hello");
                let receiving = thread::scope(|scope| {
                    // Whether it waits already or not, it gets the frame.
                    let waiting = scope.spawn(|| to.queue().recv(&mut buf).unwrap());
                    from.send(&[0; HEADER_LEN], &sent).unwrap();
                    waiting.join().unwrap()
                });
                assert_eq!(&buf[HEADER_LEN..receiving], sent);
                assert_eq!(to.queue().recv_now(&mut buf).unwrap(), None);
            }
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_queue_holds_its_sender_back_if_the_kernel_can() {
    const MORE_THAN_FIT: usize = 3000;
    testing::in_namespace(async |netlink, _| {
        let probe = device::open("probe", SINGLE_QUEUE | IFF_BACKPRESSURE).unwrap();
        let kernel_can = device::flags(&probe).unwrap() & IFF_BACKPRESSURE != 0;
        let tap = Tap::attach("tap").unwrap();
        netlink.set_no_own_addresses("tap").await.unwrap();
        netlink.set_up("tap").await.unwrap();
        let own = [10, 0, 0, 1].into();
        netlink.add_address("tap", Cidr::of(own, 24)).await.unwrap();
        let socket = UdpSocket::bind((own, 0)).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_nonblocking(true).unwrap();
        let small_buffer = socket2::SockRef::from(&socket).set_send_buffer_size(50_000);
        small_buffer.unwrap();
        let sends = iter::repeat_with(|| socket.send_to(b"hello", "10.0.0.255:9"));
        let sent = sends.take(MORE_THAN_FIT).map_while(Result::ok).count();
        assert_eq!(sent < MORE_THAN_FIT, kernel_can, "{sent} were sent");
        if kernel_can {
            let deadline = Instant::now() + Duration::from_secs(5);
            let reads = iter::repeat_with(|| tap.queue().recv_now(&mut [0; 128]).unwrap());
            let reads = reads.take_while(|_| Instant::now() < deadline);
            assert_eq!(reads.flatten().take(sent).count(), sent);
        }
    });
}

/// A UDP datagram between two ports of two addresses, or its answer.
fn datagram(port: u8, is_answer: bool) -> Vec<u8> {
    let (from, to) = if is_answer { (2, 1) } else { (1, 2) };
    let (source, destination) = if is_answer { (53, port) } else { (port, 53) };
    let ethernet = [2, 0, 0, 0, 0, to, 2, 0, 0, 0, 0, from, 8, 0];
    let mut ip = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0, 10, 0, 0, from, 10, 0, 0, to];
    // A bridge that filters looks at the checksum.
    ip[10..12].copy_from_slice(&[0x66, 0xcf]);
    [&ethernet[..], &ip, &[0, source, 0, destination, 0, 8, 0, 0]].concat()
}

#[test]
#[ignore = "needs root"]
fn flows_are_spread_over_the_queues_and_stay_there_when_they_are_answered() {
    testing::in_namespace(async |netlink, _| {
        let (tap, other) = (attach_again(3), Tap::attach("other").unwrap());
        lan(&netlink).await;
        for _ in ["as attached first", "as attached again"] {
            plug_in(&netlink, &["weft-tap", "other"]).await;
            let queue_of = |port| {
                other.send(&[0; HEADER_LEN], &datagram(port, false)).unwrap();
                let has_it = |queue: &Queue| queue.recv_now(&mut [0; 128]).unwrap().is_some();
                let deadline = Instant::now() + Duration::from_secs(5);
                let looks = iter::repeat_with(|| tap.queues().iter().position(has_it));
                let mut looks = looks.take_while(|_| Instant::now() < deadline);
                looks.find_map(|found| found).unwrap()
            };
            let before: Vec<_> = (100..200).map(queue_of).collect();
            assert!((0..3).all(|queue| before.contains(&queue)), "{before:?}");
            for port in 100..200 {
                tap.send(&[0; HEADER_LEN], &datagram(port, true)).unwrap();
                other.queue().recv(&mut [0; 128]).unwrap();
            }
            assert_eq!((100..200).map(queue_of).collect::<Vec<_>>(), before);
            netlink.del_link("weft-tap").await.unwrap();
            retry_while_busy(|| tap.attach_again());
        }
    });
}

/// Calls of `read` that this thread has made, by what the kernel counts. To ask costs some, too, always as many.
fn reads() -> u32 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let mut reads = counts.lines().filter_map(|line| line.strip_prefix("syscr: "));
    reads.next().unwrap().parse().unwrap()
}

/// Whether a thread of ours waits for something.
fn is_asleep(thread: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap();
    stat.rsplit_once(") ").unwrap().1.starts_with('S')
}

#[test]
#[ignore = "needs root"]
fn the_older_way_waits_for_a_frame_and_reads_once() {
    testing::in_namespace(async |netlink, _| {
        let [one, other] = ["one", "other"].map(|name| Tap::attach(name).unwrap().older_way().unwrap());
        lan(&netlink).await;
        plug_in(&netlink, &["one", "other"]).await;
        let (tell, told) = mpsc::channel();
        thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                let (first, second) = (reads(), reads());
                tell.send(gettid()).unwrap();
                other.queue().recv(&mut [0; 128]).unwrap();
                reads() - second - (second - first)
            });
            let reader = told.recv().unwrap();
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
fn a_device_that_was_removed_is_attached_to_again_for_all_who_have_it() {
    for older in [false, true] {
        testing::in_namespace(async |netlink, _| {
            let tap = Tap::attach("weft-tap").unwrap();
            let tap = if older { tap.older_way().unwrap() } else { tap };
            let other = Tap::attach("other").unwrap();
            lan(&netlink).await;
            plug_in(&netlink, &["weft-tap", "other"]).await;
            netlink.del_link("weft-tap").await.unwrap();
            let mut buf = [0; 128];
            let gone = |error: io::Error| assert!(is_gone(&error), "{error}");
            gone(tap.queue().recv_now(&mut buf).unwrap_err());
            gone(tap.queue().recv(&mut buf).unwrap_err());
            tap.attach_again().unwrap();
            plug_in(&netlink, &["weft-tap"]).await;
            assert_eq!(tap.queue().recv_now(&mut buf).unwrap(), None);
            for (from, to) in [(&tap, &other), (&other, &tap)] {
                from.send(&[0; HEADER_LEN], &frame(b"again")).unwrap();
                let len = to.queue().recv(&mut buf).unwrap();
                assert_eq!(&buf[HEADER_LEN..len], frame(b"again"));
            }
            // It stays when nobody is attached, as the first did.
            drop(tap);
            assert!(netlink.exists("weft-tap").await.unwrap());
        });
    }
}

#[test]
#[ignore = "needs root"]
fn without_the_driver_the_remedy_is_told() {
    testing::in_namespace(async |_, _| {
        // Mounts of this thread alone, over a file system whose devices are none.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        crate::system::mounts::cut_off().unwrap();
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
fn a_device_removed_under_us_is_an_error_not_a_wait() {
    testing::in_namespace(async |netlink, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        netlink.del_link("weft-tap").await.unwrap();
        assert!(tap.queue().recv(&mut [0; 128]).is_err());
        assert!(tap.queue().recv_now(&mut [0; 128]).is_err());
    });
}

#[test]
#[ignore = "needs root"]
fn a_device_removed_ends_the_wait_for_it() {
    testing::in_namespace(async |netlink, _| {
        let tap = Tap::attach("weft-tap").unwrap();
        netlink.set_up("weft-tap").await.unwrap();
        let reader = thread::spawn(move || {
            // Frames the kernel sends of its own accord come before the end.
            while tap.queue().recv(&mut [0; 2048]).is_ok() {}
        });
        netlink.del_link("weft-tap").await.unwrap();
        reader.join().unwrap();
    });
}
