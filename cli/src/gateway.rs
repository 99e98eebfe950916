//! `weft gateway`: exits from the network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use weft_api::Cidr;
use weft_api::gateway::{Gateway, GatewayInfo};

use crate::args::gateway::{AddGatewayArgs, GatewayCommand, Users};
use crate::caller::{Caller, Done};
use crate::labels::labels;
use crate::output::{count, joined, table_with_trouble};
use crate::status::span;

impl Caller {
    pub(crate) async fn gateway(&mut self, what: GatewayCommand) -> Done {
        match what {
            GatewayCommand::Add(args) => {
                let added = self.client.apply_gateway(&gateway(args)?).await?;
                if added.containers.is_empty() {
                    let name = &added.gateway.name;
                    let note = format!("no container uses {name} at present");
                    self.output.note(&note);
                }
                self.show(&[added], |added| list(added))
            }
            GatewayCommand::List => {
                let found = self.client.gateways().await?;
                self.show(&found.gateways, |all| list(all))
            }
            GatewayCommand::Show { name } => {
                let all = self.client.gateways().await?.gateways;
                let found = all.into_iter().find(|info| info.gateway.name == name);
                let found = found.with_context(|| {
                    format!(
                        "there is no gateway {name}: `weft gateway list` lists the existing ones"
                    )
                })?;
                Ok(self.output.json(&found)?)
            }
            GatewayCommand::Remove { names } => {
                for name in names {
                    self.client.remove_gateway(&name).await?;
                }
                Ok(())
            }
        }
    }
}

fn gateway(mut args: AddGatewayArgs) -> anyhow::Result<Gateway> {
    if args.to.is_empty() {
        let given = args.address.or(args.inner.map(Cidr::addr));
        let everywhere: IpAddr = match given.is_some_and(|addr| addr.is_ipv6()) {
            true => Ipv6Addr::UNSPECIFIED.into(),
            false => Ipv4Addr::UNSPECIFIED.into(),
        };
        args.to = vec![Cidr::of(everywhere, 0)];
    }
    let leads_everywhere = args.to.iter().any(|to| to.prefix() == 0);
    if args.users.is_empty() && leads_everywhere {
        bail!(
            "say which containers leave by this gateway: --for KEY=VALUE for those with a label, or --for all"
        );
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

fn list(gateways: &[GatewayInfo]) -> String {
    table_with_trouble(gateways, row, |info| &info.trouble)
}

fn row(info: &GatewayInfo) -> Vec<String> {
    let gateway = &info.gateway;
    let to = joined(&gateway.to, ", ");
    let under = gateway.address.map(|address| format!(" as {address}"));
    let carrier = match &info.carrier {
        Some(carrier) => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let now = now.map_or(0, |now| now.as_secs());
            let since = span(now.saturating_sub(carrier.since));
            format!("carried by {} for {since}", carrier.nickname)
        }
        None => "carried by no host".to_owned(),
    };
    let users = count(info.containers.len(), "container");
    let to = format!("to {to}{}", under.unwrap_or_default());
    vec![gateway.name.clone(), to, carrier, users]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_gateway_is_listed_with_what_is_wrong_below_it() {
        let info = json!([{
            "gateway": { "name": "out", "to": ["0.0.0.0/0"], "address": "192.0.2.7", "inner": "10.32.0.9/12" },
            "since": 1, "carrier": null, "containers": ["10.32.0.1"], "trouble": ["no host carries it"],
        }]);
        let infos: Vec<GatewayInfo> = serde_json::from_value(info).unwrap();
        assert_eq!(
            list(&infos),
            "out  to 0.0.0.0/0 as 192.0.2.7  carried by no host  1 container\n  no host carries it\n"
        );
    }
}
