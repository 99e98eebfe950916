//! Checks whether this host has backends for the clients of a service's floating address.

use weft_rules::gateway::Gateway;
use weft_rules::nft::Ip;
use weft_rules::service::balance;
use weft_rules::{ByHost, ServiceRules};

use super::floating;

/// The availability of backends for a floating address on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Backends {
    /// Backends exist or are not known yet, or the address is that of a gateway.
    #[default]
    Available,
    /// The service uses only local backends, and there are none. The host cannot have the address.
    NoneLocal,
    /// No backend is reachable. The host refuses connections to the address, unless another machine has it too.
    NoneReached,
}

impl Backends {
    /// Returns the availability of backends for a gateway's outer address, from the host's table of services.
    pub(super) fn of(gateway: &Gateway, rules: &ServiceRules) -> Self {
        let mut published = rules.host.iter().flat_map(|host| &host.services);
        let Some(service) = published.find(|service| floating(service).as_ref() == Some(gateway)) else {
            return Self::Available;
        };
        let balanced = balance(service, &rules.reachable, &ByHost::default());
        let is_usable = |addr| Ip::of(addr) == gateway.ip();
        if service.spec().publish_local && !balanced.local.into_iter().any(is_usable) {
            Self::NoneLocal
        } else if rules.is_complete && !balanced.backends.into_iter().any(is_usable) {
            Self::NoneReached
        } else {
            Self::Available
        }
    }
}
