//! The [data stream](weft_wire::data_stream) of a path by TCP. It is open only while it is used or measured.
//!
//! ```text
//!   dialling end    Closed ─▶ Dialling ── preamble ──▶ Opened ── first heartbeat ──▶ Probed
//!   accepting end                        ── opening ──────────────────────────────▶ Probed
//! ```

use std::time::{Duration, Instant};

use weft_wire::Backoff;
use weft_wire::control::PREAMBLE_LEN;

use crate::ConnId;

/// The data stream of one path, and when to open it again.
#[derive(Debug)]
pub(super) struct Stream {
    stage: Stage,
    /// When it was last asked for or opened.
    pub(super) tried_at: Option<Instant>,
    /// The pause between attempts while frames flow.
    pub(super) retry: Backoff,
    /// When either end last had a use for it.
    pub(super) needed_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Closed,
    /// So many bytes of the other end's preamble are yet to come.
    Dialling(ConnId, usize),
    /// The other end may not have passed it to its data plane yet, so we send nothing.
    Opened(ConnId),
    Probed(ConnId),
}

impl Stream {
    pub(super) fn closed(now: Instant) -> Self {
        Self { stage: Stage::Closed, tried_at: None, retry: Backoff::doubling(FIRST_RETRY, MAX_RETRY), needed_at: now }
    }

    /// A stream that heartbeats can take at once.
    pub(super) fn open(id: ConnId, now: Instant) -> Self {
        Self { stage: Stage::Probed(id), tried_at: Some(now), ..Self::closed(now) }
    }

    /// Its number, from the dial on.
    pub(super) fn id(&self) -> Option<ConnId> {
        match self.stage {
            Stage::Closed => None,
            Stage::Dialling(id, _) | Stage::Opened(id) | Stage::Probed(id) => Some(id),
        }
    }

    /// Its number, once heartbeats can take it.
    pub(super) fn probed(&self) -> Option<ConnId> {
        match self.stage {
            Stage::Probed(id) => Some(id),
            Stage::Closed | Stage::Dialling(..) | Stage::Opened(_) => None,
        }
    }

    pub(super) fn dial(&mut self, id: ConnId, now: Instant) {
        self.stage = Stage::Dialling(id, PREAMBLE_LEN);
        self.tried_at = Some(now);
        self.needed_at = now;
    }

    /// Bytes of the other end's preamble came. Returns whether they complete it.
    pub(super) fn handle_preamble(&mut self, len: usize) -> bool {
        let Stage::Dialling(id, unread) = self.stage else {
            return false;
        };
        let is_complete = len >= unread;
        self.stage = if is_complete { Stage::Opened(id) } else { Stage::Dialling(id, unread - len) };
        is_complete
    }

    /// A heartbeat came over it.
    pub(super) fn handle_heartbeat(&mut self) {
        if let Stage::Opened(id) = self.stage {
            self.stage = Stage::Probed(id);
        }
    }

    /// Closes it, and returns the number that it had.
    pub(super) fn close(&mut self) -> Option<ConnId> {
        let id = self.id();
        self.stage = Stage::Closed;
        id
    }
}

/// The pause between two attempts to open a stream while frames flow: at first, and at most.
const FIRST_RETRY: Duration = Duration::from_secs(5);
const MAX_RETRY: Duration = Duration::from_secs(20);
