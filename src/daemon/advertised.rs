//! Resolves the host names in `--advertise-address`, once a minute, since they often stand for addresses that change.
//!
//! Other hosts are told addresses, which routers of every release can dial.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::sync::oneshot::{self, error::TryRecvError};
use weft_linux::system::host_lookup::look_up;
use weft_peer::{AdvertisedName, HostWarning, Input};

/// How often the names are resolved, and how soon after a failure.
const INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);

/// The lookups of the names that this host advertises.
#[derive(Debug, Default)]
pub(super) struct AdvertisedNames {
    /// The names of the last lookup, and when to repeat it.
    names: Vec<AdvertisedName>,
    due: Option<Instant>,
    running: Option<oneshot::Receiver<Found>>,
    warnings: Vec<HostWarning>,
}

#[derive(Debug, Default)]
struct Found {
    addresses: Vec<SocketAddr>,
    failures: Vec<HostWarning>,
}

impl AdvertisedNames {
    /// Starts a lookup if one is due, and returns what the peer is to learn from one that has ended.
    pub(super) fn poll(&mut self, names: &[AdvertisedName], now: Instant) -> Vec<Input> {
        if names != self.names || self.due.is_some_and(|due| due <= now) {
            self.names = names.to_vec();
            self.due = None;
            let (sender, receiver) = oneshot::channel();
            let names = names.to_vec();
            tokio::spawn(async move { sender.send(look_up_all(&names).await) });
            self.running = Some(receiver);
        }
        let found = match self.running.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => return Vec::new(),
            Some(ended) => ended.unwrap_or_default(),
        };
        self.running = None;
        self.due = Some(now + if found.failures.is_empty() { INTERVAL } else { RETRY });
        let passed = self.warnings.iter().filter(|warning| !found.failures.contains(warning));
        let mut inputs: Vec<Input> = passed.cloned().map(Input::WarningOver).collect();
        let new = found.failures.iter().filter(|warning| !self.warnings.contains(warning));
        inputs.extend(new.cloned().map(Input::Warning));
        // While no name server answers, the last addresses are the best that are known.
        if found.failures.is_empty() || !found.addresses.is_empty() {
            inputs.push(Input::AdvertisedNames(found.addresses));
        }
        self.warnings = found.failures;
        inputs
    }
}

async fn look_up_all(names: &[AdvertisedName]) -> Found {
    let mut found = Found::default();
    for AdvertisedName { name, port } in names {
        let mut addresses = look_up(name, *port).await.unwrap_or_default();
        // Debian has the host's own name at 127.0.1.1.
        addresses.retain(|address| !address.ip().is_loopback() && !address.ip().is_unspecified());
        if addresses.is_empty() {
            found.failures.push(HostWarning::AdvertisedName { name: name.clone() });
        }
        found.addresses.extend(addresses);
    }
    found.addresses.sort_unstable();
    found.addresses.dedup();
    found
}
