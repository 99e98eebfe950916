//! The bridge's forwarding database (FDB) entries for remote MACs.
//!
//! The router's port floods but does not learn, so without an entry every frame to a remote
//! container would be copied to every local one. The router programs an entry for each remote MAC
//! it knows. The kind is *externally learned*: it neither ages nor goes away with the router, and
//! yields to a local container that turns up with the MAC. One for a MAC that was registered is
//! *pinned*: it does not yield, or one frame would take the traffic of a container on another host over.
//!
//! MACs that the bridge learned on local containers' ports can be looked up. A container can fill the table with any
//! number of MACs, so they are queried individually rather than dumped.

use std::collections::BTreeMap;

use nix::errno::Errno;
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use weft_wire::MacAddr;

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

/// Has the bridge send frames for a MAC out of one of its ports.
///
/// # Errors
/// If there is no such link, or it is not a port of a bridge.
pub async fn fdb_replace(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    // Without a state the kernel says EINVAL; a permanent entry would not yield.
    put(netlink, (mac, port), EXTERN, NeighbourState::Reachable).await
}

/// As [`fdb_replace`], but the entry stays at that port whoever else sends with the MAC.
///
/// # Errors
/// As [`fdb_replace`]; or the kernel has no such entries (before Linux 4.20).
pub async fn fdb_pin(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    let flags = NeighbourFlags::Controller | NeighbourFlags::Sticky;
    put(netlink, (mac, port), flags, STATIC).await
}

/// Adds an entry like a learned one for a container's MAC, but without ageing. Otherwise frames to a silent container
/// would be flooded, and policies cannot tell from a flooded copy whether this host sent it.
pub async fn fdb_keep(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    put(netlink, (mac, port), NeighbourFlags::Controller, STATIC).await
}

async fn put(
    netlink: &Netlink,
    (mac, port): (MacAddr, &str),
    flags: NeighbourFlags,
    state: NeighbourState,
) -> Result<(), NetlinkError> {
    let index = netlink.link_index(port).await?;
    let request = netlink.handle().neighbours().add_bridge(index, &mac.to_bytes()).flags(flags).state(state).replace();
    let added = request.execute().await;
    added.to(|| format!("add a bridge entry for {mac} at {port}"))
}

/// Deletes such an entry. Succeeds if there is none.
pub async fn fdb_del(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    let index = netlink.link_index(port).await?;
    let entry = entry(index, mac, NeighbourFlags::Controller);
    let deleted = netlink.handle().neighbours().del(entry).execute().await;
    deleted.to_unless(Errno::ENOENT, || format!("delete the bridge entry for {mac} at {port}"))
}

/// The MACs of all entries at a port that the bridge did not learn by itself: what we, or a router before us,
/// put there.
pub async fn fdb_dump_extern(netlink: &Netlink, port: &str) -> Result<Vec<MacAddr>, NetlinkError> {
    let index = netlink.link_index(port).await?;
    let entries = all(netlink, || "list the bridges' entries".to_owned()).await?;
    let ours = entries.iter().filter(|entry| entry.header.ifindex == index && is_told(entry));
    let mut macs: Vec<MacAddr> = ours.filter_map(mac_of).collect();
    macs.sort_unstable();
    Ok(macs)
}

/// What a bridge knows of one MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Known {
    /// The entry was configured, by weft or an operator.
    Told,
    /// It has learned by itself that the MAC is behind the port with this number.
    Learned(u32),
    /// The same, but the entry does not age: see [`fdb_keep`].
    Kept(u32),
}

/// Looks up one MAC on a bridge; `None` if unknown. The cost does not depend on the table's size.
///
/// # Errors
/// If there is no such bridge, or the kernel does not support the lookup ([`has_no_find`]).
pub async fn fdb_find(netlink: &Netlink, bridge: &str, mac: MacAddr) -> Result<Option<Known>, NetlinkError> {
    let index = netlink.link_index(bridge).await?;
    let entry = entry(index, mac, NeighbourFlags::Own);
    let request = netlink.request(RouteNetlinkMessage::GetNeighbour(entry), 0);
    let action = || format!("ask {bridge} for {mac}");
    let answer = request.await.to_unless(Errno::ENOENT, action)?;
    let Some(RouteNetlinkMessage::NewNeighbour(entry)) = answer else {
        return Ok(None);
    };
    let (state, port) = (entry.header.state, entry.header.ifindex);
    let known = if is_told(&entry) || state == NeighbourState::Permanent {
        Known::Told
    } else if state == STATIC {
        Known::Kept(port)
    } else {
        Known::Learned(port)
    };
    Ok(Some(known))
}

/// Whether [`fdb_find`] failed because the kernel cannot be asked for one MAC (before Linux 5.0).
pub fn has_no_find(error: &NetlinkError) -> bool {
    error.errno() == Some(Errno::EOPNOTSUPP)
}

/// Dumps the MACs a bridge has learned, with their port indexes. This can be slow; it is the fallback for kernels that
/// do not support [`fdb_find`].
pub async fn fdb_dump_learned(netlink: &Netlink, bridge: &str) -> Result<BTreeMap<MacAddr, u32>, NetlinkError> {
    let bridge = netlink.link_index(bridge).await?;
    let entries = all(netlink, || "list the bridges' entries".to_owned()).await?;
    let learned = entries.iter().filter(|entry| {
        let master = attribute!(entry.attributes, NeighbourAttribute::Controller(index) => *index);
        master == Some(bridge) && entry.header.state != NeighbourState::Permanent && !is_told(entry)
    });
    let learned = learned.filter_map(|entry| Some((mac_of(entry)?, entry.header.ifindex)));
    Ok(learned.collect())
}

/// What the kernel calls the entry for a MAC at the link with this number.
pub(crate) fn entry(index: u32, mac: MacAddr, flags: NeighbourFlags) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Bridge;
    entry.header.ifindex = index;
    entry.header.flags = flags;
    let address = NeighbourAttribute::LinkLayerAddress(mac.to_bytes().to_vec());
    entry.attributes.push(address);
    entry
}

/// The entries of all bridges and VXLAN devices; `action` is what an error says was tried.
pub(crate) async fn all(
    netlink: &Netlink,
    action: impl FnOnce() -> String,
) -> Result<Vec<NeighbourMessage>, NetlinkError> {
    let entries = netlink.dump(|ask| {
        let request = ask.neighbours().get();
        request.set_address_family(AddressFamily::Bridge).execute()
    });
    entries.await.to(action)
}

/// Whether an entry was configured rather than learned.
fn is_told(entry: &NeighbourMessage) -> bool {
    let told = NeighbourFlags::ExtLearned | NeighbourFlags::Sticky;
    entry.header.flags.intersects(told)
}

pub(crate) fn mac_of(entry: &NeighbourMessage) -> Option<MacAddr> {
    let bytes = attribute!(entry.attributes, NeighbourAttribute::LinkLayerAddress(bytes) => bytes.as_slice());
    Some(MacAddr::from_bytes(bytes?.try_into().ok()?))
}

/// What the tools call "static": it does not age.
const STATIC: NeighbourState = NeighbourState::Noarp;
const EXTERN: NeighbourFlags = NeighbourFlags::Controller.union(NeighbourFlags::ExtLearned);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::links::wait_until_forwarding;
    use crate::sockets::tap::{HEADER_LEN, Tap};
    use crate::switch::bridge::{BridgeConfig, enslave_tap, ensure_bridge};
    use crate::testing;

    const NEAR: MacAddr = MacAddr::from_bytes([0x02, 0, 0, 0, 0, 1]);
    const FAR: MacAddr = MacAddr::from_bytes([0x02, 0, 0, 0, 0, 2]);

    async fn bridge_with_tap(netlink: &Netlink) -> Tap {
        let mac = MacAddr::from_bytes([0x7a, 0, 0, 0, 0, 9]);
        let config = BridgeConfig { name: "weft".to_owned(), mac, mtu: 1376 };
        ensure_bridge(netlink, &config).await.unwrap();
        let tap = Tap::attach("weft-tap").unwrap();
        enslave_tap(netlink, "weft-tap", "weft").await.unwrap();
        tap
    }

    #[test]
    #[ignore = "needs root"]
    fn entries_come_and_go() {
        testing::in_namespace(async |netlink, _| {
            let _tap = bridge_with_tap(&netlink).await;
            for mac in [FAR, NEAR, FAR] {
                fdb_replace(&netlink, mac, "weft-tap").await.unwrap();
            }
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [NEAR, FAR]);
            fdb_del(&netlink, NEAR, "weft-tap").await.unwrap();
            fdb_del(&netlink, NEAR, "weft-tap").await.unwrap();
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [FAR]);
            assert_eq!(fdb_dump_extern(&netlink, "weft").await.unwrap(), []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn entries_outlive_the_router() {
        testing::in_namespace(async |netlink, _| {
            let tap = bridge_with_tap(&netlink).await;
            fdb_replace(&netlink, FAR, "weft-tap").await.unwrap();
            drop(tap);
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [FAR]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn an_entry_yields_to_a_local_container_with_the_mac() {
        testing::in_namespace(async |netlink, _| {
            let _tap = bridge_with_tap(&netlink).await;
            let container = Tap::attach("container").unwrap();
            netlink.set_master("container", "weft").await.unwrap();
            netlink.set_up("container").await.unwrap();
            wait_until_forwarding(&netlink, "container").await;
            fdb_replace(&netlink, FAR, "weft-tap").await.unwrap();
            let mut frame = vec![0xff; 60];
            frame[6..12].copy_from_slice(&FAR.to_bytes());
            assert_eq!(fdb_dump_learned(&netlink, "weft").await.unwrap(), [].into());
            let find = async |mac| fdb_find(&netlink, "weft", mac).await.unwrap();
            assert_eq!(find(FAR).await, Some(Known::Told));
            assert_eq!(find(NEAR).await, None);
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), []);
            let port = netlink.link_index("container").await.unwrap();
            let learned = fdb_dump_learned(&netlink, "weft").await.unwrap();
            assert_eq!(learned, [(FAR, port)].into());
            assert_eq!(find(FAR).await, Some(Known::Learned(port)));

            // One that is pinned does not yield, whatever it was before.
            for _ in 0..2 {
                fdb_replace(&netlink, FAR, "weft-tap").await.unwrap();
                fdb_pin(&netlink, FAR, "weft-tap").await.unwrap();
                container.send(&[0; HEADER_LEN], &frame).unwrap();
                assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [FAR]);
                assert_eq!(find(FAR).await, Some(Known::Told));
            }
            fdb_del(&netlink, FAR, "weft-tap").await.unwrap();
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            assert_eq!(find(FAR).await, Some(Known::Learned(port)));
            fdb_keep(&netlink, FAR, "container").await.unwrap();
            assert_eq!(find(FAR).await, Some(Known::Kept(port)));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_link_that_is_no_port_is_refused() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("a", "b").await.unwrap();
            let error = fdb_replace(&netlink, FAR, "a").await.unwrap_err();
            assert!(error.to_string().contains("cannot add a bridge entry"), "{error}");
        });
    }
}
