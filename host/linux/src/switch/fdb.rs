//! The bridge's forwarding database (FDB) entries for remote MACs.
//!
//! The router's port floods but does not learn, so without an entry every frame to a remote container would be copied
//! to every local one. The router adds an entry for each remote MAC that it knows. These entries are *externally
//! learned*: they neither age nor go away with the router, and they yield to a local container that sends from the same
//! MAC. The entry for a registered MAC is *pinned*: it does not yield, or a single frame could divert the traffic of a
//! container on another host.
//!
//! MACs that the bridge learned on local containers' ports can be looked up. A container can fill the table with any
//! number of MACs, so they are queried individually rather than dumped.

use std::collections::BTreeMap;

use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelNeighbour, GetNeighbour, NewNeighbour};
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use weft_wire::MacAddr;

use crate::net::netlink::{NetlinkResultExt, attribute, reply};
use crate::{Netlink, NetlinkError};

/// Adds or replaces an externally learned entry, so that the bridge sends frames for `mac` out of `port`.
///
/// # Errors
/// If there is no such link, or it is not a port of a bridge.
pub async fn fdb_replace(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    // Without a state the kernel says EINVAL; a permanent entry would not yield.
    replace_entry(netlink, mac, port, EXTERNALLY_LEARNED, NeighbourState::Reachable).await
}

/// Adds a pinned (sticky) entry for `mac`, which stays at `port` even if frames from that MAC arrive at another port.
/// It does not age: frames to a silent container would be flooded, and policies cannot tell who sent a flooded copy.
///
/// # Errors
/// If there is no such bridge port, or the kernel has no sticky entries (before Linux 4.20).
pub async fn fdb_pin(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    let flags = NeighbourFlags::Controller | NeighbourFlags::Sticky;
    replace_entry(netlink, mac, port, flags, STATIC).await
}

async fn replace_entry(
    netlink: &Netlink,
    mac: MacAddr,
    port: &str,
    flags: NeighbourFlags,
    state: NeighbourState,
) -> Result<(), NetlinkError> {
    let index = netlink.link_index(port).await?;
    let mut entry = entry(index, mac, flags);
    entry.header.state = state;
    let added = netlink.replace(NewNeighbour(entry)).await;
    added.to(|| format!("add a bridge entry for {mac} at {port}"))
}

/// Deletes the bridge's entry for `mac` at `port`. Succeeds if there is none.
pub async fn fdb_del(netlink: &Netlink, mac: MacAddr, port: &str) -> Result<(), NetlinkError> {
    let index = netlink.link_index(port).await?;
    let entry = entry(index, mac, NeighbourFlags::Controller);
    let deleted = netlink.modify(DelNeighbour(entry)).await;
    deleted.to_unless(Errno::ENOENT, || format!("delete the bridge entry for {mac} at {port}"))
}

/// Returns the MACs of the externally learned and pinned entries at a port, sorted. This router or an earlier one added
/// them.
pub async fn fdb_dump_extern(netlink: &Netlink, port: &str) -> Result<Vec<MacAddr>, NetlinkError> {
    let index = netlink.link_index(port).await?;
    let entries = dump_entries(netlink, || "list the bridges' entries".to_owned()).await?;
    let ours = entries.iter().filter(|entry| entry.header.ifindex == index && is_configured(entry));
    // A kernel that supports VLAN filtering copies each entry into VLAN 1, which weft's bridges do not use.
    let in_use = ours.filter(|entry| attribute!(entry.attributes, NeighbourAttribute::Vlan(id) => *id).is_none());
    let mut macs: Vec<MacAddr> = in_use.filter_map(mac_of).collect();
    macs.sort_unstable();
    Ok(macs)
}

/// The kind of entry that a bridge has for a MAC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// The entry was configured, by weft or an operator.
    Configured,
    /// The bridge has learned that the MAC is behind the port with this index.
    Learned(u32),
    /// The MAC is pinned to the port with this index: see [`fdb_pin`].
    Pinned(u32),
}

/// Looks up one MAC on a bridge; `None` if unknown. The cost does not depend on the table's size.
///
/// # Errors
/// If there is no such bridge, or the kernel does not support the lookup ([`is_find_unsupported`]).
pub async fn fdb_find(netlink: &Netlink, bridge: &str, mac: MacAddr) -> Result<Option<EntryKind>, NetlinkError> {
    let index = netlink.link_index(bridge).await?;
    let entry = entry(index, mac, NeighbourFlags::Own);
    let response =
        netlink.request(GetNeighbour(entry), 0).await.to_unless(Errno::ENOENT, || format!("ask {bridge} for {mac}"))?;
    let Some(NewNeighbour(entry)) = response else {
        return Ok(None);
    };
    let state = entry.header.state;
    let port = entry.header.ifindex;
    let kind = if entry.header.flags.contains(NeighbourFlags::Sticky) {
        EntryKind::Pinned(port)
    } else if is_configured(&entry) || state == NeighbourState::Permanent {
        EntryKind::Configured
    } else {
        EntryKind::Learned(port)
    };
    Ok(Some(kind))
}

/// Returns whether [`fdb_find`] failed because the kernel cannot look up a single MAC (before Linux 5.0).
pub fn is_find_unsupported(error: &NetlinkError) -> bool {
    error.errno() == Some(Errno::EOPNOTSUPP)
}

/// Dumps the MACs a bridge has learned, with their port indexes. This can be slow; it is the fallback for kernels that
/// do not support [`fdb_find`].
pub async fn fdb_dump_learned(netlink: &Netlink, bridge: &str) -> Result<BTreeMap<MacAddr, u32>, NetlinkError> {
    let bridge = netlink.link_index(bridge).await?;
    let entries = dump_entries(netlink, || "list the bridges' entries".to_owned()).await?;
    let learned = entries.iter().filter(|entry| {
        let master = attribute!(entry.attributes, NeighbourAttribute::Controller(index) => *index);
        master == Some(bridge) && entry.header.state != NeighbourState::Permanent && !is_configured(entry)
    });
    Ok(learned.filter_map(|entry| Some((mac_of(entry)?, entry.header.ifindex))).collect())
}

/// Builds the netlink message that identifies the entry for a MAC at the link with this index.
pub(crate) fn entry(index: u32, mac: MacAddr, flags: NeighbourFlags) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    entry.header.family = AddressFamily::Bridge;
    entry.header.ifindex = index;
    entry.header.flags = flags;
    let address = NeighbourAttribute::LinkLayerAddress(mac.to_bytes().to_vec());
    entry.attributes.push(address);
    entry
}

/// Lists the entries of all bridges and VXLAN devices. `action` describes the attempt in an error.
pub(crate) async fn dump_entries(
    netlink: &Netlink,
    action: impl FnOnce() -> String,
) -> Result<Vec<NeighbourMessage>, NetlinkError> {
    let mut query = NeighbourMessage::default();
    query.header.family = AddressFamily::Bridge;
    netlink.dump(GetNeighbour(query), reply!(NewNeighbour)).await.to(action)
}

/// Returns whether an entry was configured rather than learned.
fn is_configured(entry: &NeighbourMessage) -> bool {
    let configured = NeighbourFlags::ExtLearned | NeighbourFlags::Sticky;
    entry.header.flags.intersects(configured)
}

pub(crate) fn mac_of(entry: &NeighbourMessage) -> Option<MacAddr> {
    let bytes = attribute!(entry.attributes, NeighbourAttribute::LinkLayerAddress(bytes) => bytes.as_slice());
    Some(MacAddr::from_bytes(bytes?.try_into().ok()?))
}

/// The state of an entry that does not age, which `bridge fdb` shows as "static".
const STATIC: NeighbourState = NeighbourState::NoArp;
const EXTERNALLY_LEARNED: NeighbourFlags = NeighbourFlags::Controller.union(NeighbourFlags::ExtLearned);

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
    fn fdb_entries_are_added_and_deleted_idempotently() {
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
    fn fdb_entries_outlive_the_router() {
        testing::in_namespace(async |netlink, _| {
            let tap = bridge_with_tap(&netlink).await;
            fdb_replace(&netlink, FAR, "weft-tap").await.unwrap();
            drop(tap);
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [FAR]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn an_unpinned_entry_yields_to_a_local_container_with_the_same_mac() {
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
            assert_eq!(find(FAR).await, Some(EntryKind::Configured));
            assert_eq!(find(NEAR).await, None);
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), []);
            let port = netlink.link_index("container").await.unwrap();
            let learned = fdb_dump_learned(&netlink, "weft").await.unwrap();
            assert_eq!(learned, [(FAR, port)].into());
            assert_eq!(find(FAR).await, Some(EntryKind::Learned(port)));

            // A pinned entry does not yield, whatever kind it was before.
            for _ in 0..2 {
                fdb_replace(&netlink, FAR, "weft-tap").await.unwrap();
                fdb_pin(&netlink, FAR, "weft-tap").await.unwrap();
                container.send(&[0; HEADER_LEN], &frame).unwrap();
                assert_eq!(fdb_dump_extern(&netlink, "weft-tap").await.unwrap(), [FAR]);
                assert!(matches!(find(FAR).await, Some(EntryKind::Pinned(at)) if at != port));
            }
            fdb_del(&netlink, FAR, "weft-tap").await.unwrap();
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            assert_eq!(find(FAR).await, Some(EntryKind::Learned(port)));
            fdb_pin(&netlink, FAR, "container").await.unwrap();
            assert_eq!(find(FAR).await, Some(EntryKind::Pinned(port)));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn an_fdb_entry_is_refused_on_a_link_that_is_not_a_bridge_port() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("a", "b").await.unwrap();
            let error = fdb_replace(&netlink, FAR, "a").await.unwrap_err();
            assert!(error.to_string().contains("cannot add a bridge entry"), "{error}");
        });
    }
}
