//! `weft ps`: what is on the network on this host.

use clap::Args;
use serde::Serialize;
use weft_api::Cidr;
use weft_engines::attach::list::list;
use weft_engines::attach::list::{Listed, Which};

use crate::caller::{Caller, Done};
use crate::output::{joined, lines};
use crate::weave_name;

/// List containers with their addresses
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft ps      all
  weft ps db   one")]
pub struct PsArgs {
    /// Containers to show [default: all, and the host as weft:expose]
    #[arg(value_name = "TARGET")]
    targets: Vec<Which>,
}

pub(super) async fn run(caller: &mut Caller, args: &PsArgs) -> Done {
    #[derive(Serialize)]
    struct Shown {
        container: String,
        mac: String,
        addresses: Vec<Cidr>,
    }
    let listed = list(&caller.client, &args.targets).await?;
    let shown = |listed: Listed| Shown {
        container: weave_name::container(&listed.container),
        mac: listed.mac.to_string(),
        addresses: listed.addresses,
    };
    let shown: Vec<Shown> = listed.into_iter().map(shown).collect();
    let line = |one: &Shown| {
        let addresses = one.addresses.iter().map(|cidr| format!(" {cidr}"));
        format!("{} {}{}", one.container, one.mac, joined(addresses, ""))
    };
    caller.show(&shown, |shown| lines(shown.iter().map(line)))
}
