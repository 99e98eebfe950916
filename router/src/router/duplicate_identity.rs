//! Two live routers with one name, as when a virtual machine is copied: the one that started later leaves the mesh for
//! a while, so that peers need not choose.
//!
//! Peers that have connections with both refuse the later one themselves (`admission.rs`); this is for two routers
//! without a common neighbour.

use std::time::{Duration, Instant};

use weft_wire::control::{Refusal, RefusalReason};

use super::Router;

impl Router {
    /// Another live router with our name started before us: ends all connections and makes none for a minute.
    pub fn hold_off(&mut self, why: &str, now: Instant) {
        self.holds_off = Some((now + HOLD_OFF, why.to_owned()));
        self.refuse_all(RefusalReason::Clone, why, now);
        self.finish(now);
    }

    /// Why every connection is refused, while this router holds off.
    pub(super) fn holding_off(&self) -> Option<Refusal> {
        let (_, why) = self.holds_off.as_ref()?;
        Some(Refusal::new(RefusalReason::Clone, why))
    }
}

/// How long to hold off: by then the other router may be gone or renamed.
const HOLD_OFF: Duration = Duration::from_secs(60);
