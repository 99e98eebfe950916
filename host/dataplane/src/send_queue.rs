//! Active queue management for a sending socket, after CoDel (RFC 8289): its backlog is bounded in time.
//!
//! Datagrams wait in the kernel, which tells only their bytes. The rate at which they drain turns that into a time. A
//! burst may be of any size, but a backlog that stands above [`TARGET_DELAY`] earns heavy flows a signal to slow down,
//! and further ones ever sooner. Flows that do not listen lose what exceeds twice that.
//!
//! Pure: the caller passes the time and the backlog. Invariant: a light flow loses nothing.

use std::time::{Duration, Instant};

/// The backlog that may stand. It is longer than CoDel's, since a flow sends up to 64 KiB at once.
const TARGET_DELAY: Duration = Duration::from_millis(15);
/// The time in which a flow can react to a signal, and over which rates are measured.
const INTERVAL: Duration = Duration::from_millis(100);
/// The backlog that may stand however slowly it drains, so that the host's other programs cannot crowd weft out.
const MIN_TARGET_BYTES: usize = 24 << 10;
/// The time that flows have to shorten the backlog before it is cut off, and after which congestion is forgotten.
const PATIENCE: Duration = Duration::from_secs(1);
/// The most that one frame adds to the backlog.
const MAX_FRAME_BYTES: usize = 64 << 10;
/// The least time between two readings of the backlog, each of which is a system call.
const READING_PAUSE: Duration = Duration::from_millis(2);
/// The least traffic between two readings of the backlog.
const READING_BYTES: usize = 8 << 10;
/// A flow is heavy from this many bytes in an interval: 0.3 Mbit/s.
const HEAVY_BYTES: u16 = 4 << 10;
/// A flow may fill a queue further on from this many bytes in an interval: 2 Mbit/s.
const BULK_BYTES: u16 = 24 << 10;
/// The number of intervals for which a flow stays heavy, since its frames may still be queued.
const HEAVY_INTERVALS: u8 = 10;
/// The number of intervals in which a flow must have been light before it overtakes. A change of lane can reorder a
/// flow, and every transfer begins lightly.
const LIGHT_INTERVALS: u8 = 8;

/// What happens to a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// The frame is of a light flow, and should take a lane without bulk traffic if it can.
    Overtake,
    /// The frame's flow is told to slow down, by a mark or by the loss of one segment.
    Signal,
    Drop,
}

/// The backlog of one socket, and the flows that add to it.
#[derive(Debug)]
pub(super) struct SendQueue {
    /// The flows, by their hashes.
    flows: Box<[FlowLoad; 256]>,
    bulk_until: Instant,
    interval_start: Instant,
    /// The backlog at the start of the interval, and the bytes that were sent since.
    entered: usize,
    target: usize,
    backlog: usize,
    read_at: Instant,
    bytes_since_reading: usize,
    congestion: Option<Congestion>,
}

#[derive(Debug, Clone, Copy, Default)]
struct FlowLoad {
    bytes: u16,
    heavy_intervals_left: u8,
    /// The number of intervals in which the flow has sent something since it was last heavy.
    light_intervals: u8,
}

impl FlowLoad {
    fn is_heavy(self) -> bool {
        self.heavy_intervals_left > 0
    }

    fn age(&mut self, intervals: u8) {
        let has_sent = std::mem::take(&mut self.bytes) > 0;
        self.light_intervals = if self.is_heavy() { 0 } else { self.light_intervals.saturating_add(has_sent.into()) };
        self.heavy_intervals_left = self.heavy_intervals_left.saturating_sub(intervals);
    }
}

/// A time in which the backlog keeps exceeding its target.
#[derive(Debug)]
struct Congestion {
    /// The time of the first signal. Bursts that drain in time cause none.
    began_at: Option<Instant>,
    /// The last time at which a frame was marked or dropped.
    acted_at: Instant,
    signal_at: Instant,
    signals: u32,
}

impl SendQueue {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            flows: Box::new([FlowLoad::default(); 256]),
            bulk_until: now,
            interval_start: now,
            entered: 0,
            target: MIN_TARGET_BYTES,
            backlog: 0,
            read_at: now,
            bytes_since_reading: 0,
            congestion: None,
        }
    }

    /// Returns whether a flow has recently sent enough to fill a queue.
    pub(super) fn has_bulk(&self, now: Instant) -> bool {
        now < self.bulk_until
    }

    /// Decides on a frame of `len` bytes of the flow with this hash.
    pub(super) fn admit(
        &mut self,
        flow: u8,
        len: usize,
        read_backlog: impl FnOnce() -> usize,
        now: Instant,
    ) -> Verdict {
        self.bytes_since_reading += len;
        if self.bytes_since_reading >= READING_BYTES && now >= self.read_at + READING_PAUSE {
            self.record_backlog(read_backlog(), now);
        }
        if now >= self.interval_start + INTERVAL {
            self.begin_interval(now);
        }
        let load = self.count(flow, len, now);
        let verdict = if load.is_heavy() {
            self.judge_heavy(now)
        } else if load.light_intervals >= LIGHT_INTERVALS && self.has_bulk(now) {
            Verdict::Overtake
        } else {
            Verdict::Send
        };
        if verdict != Verdict::Drop {
            self.entered += len;
        }
        verdict
    }

    fn record_backlog(&mut self, backlog: usize, now: Instant) {
        self.backlog = backlog;
        self.read_at = now;
        self.bytes_since_reading = 0;
        self.congestion.take_if(|congestion| now >= congestion.acted_at + PATIENCE);
        if backlog > self.target {
            let new = Congestion { began_at: None, acted_at: now, signal_at: now + INTERVAL, signals: 0 };
            self.congestion.get_or_insert(new);
        } else if let Some(congestion) = &mut self.congestion {
            congestion.signal_at = now + INTERVAL;
            congestion.signals = 0;
        }
    }

    fn begin_interval(&mut self, now: Instant) {
        let elapsed = now - std::mem::replace(&mut self.interval_start, now);
        let drained = std::mem::replace(&mut self.entered, self.backlog).saturating_sub(self.backlog);
        self.target = MIN_TARGET_BYTES.max((drained as f32 * TARGET_DELAY.div_duration_f32(elapsed)) as usize);
        let intervals = elapsed.div_duration_f32(INTERVAL) as u8;
        for flow in self.flows.iter_mut() {
            flow.age(intervals);
        }
    }

    /// Counts a frame for its flow, and returns the flow's load.
    fn count(&mut self, flow: u8, len: usize, now: Instant) -> FlowLoad {
        let Some(flow) = self.flows.get_mut(usize::from(flow)) else { return FlowLoad::default() };
        flow.bytes = flow.bytes.saturating_add(u16::try_from(len).unwrap_or(u16::MAX));
        if flow.bytes >= HEAVY_BYTES {
            flow.heavy_intervals_left = HEAVY_INTERVALS;
        }
        if flow.bytes >= BULK_BYTES {
            self.bulk_until = now + PATIENCE;
        }
        *flow
    }

    fn judge_heavy(&mut self, now: Instant) -> Verdict {
        let is_exceeded = self.backlog > self.target && now < self.read_at + INTERVAL;
        if !is_exceeded {
            return Verdict::Send;
        }
        let Some(congestion) = &mut self.congestion else { return Verdict::Send };
        if congestion.began_at.is_some_and(|at| now >= at + PATIENCE)
            && self.backlog > 2 * self.target + MAX_FRAME_BYTES
        {
            congestion.acted_at = now;
            return Verdict::Drop;
        }
        if now < congestion.signal_at {
            return Verdict::Send;
        }
        congestion.began_at.get_or_insert(now);
        congestion.acted_at = now;
        congestion.signals = congestion.signals.saturating_add(1);
        congestion.signal_at = now + INTERVAL / congestion.signals.isqrt();
        Verdict::Signal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers a line that drains `rate` bytes a millisecond as many frames as `load` gives for each millisecond, beside
    /// a light flow. Returns the lost frames, and the shortest and longest backlog after the first five seconds.
    fn run(rate: usize, load: impl Fn(u64) -> usize) -> (usize, usize, usize) {
        let start = Instant::now();
        let mut queue = SendQueue::new(start);
        let mut backlog = 0;
        let mut lost = 0;
        let mut backlogs = Vec::new();
        for ms in 0..10_000 {
            let now = start + Duration::from_millis(ms);
            for _ in 0..load(ms) {
                match queue.admit(1, 1250, || backlog, now) {
                    Verdict::Send | Verdict::Overtake => backlog += 1250,
                    Verdict::Signal | Verdict::Drop => lost += 1,
                }
            }
            if ms % 20 == 0 {
                assert!(matches!(queue.admit(2, 200, || backlog, now), Verdict::Send | Verdict::Overtake));
            }
            backlog = backlog.saturating_sub(rate);
            backlogs.push(backlog);
        }
        let late = &backlogs[5000..];
        (lost, *late.iter().min().unwrap(), *late.iter().max().unwrap())
    }

    #[test]
    fn a_flow_that_ignores_signals_keeps_the_line_full_and_its_queue_short() {
        for frames in [2, 10, 50] {
            let rate = frames * 1250;
            let (_, shortest, longest) = run(rate, |_| 2 * frames);
            assert!(shortest > 0 && longest / rate < 70, "{shortest} to {longest} at {rate}");
        }
    }

    #[test]
    fn only_a_flow_that_stays_light_overtakes() {
        let mut now = Instant::now();
        let mut queue = SendQueue::new(now);
        for interval in 0..20 {
            now += INTERVAL;
            assert_eq!(queue.admit(1, 60_000, || 0, now), Verdict::Send);
            assert_eq!(queue.admit(2, 100, || 0, now) == Verdict::Overtake, interval >= LIGHT_INTERVALS);
        }
    }

    #[test]
    fn bursts_that_drain_within_an_interval_lose_nothing() {
        for period in [150, 500, 2000] {
            let (lost, ..) = run(125_000, |ms| if ms % period < 10 { 500 } else { 0 });
            assert_eq!(lost, 0, "every {period} ms");
        }
    }
}
