//! `weft settings`, `weft set` and `weft log-level`: the settings of the running router.

use clap::Args;
use weft_api::types::{ChangeSetting, Setting};

use crate::caller::{Caller, Done};
use crate::commands::launch::LogLevel;
use crate::output::table;

/// List the router's settings, and where each comes from
///
/// `/etc/weft/weft.toml` (WEFT_CONFIG) has the long flags of `weft launch` as keys, and `peers`. Flags and
/// variables win over it. `systemctl reload weft` has the router take over what changed there.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft settings")]
pub struct SettingsArgs;

/// Change a setting of the running router, until it is reloaded or restarted
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft set trusted-subnets 10.0.0.0/16   without a restart
  weft set trusted-subnets               none again")]
pub struct SetArgs {
    /// advertise-address, conn-limit, log-level, peers or trusted-subnets
    #[arg(value_name = "SETTING")]
    name: String,
    /// As for `weft launch`; without a value the default applies again
    #[arg(value_name = "VALUE")]
    values: Vec<String>,
}

/// Change what the running router logs, until it is started anew
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft log-level debug")]
pub struct LogLevelArgs {
    /// Lines of this level and above
    #[arg(value_name = "LEVEL")]
    level: LogLevel,
}

pub(super) async fn list(caller: &mut Caller) -> Done {
    let found = caller.client.settings().await?;
    caller.show(&found, |found| text(&found.settings))
}

pub(super) async fn set(caller: &mut Caller, args: &SetArgs) -> Done {
    let name = args.name.replace('_', "-");
    let request = ChangeSetting {
        value: args.values.join(","),
    };
    Ok(caller.client.change_setting(&name, &request).await?)
}

pub(super) async fn log_level(caller: &mut Caller, args: &LogLevelArgs) -> Done {
    Ok(caller.client.set_log_level(args.level.into()).await?)
}

/// Formats the settings: explicit ones first, then defaults.
pub(crate) fn text(settings: &[Setting]) -> String {
    let (default, set): (Vec<_>, Vec<_>) = settings.iter().partition(|s| s.from == "default");
    let row = |s: &Setting| vec![s.name.clone(), s.value.clone(), s.from.clone()];
    let rows: Vec<_> = set.into_iter().chain(default).map(row).collect();
    table(&rows)
}
