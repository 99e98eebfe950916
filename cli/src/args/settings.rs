//! The arguments of `set`.

use clap::Args;

/// Arguments of `set`.
#[derive(Debug, Clone, Args)]
pub struct SetArgs {
    /// advertise-address, conn-limit, log-level, peers or trusted-subnets
    #[arg(value_name = "SETTING")]
    pub name: String,
    /// As for `weft launch`; without a value the default applies again
    #[arg(value_name = "VALUE")]
    pub values: Vec<String>,
}
