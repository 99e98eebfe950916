//! Prepares the host for a CNI attachment: as its gateway, to forward its packets, and to let kube-proxy see them.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use weft_api::{Cidr, Client};
use weft_attach::AddressSpec;
use weft_attach::expose::{Masquerade, expose};
use weft_linux::firewall::forward::ip_forwarding;

use super::config::Config;
use super::failure::Failure;
use super::warn;

/// Gives the host an address in the subnet of each given address, and returns the host's addresses once the firewall
/// rules are in place.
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
        warn(&format!("the host does not forward {family} packets: {error}"));
    }
}

/// Passes bridged frames of these addresses' families through the packet filter. Otherwise a container that calls a
/// service would get the reply from an address it never contacted.
pub(super) fn enable_bridge_netfilter(addresses: &[Cidr]) {
    let settings = Path::new("/proc/sys/net/bridge");
    if !settings.exists() {
        // A failure of modprobe is reported below, by the directory that is still missing.
        let _ = Command::new("modprobe").arg("br_netfilter").status();
    }
    if !settings.exists() {
        warn("pods reach no service: there is no kernel module br_netfilter");
        return;
    }
    for cidr in addresses {
        let sysctl = settings.join(match cidr.addr() {
            IpAddr::V4(_) => "bridge-nf-call-iptables",
            IpAddr::V6(_) => "bridge-nf-call-ip6tables",
        });
        if fs::read(&sysctl).is_ok_and(|value| value.starts_with(b"0"))
            && let Err(error) = fs::write(&sysctl, "1")
        {
            warn(&format!("pods reach no service ({}): {error}", sysctl.display()));
        }
    }
}
