//! Settings that change while the router runs, by a reload or by `weft settings set`.

use tracing::{info, warn};
use weft_peer::{Failure, Input, Now, Setting as Changed};
use weft_process::log;
use weft_settings::{Settings, Source, Value, table};

use super::{Daemon, Handle};
use crate::config;

/// The settings that can change without a restart, each with the peer's name for it if it concerns the peer.
const RELOADABLE: [(&str, Option<Changed>); 6] = [
    ("advertise-address", Some(Changed::Advertised)),
    ("conn-limit", Some(Changed::ConnLimit)),
    ("fastdp-networks", Some(Changed::FastNetworks)),
    ("log-level", None),
    ("peers", Some(Changed::Targets)),
    ("trusted-subnets", Some(Changed::Trusted)),
];

/// Reads the configuration file again, applies the settings that differ, and logs which of them need a restart.
pub(crate) async fn reload(daemon: &Handle) {
    // A router that is stopping does not answer, and needs no settings.
    let Ok(in_force) = daemon.call(|daemon, _| daemon.settings.clone()).await else {
        return;
    };
    let mut newer = match in_force.reread() {
        Ok(newer) => newer,
        Err(why) => {
            warn!("the settings stay as they are: {why}");
            return;
        }
    };
    config::adoption::inherit(&mut newer);
    let _ = daemon.call(move |daemon, now| apply_changes(daemon, &newer, now)).await;
}

/// Applies the reloadable settings that differ from those in force, and warns about the others.
fn apply_changes(daemon: &mut Daemon, newer: &Settings, now: Now) {
    for value in daemon.settings.reconcile(newer) {
        let name = value.definition.name;
        if !is_reloadable(name) {
            warn!("{name} is now {:?} ({}): it takes effect after a restart", value.to_string(), value.source);
        } else if let Err(why) = apply(daemon, &value, now) {
            warn!("{name} is not changed: {why}");
        }
    }
}

/// Gives one setting a value as it would be typed, or its default if that is empty, for `weft settings set`.
/// Returns whether it had another value.
pub(crate) async fn change(daemon: &Handle, name: String, text: &str) -> Result<bool, Failure> {
    let definition = table::find(&name).map_err(|error| not_reloadable(error.to_string()))?;
    if !is_reloadable(&name) {
        return Err(not_reloadable(format!("{name} cannot change while the router runs")));
    }
    let value = Value::new(definition, Source::Set, text).map_err(|error| Failure::bad(error.to_string()))?;
    daemon.call(move |daemon, now| apply(daemon, &value, now)).await?.map_err(|error| Failure::bad(error.to_string()))
}

/// Returns a refusal whose hint lists the settings that can change.
fn not_reloadable(why: String) -> Failure {
    let names = RELOADABLE.map(|(name, _)| name).join(", ");
    Failure::bad(why).hint(format!("these can change without a restart: {names}"))
}

fn is_reloadable(name: &str) -> bool {
    RELOADABLE.iter().any(|(other, _)| *other == name)
}

/// Puts a value of one of the [`RELOADABLE`] settings into force. Returns whether it had another value.
fn apply(daemon: &mut Daemon, value: &Value, now: Now) -> anyhow::Result<bool> {
    let name = value.definition.name;
    let settings = daemon.settings.with(value.clone())?;
    match RELOADABLE.iter().find(|(other, _)| *other == name).and_then(|(_, changed)| *changed) {
        Some(changed) => {
            let mesh = config::mesh(&settings, daemon.peer.config().mesh.password)?;
            daemon.peer.handle(Input::Setting(changed, Box::new(mesh)), now);
        }
        None => log::set_level(settings.log_level).map_err(anyhow::Error::msg)?,
    }
    let is_changed = daemon.settings.listed().iter().any(|old| old.name == name && old.value != value.to_string());
    daemon.settings = settings;
    info!("{name} is {:?} now ({})", value.to_string(), value.source);
    Ok(is_changed)
}
