//! Tests the revocation of a peer that knows the password.

use std::collections::BTreeSet;

use super::net::{Net, config, psk};
use crate::{Config, Psk};

fn with_password(n: u8) -> Config {
    let psks = psk("old").into_iter().collect();
    Config { psks, ..config(n) }
}

fn new_password() -> Vec<Psk> {
    psk("new").into_iter().collect()
}

#[test]
fn a_revoked_peer_stays_out_under_any_name_and_the_others_stay_connected() {
    let mut net = Net::new((0..3).map(with_password));
    net.connect(0, "n1");
    net.connect(0, "n2");
    net.connect(1, "n2");
    net.run_secs(5);
    assert!(net.established(0, 1) && net.established(0, 2) && net.established(1, 2));

    let staying = BTreeSet::from([net.nodes[0].name, net.nodes[1].name]);
    let gone = BTreeSet::from([net.nodes[2].name]);
    for n in 0..2 {
        let now = net.now;
        let router = &mut net.nodes[n].router;
        router.keep_only(&staying, now);
        router.forget_peers(&gone, now);
        router.set_passwords(new_password());
        assert_eq!(router.connected(), [*staying.iter().find(|peer| **peer != router.config.name).unwrap()]);
        net.process_events(n);
    }
    // A new key and name do not get the revoked host back in.
    let other = net.add(with_password(9));
    net.connect(other, "n0");
    net.run_secs(300);
    assert!(net.established(0, 1));
    assert_eq!(net.statuses(0).iter().filter(|c| c.peer.is_some()).count(), 1);
    for n in [2, other] {
        assert!(net.nodes[n].router.connected().is_empty());
    }
    assert!(net.nodes[0].router.targets().iter().all(|t| t.peer != gone.first().copied()));
}

#[test]
fn a_peer_with_a_custom_name_is_unproven_and_is_not_kept() {
    let named = Config { name: "02:00:00:00:00:01".parse().unwrap(), ..with_password(1) };
    let mut net = Net::new([with_password(0), named]);
    net.connect(0, "n1");
    net.run_secs(5);
    let name = net.nodes[1].name;
    assert_eq!(net.nodes[0].router.unproven(), BTreeSet::from([name]));
    assert_eq!(net.nodes[1].router.unproven(), BTreeSet::from([name]));
    let now = net.now;
    net.nodes[0].router.keep_only(&BTreeSet::from([name]), now);
    assert!(net.nodes[0].router.connected().is_empty());
}
