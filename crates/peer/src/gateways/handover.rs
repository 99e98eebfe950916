//! This host's part in gateways, in a handover: each stays where it is, and no other host is told otherwise.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use weft_desired::{GatewayStatus, GatewayTrouble};

use super::candidacy::Candidacy;
use super::{Gateways, Local};

/// A gateway that this host may carry.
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
        let handed = self.local.iter().filter_map(|(name, local)| {
            let gateway = HandedGateway {
                trouble: self.status.get(name)?.trouble.as_ref().map(ToString::to_string),
                is_ready: local.candidacy.is_ready(now),
                carries: local.candidacy.carries(),
                is_active: local.is_active,
                since: local.since,
            };
            Some((name.clone(), gateway))
        });
        handed.collect()
    }

    pub(crate) fn resume(handed: BTreeMap<String, HandedGateway>, now: Instant) -> Self {
        let mut gateways = Self::default();
        for (name, gateway) in handed {
            let local = Local {
                candidacy: Candidacy::resume(gateway.is_ready, gateway.carries, now),
                is_active: gateway.is_active,
                since: gateway.since,
                ..Local::default()
            };
            let trouble = gateway.trouble.as_deref().map(GatewayTrouble::from_wire);
            let status = GatewayStatus { trouble, has_address: gateway.is_active, is_contested: false };
            gateways.local.insert(name.clone(), local);
            gateways.status.insert(name, status);
        }
        gateways
    }
}
