//! The one measure by which paths, and the links of a route, are compared: milliseconds.
//!
//! A path costs its round trip. Loss and TCP hold frames up for some round trips now and then, so they are priced as
//! multiples of it: they are cheap on a LAN, and expensive between continents.

use std::time::{Duration, Instant};

use super::hold_down::HoldDown;
use crate::probes::quality::Loss;
use crate::routing::costs::MAX_MEASURED_COST;

/// Returns the cost in milliseconds of a path with this round-trip time, loss and transport.
pub fn path_cost(delay: Duration, loss: Loss, is_tcp: bool) -> u16 {
    let rtt = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).min(MAX_MEASURED_COST.into());
    let loss_cost = match loss {
        Loss::Tolerable => 0,
        Loss::Lossy => 4 * rtt + LOSSY_PENALTY,
        Loss::Heavy => 4 * rtt + HEAVY_LOSS_PENALTY,
    };
    let tcp_cost = if is_tcp { rtt + TCP_PENALTY } else { 0 };
    u16::try_from(rtt + loss_cost + tcp_cost).unwrap_or(u16::MAX).min(MAX_MEASURED_COST)
}

/// The cost that we publish for a link. A rise is published at once, and a fall after a hold-down.
#[derive(Debug)]
pub(crate) struct PublishedCost {
    value: u16,
    hold_down: HoldDown,
}

impl PublishedCost {
    pub(crate) fn new() -> Self {
        Self { value: 0, hold_down: HoldDown::new() }
    }

    /// Restores the cost that the previous process has published.
    pub(crate) fn resume(value: u16, now: Instant) -> Self {
        let mut cost = Self::new();
        cost.update(value, true, now);
        cost
    }

    pub(crate) fn value(&self) -> u16 {
        self.value
    }

    /// Applies the cost of the path in use, and returns whether the published cost has changed. A path that is not
    /// measured yet cannot lower it.
    pub(crate) fn update(&mut self, cost: u16, is_measured: bool, now: Instant) -> bool {
        if cost > self.value {
            self.hold_down.begin(now);
        } else if cost < self.value && is_measured && self.hold_down.until(now).is_none() {
            self.hold_down.recover(now);
        } else {
            return false;
        }
        self.value = cost;
        true
    }
}

/// The fixed extra cost of a TCP path, in which all flows wait for each lost segment. It is a little more than a hop,
/// so a detour on the same LAN wins.
const TCP_PENALTY: u32 = 40;
/// The fixed extra cost of a lossy path: enough that it loses against a TCP path without loss.
const LOSSY_PENALTY: u32 = 2 * TCP_PENALTY;
/// The fixed extra cost of heavy loss, which slows a stream more than any detour on earth.
const HEAVY_LOSS_PENALTY: u32 = 600;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::costs::HOP_COST;

    fn link_cost(rtt_ms: u64, loss: Loss, is_tcp: bool) -> u32 {
        HOP_COST + u32::from(path_cost(Duration::from_millis(rtt_ms), loss, is_tcp))
    }

    #[test]
    fn a_flawed_link_on_a_lan_loses_against_a_near_detour_and_wins_against_a_far_one() {
        let near = 2 * link_cost(0, Loss::Tolerable, false);
        let far = 2 * link_cost(80, Loss::Tolerable, false);
        for flawed in [link_cost(0, Loss::Tolerable, true), link_cost(0, Loss::Lossy, false)] {
            assert!(near < flawed && flawed < far);
        }
        assert!(far < link_cost(0, Loss::Heavy, false));
    }

    #[test]
    fn tcp_beats_lossy_udp_only_if_it_loses_less() {
        for rtt in [0, 20, 300] {
            assert!(link_cost(rtt, Loss::Tolerable, true) < link_cost(rtt, Loss::Lossy, false));
            assert!(link_cost(rtt, Loss::Lossy, false) < link_cost(rtt, Loss::Lossy, true));
        }
    }

    #[test]
    fn a_link_that_is_bad_whenever_it_is_used_is_tried_ever_more_rarely() {
        let start = crate::clock::start();
        let mut cost = PublishedCost::new();
        let mut falls = Vec::new();
        for second in 0..3600 {
            let is_used = cost.value() == 0;
            let current_cost = if is_used { 80 } else { 0 };
            let has_changed = cost.update(current_cost, true, start + Duration::from_secs(second));
            if has_changed && !is_used {
                falls.push(second);
            }
        }
        assert_eq!(falls, [15, 46, 107, 228, 469, 950, 1911, 2872]);
    }
}
