//! What the host does for an attachment: it is its gateway, forwards its packets, and lets kube-proxy see them.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use weft_api::{Cidr, Client};
use weft_linux::firewall::forward::ip_forwarding;

use super::config::Config;
use super::failure::Failure;
use super::note;
use crate::AddressSpec;
use crate::attach::expose::{Masquerade, expose};

/// Gives the host an address in the subnet of each of these, and returns them once its rules are in place.
pub(super) async fn become_gateway(client: &Client, config: &Config, addresses: &[Cidr]) -> Result<Vec<Cidr>, Failure> {
    let masquerade = match (config.ip_masq, config.is_default_gateway) {
        (true, true) => Masquerade::Containers,
        (true, false) => Masquerade::Everybody,
        (false, _) => Masquerade::Nobody,
    };
    let subnets: Vec<_> = addresses.iter().map(|cidr| AddressSpec::Subnet(cidr.subnet())).collect();
    expose(client, &subnets, None, masquerade).await.map_err(Failure::attaching)
}

/// Enables forwarding for the family of `gateway`, an address of the host, and for no other.
pub(super) fn enable_forwarding(gateway: IpAddr) {
    let (family, enabled) = match gateway {
        IpAddr::V4(_) => ("IPv4", ip_forwarding::enable_ipv4()),
        IpAddr::V6(_) => ("IPv6", ip_forwarding::enable_ipv6()),
    };
    if let Err(error) = enabled {
        note(&format!("the host does not forward {family} packets: {error}"));
    }
}

/// Passes bridged frames of these addresses' families through the packet filter. Otherwise a container that calls a
/// service would get the reply from an address it never contacted.
pub(super) fn enable_bridge_netfilter(addresses: &[Cidr]) {
    let settings = Path::new("/proc/sys/net/bridge");
    if !settings.exists() {
        // Where it is part of the kernel there is nothing to load; what is missing is told below.
        let _ = Command::new("modprobe").arg("br_netfilter").status();
    }
    if !settings.exists() {
        return note("pods reach no service: there is no kernel module br_netfilter");
    }
    for cidr in addresses {
        let switch = settings.join(match cidr.addr() {
            IpAddr::V4(_) => "bridge-nf-call-iptables",
            IpAddr::V6(_) => "bridge-nf-call-ip6tables",
        });
        if fs::read(&switch).is_ok_and(|is| is.starts_with(b"0")) {
            if let Err(error) = fs::write(&switch, "1") {
                note(&format!("pods reach no service ({}): {error}", switch.display()));
            }
        }
    }
}
