//! `weft gateway`: lists, adds and removes the gateways that route traffic out of the network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::bail;
use clap::{Args, Subcommand};
use weft_api::Cidr;
use weft_api::gateway::{Gateway, GatewayInfo};
use weft_rules::manifest::Manifest;
use weft_settings::parse::{Ifname, address};
use weft_status::span;
use weft_terminal::caller::{Caller, CommandResult, NotFoundError};
use weft_terminal::output::{count, joined};
use weft_terminal::table::Table;

use crate::commands::missed::MissedHosts;
use crate::labels::{label, labels};

/// Route containers to other subnets, or out by a fixed address
///
/// One host is active for a gateway; when it fails, the next one takes over within seconds.
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft gateway add out --address 192.0.2.7 --label egress=fixed   these leave from 192.0.2.7
  weft gateway add office --to 10.9.0.0/16 --host host1,host2     all reach the office via host1")]
pub enum GatewayCommand {
    /// List all gateways, and what is wrong with them
    #[command(visible_alias = "ls")]
    List,
    /// Print a gateway as JSON
    Show {
        /// Name of the gateway
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Add or replace a gateway
    ///
    /// Waits up to 6 seconds until a host is active for it.
    Add(AddGatewayArgs),
    /// Remove gateways
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// Names of the gateways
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
    /// Destination subnet; repeatable [default: everywhere]
    #[arg(long, value_name = "SUBNET", value_delimiter = ',')]
    pub to: Vec<Cidr>,
    /// Source address of connections, which no host may have [default: the active host's]
    #[arg(long, value_name = "IP", value_parser = address)]
    pub address: Option<IpAddr>,
    /// Interface for --address, or else the only one to leave by [default: the one in its subnet]
    #[arg(long, value_name = "NAME")]
    pub interface: Option<Ifname>,
    /// Host that may be active for it; repeatable, in order of preference [default: any in the subnet of --address]
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Label that selects the containers that use it, or `all`; repeatable, and all must match [default with --to: all]
    #[arg(long = "label", alias = "for", value_name = "KEY=VALUE", value_parser = users)]
    pub users: Vec<Users>,
    /// Address of the gateway in the network, such as 10.32.0.9/12 [default: a free one]
    #[arg(long, value_name = "CIDR")]
    pub inner: Option<Cidr>,
}

/// Containers that use a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Users {
    /// All containers.
    All,
    /// The containers with this label key and value.
    Label(String, String),
}

fn users(text: &str) -> Result<Users, String> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(Users::All);
    }
    let (key, value) = label(text).map_err(|_| format!("{text:?} is neither a label, such as role=web, nor `all`"))?;
    Ok(Users::Label(key, value))
}

pub(super) async fn run(caller: &mut Caller, command: GatewayCommand) -> CommandResult {
    match command {
        GatewayCommand::Add(args) => {
            let gateway = gateway(args)?;
            caller.announce_manifests(vec![Manifest::Gateway(gateway.clone()).to_json()], false).await?;
            let added = caller.client.apply_gateway(&gateway).await?;
            if added.containers.is_empty() {
                let name = &added.gateway.name;
                let note = format!("no container uses {name} at present");
                caller.output.note(&note);
            }
            MissedHosts::note(caller, "gateways").await;
            let added = [added];
            caller.list(&added, &table(&added))
        }
        GatewayCommand::List => list(caller).await,
        GatewayCommand::Show { name } => {
            let all = caller.client.gateways().await?.gateways;
            let found = all.into_iter().find(|info| info.gateway.name == name).ok_or_else(|| {
                NotFoundError(format!("there is no gateway {name}: `weft gateway list` lists the existing ones"))
            })?;
            Ok(caller.output.json(&found)?)
        }
        GatewayCommand::Remove { names } => {
            caller.announce_removal("gateway", &names).await?;
            for name in names {
                caller.client.remove_gateway(&name).await?;
            }
            MissedHosts::note(caller, "gateways").await;
            Ok(())
        }
    }
}

fn gateway(mut args: AddGatewayArgs) -> anyhow::Result<Gateway> {
    if args.to.is_empty() {
        let given = args.address.or(args.inner.map(Cidr::addr));
        let everywhere: IpAddr = if given.is_some_and(|addr| addr.is_ipv6()) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        };
        args.to = vec![Cidr::of(everywhere, 0)];
    }
    let leads_everywhere = args.to.iter().any(|to| to.prefix() == 0);
    if args.users.is_empty() && leads_everywhere {
        bail!("say which containers leave by this gateway: --label KEY=VALUE for those with a label, or --label all");
    }
    let users = args.users.into_iter().filter_map(|users| match users {
        Users::All => None,
        Users::Label(key, value) => Some((key, value)),
    });
    Ok(Gateway {
        name: args.name,
        to: args.to,
        hosts: args.hosts,
        address: args.address,
        interface: args.interface.map(|name| name.as_str().to_owned()),
        labels: labels(users)?,
        inner: args.inner,
    })
}

async fn list(caller: &mut Caller) -> CommandResult {
    let gateways = caller.client.gateways().await?.gateways;
    caller.list(&gateways, &table(&gateways))
}

fn table(gateways: &[GatewayInfo]) -> Table {
    let rows = gateways.iter().map(|info| (row(info), info.trouble.clone()));
    Table::with_notes(&["NAME", "ROUTE", "STATE", "USERS"], rows)
}

fn row(info: &GatewayInfo) -> Vec<String> {
    let gateway = &info.gateway;
    let to = joined(&gateway.to, ", ");
    let source = gateway.address.map(|address| format!(" as {address}"));
    let state = match &info.carrier {
        Some(active_host) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
            let since = span(now.saturating_sub(active_host.since));
            format!("carried by {} for {since}", active_host.nickname)
        }
        None => "carried by no host".to_owned(),
    };
    let users = count(info.containers.len(), "container");
    let to = format!("to {to}{}", source.unwrap_or_default());
    vec![gateway.name.clone(), to, state, users]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gateway_list_shows_faults_below_the_row() {
        let info = json!([{
            "gateway": { "name": "out", "to": ["0.0.0.0/0"], "address": "192.0.2.7", "inner": "10.32.0.9/12" },
            "since": 1, "carrier": null, "containers": ["10.32.0.1"], "trouble": ["no host carries it"],
        }]);
        let infos: Vec<GatewayInfo> = serde_json::from_value(info).unwrap();
        assert_eq!(
            table(&infos).text(false),
            "out  to 0.0.0.0/0 as 192.0.2.7  carried by no host  1 container\n  no host carries it\n"
        );
    }
}
