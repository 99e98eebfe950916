//! The switches that a link has under `/proc/sys/net/ipv4/conf`. They are set over netlink, since that directory is
//! read-only in a pod.

use rtnetlink::packet_route::link::{AfSpecInet, AfSpecUnspec, InetDevConfRequest, LinkAttribute};

use crate::net::links::change;
use crate::{Netlink, NetlinkError};

/// An IPv4 switch of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Ipv4Switch {
    /// Deleting the first address in a subnet keeps the others.
    PromoteSecondaries,
    /// The kernel announces the link's addresses when it comes up or its MAC is set.
    ArpNotify,
    /// The reverse path filter sees the marks of packets.
    SrcValidMark,
    /// Packets from and to 127.0.0.0/8 may pass.
    RouteLocalnet,
}

impl Ipv4Switch {
    /// Returns the name of the switch's file in a link's directory.
    pub(crate) fn sysctl_name(self) -> &'static str {
        match self {
            Self::PromoteSecondaries => "promote_secondaries",
            Self::ArpNotify => "arp_notify",
            Self::SrcValidMark => "src_valid_mark",
            Self::RouteLocalnet => "route_localnet",
        }
    }

    fn setting(self, value: u32) -> InetDevConfRequest {
        match self {
            Self::PromoteSecondaries => InetDevConfRequest::PromoteSecondaries(value),
            Self::ArpNotify => InetDevConfRequest::ArpNotify(value),
            Self::SrcValidMark => InetDevConfRequest::SrcVmark(value),
            Self::RouteLocalnet => InetDevConfRequest::RouteLocalnet(value),
        }
    }
}

impl Netlink {
    /// Sets `promote_secondaries` on a link, so that deleting its first IPv4 address in a subnet keeps the others.
    pub(crate) async fn keep_secondary_addresses(&self, name: &str) -> Result<(), NetlinkError> {
        self.set_ipv4(name, Ipv4Switch::PromoteSecondaries, true).await
    }

    /// Turns an IPv4 switch of a link on or off.
    pub(crate) async fn set_ipv4(&self, name: &str, switch: Ipv4Switch, is_on: bool) -> Result<(), NetlinkError> {
        let inet = AfSpecInet::DevConfRequest(vec![switch.setting(is_on.into())]);
        let attribute = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet(vec![inet])]);
        let change = change(name)?.append_attribute(attribute);
        self.apply(change, || format!("set {} on {name}", switch.sysctl_name())).await
    }
}

#[cfg(test)]
mod tests {
    use super::Ipv4Switch::{ArpNotify, PromoteSecondaries, RouteLocalnet, SrcValidMark};
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn each_switch_turns_its_sysctl_on_and_off() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("weft").await.unwrap();
            for switch in [PromoteSecondaries, ArpNotify, SrcValidMark, RouteLocalnet] {
                let path = format!("/proc/sys/net/ipv4/conf/weft/{}", switch.sysctl_name());
                for (is_on, expected) in [(true, "1\n"), (false, "0\n")] {
                    netlink.set_ipv4("weft", switch, is_on).await.unwrap();
                    assert_eq!(std::fs::read_to_string(&path).unwrap(), expected, "{path}");
                }
            }
        });
    }
}
