//! Classifies the host's addresses by network interface: underlay addresses, which other hosts may reach, overlay
//! addresses, which are on weft's own bridges, and the subnets of Docker's bridges.

use std::net::IpAddr;

use rtnetlink::packet_route::link::{InfoKind, LinkMessage};
use tracing::debug;
use weft_rules::tables::engine_bridges;
use weft_rules::{InterfaceAddresses, Report};

use super::{IPVS_LINK, Links};
use crate::NetlinkError;
use crate::net::addresses::HostAddress;
use crate::net::links::{is_kind, name_of};

/// The name prefixes of the links that container engines and hypervisors create for their guests. Every host has the
/// same addresses there.
const PRIVATE_LINK_PREFIXES: [&str; 7] = ["docker", "podman", "cni", "virbr", "lxcbr", "lxdbr", "weave"];

impl Links {
    /// Reports the host's classified addresses to the peer. After an error, the next run tries again.
    pub(super) async fn report_interfaces(&mut self) {
        match self.classify_addresses().await {
            Ok(addresses) => self.reports.send(Report::InterfaceAddresses(addresses)).await,
            Err(error) => {
                debug!(%error, "the links of the host's addresses cannot be read");
                self.addresses = None;
            }
        }
    }

    async fn classify_addresses(&self) -> Result<InterfaceAddresses, NetlinkError> {
        let ipvs = self.netlink.link_index(IPVS_LINK).await.ok();
        let mut addresses = InterfaceAddresses {
            excluded_subnets: self.config.excluded_subnets.clone(),
            ..InterfaceAddresses::default()
        };
        for HostAddress { index, cidr, is_temporary, .. } in self.netlink.host_addresses().await? {
            if Some(index) == ipvs || matches!(cidr.addr(), IpAddr::V6(v6) if v6.is_unicast_link_local()) {
                continue;
            }
            let Some(link) = self.netlink.link_by_index(index).await? else {
                continue;
            };
            let name = name_of(&link);
            if self.switches.values().any(|switch| switch.bridge.name == name) {
                addresses.barred.push(cidr.addr());
            } else if engine_bridges::is_of_docker(name) || self.docker_links.values().any(|docker| docker.name == name)
            {
                addresses.docker_subnets.push(cidr.subnet());
            } else if self.config.excluded_links.iter().any(|excluded| excluded == name) {
                addresses.barred.push(cidr.addr());
                addresses.excluded_subnets.push(cidr.subnet());
            } else if self.config.excluded_subnets.iter().any(|subnet| subnet.contains(cidr.addr())) {
                addresses.barred.push(cidr.addr());
            } else if is_routable(cidr.addr())
                && !is_temporary
                && !PRIVATE_LINK_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            {
                addresses.underlay.push(cidr.addr());
                if is_tunnel(&link) {
                    addresses.tunnel_subnets.push(cidr.subnet());
                }
            }
        }
        Ok(addresses)
    }
}

fn is_tunnel(link: &LinkMessage) -> bool {
    use InfoKind::{Geneve, GreTap, GreTun, IpIp, SitTun, Tun, Vti, Vxlan, Wireguard, Xfrm};
    [Wireguard, Tun, Vxlan, Geneve, GreTap, GreTun, IpIp, SitTun, Vti, Xfrm].iter().any(|kind| is_kind(link, kind))
}

fn is_routable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback(),
    }
}
