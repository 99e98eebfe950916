//! `weft expose` and `weft hide`: the host itself on the network.

use clap::{ArgAction, Args};
use weft_api::types::ContainerId;
use weft_engines::AddressSpec;
use weft_engines::attach::expose::{Masquerade, expose, hide};
use weft_engines::attach::make_ranges;

use crate::caller::{Caller, Done};
use crate::commands::attach::{address_spec, patiently, show_addresses, with_holder};

/// Give the host itself an address on the network, and print it
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
#[command(after_help = "\
Addresses:
  [ip:]A.B.C.D/N  this address, of a subnet with a prefix of N bits
  net:A.B.C.D/N   any address of this subnet
  net:default     any address of the default subnet

Example:
  weft expose   this host reaches all containers, and is their gateway to the outside")]
pub struct ExposeArgs {
    /// Addresses wanted [default: net:default]
    #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
    pub addresses: Vec<AddressSpec>,
    /// Name the host gets there
    #[arg(short, short_alias = 'h', long, value_name = "FQDN")]
    pub name: Option<String>,
    /// Do not masquerade traffic between the network and the rest of the world
    #[arg(long)]
    pub without_masquerade: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Remove the host's address from the network, and print it
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Addresses:
  [ip:]A.B.C.D/N  this address, of a subnet with a prefix of N bits
  net:A.B.C.D/N   any address of this subnet
  net:default     any address of the default subnet

Example:
  weft hide")]
pub struct HideArgs {
    /// Addresses to take back [default: net:default, all that are of the default subnet]
    #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
    addresses: Vec<AddressSpec>,
}

pub(super) async fn run(caller: &mut Caller, args: ExposeArgs) -> Done {
    let name = args.name.as_deref();
    let masquerade = if args.without_masquerade {
        Masquerade::Nobody
    } else {
        Masquerade::Everybody
    };
    make_ranges(&caller.client, &args.addresses).await?;
    let client = caller.client.clone();
    let exposing = expose(&client, &args.addresses, name, masquerade);
    let id = async || Some(ContainerId::expose());
    match patiently(caller, id, exposing).await {
        Ok(exposed) => show_addresses(caller, exposed),
        Err(error) => Err(with_holder(caller, error, &args.addresses).await),
    }
}

pub(super) async fn run_hide(caller: &mut Caller, args: &HideArgs) -> Done {
    let taken = hide(&caller.client, &args.addresses).await?;
    if taken.is_empty() {
        caller.output.note(NOTHING_HIDDEN);
    }
    show_addresses(caller, taken)
}

const NOTHING_HIDDEN: &str = "the host has no such address: nothing was taken back; `weft ps weft:expose` lists those it has";
