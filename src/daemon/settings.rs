//! Settings that change while the router runs. They are parsed outside the event loop.

use tracing::{info, warn};
use weft_api::types::Setting;
use weft_cli::LaunchArgs;
use weft_cli::commands::launch::parse_launch;
use weft_peer::{Failure, Input, Now, Setting as Changed};

use super::{Daemon, Handle};
use crate::{config, log};

/// The settings that can change without a restart, each with what it is to the peer.
const RELOADABLE: [(&str, Option<Changed>); 5] = [
    ("advertise-address", Some(Changed::Advertised)),
    ("conn-limit", Some(Changed::ConnLimit)),
    ("log-level", None),
    ("peers", Some(Changed::Targets)),
    ("trusted-subnets", Some(Changed::Trusted)),
];

/// Applies the settings that differ from those in force, and logs which of them need a restart.
pub(crate) async fn reload(daemon: &Handle, mut args: LaunchArgs) {
    crate::config::adoption::inherit(&mut args);
    let reload = move |daemon: &mut Daemon, now| {
        let before = daemon.settings.clone();
        daemon.settings = in_force(&before, args.settings.clone(), |setting @ Setting { name, value, from }| {
            if !is_reloadable(name) {
                warn!("{name} is now {value:?} ({from}): it takes effect after a restart");
                return false;
            }
            apply(daemon, setting, &args, now).inspect_err(|why| warn!("{name} is not changed: {why}")).is_ok()
        });
    };
    // A router that is stopping needs no settings.
    let _ = daemon.call(reload).await;
}

/// `weft set`: gives one setting a value as it would be typed, or its default if that is empty.
pub(crate) async fn change(daemon: &Handle, name: String, value: &str) -> Result<(), Failure> {
    let (settings, port) = daemon.call(|daemon, _| (daemon.settings.clone(), daemon.peer.config().mesh.port)).await?;
    if !is_reloadable(&name) {
        let why = if settings.iter().any(|old| old.name == name) {
            format!("{name} cannot change while the router runs")
        } else {
            format!("there is no setting {name}")
        };
        let names = RELOADABLE.map(|(name, _)| name).join(", ");
        return Err(Failure::bad(why).hint(format!("these can change without a restart: {names}")));
    }
    // Addresses without a port have ours.
    let port = format!("--port={port}");
    let args = match name.as_str() {
        "peers" => parse_launch(&[&port, "--", value]),
        _ => parse_launch(&[&port, &format!("--{name}={value}")]),
    };
    let args = args.map_err(Failure::bad)?;
    let value = args.settings.iter().find(|new| new.name == name).map(|new| new.value.clone());
    let setting = Setting { name, value: value.unwrap_or_default(), from: "weft set".to_owned() };
    let change = move |daemon: &mut Daemon, now| {
        apply(daemon, &setting, &args, now).map_err(Failure::bad)?;
        if let Some(old) = daemon.settings.iter_mut().find(|old| old.name == setting.name) {
            *old = setting;
        }
        Ok(())
    };
    daemon.call(change).await?
}

fn is_reloadable(name: &str) -> bool {
    RELOADABLE.iter().any(|(other, _)| *other == name)
}

/// Puts one of the [`RELOADABLE`] settings into force, as it is in `args`.
fn apply(daemon: &mut Daemon, setting: &Setting, args: &LaunchArgs, now: Now) -> Result<(), String> {
    let Setting { name, value, from } = setting;
    match RELOADABLE.iter().find_map(|(other, changed)| changed.filter(|_| other == name)) {
        Some(changed) => {
            let new = config::mesh(args, daemon.peer.config().mesh.password).map_err(|error| error.to_string())?;
            daemon.peer.handle(Input::Setting(changed, Box::new(new)), now);
        }
        None => log::set_level(args.log_level.into())?,
    }
    info!("{name} is {value:?} now ({from})");
    Ok(())
}

/// The new settings, except that changes which are not applied keep their old values.
fn in_force(before: &[Setting], mut now: Vec<Setting>, mut take: impl FnMut(&Setting) -> bool) -> Vec<Setting> {
    for setting in &mut now {
        let old = before.iter().find(|old| old.name == setting.name);
        if let Some(old) = old.filter(|old| old.value != setting.value) {
            if !take(setting) {
                *setting = old.clone();
            }
        }
    }
    now
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_taken_over_is_listed_as_it_is_in_force() {
        let settings = |from: &str, values: [&str; 3]| {
            let named = ["mtu", "peers", "port"].into_iter().zip(values);
            let setting = |(name, value)| [name, value, from].map(str::to_owned);
            let settings = named.map(setting);
            let settings = settings.map(|[name, value, from]| Setting { name, value, from });
            settings.collect::<Vec<_>>()
        };
        let before = settings("default", ["1376", "h1", "6783"]);
        let now = settings("file", ["9000", "h2", "6783"]);
        let mut asked = Vec::new();
        let held = in_force(&before, now.clone(), |setting| {
            asked.push(setting.name.clone());
            setting.name == "peers"
        });
        assert_eq!(asked, ["mtu", "peers"]);
        assert_eq!(held, [&before[..1], &now[1..]].concat());
    }
}
