//! Settings that belong to the network: a host that is launched without them adopts them, and keeps them.
//!
//! The peer learns them at its first connection. The router then saves them beside its state and restarts, since the
//! bridge, the resolver and the allocator are all built from them.

use std::collections::BTreeMap;

use anyhow::Context;
use thiserror::Error;
use tracing::warn;
use weft_settings::Settings;

use crate::state::Launched;

/// The network's settings, by the names of their flags, with which the router has to restart.
#[derive(Debug, Error)]
#[error("the network has other settings than the defaults")]
pub(crate) struct Adopted(pub(crate) BTreeMap<String, String>);

impl Adopted {
    /// Saves the adopted settings for the next start. If they cannot work on this host, saves the current ones as
    /// adopted instead, so that the router does not adopt again.
    pub(crate) fn save(&self, settings: &Settings, password: bool) -> anyhow::Result<()> {
        let mut launched = match self.applied_to(settings) {
            Ok(next) => Launched::new(&next, password),
            Err(why) => {
                warn!("the network's settings do not fit this host's, which stay: {why}");
                Launched::new(settings, password)
            }
        };
        launched.adopted = true;
        launched.save(&settings.state_dir).context("cannot save the network's settings")
    }

    fn applied_to(&self, settings: &Settings) -> anyhow::Result<Settings> {
        let next = settings.with_network(self.0.clone())?;
        super::check(&next)?;
        Ok(next)
    }
}

/// Adds the network's settings, on a host that has adopted them or has a certificate. Returns whether the host has a
/// certificate.
pub fn inherit(settings: &mut Settings) -> bool {
    let dir = &settings.state_dir;
    let certified = crate::state::peek(dir).filter(|state| state.trust.is_some());
    let is_certified = certified.is_some();
    let last = Launched::last(dir).filter(|last| is_certified || last.adopted && !settings.no_resume);
    let mut network = last.map_or_default(Launched::into_settings);
    // The state wins: it may have been restored beside the record of another launch, or without one.
    network.extend(certified.into_iter().flat_map(|state| state.network_settings));
    if !network.is_empty() {
        match settings.with_network(network) {
            Ok(merged) => *settings = merged,
            Err(why) => warn!("the network's settings are not used: {why}"),
        }
    }
    is_certified
}
