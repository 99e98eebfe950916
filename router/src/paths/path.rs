//! One path to a neighbour: an address and a transport, with what is known of them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Via;
use super::cost::price;
use super::hold_down::HoldDown;
use super::plan::{Budget, Plan};
use super::stream::Stream;
use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::PathMtu;
use crate::probes::quality::{Loss, TOLERANCE};
use crate::routing::costs::MAX_MEASURED;

/// One candidate for a neighbour's frames.
#[derive(Debug)]
pub(super) struct Path {
    pub(super) address: SocketAddr,
    pub(super) source: Source,
    pub(super) transport: Transport,
    pub(super) liveness: Liveness,
    pub(super) plan: Plan,
    pub(super) budget: Budget,
    /// Keeps frames from returning too soon after they have left it.
    pub(super) hold_down: HoldDown,
    /// When the neighbour's last request came over it.
    pub(super) heard_at: Instant,
    /// When the neighbour last said that its own frames take it.
    pub(super) chosen_at: Option<Instant>,
}

/// How a path became known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    /// The connection was made at its address.
    First,
    /// Gossip or a target names its address.
    Named,
    /// The neighbour's heartbeats, or its data stream, came from there.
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
            heard_at: now,
            chosen_at: None,
        }
    }

    pub(super) fn is_tcp(&self) -> bool {
        self.stream().is_some()
    }

    /// Whether it is the path that wins a tie: UDP to the address that the operator or discovery chose.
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

    /// How to send on it; `None` while its stream is not open.
    pub(super) fn via(&self) -> Option<Via> {
        match &self.transport {
            Transport::Udp(_) => Some(Via::Udp(self.address)),
            Transport::Tcp(stream) => stream.probed().map(Via::Stream),
        }
    }

    /// Whether it does not work, or may not.
    pub(super) fn is_doubtful(&self) -> bool {
        self.via().is_none() || self.liveness.is_doubtful()
    }

    /// Whether it does not work, or is about to be lost.
    pub(super) fn is_failing(&self) -> bool {
        self.via().is_none() || self.liveness.is_failing()
    }

    /// Whether it drops long datagrams, so that only short frames would pass.
    pub(super) fn is_blocked(&self) -> bool {
        self.mtu().is_some_and(PathMtu::is_blocked)
    }

    /// Whether it was watched for long enough that frames may leave a working path for it.
    pub(super) fn is_proven(&self) -> bool {
        self.liveness.quality.is_proven() && self.mtu().is_none_or(PathMtu::is_known)
    }

    /// Its cost by the verdicts so far. A delay that has none yet counts as zero.
    pub(super) fn measured_cost(&self) -> u16 {
        self.cost_with(self.liveness.quality.delay().unwrap_or_default())
    }

    /// Its cost, with an estimate of the delay until there is a verdict on that.
    pub(super) fn cost(&self) -> u16 {
        self.cost_with(self.delay())
    }

    /// The least that more samples could make of its cost.
    pub(super) fn least_cost(&self) -> u16 {
        price(self.least_delay(), Loss::Tolerable, self.is_tcp())
    }

    /// The least that more samples could make of its delay.
    pub(super) fn least_delay(&self) -> Duration {
        self.delay().min(rounded(self.liveness.last_rtt()))
    }

    fn delay(&self) -> Duration {
        self.liveness.quality.delay().unwrap_or_else(|| rounded(self.liveness.rtt()))
    }

    fn cost_with(&self, delay: Duration) -> u16 {
        if self.is_blocked() { MAX_MEASURED } else { price(delay, self.liveness.quality.loss(), self.is_tcp()) }
    }
}

/// A round trip as a verdict would have it.
fn rounded(rtt: Option<Duration>) -> Duration {
    rtt.filter(|rtt| *rtt > TOLERANCE).unwrap_or_default()
}
