//! Settings that change while the router runs.

use std::time::Instant;

use tracing::{info, warn};
use weft_api::types::Setting;
use weft_cli::{LaunchArgs, values};
use weft_router::Target;

use super::Node;
use crate::event::Failure;
use crate::{config, log};

/// The settings that can change without a restart.
const RELOADABLE: [&str; 5] = [
    "advertise-address",
    "conn-limit",
    "log-level",
    "peers",
    "trusted-subnets",
];

impl Node {
    /// Applies the settings that differ from those in force, and logs which of them need a restart.
    pub(super) fn reload_settings(&mut self, args: &LaunchArgs) {
        let before = self.config.settings.clone();
        let take = |setting: &Setting| {
            let Setting { name, value, from } = setting;
            if !RELOADABLE.contains(&name.as_str()) {
                warn!("{name} is now {value:?} ({from}): it takes effect after a restart");
                return false;
            }
            let applied = self.apply_setting(setting, args);
            applied
                .inspect_err(|why| warn!("{name} is not changed: {why}"))
                .is_ok()
        };
        self.config.settings = in_force(&before, args.settings.clone(), take);
    }

    /// `weft set`: gives one setting a value as it would be typed, or its default if that is empty.
    pub(super) fn change_setting(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let at = self.config.settings.iter().position(|old| old.name == name);
        let Some(at) = at.filter(|_| RELOADABLE.contains(&name)) else {
            let why = match at {
                Some(_) => format!("{name} cannot change while the router runs"),
                None => format!("there is no setting {name}"),
            };
            let hint = format!(
                "these can change without a restart: {}",
                RELOADABLE.join(", ")
            );
            return Err(Failure::bad(why).hint(hint));
        };
        // Addresses without a port have ours.
        let port = format!("--port={}", self.config.mesh.port);
        let args = match name {
            "peers" => parse_launch(&[&port, "--", value]),
            _ => parse_launch(&[&port, &format!("--{name}={value}")]),
        };
        let args = args.map_err(Failure::bad)?;
        let parsed = args.settings.iter().find(|new| new.name == name);
        let setting = Setting {
            name: name.to_owned(),
            value: parsed.map(|new| new.value.clone()).unwrap_or_default(),
            from: "weft set".to_owned(),
        };
        self.apply_setting(&setting, &args).map_err(Failure::bad)?;
        self.config.settings[at] = setting;
        Ok(())
    }

    /// Puts one of the [`RELOADABLE`] settings into force, as it is in `args`.
    fn apply_setting(&mut self, setting: &Setting, args: &LaunchArgs) -> Result<(), String> {
        let Setting { name, value, from } = setting;
        let now = Instant::now();
        let fresh = config::mesh(args, self.config.mesh.password).map_err(|e| e.to_string());
        match name.as_str() {
            "advertise-address" => {
                self.config.mesh.advertised = fresh?.advertised;
                self.peer.set_info(self.config.peer_info(), now);
            }
            "conn-limit" => {
                self.config.mesh.conn_limit = args.mesh.conn_limit;
                self.peer.router.set_conn_limit(args.mesh.conn_limit, now);
            }
            "log-level" => log::set_level(args.log_level.into())?,
            "peers" => self.change_targets(fresh?.targets, now),
            "trusted-subnets" => self.change_trusted(fresh?, now),
            _ => return Err("it needs a restart".to_owned()),
        }
        info!("{name} is {value:?} now ({from})");
        Ok(())
    }

    fn change_trusted(&mut self, fresh: config::MeshConfig, now: Instant) {
        self.config.mesh.trusted = fresh.trusted;
        self.config.mesh.trusted_subnets = fresh.trusted_subnets.clone();
        let off = self.config.fast_datapath().off;
        self.datapaths.vxlan.set_off(off);
        self.review_fast_datapath();
        self.peer.router.set_trusted(fresh.trusted_subnets, now);
    }

    /// Dials the peers that are new in the list, and stops dialling those that are gone from it.
    fn change_targets(&mut self, given: Vec<Target>, now: Instant) {
        let before = std::mem::replace(&mut self.config.mesh.targets, given.clone());
        let only_in = |these: &[Target], others: &[Target]| -> Vec<Target> {
            let only = these.iter().filter(|target| !others.contains(target));
            only.cloned().collect()
        };
        self.peer
            .router
            .connect(&only_in(&given, &before), false, now);
        self.peer.router.forget(&only_in(&before, &given), now);
    }
}

/// Reads arguments by the rules of `weft launch`, or says in one line what is wrong with them.
fn parse_launch(arguments: &[&str]) -> Result<LaunchArgs, String> {
    #[derive(clap::Parser)]
    enum Weft {
        Launch(LaunchArgs),
    }
    let words = ["weft", "launch"].iter().chain(arguments).map(Into::into);
    let asked = values::parse_without_file(&words.collect::<Vec<_>>()).map_err(|error| {
        let text = error.to_string();
        let why = text.split("\n\n").next().unwrap_or_default();
        why.trim_start_matches("error: ").replace("\n ", "")
    })?;
    let Weft::Launch(mut args) = asked.parsed;
    args.settings = asked.settings;
    Ok(args)
}

/// The new settings, except that changes which are not applied keep their old values.
fn in_force(
    before: &[Setting],
    mut now: Vec<Setting>,
    mut take: impl FnMut(&Setting) -> bool,
) -> Vec<Setting> {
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
