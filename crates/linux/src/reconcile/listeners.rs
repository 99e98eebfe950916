//! Warns of the host's own programs whose ports a published service takes, whichever came first.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;
use weft_api::service::{Port, Protocol};
use weft_desired::service::Service;
use weft_desired::{Subject, Versioned};

use super::driver::{Outcome, Pace, Reconcile, trouble};
use crate::container::inside::own_listeners;

/// The part for the services that this host publishes at its own addresses.
pub(super) struct Listeners;

impl Reconcile for Listeners {
    type Spec = Vec<Arc<Service>>;
    const PACE: Pace = Pace::every(Duration::from_secs(15));

    async fn reconcile(&mut self, published: &Versioned<Self::Spec>) -> Outcome {
        let mut outcome = Outcome::default();
        if published.is_empty() {
            return outcome;
        }
        for protocol in Protocol::ALL {
            let listeners = own_listeners(protocol)
                .inspect_err(|error| debug!(%error, "the host's listening sockets cannot be read"))
                .unwrap_or_default();
            for service in published.iter() {
                for Port { port, .. } in service.published_ports().filter(|port| port.protocol == protocol) {
                    if listeners.iter().any(|at| at.port() == port && is_reachable(*at)) {
                        let why = format!(
                            "a program listens on {port}/{protocol} and gets no new connections from outside: publish another port, or leave this host out with --publish-host"
                        );
                        outcome.trouble.push(trouble(Subject::Object(service.spec().name.clone()), &why));
                    }
                }
            }
        }
        outcome
    }
}

/// Whether clients outside can reach a socket. weft's resolver is among those that they cannot.
fn is_reachable(socket: SocketAddr) -> bool {
    match socket.ip() {
        IpAddr::V4(addr) => !addr.is_loopback() && !addr.is_link_local(),
        IpAddr::V6(addr) => !addr.is_loopback() && !addr.is_unicast_link_local(),
    }
}
