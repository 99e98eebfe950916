//! `weft service`: names and addresses that stand for several containers.

use clap::{Args, Subcommand};
use weft_api::Cidr;
use weft_api::service::{Port, Service, ServiceInfo};

use crate::caller::{Caller, Done};
use crate::commands::missed::Missed;
use crate::labels::{label, labels};
use crate::output::{count, joined, table_with_trouble};

/// Give all containers with a label one name and one address, on all hosts
///
/// Each connection goes to one of them, chosen at random in the client's kernel. It sees the client's address.
#[derive(Debug, Clone, Subcommand)]
#[command(after_help = "\
Examples:
  weft service add web --port 80:8080 --label app=web   http://web is port 8080 of one of them
  weft service add dns --port 53/udp --label app=dns
  weft service list                                     who serves, and what is wrong")]
pub enum ServiceCommand {
    /// Add a service, or replace the one of the same name
    Add(AddServiceArgs),
    /// List all services: their addresses, ports and labels, and how many containers serve
    List,
    /// Remove services; their names and addresses are free again
    Remove {
        /// Their names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// Arguments of `service add`.
#[derive(Debug, Clone, Args)]
pub struct AddServiceArgs {
    /// Name of the service; containers find it as NAME.weft.local
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Port of the service, and the one its containers listen on if that is another; can be repeated
    #[arg(long = "port", value_name = "PORT[:TARGET][/udp]", required = true)]
    pub ports: Vec<Port>,
    /// Label of the containers that serve; can be repeated, and a container needs all of them
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label, required = true)]
    pub labels: Vec<(String, String)>,
    /// Its address in the network, such as 10.32.0.9/12; one of each family at most [default: free ones]
    #[arg(long = "address", value_name = "CIDR")]
    pub addresses: Vec<Cidr>,
}

pub(super) async fn run(caller: &mut Caller, what: ServiceCommand) -> Done {
    match what {
        ServiceCommand::Add(args) => {
            let service = Service {
                name: args.name,
                ports: args.ports,
                labels: labels(args.labels)?,
                addresses: args.addresses,
            };
            let added = caller.client.apply_service(&service).await?;
            Missed::note(caller, "services").await;
            caller.show(&[added], |added| list(added))
        }
        ServiceCommand::List => {
            let found = caller.client.services().await?;
            caller.show(&found.services, |all| list(all))
        }
        ServiceCommand::Remove { names } => {
            for name in names {
                caller.client.remove_service(&name).await?;
            }
            Missed::note(caller, "services").await;
            Ok(())
        }
    }
}

fn list(services: &[ServiceInfo]) -> String {
    table_with_trouble(services, row, |info| &info.trouble)
}

fn row(info: &ServiceInfo) -> Vec<String> {
    let service = &info.service;
    let addresses = service.addresses.iter().map(|cidr| cidr.addr());
    let labels = service.labels.iter().map(|(k, v)| format!("{k}={v}"));
    // A container has one address of each family.
    let of_family = |is_ipv4| {
        info.backends
            .iter()
            .filter(|addr| addr.is_ipv4() == is_ipv4)
            .count()
    };
    let containers = count(of_family(true).max(of_family(false)), "container");
    vec![
        service.name.clone(),
        joined(addresses, " "),
        joined(&service.ports, " "),
        joined(labels, " "),
        containers,
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_service_is_listed_with_what_is_wrong_below_it() {
        let service = json!({
            "name": "web", "ports": [{ "port": 80, "target": 8080 }], "labels": { "app": "web" },
            "addresses": ["10.32.0.9/12", "fd57::9/64"],
        });
        let info = json!([{
            "service": service, "since": 1, "backends": ["10.32.0.1", "fd57::1"], "trouble": ["it is slow"],
        }]);
        let infos: Vec<ServiceInfo> = serde_json::from_value(info).unwrap();
        assert_eq!(
            list(&infos),
            "web  10.32.0.9 fd57::9  80:8080/tcp  app=web  1 container\n  it is slow\n"
        );
    }
}
