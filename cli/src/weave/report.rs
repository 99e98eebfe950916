//! The report in Weave Net's format, for `weave report`.
//!
//! Fields for features that weft lacks have neutral values: no version check, no tombstones.

use serde_json::{Value, json};
use weft_api::Report;
use weft_api::report::{Connection, Dns, Encryption, Ipam, Peer, Router};

use crate::status;
use crate::weave_name::{NAME, VERSION};

/// The proxy address that `weft env` sets.
pub(super) const PROXY: &str = "unix:///run/weft/docker.sock";

/// The whole report.
pub fn report(report: &Report) -> Value {
    let mut whole = json!({
        "Ready": true,
        "Version": VERSION,
        "VersionCheck": { "Enabled": false, "Success": false, "NewVersion": "", "NextCheckAt": "" },
        "Router": router(&report.router, &report.network.bridge),
        "Proxy": { "Addresses": [PROXY] },
        "Plugin": { "DriverName": NAME },
    });
    // Weave Net omits the sections of disabled features.
    if let Some(found) = &report.ipam {
        whole["IPAM"] = ipam(found, &report.router.peers);
    }
    if let Some(found) = &report.dns {
        whole["DNS"] = dns(found);
    }
    whole
}

fn router(router: &Router, bridge: &str) -> Value {
    let unicast = router
        .unicast_routes
        .iter()
        .map(|route| json!({ "Dest": route.destination, "Via": route.via }));
    let broadcast = router
        .flood_routes
        .iter()
        .map(|route| json!({ "Source": route.origin, "Via": route.via }));
    let macs = router
        .macs
        .iter()
        .map(|at| json!({ "Mac": at.mac, "Name": at.peer, "NickName": at.nickname }));
    json!({
        "Protocol": "weave",
        "ProtocolMinVersion": 1,
        "ProtocolMaxVersion": 2,
        "Encryption": router.encryption == Encryption::Enabled,
        "PeerDiscovery": router.discovery,
        "Name": router.name,
        "NickName": router.nickname,
        "Port": router.port,
        "Peers": router.peers.iter().map(peer).collect::<Vec<_>>(),
        "UnicastRoutes": unicast.collect::<Vec<_>>(),
        "BroadcastRoutes": broadcast.collect::<Vec<_>>(),
        "Connections": router.connections.iter().map(connection).collect::<Vec<_>>(),
        "Targets": router.targets,
        "TrustedSubnets": router.trusted_subnets,
        "Interface": bridge,
        "MACs": macs.collect::<Vec<_>>(),
    })
}

fn peer(peer: &Peer) -> Value {
    let connections = peer.links.iter().map(|link| {
        json!({
            "Name": link.peer,
            "NickName": link.nickname,
            "Address": link.address,
            "Outbound": link.outbound,
            "Established": link.established,
        })
    });
    json!({
        "Name": peer.name,
        "NickName": peer.nickname,
        "UID": peer.uid,
        "Version": peer.version,
        "Connections": connections.collect::<Vec<_>>(),
    })
}

fn connection(connection: &Connection) -> Value {
    json!({
        "Address": connection.address,
        "Outbound": connection.outbound,
        "State": connection.state.to_string(),
        "Info": status::info(connection),
        "Attrs": {
            "name": connection.overlay.map(|overlay| overlay.to_string()),
            "encrypted": connection.encrypted.is_some(),
            "mtu": connection.mtu,
        },
    })
}

fn ipam(ipam: &Ipam, peers: &[Peer]) -> Value {
    let entries = ipam.owners.iter().map(|owner| {
        json!({
            "Size": owner.addresses,
            "Peer": owner.peer,
            "Nickname": owner.nickname,
            "IsKnownPeer": peers.iter().any(|peer| peer.name == owner.peer),
        })
    });
    let pending = ipam.pending.iter().map(|pending| &pending.container);
    json!({
        "Paxos": null,
        "Range": ipam.range,
        "RangeNumIPs": u64::try_from(ipam.range.size()).unwrap_or(u64::MAX),
        "ActiveIPs": ipam.active,
        "DefaultSubnet": ipam.default_subnet,
        "Entries": entries.collect::<Vec<_>>(),
        "PendingClaims": [],
        "PendingAllocates": pending.collect::<Vec<_>>(),
    })
}

fn dns(dns: &Dns) -> Value {
    let entries = dns.entries.iter().map(|entry| {
        json!({
            "Hostname": entry.name,
            "Origin": entry.origin,
            "ContainerID": entry.container,
            "Address": entry.address,
            "Tombstone": 0,
        })
    });
    let address = dns.addresses.first().map(ToString::to_string);
    json!({
        "Domain": dns.domain,
        "Upstream": dns.upstream.iter().map(|server| server.ip().to_string()).collect::<Vec<_>>(),
        "Address": address.unwrap_or_default(),
        "TTL": dns.ttl,
        "Entries": entries.collect::<Vec<_>>(),
    })
}
