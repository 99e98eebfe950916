//! Test fixtures: sample status reports, and comparison with snapshot files.

use std::fs;
use std::path::Path;

use weft_api::report::{Encryption, Peer, Reach, Report, Router};
use weft_api::types::Network;
use weft_wire::PeerName;

/// Compares a text with the snapshot file of this name. `UPDATE_SNAPSHOTS=1` overwrites the file instead.
pub fn assert_snapshot(name: &str, text: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/snapshots");
    let path = dir.join(name);
    if std::env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::create_dir_all(&dir).unwrap();
        fs::write(&path, text).unwrap();
        return;
    }
    let snapshot = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        snapshot == text,
        "{name} has changed (UPDATE_SNAPSHOTS=1 keeps the new text)\n--- kept\n{snapshot}\n--- new\n{text}"
    );
}

/// Returns the peer name of `hostN` in the sample reports.
pub fn peer(n: u8) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, n])
}

/// Returns the report of a router that has just started, without peers or containers.
pub fn fresh() -> Report {
    let us = Peer {
        name: peer(1),
        nickname: "host1".to_owned(),
        uid: "00000000000000a1".to_owned(),
        version: Some("0.1.0".to_owned()),
        links: Vec::new(),
        reachable: Reach::Us,
    };
    let router = Router {
        protocol: "1".to_owned(),
        name: peer(1),
        nickname: "host1".to_owned(),
        encryption: Encryption::Enabled,
        certificates: false,
        discovery: true,
        cluster: "weft".to_owned(),
        port: 6783,
        targets: Vec::new(),
        target_status: Vec::new(),
        connections: Vec::new(),
        peers: vec![us],
        down: Vec::new(),
        trusted_subnets: Vec::new(),
        unicast_routes: Vec::new(),
        flood_routes: Vec::new(),
        macs: Vec::new(),
        drops: Default::default(),
    };
    let network = Network {
        key: weft_wire::NetworkKey::Default,
        number: 0,
        bridge: "weft".to_owned(),
        mtu: 1376,
        fast: false,
        dns: None,
        domain: None,
        default_subnet: None,
        default_subnet6: None,
        pool: None,
        gateways: Vec::new(),
    };
    let mut report = Report::new("0.1.0".to_owned(), router, network);
    report.warnings = vec!["the state cannot be written".to_owned()];
    report
}

/// Returns the report of a router with peers, containers and a fault of each kind.
pub fn busy() -> Report {
    serde_json::from_str(include_str!("../../tests/snapshots/status-busy.json")).unwrap()
}
