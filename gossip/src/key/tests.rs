//! Tests that encoded entries are parsed back unchanged, and that malformed ones are rejected.

use std::net::SocketAddr;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use weft_wire::{Nickname, PeerUid};

use super::*;
use crate::{DefaultRange, SecretKey};

proptest! {
    #[test]
    fn an_encoded_entry_is_parsed_back_unchanged(entry in entry()) {
        let (key, value) = entry.encode().unwrap();
        prop_assert!(key.is_ascii() && value.is_ascii());
        prop_assert_eq!(Entry::parse(&key, &value), Ok(Some(entry)));
    }

    #[test]
    fn any_text_is_parsed_without_panic(kind in "(peer|link|ring|name|mac|net)?/?", key: String, value: String) {
        let _ = Entry::parse(&format!("{kind}{key}"), &value);
    }

    #[test]
    fn damaged_values_are_parsed_without_panic(entry in entry(), at: prop::sample::Index, with: char) {
        let (key, value) = entry.encode().unwrap();
        let mut damaged: Vec<char> = value.chars().collect();
        if !damaged.is_empty() {
            *at.get_mut(&mut damaged) = with;
        }
        let _ = Entry::parse(&key, &damaged.into_iter().collect::<String>());
    }
}

#[test]
fn keys_of_newer_versions_are_skipped() {
    assert_eq!(Entry::parse("colour/00:11", "x=1"), Ok(None));
    assert_eq!(Entry::parse("", ""), Ok(None));
}

#[test]
fn fields_of_newer_versions_are_skipped() {
    let value = "digest=ab colour=red";
    let read = Entry::parse("ring/10.32.0.0%2f12", value);
    let ring = Entry::Ring("10.32.0.0/12".into(), "ab".into());
    assert_eq!(read, Ok(Some(ring)));
}

#[test]
fn a_malformed_or_non_canonical_key_is_rejected() {
    for key in [
        "peer/",
        "peer/x",
        "link",
        "link/::1",
        "link/00:00:00:00:00:0A",
        "ring/%41",
        "ring/10.32.0.0/12",
        "name/a/b",
        "name/a/b/10.0.0.01",
        "name/a/b/::0:1",
        "name/a/b/10.0.0.1/",
        "net/default",
        "net/blue",
        "net/subnet:10.0.0.0/8",
        "net/subnet:10.0.0.1%2f8",
        "mac/0",
        "mac/00/02:00:00:00:00:01",
        "mac/0/02:00:00:00:00:0A",
        "mac/16777216/02:00:00:00:00:01",
        "mac/0/03:00:00:00:00:01",
    ] {
        assert_eq!(Entry::parse(key, ""), Err(ParseEntryError::Key), "{key}");
    }
}

#[test]
fn a_parse_error_names_the_missing_or_invalid_field() {
    let key = "link/00:00:00:00:00:01";
    assert_eq!(Entry::parse(key, ""), Err(ParseEntryError::Missing("established")));
    assert_eq!(Entry::parse(key, "established=2"), Err(ParseEntryError::Field("established")));
    let value = "established=1 outbound=0 address=nowhere";
    assert_eq!(Entry::parse(key, value), Err(ParseEntryError::Field("address")));
}

#[test]
fn default_ranges_are_optional_in_a_peer_entry() {
    let (key, without) = Entry::Peer(info(7)).encode().unwrap();
    assert!(!without.contains("ranges"), "{without}");
    assert_eq!(Entry::parse(&key, &without), Ok(Some(Entry::Peer(info(7)))));

    let mut with_range = info(7);
    with_range.ranges = vec!["10.32.0.0/12".parse().unwrap()];
    assert_eq!(Entry::parse(&key, &format!("{without} ranges=10.32.0.0/12")), Ok(Some(Entry::Peer(with_range))));

    for wrong in ["10.32.0.0", "10.0.0.0/8,11.0.0.0/8,12.0.0.0/8"] {
        assert_eq!(Entry::parse(&key, &format!("{without} ranges={wrong}")), Err(ParseEntryError::Field("ranges")));
    }
}

#[test]
fn entries_others_could_not_read_are_not_encoded() {
    let fqdn = "x".repeat(MAX_KEY);
    let long = Entry::Name { fqdn, container: "c".into(), addr: [10, 32, 0, 1].into(), primary: false }.encode();
    assert!(matches!(long, Err(EncodeEntryError::KeyTooLong(_))));

    let ring = Entry::Ring("10.32.0.0/12".into(), "ABC".into()).encode();
    let wrong = ParseEntryError::Field("digest");
    assert_eq!(ring, Err(EncodeEntryError::Unreadable(wrong)));

    let mut info = info(7);
    info.version = "v".repeat(MAX_VALUE);
    let long = Entry::Peer(info.clone()).encode();
    assert!(matches!(long, Err(EncodeEntryError::ValueTooLong(_))));
    info.version = "v".repeat(PeerInfo::MAX_VERSION + 1);
    assert!(Entry::Peer(info.clone()).encode().is_err());
    info.version = String::new();
    info.addresses = vec![([10, 0, 0, 1], 6783).into(); PeerInfo::MAX_ADDRESSES + 1];
    assert!(Entry::Peer(info).encode().is_err());

    let binding = Binding { registered: true, addresses: vec![[10, 32, 0, 1].into(); Binding::MAX_ADDRESSES + 1] };
    let mac = MacAddr::from_bytes([2, 0, 0, 0, 0, 1]);
    let many = Entry::Mac(Network::DEFAULT, mac, binding.clone());
    assert!(many.encode().is_err());
    let none = Binding { addresses: Vec::new(), ..binding };
    let group = Entry::Mac(Network::DEFAULT, MacAddr::BROADCAST, none);
    assert!(group.encode().is_err());
}

/// Returns the description of a test peer with this uid.
pub(crate) fn info(uid: u64) -> PeerInfo {
    PeerInfo {
        nickname: Nickname::new("host a"),
        uid: PeerUid(uid),
        port: 6783,
        addresses: vec![([192, 0, 2, 1], 6783).into()],
        interface_addresses: Vec::new(),
        mtu: 1376,
        version: "0.1.0".into(),
        capabilities: None,
        started: 1_700_000_000,
        node: None,
        ranges: Vec::new(),
        subject: None,
    }
}

fn address() -> impl Strategy<Value = SocketAddr> {
    any::<(IpAddr, u16)>().prop_map(SocketAddr::from)
}

fn peer() -> impl Strategy<Value = PeerName> {
    any::<[u8; 6]>().prop_map(PeerName::from_bytes)
}

prop_compose! {
    fn peer_info()(
        nickname: String, uid: u64, port: u16, mtu: u16, started: u64,
        addresses in vec(address(), 0..5), version in "[^\\p{Cc}]{0,12}",
        interface_addresses in vec(any::<IpAddr>(), 0..=PeerInfo::MAX_INTERFACE_ADDRESSES),
        node in proptest::option::of("\\PC{0,40}"), ranges in vec(any::<(IpAddr, u8)>(), 0..=2),
    ) -> PeerInfo {
        let ranges = ranges.into_iter().map(|(first, prefix)| DefaultRange { first, prefix }).collect();
        let nickname = Nickname::new(&nickname);
        let capabilities = Some(crate::Capability::ALL.into());
        PeerInfo { nickname, uid: PeerUid(uid), port, addresses, interface_addresses, mtu, version, capabilities, started, node, ranges, subject: None }
    }
}

prop_compose! {
    fn mac_entry()(
        network: [u8; 3], mac: [u8; 6], registered: bool, addresses in vec(any::<IpAddr>(), 0..5),
    ) -> Entry {
        let [first, rest @ ..] = mac;
        let [b, c, d, e, f] = rest;
        let mac = MacAddr::from_bytes([first & !1, b, c, d, e, f]);
        Entry::Mac(Network::from_bytes(network), mac, Binding { registered, addresses })
    }
}

fn entry() -> impl Strategy<Value = Entry> {
    let link = (any::<(bool, bool, bool, u16)>(), address(), proptest::option::of(address())).prop_map(
        |((established, outbound, relayed, cost), address, datagrams)| Link {
            established,
            outbound,
            address,
            datagrams,
            relayed,
            cost,
        },
    );
    prop_oneof![
        peer_info().prop_map(Entry::Peer),
        (peer(), link).prop_map(|(peer, link)| Entry::Link(peer, link)),
        ("\\PC{0,40}", "[0-9a-f]{1,32}").prop_map(|(pool, digest)| Entry::Ring(pool, digest)),
        ("\\PC{0,60}", "\\PC{0,40}", any::<IpAddr>())
            .prop_map(|(fqdn, container, addr)| { Entry::Name { fqdn, container, addr, primary: addr.is_ipv4() } }),
        mac_entry(),
        "name:[a-z0-9._-]{1,64}".prop_map(|key| Entry::FastNetwork(key.parse().unwrap())),
        "(name|swarm):[a-z0-9._-]{1,64}|subnet:10\\.[1-9]\\.0\\.0/16"
            .prop_map(|key| Entry::Network(key.parse().unwrap())),
        ("[0-9a-f]{8}", proptest::option::of("[0-9a-f]{64}"), any::<u64>()).prop_map(|(id, key, since)| {
            let key = key.and_then(|key| SecretKey::parse(&key));
            Entry::Password(id, PasswordEntry { key, since })
        }),
        (
            proptest::sample::select(&Kind::ALL[..]),
            "\\PC{1,40}",
            proptest::option::of("\\PC{0,40}"),
            any::<u64>(),
            vec(any::<u64>(), 0..=Revision::MAX_AFTER)
        )
            .prop_map(|(kind, id, manifest, since, after)| Entry::Shared(
                kind,
                id,
                Revision { since, manifest: manifest.map(Into::into), after, signature: None }
            )),
        (proptest::sample::select(RecordKind::ALL.to_vec()), "\\PC{1,40}", "\\PC{0,40}")
            .prop_map(|(kind, name, record)| Entry::Record(kind, name, record)),
        any::<IpAddr>().prop_map(Entry::Ingress),
        proptest::collection::btree_set("\\PC{1,9}", 0..4)
            .prop_map(|keys| Entry::WantedLabels(crate::WantedLabels(keys))),
        ("\\PC{1,40}", btree_map("[^=]{0,9}", "\\PC{0,9}", 0..4), vec(any::<IpAddr>(), 0..5))
            .prop_map(|(id, labels, addresses)| { Entry::Container(id, ContainerEntry { labels, addresses }) }),
        ("\\PC{1,40}", any::<[bool; 2]>(), any::<u64>(), proptest::option::of("\\PC{0,40}")).prop_map(
            |(gateway, [ready, is_active], since, error)| {
                Entry::Gateway(gateway, GatewayEntry { ready, is_active, since, error })
            }
        ),
    ]
}
