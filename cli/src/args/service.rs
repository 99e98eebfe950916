//! The arguments of `weft service`.

use clap::{Args, Subcommand};
use weft_api::Cidr;
use weft_api::service::Port;

use super::label;

/// The subcommands of `weft service`.
#[derive(Debug, Clone, Subcommand)]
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

pub(crate) const SERVICE_HELP: &str = "\
Examples:
  weft service add web --port 80:8080 --label app=web   http://web is port 8080 of one of them
  weft service add dns --port 53/udp --label app=dns
  weft service list                                     who serves, and what is wrong";
