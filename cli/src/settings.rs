//! What a router was started with, and where each setting came from: `weft settings`.

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use weft_api::types::Setting;

use crate::variables::{LAUNCH, Variables};

/// All settings of `weft launch`, in the order of its help; none for other commands.
pub(crate) fn all(definition: &Command, matches: &ArgMatches, variables: &Variables) -> Vec<Setting> {
    let launch = definition.find_subcommand(LAUNCH);
    let (Some(launch), Some((LAUNCH, matches))) = (launch, matches.subcommand()) else {
        return Vec::new();
    };
    // Hidden flags have no effect, or are aliases of visible ones.
    launch.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(|arg| setting(arg, matches, variables)).collect()
}

fn setting(arg: &Arg, matches: &ArgMatches, variables: &Variables) -> Option<Setting> {
    let id = arg.get_id().as_str();
    let takes_part = matches!(arg.get_action(), ArgAction::Set | ArgAction::Append | ArgAction::SetTrue);
    if !takes_part {
        return None;
    }
    let source = matches.value_source(id);
    let raw: Vec<_> = matches.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy()).collect();
    let is_secret = arg.is_hide_env_values_set() && !raw.is_empty();
    let flag = arg.get_long().map(|long| format!("--{long}"));
    let given = matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable));
    let from = match variables.origin(flag.as_deref().unwrap_or(id)) {
        _ if !given => "default",
        Some(origin) => &origin.name,
        None => "command line",
    };
    Some(Setting {
        name: arg.get_long().unwrap_or(id).to_owned(),
        value: if matches!(arg.get_action(), ArgAction::SetTrue) {
            matches.get_flag(id).to_string()
        } else if is_secret {
            "(not shown)".to_owned()
        } else {
            raw.join(",")
        },
        from: from.to_owned(),
    })
}
