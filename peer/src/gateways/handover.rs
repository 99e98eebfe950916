//! Hands this host's roles in gateways over to a successor, so that no gateway moves and other hosts see no change.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_rules::{GatewayFault, GatewayStatus};

use super::candidacy::Candidacy;
use super::{Gateways, LocalGateway};

/// This host's state as a candidate for one gateway, in the form that a successor receives.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedGateway {
    trouble: Option<String>,
    is_ready: bool,
    carries: bool,
    is_active: bool,
    since: u64,
}

impl Gateways {
    pub(crate) fn hand_over(&self, now: Instant) -> BTreeMap<String, HandedGateway> {
        let mut handed = BTreeMap::new();
        for (name, local) in &self.local {
            let Some(status) = self.status.get(name) else {
                continue;
            };
            let gateway = HandedGateway {
                trouble: status.fault.as_ref().map(ToString::to_string),
                is_ready: local.candidacy.is_ready(now),
                carries: local.candidacy.is_chosen(),
                is_active: local.is_active,
                since: local.since,
            };
            handed.insert(name.clone(), gateway);
        }
        handed
    }

    pub(crate) fn resume(handed: BTreeMap<String, HandedGateway>, now: Instant) -> Self {
        let mut gateways = Self::default();
        for (name, gateway) in handed {
            let local = LocalGateway {
                candidacy: Candidacy::resume(gateway.is_ready, gateway.carries, now),
                is_active: gateway.is_active,
                since: gateway.since,
                ..LocalGateway::default()
            };
            let fault = gateway.trouble.as_deref().map(GatewayFault::from_wire);
            let status = GatewayStatus { fault, has_address: gateway.is_active, is_contested: false };
            gateways.local.insert(name.clone(), local);
            gateways.status.insert(name, status);
        }
        gateways
    }
}
