//! Joins the bridges of Docker that carry weft's networks: see [`weft_rules::tables::docker_bridges`].
//!
//! Invariant: the TAP is on Docker's bridge only behind the tables, and the bridge veth comes last. So the plugin knows
//! by the bridge veth that containers may start. Docker's bridge itself is never changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use rtnetlink::packet_route::link::{InfoKind, LinkFlags};
use weft_rules::nft::Table;
use weft_rules::tables::docker_bridges::{JoinedBridge, TABLES, bridge_veth, tables};
use weft_wire::{MacAddr, NetworkKey};

use super::Switch;
use crate::firewall::nftables::{self, Batches, TableWriter};
use crate::net::links::{is_kind, master_of};
use crate::switch::bridge::enslave_tap;
use crate::switch::ownership::is_marked;
use crate::{Netlink, NetlinkError};

/// A bridge of Docker's that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::reconcile) struct DockerLink {
    pub(in crate::reconcile) name: String,
    pub(in crate::reconcile) index: u32,
}

/// The writers of the tables, while the host has any.
#[derive(Default)]
pub(super) struct Gate(Option<[TableWriter; 2]>);

impl Gate {
    /// Writes the tables for these bridges. Without any, deletes the tables, on the first run also those of an earlier
    /// router.
    pub(super) fn write(
        &mut self,
        bridges: &[JoinedBridge],
        mac: MacAddr,
        is_first: bool,
    ) -> Result<(), nftables::Error> {
        if bridges.is_empty() {
            if self.0.take().is_some() || is_first {
                TABLES.into_iter().filter(|id| nftables::exists(*id)).try_for_each(nftables::delete_table)?;
            }
            return Ok(());
        }
        let writers = self.0.get_or_insert_with(|| TABLES.map(TableWriter::watching));
        let batches = Batches::default();
        for (writer, table) in writers.iter_mut().zip(tables(bridges, mac).map(Arc::<Table>::new)) {
            writer.sync_shared(Some(&table), &batches)?;
        }
        Ok(())
    }

    /// Waits until another program may have changed the tables.
    pub(super) async fn disturbed(&mut self) {
        match &mut self.0 {
            Some([frames, packets]) => tokio::select! {
                () = frames.disturbed() => {}
                () = packets.disturbed() => {}
            },
            None => std::future::pending().await,
        }
    }
}

/// Returns those of the bridges that exist, by their networks. After a boot, Docker creates them later.
pub(super) async fn find(
    netlink: &Netlink,
    bridges: &[JoinedBridge],
) -> Result<BTreeMap<NetworkKey, DockerLink>, NetlinkError> {
    let mut found = BTreeMap::new();
    for JoinedBridge { docker, .. } in bridges {
        let link = netlink.find_link(&docker.name).await?;
        if let Some(link) = link.filter(|link| is_kind(link, &InfoKind::Bridge) && !is_marked(link)) {
            found.insert(docker.key.clone(), DockerLink { name: docker.name.clone(), index: link.header.index });
        }
    }
    Ok(found)
}

impl Switch {
    /// Moves the TAP to a bridge of Docker's, or back to weft's own, and creates or repairs the bridge veth.
    pub(super) async fn join_docker(
        &mut self,
        netlink: &Netlink,
        docker: Option<DockerLink>,
    ) -> Result<(), NetlinkError> {
        let [own_end, docker_end] = bridge_veth(&self.bridge.name);
        if self.docker != docker {
            self.docker = docker;
            self.resets += 1;
            netlink.del_link(&own_end).await?;
            enslave_tap(netlink, &self.tap, self.bridge_of_ports()).await?;
        }
        let Some(docker) = &self.docker else {
            return Ok(());
        };
        if !netlink.exists(&own_end).await? {
            netlink.add_veth(&own_end, &docker_end).await?;
        }
        for (end, bridge) in [(&own_end, &self.bridge.name), (&docker_end, &docker.name)] {
            let link = netlink.link(end).await?;
            let is_plugged = master_of(&link) == Some(netlink.link_index(bridge).await?);
            if !is_plugged || !link.header.flags.contains(LinkFlags::Up) {
                netlink.set_alias(end, &self.alias).await?;
                netlink.set_mtu(end, self.bridge.mtu).await?;
                netlink.disable_ipv6_address_generation(end).await?;
                netlink.set_up(end).await?;
                netlink.set_master(end, bridge).await?;
            }
        }
        Ok(())
    }
}
