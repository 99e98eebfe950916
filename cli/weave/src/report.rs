//! The report in Weave Net's format, for `weave report`.
//!
//! Fields for features that weft lacks have neutral values: no version check, no tombstones, no versions of entries.
//! Every field has the type that it has in Weave Net.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use weft_api::report::{Connection, Dns, Encryption, Ipam, Overlay, Peer, Router};
use weft_api::{Cidr, Report, routes};
use weft_docker::proxy::socket_beside;
use weft_settings::weave::{self, NAME};
use weft_status as status;

use super::invocation::VERSION;
use super::{cni, proxy_listeners};

/// Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Returns the proxy's addresses, with the socket that `weft env` selects last, or `None` if the proxy does not run.
pub fn proxy_addresses() -> Option<Vec<String>> {
    let socket = socket_beside(Path::new(routes::DEFAULT_SOCKET));
    let mut addresses = proxy_listeners(&socket)?;
    addresses.push(format!("unix://{}", socket.display()));
    Some(addresses)
}

/// Rewrites the description of a connection to use `sleeve`, Weave Net's name for the path through the router.
pub(super) fn as_sleeve(text: &str) -> String {
    text.replacen("encrypted   udp    ", "encrypted   sleeve ", 1)
}

/// Returns each holder on this host with its addresses, as Weave Net's `GET /ip` does.
pub fn owned(report: &Report) -> Vec<(String, Vec<Cidr>)> {
    let mut owned = BTreeMap::<_, Vec<_>>::new();
    for held in report.holders() {
        owned.entry(holder(held.container.as_str())).or_default().push(held.cidr);
    }
    owned.into_iter().map(|(id, cidrs)| (id.to_owned(), cidrs)).collect()
}

/// Returns the id that Weave Net would use for a holder of addresses.
fn holder(id: &str) -> &str {
    id.strip_prefix(cni::HOLDER_PREFIX)
        .or_else(|| id.strip_prefix("cni:")?.rsplit(':').nth(1))
        .unwrap_or_else(|| weave::to_weave_holder(id))
}

/// Converts weft's status report to the JSON of `weave report`.
pub fn report(report: &Report) -> Value {
    let mut whole = json!({
        "Ready": true,
        "Version": VERSION,
        "VersionCheck": { "Enabled": false, "Success": false, "NewVersion": "", "NextCheckAt": NEVER },
        "Router": router(&report.router, &report.network.bridge),
        "Plugin": { "DriverName": NAME, "MeshDriverName": "weavemesh" },
    });
    // Weave Net omits the sections of disabled features.
    if let Some(addresses) = proxy_addresses() {
        whole["Proxy"] = json!({ "Addresses": addresses });
    }
    if let Some(section) = &report.ipam {
        whole["IPAM"] = ipam(section, &report.router.peers);
    }
    if let Some(section) = &report.dns {
        whole["DNS"] = dns(section);
    }
    whole
}

fn router(router: &Router, bridge: &str) -> Value {
    let unicast = router.unicast_routes.iter().map(|route| json!({ "Dest": route.destination, "Via": route.via }));
    let broadcast = router.flood_routes.iter().map(|route| json!({ "Source": route.origin, "Via": route.via }));
    let macs =
        router.macs.iter().map(|entry| json!({ "Mac": entry.mac, "Name": entry.peer, "NickName": entry.nickname }));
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
        "CaptureStats": {},
        "OverlayDiagnostics": { "fastdp": null, "sleeve": null },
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
        "UID": u64::from_str_radix(&peer.uid, 16).unwrap_or_default(),
        "Version": 0,
        "Connections": connections.collect::<Vec<_>>(),
    })
}

fn connection(connection: &Connection) -> Value {
    json!({
        "Address": connection.address,
        "Outbound": connection.outbound,
        "State": connection.state.to_string(),
        "Info": as_sleeve(&status::info(connection)),
        "Attrs": {
            "name": connection.overlay.map(|overlay| match overlay {
                Overlay::Udp => "sleeve",
                Overlay::Fastdp => "fastdp",
            }),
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
            "Version": 0,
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
            "ContainerID": holder(entry.container.as_str()),
            "Address": entry.address,
            "Version": 0,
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
