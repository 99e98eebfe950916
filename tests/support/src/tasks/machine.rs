//! Tasks: a machine on the network that bypasses the kernel's network stack. Frames leave a container and come back
//! exactly as they are, with tags and as super-frames, through a TAP device that is bridged to the container's
//! interface. (A packet socket would strip the outer tag from a frame.)
//!
//! One machine echoes what another sends to it, and the sender compares. The frames are seeded random ones of every
//! kind in turn. A super-frame may come back whole or segmented, so both sides are segmented before the comparison. A
//! changed, duplicated or reordered frame is an error, and so is a lost one unless the test itself cuts the path.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_linux::Netlink;
use weft_linux::sockets::tap::{HEADER_LEN, Tap};
use weft_router::frames::lanes::Flow;
use weft_router::frames::offload::{Segmenter, VnetHeader};

use super::frames::{self, TestFrame};
use super::{block_on, report, stop_flag};

/// The name of the TAP device that the task creates in the container.
const DEVICE: &str = "machine";
/// The name of the bridge between that TAP device and the container's interface.
const BRIDGE: &str = "between";
/// The number of frames and super-frames that are in flight together.
const BATCH: usize = 12;
/// The time that a frame may take to come back.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// The time without frames after which no duplicate is expected any more.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// Sends each frame of the calling machine back, until standard input ends.
pub(super) fn echo() {
    let machine = Machine::attach();
    let stop = stop_flag();
    report("ready");
    while !stop.load(Ordering::Relaxed) {
        match machine.next(Duration::from_millis(50)) {
            Some((header, mut frame)) if frame[..12] == addresses(ECHO, CALLER) => {
                frame[..12].copy_from_slice(&addresses(CALLER, ECHO));
                machine.tap.send(&header, &frame).unwrap();
            }
            Some(_) | None => {}
        }
    }
}

/// Sends `count` frames and super-frames that fit `mtu` to the echoing machine, and reports how many frames came back
/// unchanged. If `lossy`, some may be missing.
pub(super) fn call(count: &str, mtu: &str, lossy: bool) {
    let count: usize = count.parse().unwrap();
    let mtu: usize = mtu.parse().unwrap();
    let machine = Machine::attach();
    report("ready");
    machine.wait_for_echo();

    let mut rng = ChaCha20Rng::seed_from_u64(count as u64);
    let mut frames = 0;
    let mut lost = 0;
    let mut remaining = count;
    while remaining > 0 {
        let batch = remaining.min(BATCH);
        let sent: Vec<TestFrame> = (0..batch).map(|nth| frames::random(remaining - nth, mtu, &mut rng)).collect();
        remaining -= batch;
        let mut expected: VecDeque<_> =
            sent.iter().flat_map(|sent| segments(sent.header.emit(), &sent.frame)).collect();
        frames += expected.len();
        for sent in &sent {
            let mut frame = sent.frame.clone();
            frame[..12].copy_from_slice(&addresses(ECHO, CALLER));
            machine.tap.send(&sent.header.emit(), &frame).unwrap();
        }
        lost += machine.compare_echoes(&mut expected, lossy);
    }

    let late = machine.next_echo(QUIET_PERIOD).map(|frame| frame.len());
    assert_eq!(late, None, "a frame came a second time");
    assert!(lossy || lost == 0, "{lost} frames lost");
    report(&format!("{} of {frames} frames came back", frames - lost));
}

/// A TAP on a bridge with the container's interface.
struct Machine {
    tap: Arc<Tap>,
    frames: Receiver<([u8; HEADER_LEN], Vec<u8>)>,
}

impl Machine {
    fn attach() -> Self {
        let tap = Arc::new(Tap::attach(DEVICE).unwrap());
        block_on(async {
            let netlink = Netlink::new().unwrap();
            netlink.add_bridge(BRIDGE).await.unwrap();
            for link in [BRIDGE, DEVICE] {
                netlink.disable_ipv6_address_generation(link).await.unwrap();
            }
            for link in ["ethwe", DEVICE] {
                netlink.set_master(link, BRIDGE).await.unwrap();
            }
            for link in [BRIDGE, DEVICE] {
                netlink.set_up(link).await.unwrap();
            }
        });
        let (sender, frames) = mpsc::sync_channel(1024);
        let reader = Arc::clone(&tap);
        thread::spawn(move || read(&reader, &sender));
        Self { tap, frames }
    }

    /// Waits for the next frame or super-frame from the network.
    fn next(&self, within: Duration) -> Option<([u8; HEADER_LEN], Vec<u8>)> {
        match self.frames.recv_timeout(within) {
            Ok(frame) => Some(frame),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => panic!("the device is gone"),
        }
    }

    /// Waits for the next echoed frame or super-frame, and returns its segments.
    fn next_echo(&self, within: Duration) -> Option<Vec<Vec<u8>>> {
        let started = Instant::now();
        while started.elapsed() < within {
            let (header, frame) = self.next(within.saturating_sub(started.elapsed()))?;
            if frame[..12] == addresses(CALLER, ECHO) {
                return Some(segments(header, &frame));
            }
        }
        None
    }

    /// Sends frames until one is echoed, since new bridges take a moment to forward.
    fn wait_for_echo(&self) {
        let started = Instant::now();
        let mut frame = addresses(ECHO, CALLER).to_vec();
        frame.extend([0x88, 0xb5]);
        frame.resize(60, 0);
        loop {
            self.tap.send(&[0; HEADER_LEN], &frame).unwrap();
            if self.next_echo(QUIET_PERIOD).is_some() {
                break;
            }
            assert!(started.elapsed() < FRAME_TIMEOUT, "nobody sends anything back");
        }
        // Late echoes of the earlier attempts are discarded.
        while self.next_echo(QUIET_PERIOD).is_some() {}
    }

    /// Compares the echoed frames with the expected ones, and returns how many are missing.
    fn compare_echoes(&self, expected: &mut VecDeque<Vec<u8>>, lossy: bool) -> usize {
        let mut lost = 0;
        let timeout = if lossy { QUIET_PERIOD } else { FRAME_TIMEOUT };
        while !expected.is_empty() {
            let Some(frames) = self.next_echo(timeout) else {
                assert!(lossy, "{} frames did not come back", expected.len());
                return lost + expected.len();
            };
            for received in frames {
                let Some(position) = expected.iter().position(|frame| is_same_frame(frame, &received)) else {
                    panic!("a frame was changed or duplicated: {received:02x?}");
                };
                // Only frames of other flows, on other lanes, may still be on their way.
                let mut later = expected.split_off(position);
                later.pop_front();
                expected.retain(|frame| Flow::of(frame).lane != Flow::of(&received).lane);
                let overtaken = position - expected.len();
                assert!(overtaken == 0 || lossy, "frames were lost or reordered");
                lost += overtaken;
                expected.append(&mut later);
            }
        }
        lost
    }
}

fn read(tap: &Tap, frames: &mpsc::SyncSender<([u8; HEADER_LEN], Vec<u8>)>) -> io::Result<()> {
    let mut buffer = vec![0; HEADER_LEN + (1 << 16)];
    loop {
        let len = tap.queue().recv(&mut buffer)?;
        let read = buffer[..len].split_first_chunk();
        if read.is_some_and(|(header, frame)| frames.send((*header, frame.to_vec())).is_err()) {
            return Ok(());
        }
    }
}

/// Splits a super-frame into its frames. An ordinary frame is returned as it is.
fn segments(header: [u8; HEADER_LEN], frame: &[u8]) -> Vec<Vec<u8>> {
    let mut segmenter = Segmenter::new(VnetHeader::parse(&header), frame).unwrap();
    let mut frames = Vec::new();
    while let Some(len) = segmenter.next_len() {
        let mut frame = vec![0; len];
        segmenter.write_next(&mut frame);
        frames.push(frame);
    }
    frames
}

/// Returns whether two frames are equal apart from their MAC addresses.
fn is_same_frame(frame_a: &[u8], frame_b: &[u8]) -> bool {
    frame_a[12..] == frame_b[12..]
}

type Mac = [u8; 6];
const CALLER: Mac = [2, 0, 0, 0, 0xca, 1];
const ECHO: Mac = [2, 0, 0, 0, 0xca, 2];

fn addresses(to: Mac, from: Mac) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..6].copy_from_slice(&to);
    bytes[6..].copy_from_slice(&from);
    bytes
}
