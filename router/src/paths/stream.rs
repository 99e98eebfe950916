//! The [data stream](weft_wire::data_stream) of a path by TCP. It is open only while it is used or measured.
//!
//! ```text
//!   dialling end    Closed ─▶ Dialling ── preamble ──▶ Opened ── first heartbeat ──▶ Ready
//!   accepting end                        ── opening ──────────────────────────────▶ Ready
//! ```

use std::time::{Duration, Instant};

use weft_wire::Backoff;
use weft_wire::control::PREAMBLE_LEN;

use crate::ConnId;

/// The data stream of one path, and when to open it again.
#[derive(Debug)]
pub(super) struct Stream {
    stage: Stage,
    /// The time at which our dial succeeded, until the stream is closed.
    opened_at: Option<Instant>,
    /// The last time at which the stream was requested, dialled or accepted.
    pub(super) tried_at: Option<Instant>,
    /// The pause between attempts to open the stream while frames flow.
    pub(super) retry: Backoff,
    /// The last time at which either end had a use for the stream.
    pub(super) needed_at: Instant,
    /// True if the stream is dialled with segments as long as the path carries.
    pub(super) has_full_segments: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Closed,
    /// The stream is being dialled; holds the number of bytes of the other end's preamble that are yet to come.
    Dialling(ConnId, usize),
    /// The preamble is complete. The other end may not have passed the stream to its data plane yet, so we send
    /// nothing.
    Opened(ConnId),
    /// Heartbeats and frames can be sent on the stream.
    Ready(ConnId),
}

impl Stream {
    pub(super) fn closed(now: Instant) -> Self {
        Self {
            stage: Stage::Closed,
            opened_at: None,
            tried_at: None,
            retry: Backoff::doubling(MIN_STREAM_RETRY_INTERVAL, MAX_STREAM_RETRY_INTERVAL),
            needed_at: now,
            has_full_segments: true,
        }
    }

    /// Creates a stream that is ready for heartbeats at once.
    pub(super) fn open(id: ConnId, now: Instant) -> Self {
        Self { stage: Stage::Ready(id), tried_at: Some(now), ..Self::closed(now) }
    }

    /// Returns the stream's connection number, or `None` if the stream is closed.
    pub(super) fn id(&self) -> Option<ConnId> {
        match self.stage {
            Stage::Closed => None,
            Stage::Dialling(id, _) | Stage::Opened(id) | Stage::Ready(id) => Some(id),
        }
    }

    /// Returns the stream's connection number if heartbeats can be sent on it.
    pub(super) fn ready_id(&self) -> Option<ConnId> {
        match self.stage {
            Stage::Ready(id) => Some(id),
            Stage::Closed | Stage::Dialling(..) | Stage::Opened(_) => None,
        }
    }

    pub(super) fn dial(&mut self, id: ConnId, now: Instant) {
        self.stage = Stage::Dialling(id, PREAMBLE_LEN);
        self.tried_at = Some(now);
        self.needed_at = now;
    }

    /// Counts `len` received bytes of the other end's preamble. Returns whether they complete it.
    pub(super) fn handle_preamble(&mut self, len: usize, now: Instant) -> bool {
        let Stage::Dialling(id, unread) = self.stage else {
            return false;
        };
        let is_complete = len >= unread;
        self.opened_at = is_complete.then_some(now);
        self.stage = if is_complete { Stage::Opened(id) } else { Stage::Dialling(id, unread - len) };
        is_complete
    }

    /// Marks an opened stream as ready, because a heartbeat came over it.
    pub(super) fn handle_heartbeat(&mut self) {
        if let Stage::Opened(id) = self.stage {
            self.stage = Stage::Ready(id);
        }
    }

    /// Returns when full segments count as vanishing. Both ends begin a stream with one, so it then never answers.
    pub(super) fn full_segment_deadline(&self, replied_at: Option<Instant>) -> Option<Instant> {
        let opened_at = self.opened_at.filter(|at| self.has_full_segments && replied_at < Some(*at))?;
        Some(opened_at + FULL_SEGMENT_TIMEOUT)
    }

    /// Marks the stream as closed, and returns the connection number that it had.
    pub(super) fn close(&mut self) -> Option<ConnId> {
        let id = self.id();
        self.opened_at = None;
        self.has_full_segments = true;
        self.stage = Stage::Closed;
        id
    }
}

/// The first pause between two attempts to open a data stream while frames flow.
const MIN_STREAM_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause between two attempts to open a data stream while frames flow.
const MAX_STREAM_RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// The time in which a new stream must answer, or it is dialled again with short segments.
const FULL_SEGMENT_TIMEOUT: Duration = Duration::from_secs(3);
