//! Finds the programs of the host that listen on published ports: spares those that came first, and warns of all.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tracing::{debug, warn};
use weft_api::service::{Port, Protocol};
use weft_rules::service::{self, Precedence, Publishing, Sockets, is_in_use};
use weft_rules::{Subject, Versioned};

use super::reconciler::{Outcome, Pace, Reconcile, error_for};
use crate::container::inside::own_listeners;
use crate::firewall::nftables;

/// The name of the file in the state directory that records who had each published port first.
pub const PRECEDENCE_FILE: &str = "published-ports.json";
/// The interval at which the host's listening sockets are read for the warnings.
const PORT_CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The interval at which they are read while a program has the first right to a published port.
pub(super) const SPARED_PORT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the reconciler that checks published ports against the host's listening sockets.
pub(super) struct Listeners {
    /// The file in which [`SparedPrograms`] keeps its decisions.
    pub(super) precedence_file: PathBuf,
}

impl Reconcile for Listeners {
    type Spec = Publishing;
    const PACE: Pace = Pace::every(PORT_CONFLICT_CHECK_INTERVAL);

    async fn reconcile(&mut self, publishing: &Versioned<Self::Spec>) -> Outcome {
        let mut outcome = Outcome::default();
        if publishing.at_own_addresses().next().is_none() {
            return outcome;
        }
        let listening = listening_sockets(publishing);
        let precedence = load(&self.precedence_file).unwrap_or_default();
        for service in publishing.at_own_addresses() {
            for Port { protocol, port, .. } in service.published_ports() {
                if !is_in_use(&listening, protocol, port) {
                    continue;
                }
                let result = if precedence.is_of_service(protocol, port) {
                    "gets no new connections from outside, since the service had the port first"
                } else {
                    "keeps its clients, since it had the port first"
                };
                let message = format!(
                    "a program listens on {port}/{protocol} and {result}: stop it, publish another port, or leave this host out with --publish-host"
                );
                outcome.errors.push(error_for(Subject::Object(service.spec().name.clone()), &message));
            }
        }
        outcome
    }
}

/// The programs whose clients the host's table of services must leave alone.
pub(super) struct SparedPrograms {
    file: PathBuf,
    /// The decisions so far; `None` if no run has made any.
    precedence: Option<Precedence>,
    /// The sockets that keep their clients.
    pub(super) sockets: Sockets,
}

impl SparedPrograms {
    pub(super) fn new(file: PathBuf) -> Self {
        Self { precedence: load(&file), file, sockets: Sockets::new() }
    }

    /// Reads the listening sockets, and saves the decisions on new ports. Returns whether other sockets are spared.
    pub(super) fn update(&mut self, publishing: &Publishing, is_complete: bool) -> bool {
        let published = publishing.ports_at_own_addresses();
        // A run that has not caught up may yet learn that it publishes the recorded ports.
        if !is_complete && published.is_empty() && self.precedence.is_some() {
            return false;
        }
        let listening = if published.is_empty() { Sockets::new() } else { listening_sockets(publishing) };
        let mut precedence = self.precedence.clone().unwrap_or_default();
        // The table of release 0.5.0, which recorded nothing, has taken all its ports.
        if self.precedence.is_none() && nftables::exists(service::TABLE) {
            precedence.update(&published, &Sockets::new());
        }
        precedence.update(&published, &listening);
        let sockets = precedence.spared(listening);
        if self.precedence.as_ref() != Some(&precedence) {
            if let Err(error) = save(&self.file, &precedence) {
                warn!(%error, "who had each published port first cannot be saved, and is decided anew at the next start");
            }
            self.precedence = Some(precedence);
        }
        let has_changed = self.sockets != sockets;
        self.sockets = sockets;
        has_changed
    }

    /// Returns whether the start or the end of a program can change what is spared.
    pub(super) fn must_be_watched(&self) -> bool {
        self.precedence.as_ref().is_some_and(Precedence::has_programs)
    }
}

/// Returns the sockets on which programs listen, and the ports that lead to containers.
fn listening_sockets(publishing: &Publishing) -> Sockets {
    let mut sockets = publishing.host_ports.clone();
    for protocol in Protocol::ALL {
        match own_listeners(protocol) {
            Ok(found) => sockets.extend(found.into_iter().map(|socket| (protocol, socket))),
            Err(error) => debug!(%error, "the host's listening sockets cannot be read"),
        }
    }
    sockets
}

/// Reads the decisions; `None` if there is no file. A damaged file counts as empty, so that programs are spared.
fn load(file: &Path) -> Option<Precedence> {
    Some(serde_json::from_slice(&fs::read(file).ok()?).unwrap_or_default())
}

fn save(file: &Path, precedence: &Precedence) -> std::io::Result<()> {
    fs::write(file, serde_json::to_vec(precedence)?)
}
