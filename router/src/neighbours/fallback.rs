//! A connection's fallback to a [data stream](weft_wire::data_stream), for as long as UDP fails.
//!
//! ```text
//!   dialling side    request ─▶ ticket ─▶ Dialling ── preamble ──▶ Opened ── first heartbeat ──▶ Probed
//!   accepting side              ticket ───────────── opening ─────────────────────────────────▶ Probed
//! ```

use std::time::{Duration, Instant};

use weft_wire::data_stream::Ticket;

use crate::ConnId;
use crate::probes::liveness::Liveness;

/// The fallback of one connection.
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    /// The ticket that we have issued and that is not used yet.
    pub(crate) ticket: Option<Ticket>,
    pub(crate) stream: Option<DataStream>,
    /// The stream that the data plane was told to send frames over.
    pub(crate) in_use: Option<ConnId>,
    asked_at: Option<Instant>,
    /// When the connection counts as dead if no stream is heard of any more.
    pub(crate) dead_at: Option<Instant>,
}

/// A data stream, from its dial on.
#[derive(Debug)]
pub(crate) struct DataStream {
    pub(crate) id: ConnId,
    pub(crate) stage: Stage,
    /// When it last showed progress, and when UDP was last failing.
    pub(crate) heard_at: Instant,
    pub(crate) needed_at: Instant,
}

/// How far a data stream has come.
#[derive(Debug)]
pub(crate) enum Stage {
    /// So many bytes of the other side's preamble are yet to come.
    Dialling {
        ticket: Ticket,
        unread: usize,
    },
    /// The other side may not have passed it to its data plane yet, so we send nothing.
    Opened,
    Probed(Box<Liveness>),
}

impl DataStream {
    pub(crate) fn new(id: ConnId, stage: Stage, now: Instant) -> Self {
        Self { id, stage, heard_at: now, needed_at: now }
    }

    /// Whether it has been silent, or of no use, for long enough to be closed.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        now >= self.heard_at.min(self.needed_at) + PATIENCE
    }
}

impl Fallback {
    /// The stream, once heartbeats take it.
    pub(crate) fn probed(&self) -> Option<(ConnId, &Liveness)> {
        let stream = self.stream.as_ref()?;
        match &stream.stage {
            Stage::Probed(liveness) => Some((stream.id, liveness)),
            Stage::Dialling { .. } | Stage::Opened => None,
        }
    }

    pub(crate) fn probed_mut(&mut self) -> Option<(ConnId, &mut Liveness)> {
        let stream = self.stream.as_mut()?;
        match &mut stream.stage {
            Stage::Probed(liveness) => Some((stream.id, liveness)),
            Stage::Dialling { .. } | Stage::Opened => None,
        }
    }

    /// UDP is failing. Returns whether to ask for a stream.
    pub(crate) fn is_needed(&mut self, now: Instant) -> bool {
        if let Some(stream) = &mut self.stream {
            stream.needed_at = now;
            return false;
        }
        let is_due = self.asked_at.is_none_or(|at| now >= at + ASK_INTERVAL);
        if is_due {
            self.asked_at = Some(now);
        }
        is_due
    }
}

/// How long a stream is kept without a heartbeat, or while UDP works.
const PATIENCE: Duration = Duration::from_secs(12);
/// The least time between two attempts to get one.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
