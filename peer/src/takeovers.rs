//! Completes a revocation: takes over the addresses of the revoked hosts once that is safe.
//!
//! ```text
//!   revoked ──▶ the others have the new password, or the revocation is saved ──▶ unreachable ──▶ taken over
//! ```
//!
//! Invariant: a takeover does not depend on the caller of its command, who may only ask for the outcome.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::trust as api;
use weft_wire::PeerName;

use crate::io::Outcome;
use crate::{Now, Peer};

/// The time that the remaining hosts may take to switch passwords, and a revoked one to become unreachable.
pub const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time after its deadline for which the outcome of a takeover can be asked for.
const OUTCOME_MEMORY: Duration = Duration::from_mins(1);

/// The hosts that this one has lately revoked.
#[derive(Debug, Default)]
pub(crate) struct Takeovers(BTreeMap<PeerName, Takeover>);

#[derive(Debug, Clone)]
struct Takeover {
    /// The revocation's password; `None` in a network with certificates.
    password: Option<NewPassword>,
    deadline: Instant,
    progress: Progress,
}

/// The password that a revocation gives to the hosts that stay.
#[derive(Debug, Clone)]
pub(crate) struct NewPassword {
    pub(crate) id: String,
    /// The number of hosts that are to get it.
    pub(crate) staying: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Waiting,
    /// This number of addresses was taken over.
    Done(u64),
    /// The host was still reachable at the deadline, or its revocation was not saved.
    GivenUp,
}

impl Takeovers {
    /// Starts the takeovers of hosts that are being revoked.
    pub(crate) fn begin(&mut self, hosts: impl Iterator<Item = PeerName>, password: Option<&NewPassword>, now: Now) {
        let deadline = now.instant + TAKEOVER_TIMEOUT;
        for host in hosts {
            self.0.insert(host, Takeover { password: password.cloned(), deadline, progress: Progress::Waiting });
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.waiting().map(|(_, takeover)| takeover.deadline).min()
    }

    fn waiting(&self) -> impl Iterator<Item = (PeerName, Takeover)> {
        let waiting = self.0.iter().filter(|(_, takeover)| takeover.progress == Progress::Waiting);
        waiting.map(|(host, takeover)| (*host, takeover.clone()))
    }
}

impl Peer {
    /// Returns whether the takeover of any of these hosts has yet to end.
    pub fn is_taking_over(&self, hosts: &[PeerName]) -> bool {
        self.takeovers.waiting().any(|(host, _)| hosts.contains(&host))
    }

    /// Reports what has become of the takeovers of these hosts. The reply waits until that is on the disk.
    pub fn report_takeover(&mut self, hosts: &[PeerName]) -> Outcome<api::Takeover> {
        let mut outcome = api::Takeover::default();
        for host in hosts {
            let takeover = self.takeovers.0.get(host);
            match takeover.map(|takeover| takeover.progress) {
                Some(Progress::Done(addresses)) => outcome.addresses = outcome.addresses.saturating_add(addresses),
                Some(Progress::Waiting | Progress::GivenUp) | None => outcome.remaining.push(*host),
            }
            if let Some(password) = takeover.and_then(|takeover| takeover.password.as_ref()) {
                outcome.switched = self.count_hosts_with(password);
            }
        }
        let is_changed = outcome.addresses > 0;
        Ok(self.reply_when_saved(outcome).changed_if(is_changed))
    }

    /// Carries out the takeovers that have become safe, and gives up those that are late.
    pub(crate) fn advance_takeovers(&mut self, now: Now) {
        for (host, takeover) in Vec::from_iter(self.takeovers.waiting()) {
            let is_late = takeover.deadline <= now.instant;
            let is_in_force = match &takeover.password {
                Some(password) => is_late || self.count_hosts_with(password) >= password.staying,
                None => self.trust.is_revoked(host),
            };
            let progress = if is_in_force && !self.mesh.is_present(host) {
                Progress::Done(self.take_over(host, now))
            } else if is_late {
                Progress::GivenUp
            } else {
                continue;
            };
            self.takeovers.0.insert(host, Takeover { progress, ..takeover });
        }
        self.takeovers.0.retain(|_, takeover| now.instant < takeover.deadline + OUTCOME_MEMORY);
    }

    fn count_hosts_with(&self, password: &NewPassword) -> usize {
        let known = self.passwords.list(&self.mesh).passwords;
        known.iter().find(|known| known.id == password.id).map_or(0, |known| known.hosts)
    }
}
