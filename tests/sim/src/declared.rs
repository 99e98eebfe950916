//! Services that containers declare by their labels.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use weft_api::policy::SetLabels;
use weft_api::service::{NAME_LABEL, PORTS_LABEL, SetHealth};
use weft_api::types::AddName;
use weft_peer::Goal;

use crate::commands::Request;
use crate::handover::Outcome;
use crate::world::World;

/// Starts a container that declares the service `web`; returns its number.
fn declare(world: &mut World, n: usize) -> usize {
    let c = world.launch(n);
    world.run_secs(2);
    let id = world.model.containers[c].id.clone();
    let labels = [(NAME_LABEL, "web"), (PORTS_LABEL, "80")];
    let labels = SetLabels {
        engine: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        operator: None,
    };
    world.command(n, Request::Other, |peer, now| peer.endpoints(now).set_labels(&id, labels, None));
    world.run_secs(2);
    c
}

/// The service's address, as the peers that run have it.
fn addresses(world: &World) -> BTreeSet<Option<String>> {
    let running = world.peers.iter().filter_map(|peer| peer.up.as_ref());
    running.map(|up| Some(up.status().service("web")?.spec().addresses[0].to_string())).collect()
}

#[test]
fn a_declared_service_has_one_address_after_a_partition_and_keeps_it_while_it_has_containers() {
    for seed in 0..5 {
        let mut world = World::of(seed, 3);
        world.has_objects = true;
        world.connect(1, 0);
        world.connect(2, 0);
        world.launch(0);
        world.settle();
        world.net.cut.extend([(0, 2), (2, 0), (1, 2), (2, 1)]);
        world.run_secs(45);
        declare(&mut world, 1);
        declare(&mut world, 2);
        assert_eq!(addresses(&world).len(), 2);
        world.net.heal();
        world.run_secs(90);
        let agreed = addresses(&world);
        assert!(agreed.len() == 1 && !agreed.contains(&None), "{agreed:?}");

        world.kill(2, true);
        world.run_secs(120);
        assert!(world.hand_over(1, Outcome::Done));
        assert_eq!(addresses(&world), agreed);
        world.restart(1);
        world.run_secs(5);
        assert_eq!(addresses(&world), agreed);
        world.kill(1, true);
        world.run_secs(60);
        assert_eq!(addresses(&world), [None].into());
    }
}

#[test]
fn a_drain_is_answered_once_all_hosts_have_followed() {
    let mut world = World::of(0, 3);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 1);
    world.launch(0);
    world.settle();
    let backend = declare(&mut world, 0);
    world.run_secs(5);
    let addr = IpAddr::from(world.model.address(backend).unwrap());

    world.net.weather.delay_ms = 200;
    let drain = SetHealth { container: vec![addr.to_string()], health: Some("draining".to_owned()) };
    world.command(0, Request::Other, |peer, now| peer.endpoints(now).set_health(&drain)).unwrap();
    world.command(0, Request::Other, |peer, now| peer.wait_for(Goal::Drain(vec![addr]), now)).unwrap();
    let deadline = world.now + Duration::from_secs(10);
    while !world.is_idle(0) {
        assert!(world.now < deadline, "the wait does not end");
        world.run_ms(1);
    }
    for n in 0..3 {
        assert!(world.up(n).status().followed().out_of_service.contains(&addr), "n{n} has not followed");
    }
}

#[test]
fn a_declared_service_hides_its_backends_at_every_moment_and_no_container_of_another_host() {
    let mut world = World::of(0, 3);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 0);
    let namesake = world.launch(0);
    world.settle();
    let backends = [1, 2].map(|n| declare(&mut world, n));
    for c in [namesake, backends[0], backends[1]] {
        let (n, container) = (world.model.containers[c].host, format!("{c:064x}").parse().unwrap());
        let addr = world.model.address(c).unwrap().into();
        let name = AddName { name: "web".to_owned(), container, addr };
        world.command(n, Request::Other, |peer, now| peer.endpoints(now).add_name(&name)).unwrap();
    }
    // The last backend of a host loses its interface, and its engine has yet to report its end.
    let (_, ended) = world.model.who(backends[1]);
    world.command(2, Request::Other, |peer, now| peer.endpoints(now).unbind(&ended)).unwrap();
    world.run_secs(1);
    for n in 0..3 {
        let status = world.peers[n].up().status();
        let service = status.service("web").unwrap().spec().addresses[0].addr();
        let expected = BTreeSet::from([service, world.model.address(namesake).unwrap().into()]);
        assert_eq!(BTreeSet::from_iter(status.find_name("web").unwrap().addresses), expected, "n{n}");
    }
}
