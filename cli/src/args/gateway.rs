//! The arguments of `weft gateway`.

use std::net::IpAddr;

use clap::{Args, Subcommand};
use weft_api::Cidr;

use super::label;
use crate::flag_parsers::Ifname;
use crate::values::address;

/// The subcommands of `weft gateway`.
#[derive(Debug, Clone, Subcommand)]
pub enum GatewayCommand {
    /// Add a gateway, or replace the one of the same name
    ///
    /// Waits up to 6 seconds until a host carries it.
    Add(AddGatewayArgs),
    /// List all gateways: where they lead, which host carries them, how many containers use them
    List,
    /// Print all about a gateway as JSON
    Show {
        /// Its name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Remove gateways; containers use their other routes again
    Remove {
        /// Their names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// Arguments of `gateway add`.
#[derive(Debug, Clone, Args)]
pub struct AddGatewayArgs {
    /// Name of the gateway
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Subnet that it leads to; can be repeated [default: everywhere, by the family of its other addresses]
    #[arg(long, value_name = "SUBNET", value_delimiter = ',')]
    pub to: Vec<Cidr>,
    /// Source address of connections; no host may have it [default: that of the host that carries the gateway]
    #[arg(long, value_name = "IP", value_parser = address)]
    pub address: Option<IpAddr>,
    /// Interface that gets this address [default: the one that is in its subnet]
    #[arg(long, value_name = "NAME", requires = "address")]
    pub interface: Option<Ifname>,
    /// Host that may carry it, the preferred one first; can be repeated [default: any host in the subnet of --address]
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Label of the containers that use it, or `all`; can be repeated, and a container needs all of them [default: all,
    /// unless it leads everywhere]
    #[arg(long = "for", value_name = "KEY=VALUE", value_parser = users)]
    pub users: Vec<Users>,
    /// Its address in the network, such as 10.32.0.9/12 [default: a free one]
    #[arg(long, value_name = "CIDR")]
    pub inner: Option<Cidr>,
}

/// Containers that use a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Users {
    /// All containers.
    All,
    /// Those with this label.
    Label(String, String),
}

fn users(text: &str) -> Result<Users, String> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(Users::All);
    }
    let (key, value) = label(text)
        .map_err(|_| format!("{text:?} is neither a label, such as role=web, nor `all`"))?;
    Ok(Users::Label(key, value))
}

pub(crate) const GATEWAY_HELP: &str = "\
Examples:
  weft gateway add out --address 192.0.2.7 --for egress=fixed   these containers leave by 192.0.2.7, from any host
  weft gateway add office --to 10.9.0.0/16 --host host1,host2   all containers reach the office by way of host1, else host2
  weft gateway list                                             who carries them, and what is wrong";
