//! Warns if a published service takes the port on which a program of the host listens, whichever came first.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;
use weft_api::service::{Port, Protocol};
use weft_rules::service::Service;
use weft_rules::{Subject, Versioned};

use super::driver::{Outcome, Pace, Reconcile, error_for};
use crate::container::inside::own_listeners;

/// The interval at which the host's listening sockets are read.
const PORT_CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The part of the driver that checks published ports against the host's listening sockets.
pub(super) struct Listeners;

impl Reconcile for Listeners {
    type Spec = Vec<Arc<Service>>;
    const PACE: Pace = Pace::every(PORT_CONFLICT_CHECK_INTERVAL);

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
                    if listeners.iter().any(|socket| socket.port() == port && is_reachable(*socket)) {
                        let message = format!(
                            "a program listens on {port}/{protocol} and gets no new connections from outside: publish another port, or leave this host out with --publish-host"
                        );
                        outcome.errors.push(error_for(Subject::Object(service.spec().name.clone()), &message));
                    }
                }
            }
        }
        outcome
    }
}

/// Returns whether clients on other machines can reach a socket. They cannot reach weft's resolver, whose address is
/// link-local.
fn is_reachable(socket: SocketAddr) -> bool {
    match socket.ip() {
        IpAddr::V4(addr) => !addr.is_loopback() && !addr.is_link_local(),
        IpAddr::V6(addr) => !addr.is_loopback() && !addr.is_unicast_link_local(),
    }
}
