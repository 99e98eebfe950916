//! `weft service`: names and addresses that stand for several containers.

use std::net::IpAddr;

use anyhow::ensure;
use clap::{Args, Subcommand};
use weft_api::Cidr;
use weft_api::service::{Balance, DRAINED, Port, Publication, ServiceSpec, ServiceStatus};
use weft_attach::health_override::set_health;
use weft_rules::manifest::Manifest;
use weft_rules::service::{check_clients, parse_address, parse_clients};
use weft_terminal::caller::{Caller, CommandResult, NotFoundError};
use weft_terminal::output::{count, joined};
use weft_terminal::table::{Table, or_dash};

use crate::commands::missed::MissedHosts;
use crate::labels::{label, labels};
use crate::lookup::Names;

/// Balance one name and address over several containers
///
/// Each connection goes to one healthy backend, chosen in the client's kernel. Containers can also declare
/// their service with the labels weft.service=NAME and weft.service.ports=PORTS.
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft service add web --port 80:8080 --label app=web   http://web leads to port 8080 of a backend
  weft service add web --port 80 --label app=web --publish 8080:80   and so does HOST:8080
  weft service drain web1")]
pub enum ServiceCommand {
    /// List all services, and what is wrong with them
    #[command(visible_alias = "ls")]
    List,
    /// Show a service and its backends
    Show {
        /// Name of the service
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Add or replace a service
    Add(Box<AddServiceArgs>),
    /// Remove services, or forget declared ones that do not run
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// Names of the services
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Send no new connections to a container of this host; returns once all hosts comply
    Drain {
        /// Name or address of the container, or any form that `weft attach` accepts
        container: String,
    },
    /// Undo `drain`
    Undrain {
        /// Name or address of the container, or any form that `weft attach` accepts
        container: String,
    },
}

/// Arguments of `service add`.
#[derive(Debug, Clone, Args)]
pub struct AddServiceArgs {
    /// Name of the service; containers find it as NAME.weft.local
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Port of the service, and of the backends if that differs; repeatable
    #[arg(long = "port", value_name = "PORT[:TARGET][/udp]", required = true)]
    pub ports: Vec<Port>,
    /// Label that selects the backends; repeatable, and all must match
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label, required = true)]
    pub labels: Vec<(String, String)>,
    /// Address of the service, or net:SUBNET; at most one per family [default: a free one]
    #[arg(long = "address", value_name = "CIDR", value_parser = parse_address)]
    pub addresses: Vec<Cidr>,
    /// Choice of backend: random, client (the same for one client) or local (the client's host first)
    #[arg(long, value_name = "HOW", default_value_t)]
    pub balance: Balance,
    /// Port on the hosts for clients outside the network, and the service's port if that differs; repeatable
    #[arg(long, value_name = "OUTER[:PORT][/udp]")]
    pub publish: Vec<Port>,
    /// Host that publishes; repeatable, in order of preference [default: all]
    #[arg(long, value_name = "HOST", value_delimiter = ',', requires = "publish")]
    pub publish_host: Vec<String>,
    /// Address or subnet of the clients that the published ports admit; repeatable [default: all]
    #[arg(long, value_name = "CIDR", value_delimiter = ',', requires = "publish", value_parser = parse_clients)]
    pub publish_from: Vec<Cidr>,
    /// Forward each host's published ports only to its own backends, which then see the client's address
    #[arg(long, requires = "publish")]
    pub publish_local: bool,
    /// Publish on this floating address of the hosts' LAN, instead of their own
    #[arg(long, value_name = "IP", requires = "publish")]
    pub publish_address: Option<IpAddr>,
    /// Interface for the floating address [default: the one in its subnet]
    #[arg(long, value_name = "NAME", requires = "publish_address")]
    pub publish_interface: Option<String>,
}

pub(super) async fn run(caller: &mut Caller, command: ServiceCommand) -> CommandResult {
    match command {
        ServiceCommand::Add(args) => {
            let mut service = ServiceSpec::new(args.name, args.ports, labels(args.labels)?);
            service.addresses = args.addresses;
            service.publish = if args.publish.is_empty() {
                None
            } else {
                Some(Publication {
                    ports: args.publish,
                    hosts: args.publish_host,
                    address: args.publish_address,
                    interface: args.publish_interface,
                })
            };
            for clients in args.publish_from {
                if let Err(advice) = check_clients(clients) {
                    caller.output.note(&format!("{clients} admits all of {}: {advice}", clients.subnet()));
                }
                service.publish_from.push(clients.subnet());
            }
            service.publish_local = args.publish_local;
            service.balance = args.balance;
            caller.announce_manifests(vec![Manifest::Service(service.clone()).to_json()], false).await?;
            let added = caller.client.apply_service(&service).await?;
            MissedHosts::note(caller, "services").await;
            let added = [added];
            caller.list(&added, &table(&added))
        }
        ServiceCommand::List => list(caller).await,
        ServiceCommand::Show { name } => show(caller, &name).await,
        ServiceCommand::Remove { names } => {
            caller.announce_removal("service", &names).await?;
            for name in names {
                caller.client.remove_service(&name).await?;
            }
            MissedHosts::note(caller, "services").await;
            Ok(())
        }
        ServiceCommand::Drain { container } => drain(caller, &container, Some(DRAINED)).await,
        ServiceCommand::Undrain { container } => drain(caller, &container, None).await,
    }
}

async fn drain(caller: &mut Caller, container: &str, health: Option<&str>) -> CommandResult {
    let set = set_health(&caller.client, container, health).await?;
    if set.services.is_empty() {
        caller.output.note(&format!("no service selects {container}"));
    }
    ensure!(
        set.behind.is_empty(),
        "these hosts have not applied the change yet: {}; run `weft check` to diagnose them",
        set.behind.join(", ")
    );
    MissedHosts::note(caller, "services").await;
    Ok(())
}

async fn list(caller: &mut Caller) -> CommandResult {
    let services = caller.client.services().await?.services;
    caller.list(&services, &table(&services))
}

async fn show(caller: &mut Caller, name: &str) -> CommandResult {
    let all = caller.client.services().await?.services;
    let missing = format!("there is no service {name}: `weft service list` lists the existing ones");
    let found = all.into_iter().find(|entry| entry.service.name == name).ok_or(NotFoundError(missing))?;
    let names = Names::read(&caller.client).await?;

    let rows = found.backends.iter().map(|address| {
        let container = names.container_at(*address);
        let name = container.map(|container| container.display_name(&names.nodes));
        let host = container.map(|container| container.host.as_str());
        vec![or_dash(name), address.to_string(), or_dash(host)]
    });
    let backends = Table::new(&["BACKEND", "ADDRESS", "HOST"], rows);
    let tables = [table(std::slice::from_ref(&found)), backends];
    let with_headings = caller.output.is_terminal();
    caller.show(&found, |_| joined(tables.iter().map(|table| table.text(with_headings)), "\n"))
}

fn table(services: &[ServiceStatus]) -> Table {
    let headings = &["NAME", "ADDRESS", "PORTS", "SELECTOR", "BACKENDS"];
    let rows = services.iter().map(|entry| (row(entry), entry.trouble.clone()));
    Table::with_notes(headings, rows)
}

fn row(status: &ServiceStatus) -> Vec<String> {
    let service = &status.service;
    let addresses = service.addresses.iter().map(|cidr| cidr.addr());
    let labels = service.labels.iter().map(|(k, v)| format!("{k}={v}"));
    let containers = count(status.backend_count(), "container");
    let published = service.publish.as_ref().map(|publish| {
        let place = match (publish.address, &status.carrier) {
            (Some(addr), Some(active_host)) => format!("{addr}, carried by {}", active_host.nickname),
            (Some(addr), None) => addr.to_string(),
            (None, _) if publish.hosts.is_empty() => "every host".to_owned(),
            (None, _) => publish.hosts.join(","),
        };
        let clients = match service.publish_from.as_slice() {
            [] => String::new(),
            subnets => format!(" for {}", joined(subnets, ",")),
        };
        let mode = if service.publish_local { ", to local backends" } else { "" };
        format!("published as {} on {place}{clients}{mode}", joined(&publish.ports, " "))
    });
    let mut row = vec![
        service.name.clone(),
        joined(addresses, " "),
        joined(&service.ports, " "),
        joined(labels, " "),
        containers,
    ];

    let mut remarks = Vec::new();
    if let Some(published) = published {
        remarks.push(published);
    } else if status.declared {
        remarks.push("declared".to_owned());
    }
    if !service.balance.is_random() {
        remarks.push(format!("balance {}", service.balance));
    }
    if !remarks.is_empty() {
        row.push(remarks.join(", "));
    }
    row
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_bare_address_is_one_client_and_host_bits_are_noticed() {
        assert_eq!(parse_clients("203.0.113.5"), parse_clients("203.0.113.5/32"));
        assert!(parse_clients("2001:db8::/32").is_ok());
        assert!(parse_clients("203.0.113.5/2").and_then(check_clients).unwrap_err().contains("192.0.0.0/2"));
    }

    #[test]
    fn service_list_shows_faults_below_the_row() {
        let service = json!({
            "name": "web", "ports": [{ "port": 80, "target": 8080 }], "labels": { "app": "web" },
            "addresses": ["10.32.0.9/12", "fd57::9/64"],
        });
        let info = json!([{
            "service": service, "since": 1, "backends": ["10.32.0.1", "fd57::1"], "trouble": ["it is slow"],
        }]);
        let infos: Vec<ServiceStatus> = serde_json::from_value(info).unwrap();
        assert_eq!(
            table(&infos).text(false),
            "web  10.32.0.9 fd57::9  80:8080/tcp  app=web  1 container\n  it is slow\n"
        );
    }
}
