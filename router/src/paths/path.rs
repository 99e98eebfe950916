//! One path to a neighbour: an address and a transport, with their measurements.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Via;
use super::cost::path_cost;
use super::hold_down::HoldDown;
use super::plan::{Budget, Plan};
use super::stream::Stream;
use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::PathMtu;
use crate::probes::quality::{DELAY_TOLERANCE, Loss};
use crate::routing::costs::MAX_MEASURED_COST;

/// One candidate for a neighbour's frames.
#[derive(Debug)]
pub(super) struct Path {
    pub(super) address: SocketAddr,
    pub(super) source: Source,
    pub(super) transport: Transport,
    pub(super) liveness: Liveness,
    pub(super) plan: Plan,
    pub(super) budget: Budget,
    /// The wait that keeps frames from returning too soon after they have left the path.
    pub(super) hold_down: HoldDown,
    /// The time at which the neighbour's last heartbeat request came over the path.
    pub(super) last_request_at: Instant,
    /// The last time at which the neighbour reported that its own frames take the path.
    pub(super) chosen_at: Option<Instant>,
}

/// The source from which a path's address is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    /// The connection was made at the path's address.
    First,
    /// Gossip or a target names the path's address.
    Named,
    /// The neighbour's heartbeats, or its data stream, came from the path's address.
    Learned,
}

/// The transport of a path, with its state.
#[derive(Debug)]
pub(super) enum Transport {
    Udp(PathMtu),
    Tcp(Stream),
}

impl Path {
    pub(super) fn new(address: SocketAddr, source: Source, transport: Transport, now: Instant) -> Self {
        Self {
            address,
            source,
            transport,
            liveness: Liveness::default(),
            plan: Plan::default(),
            budget: Budget::new(now),
            hold_down: HoldDown::new(),
            last_request_at: now,
            chosen_at: None,
        }
    }

    pub(super) fn is_tcp(&self) -> bool {
        self.stream().is_some()
    }

    /// Returns whether this is the path that wins among equals: UDP to the address that the operator or discovery chose.
    pub(super) fn is_preferred(&self) -> bool {
        self.source == Source::First && !self.is_tcp()
    }

    pub(super) fn mtu(&self) -> Option<&PathMtu> {
        match &self.transport {
            Transport::Udp(mtu) => Some(mtu),
            Transport::Tcp(_) => None,
        }
    }

    pub(super) fn mtu_mut(&mut self) -> Option<&mut PathMtu> {
        match &mut self.transport {
            Transport::Udp(mtu) => Some(mtu),
            Transport::Tcp(_) => None,
        }
    }

    pub(super) fn stream(&self) -> Option<&Stream> {
        match &self.transport {
            Transport::Udp(_) => None,
            Transport::Tcp(stream) => Some(stream),
        }
    }

    pub(super) fn stream_mut(&mut self) -> Option<&mut Stream> {
        match &mut self.transport {
            Transport::Udp(_) => None,
            Transport::Tcp(stream) => Some(stream),
        }
    }

    /// Returns the transport for sending on the path, or `None` while its data stream is not ready.
    pub(super) fn via(&self) -> Option<Via> {
        match &self.transport {
            Transport::Udp(_) => Some(Via::Udp(self.address)),
            Transport::Tcp(stream) => stream.ready_id().map(Via::Stream),
        }
    }

    /// Returns whether the path is closed, or has missed enough replies that other paths should be probed.
    pub(super) fn is_doubtful(&self) -> bool {
        self.via().is_none() || self.liveness.is_doubtful()
    }

    /// Returns whether the path is closed, lost or about to be lost.
    pub(super) fn is_failing(&self) -> bool {
        self.via().is_none() || self.liveness.is_failing()
    }

    /// Returns whether the path drops long datagrams, so that only short frames would pass.
    pub(super) fn is_black_hole(&self) -> bool {
        self.mtu().is_some_and(PathMtu::is_black_hole)
    }

    /// Returns whether this is a UDP path that costs nothing but its delay.
    pub(super) fn is_flawless_udp(&self) -> bool {
        !self.is_tcp() && !self.is_black_hole() && self.liveness.quality.loss() == Loss::Tolerable
    }

    /// Returns whether the path was measured for long enough that frames may leave a working path for it.
    pub(super) fn is_proven(&self) -> bool {
        self.liveness.quality.is_proven() && self.mtu().is_none_or(PathMtu::is_known)
    }

    /// Returns the path's cost by the verdicts so far. A delay without a verdict counts as zero.
    pub(super) fn measured_cost(&self) -> u16 {
        self.cost_with(self.liveness.quality.delay().unwrap_or_default())
    }

    /// Returns the path's cost, with an estimate of the delay until there is a verdict on that.
    pub(super) fn cost(&self) -> u16 {
        self.cost_with(self.delay())
    }

    /// Returns the lowest cost that further samples could give the path.
    pub(super) fn least_cost(&self) -> u16 {
        path_cost(self.least_delay(), Loss::Tolerable, self.is_tcp())
    }

    /// Returns the lowest delay that further samples could give the path.
    pub(super) fn least_delay(&self) -> Duration {
        self.delay().min(zero_if_negligible(self.liveness.last_rtt()))
    }

    fn delay(&self) -> Duration {
        self.liveness.quality.delay().unwrap_or_else(|| zero_if_negligible(self.liveness.rtt()))
    }

    fn cost_with(&self, delay: Duration) -> u16 {
        if self.is_black_hole() {
            MAX_MEASURED_COST
        } else {
            path_cost(delay, self.liveness.quality.loss(), self.is_tcp())
        }
    }
}

/// Returns the round-trip time, or zero if it is unknown or within the tolerance, as in a verdict on delay.
fn zero_if_negligible(rtt: Option<Duration>) -> Duration {
    rtt.filter(|rtt| *rtt > DELAY_TOLERANCE).unwrap_or_default()
}
