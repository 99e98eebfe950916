//! Whether this host could serve anybody at a service's floating address.

use weft_desired::ServiceRules;
use weft_desired::gateway::Gateway;
use weft_desired::nft::Ip;
use weft_desired::service::balance;

/// The backends that a floating address has on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Backends {
    /// It has some, they are not known yet, or the address is that of a gateway.
    #[default]
    Available,
    /// It leads only to local ones, and there are none. The host cannot have the address.
    NoneLocal,
    /// None is within reach. The host refuses connections there, unless another machine has the address too.
    NoneReached,
}

impl Backends {
    /// Those of a gateway's outer half, by the host's table of services.
    pub(super) fn of(gateway: &Gateway, rules: &ServiceRules) -> Self {
        let mut published = rules.host.iter().flat_map(|host| &host.services);
        let found = published.find(|service| {
            let publication = service.publication();
            publication.and_then(|it| Gateway::floating(&service.spec().name, it)).as_ref() == Some(gateway)
        });
        let Some(service) = found else {
            return Self::Available;
        };
        let balanced = balance(service, &rules.reached, &[]);
        let is_usable = |addr| Ip::of(addr) == gateway.ip();
        if service.options().publish_local && !balanced.local.into_iter().any(is_usable) {
            Self::NoneLocal
        } else if rules.is_complete && !balanced.backends.into_iter().any(is_usable) {
            Self::NoneReached
        } else {
            Self::Available
        }
    }
}
