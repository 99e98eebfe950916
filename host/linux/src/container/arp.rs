//! Announces an address to neighbours (gratuitous ARP, RFC 5227 §3). Otherwise a container that reuses another's
//! address would be unreachable until stale entries expire.
//!
//! With notification enabled on a link, the kernel announces its addresses whenever its MAC is set, even to the same
//! value. A packet socket could send the same announcement, but closing one waits for every CPU to pass through the
//! scheduler, which delays a container's start by about 15 ms.

use weft_wire::MacAddr;

use crate::net::ipv4_switches::Ipv4Switch;
use crate::net::links::change;
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Announces all IPv4 addresses of a link that is up; `mac` must be the link's current MAC. From then on the kernel
    /// repeats the announcement whenever the link comes up.
    pub(crate) async fn announce(&self, name: &str, mac: MacAddr) -> Result<(), NetlinkError> {
        self.set_ipv4(name, Ipv4Switch::ArpNotify, true).await?;
        let set_same_mac = change(name)?.address(mac.to_bytes().to_vec());
        self.apply(set_same_mac, || format!("announce the addresses of {name}")).await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use weft_api::Cidr;

    use super::*;
    use crate::net::links::mac_of;
    use crate::sockets::tap::{HEADER_LEN, Tap};
    use crate::testing;

    /// Returns the address that a frame announces, if it is a gratuitous ARP request from `mac`:
    ///
    /// ```text
    ///  0                   6                   12        14
    /// | broadcast         | mac               | 08 06   |          Ethernet
    /// | 00 01 | 08 00 | 6 | 4 | 00 01 |                            Ethernet, IPv4, request
    /// | mac                   | addr          |                    sender
    /// | anything              | addr          |                    target
    /// ```
    fn announced_address(frame: &[u8], mac: MacAddr) -> Option<[u8; 4]> {
        let mac = &mac.to_bytes()[..];
        let prefix = [&[0xff; 6], mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], mac].concat();
        let sender = frame.strip_prefix(&prefix[..])?.first_chunk()?;
        (frame.get(38..42) == Some(&sender[..])).then_some(*sender)
    }

    #[test]
    #[ignore = "needs root"]
    fn every_call_announces_all_addresses_of_the_link() {
        testing::in_namespace(async |netlink, _| {
            let tap = Tap::attach("weft-tap").unwrap();
            netlink.disable_ipv6_address_generation("weft-tap").await.unwrap();
            let addresses = [[10, 32, 0, 1], [10, 32, 0, 2], [10, 99, 0, 1]];
            for addr in addresses {
                netlink.add_address("weft-tap", Cidr::of(addr.into(), 16)).await.unwrap();
            }
            netlink.set_up("weft-tap").await.unwrap();
            let mac = mac_of(&netlink.link("weft-tap").await.unwrap()).unwrap();
            for _ in 0..2 {
                netlink.announce("weft-tap", mac).await.unwrap();
                // Secondary addresses are announced last, so the order is not compared.
                let announced = addresses.map(|_| {
                    let mut buf = [0; 128];
                    let len = tap.queue().recv(&mut buf).unwrap();
                    announced_address(&buf[HEADER_LEN..len], mac)
                });
                let announced: BTreeSet<_> = announced.into_iter().collect();
                assert_eq!(announced, addresses.map(Some).into());
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn announcing_on_a_missing_link_is_an_error() {
        testing::in_namespace(async |netlink, _| {
            assert!(netlink.announce("none", MacAddr::default()).await.is_err());
        });
    }
}
