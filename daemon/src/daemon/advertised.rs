//! Resolves the host names in `--advertise-address`, once a minute, since they often stand for addresses that change.
//!
//! Other hosts are sent addresses, which routers of every release can dial.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::sync::oneshot::{self, error::TryRecvError};
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_linux::system::host_lookup::look_up;
use weft_peer::{AdvertisedName, Input};
use weft_router::dialling::address_preference::is_private;

/// The interval at which the advertised names are resolved.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before a failed lookup is repeated.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The lookups of the names that this host advertises.
#[derive(Debug, Default)]
pub(super) struct AdvertisedNames {
    /// The names of the last lookup, and when to repeat it.
    names: Vec<AdvertisedName>,
    due: Option<Instant>,
    running: Option<oneshot::Receiver<LookupResult>>,
    /// True if the names last resolved to private addresses alone.
    are_private: bool,
}

#[derive(Debug, Default)]
struct LookupResult {
    addresses: Vec<SocketAddr>,
    failures: Vec<Problem>,
}

impl AdvertisedNames {
    /// Starts a lookup if one is due, and returns the peer's inputs from a lookup that has finished.
    pub(super) fn poll(&mut self, names: &[AdvertisedName], now: Instant) -> Vec<Input> {
        if names != self.names || self.due.is_some_and(|due| due <= now) {
            self.names = names.to_vec();
            self.due = None;
            let (sender, receiver) = oneshot::channel();
            let names = names.to_vec();
            tokio::spawn(async move { sender.send(look_up_all(&names).await) });
            self.running = Some(receiver);
        }
        let result = match self.running.as_mut().map(oneshot::Receiver::try_recv) {
            None | Some(Err(TryRecvError::Empty)) => return Vec::new(),
            Some(ended) => ended.unwrap_or_default(),
        };
        self.running = None;
        let are_private =
            !result.addresses.is_empty() && result.addresses.iter().all(|address| is_private(address.ip()));
        if !std::mem::replace(&mut self.are_private, are_private) && are_private {
            tracing::warn!(addresses = ?result.addresses, "--advertise-address resolves only to private addresses here: for hosts at other sites, give the public address");
        }

        self.due = Some(now + if result.failures.is_empty() { LOOKUP_INTERVAL } else { LOOKUP_RETRY_DELAY });
        let mut inputs = Vec::new();
        // While no name server answers, the last addresses are the best that are known.
        if result.failures.is_empty() || !result.addresses.is_empty() {
            inputs.push(Input::AdvertisedNames(result.addresses));
        }
        inputs.push(Input::Problems("advertised-names", result.failures));
        inputs
    }
}

async fn look_up_all(names: &[AdvertisedName]) -> LookupResult {
    let mut result = LookupResult::default();
    for AdvertisedName { name, port } in names {
        let mut addresses = look_up(name, *port).await.unwrap_or_default();
        // Debian has the host's own name at 127.0.1.1.
        addresses.retain(|address| !address.ip().is_loopback() && !address.ip().is_unspecified());
        if addresses.is_empty() {
            let text = format!(
                "{name} of --advertise-address has no address that other hosts could reach: check `getent hosts {name}`"
            );
            result.failures.push(Problem::new(Code::Unresolved, SubjectKind::Name.named(name), text));
        }
        result.addresses.extend(addresses);
    }
    result.addresses.sort_unstable();
    result.addresses.dedup();
    result
}
