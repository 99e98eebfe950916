//! Settings that belong to the network: a host that is told none adopts them, and keeps them.
//!
//! The peer finds out at its first connection. The router then notes them beside its state and starts again, since
//! bridge, resolver and allocator are all made from them.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use thiserror::Error;
use tracing::warn;
use weft_cli::LaunchArgs;

use crate::config::Config;
use crate::state::{Launched, State};

/// The router has to start again with these settings, by the names of their flags.
#[derive(Debug, Error)]
#[error("the network has other settings than the defaults")]
pub(crate) struct Adopted(pub(crate) BTreeMap<String, String>);

impl Adopted {
    /// Notes them for the next start. If they cannot work, that keeps the present ones, and asks nobody again.
    pub(crate) fn save(&self, args: &LaunchArgs, password: bool) -> anyhow::Result<()> {
        let mut next = args.clone();
        let handed = Launched::adopting(self.0.clone(), password).hand_down(&mut next);
        if let Err(why) = handed.map_err(|why| anyhow!(why)).and_then(|()| Ok(Config::check(&next)?)) {
            warn!("the network's settings do not fit this host's, which stay: {why}");
            next = args.clone();
        }
        let mut launched = Launched::new(&next.settings, password);
        launched.adopted = true;
        launched.save(&args.host.state_dir).context("cannot save the network's settings")
    }
}

/// Fills in the network's settings, on a host that has adopted them or has a certificate. Returns whether it has one.
pub(crate) fn inherit(args: &mut LaunchArgs) -> bool {
    let dir = &args.host.state_dir;
    let is_certified = State::peek(dir).is_some_and(|state| state.trust.is_some());
    let last = Launched::last(dir).filter(|last| is_certified || last.adopted && !args.no_resume);
    if let Some(Err(why)) = last.map(|last| last.hand_down(args)) {
        warn!("the network's settings are not used: {why}");
    }
    is_certified
}
