//! `weft service`: names and addresses that stand for several containers.

use weft_api::service::{Service, ServiceInfo};

use crate::args::service::ServiceCommand;
use crate::caller::{Caller, Done};
use crate::labels::labels;
use crate::output::{count, joined, table_with_trouble};

impl Caller {
    pub(crate) async fn service(&mut self, what: ServiceCommand) -> Done {
        match what {
            ServiceCommand::Add(args) => {
                let service = Service {
                    name: args.name,
                    ports: args.ports,
                    labels: labels(args.labels)?,
                    addresses: args.addresses,
                };
                let added = self.client.apply_service(&service).await?;
                self.show(&[added], |added| list(added))
            }
            ServiceCommand::List => {
                let found = self.client.services().await?;
                self.show(&found.services, |all| list(all))
            }
            ServiceCommand::Remove { names } => {
                for name in names {
                    self.client.remove_service(&name).await?;
                }
                Ok(())
            }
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
        let backends = info.backends.iter();
        backends.filter(|addr| addr.is_ipv4() == is_ipv4).count()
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
