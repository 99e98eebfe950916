//! Tests the authentication of relayed messages in a network with certificates.

use std::sync::Arc;

use weft_trust::{Admin, Authority, Member, Role, SigningKey, Subject, verify};
use weft_wire::control::Routed;

use super::net::{Net, config};
use crate::frames::tunnels::PeerKeys;

const SOURCE: usize = 0;
const DESTINATION: usize = 1;
/// A member on the route between source and destination.
const RELAY: usize = 2;

/// Creates three members that are not connected, and know each other's certificates.
fn members() -> Net {
    let mut net = Net::of(3);
    let network_key = SigningKey::derive(&[9; 32]);
    let authority = Authority { network_keys: [network_key.public()].into(), ..Authority::default() };
    let admin = Admin::network_key(network_key);
    for n in 0..3 {
        let config = config(n);
        let key = SigningKey::derive(&[n; 32]);
        let subject = Subject { name: config.name, static_key: *config.identity.public(), signing_key: key.public() };
        let certificate = admin.certify(subject, Role::Member);
        for node in &mut net.nodes {
            node.router.handle_certificate(config.name, Some(certificate.clone()));
        }
        let member = Member { key, certificate, authority: authority.clone(), is_enforced: true, verify };
        net.nodes[usize::from(n)].router.set_member(Arc::new(member), net.now);
    }
    net
}

fn signed(net: &Net, by: usize, to: usize) -> Vec<u8> {
    net.nodes[by].router.trust.protect(net.nodes[by].name, net.nodes[to].name, b"mine".to_vec())
}

/// Returns the body that the destination accepts, if any, of a message that the relay passes on in the source's name.
fn relayed(net: &Net, body: Vec<u8>) -> Option<Vec<u8>> {
    let routed = Routed { source: net.nodes[SOURCE].name, destination: net.nodes[DESTINATION].name, hops: 1, body };
    net.nodes[DESTINATION].router.trust.authenticate(routed, false)
}

#[test]
fn a_relay_cannot_forge_redirect_or_change_a_message() {
    let net = members();
    let genuine = signed(&net, SOURCE, DESTINATION);
    assert_eq!(relayed(&net, genuine.clone()), Some(b"mine".to_vec()));

    assert_eq!(relayed(&net, b"mine".to_vec()), None);
    assert_eq!(relayed(&net, signed(&net, RELAY, DESTINATION)), None);
    assert_eq!(relayed(&net, signed(&net, SOURCE, RELAY)), None);
    for at in 0..genuine.len() {
        let mut changed = genuine.clone();
        changed[at] ^= 1;
        assert_eq!(relayed(&net, changed), None, "byte {at} is changed");
        assert_eq!(relayed(&net, genuine[..at].to_vec()), None, "cut at {at}");
    }
}

#[test]
fn a_message_of_a_peer_without_a_certificate_is_dropped() {
    let mut net = members();
    let source = net.nodes[SOURCE].name;
    net.nodes[DESTINATION].router.handle_certificate(source, None);
    assert_eq!(relayed(&net, signed(&net, SOURCE, DESTINATION)), None);
}

#[test]
fn between_routers_with_tunnels_a_relay_can_neither_read_nor_repeat_a_message() {
    let mut net = members();
    let before_the_upgrade = signed(&net, SOURCE, DESTINATION);
    for n in 0..3 {
        let keys = net.nodes[n].router.tunnels().public_keys().map(|keys| PeerKeys { keys });
        let name = net.nodes[n].name;
        for node in &mut net.nodes {
            node.router.handle_relay_keys(name, keys);
        }
    }
    let genuine = signed(&net, SOURCE, DESTINATION);
    assert!(!genuine.windows(4).any(|part| part == b"mine"));
    assert_eq!(relayed(&net, signed(&net, RELAY, DESTINATION)), None);
    assert_eq!(relayed(&net, signed(&net, SOURCE, RELAY)), None);
    assert_eq!(relayed(&net, genuine.clone()), Some(b"mine".to_vec()));
    assert_eq!(relayed(&net, genuine), None);
    assert_eq!(relayed(&net, before_the_upgrade), None);
}
