//! `weft dns-add`, `dns-remove`, `dns-lookup` and `dns-args`: names.

use std::net::IpAddr;
use std::str::FromStr;

use clap::{ArgAction, Args};
use serde::Serialize;
use serde_json::json;
use weft_api::CallError;
use weft_api::types::Network;
use weft_engines::attach::names::{self, NameArgs};
use weft_engines::docker::setup::domains_of_host;
use weft_engines::{ParseTargetError, Target};

use crate::caller::{Caller, Done};
use crate::commands::attach::name_once;
use crate::output::lines;
use crate::weave_name;

/// Give a container or an address a name
///
/// With a container: its addresses [default: all it holds] and its name [default: what Docker calls
/// it]. Without: addresses outside the network, and --name.
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
#[command(after_help = "\
Examples:
  weft dns-add db -h postgres         another name for a container
  weft dns-add 192.0.2.7 -h printer   a name for something outside")]
pub struct DnsAddArgs {
    #[command(flatten)]
    pub(super) names: DnsNameArgs,
}

/// Remove names from a container or an address
///
/// Removes all names that match; without --name, every name of the container or address.
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
#[command(after_help = "\
Example:
  weft dns-remove 192.0.2.7 -h printer")]
pub struct DnsRemoveArgs {
    #[command(flatten)]
    pub(super) names: DnsNameArgs,
}

/// Print the addresses of a name, one a line; exit code 4 if there are none
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft dns-lookup db")]
pub struct DnsLookupArgs {
    /// The name, with or without the domain
    #[arg(value_name = "NAME")]
    pub(super) name: String,
}

/// Print the options that let `docker run` use weft's names: --dns and --dns-search
#[derive(Debug, Clone, Args)]
#[command(disable_help_flag = true)]
#[command(after_help = "\
Example:
  docker run $(weft dns-args) IMAGE")]
pub struct DnsArgsArgs {
    /// What `docker run` is given, as scripts for Weave Net say; it changes nothing
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub docker: Vec<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Arguments of `dns-add` and `dns-remove`.
#[derive(Debug, Clone, Args)]
pub(super) struct DnsNameArgs {
    /// IP addresses, then the container: Docker name or id, pid:N, netns:NAME or netns:/PATH
    #[arg(value_name = "IP|TARGET", required = true)]
    pub operands: Vec<IpOrTarget>,
    /// The name, with or without the domain
    #[arg(short, short_alias = 'h', long, value_name = "FQDN")]
    pub name: Option<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// An operand of `dns-add` and `dns-remove`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum IpOrTarget {
    /// An address.
    Ip(IpAddr),
    /// A container.
    Target(Target),
}

impl FromStr for IpOrTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(ip) => Ok(Self::Ip(ip)),
            Err(_) => text.parse().map(Self::Target),
        }
    }
}

pub(super) async fn add(caller: &mut Caller, args: DnsAddArgs) -> Done {
    names::add(&caller.client, &name_args(args.names)?).await?;
    Ok(())
}

pub(super) async fn remove(caller: &mut Caller, args: DnsRemoveArgs) -> Done {
    if names::remove(&caller.client, &name_args(args.names)?).await? == 0 {
        caller
            .output
            .note("there is no such name: nothing was removed");
    }
    Ok(())
}

pub(super) async fn docker_args(caller: &mut Caller) -> Done {
    let options = DnsOptions::of(caller.client.network().await?);
    caller.show(&options, DnsOptions::flags)
}

pub(super) async fn lookup(caller: &mut Caller, name: &str) -> Done {
    let addresses = match caller.client.lookup(name).await {
        // In Weave Net an unknown name is not an error.
        Err(CallError::Refused { .. }) if weave_name::is_called() => Vec::new(),
        found => found?,
    };
    caller.show(&json!({ "addresses": addresses }), |_| lines(&addresses))
}

/// The options of one container.
#[derive(Debug, Serialize)]
pub(crate) struct DnsOptions {
    dns: Option<IpAddr>,
    search: Option<String>,
    /// Docker gives a container the host's search domains only if none are specified.
    host_search: Vec<String>,
}

impl DnsOptions {
    /// The options for containers on a network.
    pub(crate) fn of(network: Network) -> Self {
        // Scripts for Weave Net expect a single domain.
        if weave_name::is_called() {
            Self::with(network, |_| Vec::new())
        } else {
            Self::with(network, domains_of_host)
        }
    }

    fn with(network: Network, host_search: impl Fn(&str) -> Vec<String>) -> Self {
        let host_search = network.domain.as_deref().map(host_search);
        Self {
            dns: network.dns.map(IpAddr::V4),
            search: network.domain,
            host_search: host_search.unwrap_or_default(),
        }
    }

    /// Without a line break, to be put in a `docker run` command; nothing at all if DNS is off.
    pub(crate) fn flags(&self) -> String {
        let (Some(dns), Some(search)) = (&self.dns, &self.search) else {
            return String::new();
        };
        let all = [search].into_iter().chain(&self.host_search);
        let searched: String = all
            .map(|domain| format!(" --dns-search={domain}"))
            .collect();
        format!("--dns={dns}{searched}")
    }
}

pub(crate) fn name_args(args: DnsNameArgs) -> anyhow::Result<NameArgs> {
    let mut names = NameArgs {
        addresses: Vec::new(),
        container: None,
        name: args.name,
    };
    for operand in args.operands {
        match operand {
            IpOrTarget::Ip(addr) => names.addresses.push(addr),
            IpOrTarget::Target(target) => name_once(&mut names.container, target)?,
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::busy;

    #[test]
    fn a_container_keeps_the_domains_of_its_host() {
        let of_host = |_: &str| vec!["a.example".to_owned(), "b.example".to_owned()];
        let options = DnsOptions::with(busy().network, of_host);
        assert_eq!(
            options.flags(),
            "--dns=169.254.67.83 --dns-search=weft.local. --dns-search=a.example --dns-search=b.example"
        );
    }
}
