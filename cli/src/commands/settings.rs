//! `weft settings`: the settings of the running router.

use clap::{Args, Subcommand};
use weft_api::types::{ChangeSetting, Setting};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::table::Table;

/// List and change the router's settings
///
/// `/etc/weft/weft.toml` (WEFT_CONFIG) has the long flags of `weft launch` as keys, and `peers`. Flags and
/// variables override it. `weft restart` applies changes to it.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft settings set log-level debug
  weft settings set trusted-subnets 10.0.0.0/16")]
pub struct SettingsArgs {
    #[command(subcommand)]
    command: Option<SettingsCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum SettingsCommand {
    /// List all settings, and where each comes from
    #[command(visible_alias = "ls")]
    List,
    /// Change a setting until the router restarts
    Set(SetArgs),
    /// Return a setting to its default until the router restarts
    #[command(visible_alias = "rm", aliases = ["remove", "delete"])]
    Unset {
        /// Name of the setting, as for `set`
        #[arg(value_name = "SETTING")]
        name: String,
    },
}

/// Arguments of `settings set`.
#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// advertise-address, conn-limit, fastdp-networks, log-level, peers or trusted-subnets
    #[arg(value_name = "SETTING")]
    name: String,
    /// New value, written as for `weft launch`
    #[arg(value_name = "VALUE")]
    values: Vec<String>,
}

impl SettingsArgs {
    pub(super) fn is_change(&self) -> bool {
        !matches!(self.command, None | Some(SettingsCommand::List))
    }
}

pub(super) async fn run(caller: &mut Caller, args: SettingsArgs) -> CommandResult {
    match args.command.unwrap_or(SettingsCommand::List) {
        SettingsCommand::List => {
            let found = caller.client.settings().await?;
            caller.list(&found, &table(&found.settings))
        }
        SettingsCommand::Set(args) => set(caller, &args).await,
        SettingsCommand::Unset { name } => {
            let values = Vec::new();
            set(caller, &SetArgs { name, values }).await
        }
    }
}

async fn set(caller: &mut Caller, args: &SetArgs) -> CommandResult {
    let name = args.name.replace('_', "-");
    let request = ChangeSetting { value: args.values.join(",") };
    Ok(caller.client.change_setting(&name, &request).await?)
}

/// Returns a table of the settings: explicit ones first, then defaults.
pub(crate) fn table(settings: &[Setting]) -> Table {
    let (default, set): (Vec<_>, Vec<_>) = settings.iter().partition(|s| s.from == "default");
    let rows = set
        .into_iter()
        .chain(default)
        .map(|setting| vec![setting.name.clone(), setting.value.clone(), setting.from.clone()]);
    Table::new(&["SETTING", "VALUE", "SOURCE"], rows)
}
