//! Services that containers declare by their labels.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use weft_api::endpoint::{Owner, Sync};
use weft_api::policy::SetLabels;
use weft_api::service::{NAME_LABEL, PORTS_LABEL, SetHealth};
use weft_api::types::AddName;
use weft_gossip::{Entry, Kind, RecordKind};
use weft_peer::Goal;

use crate::commands::Request;
use crate::handover::HandoverOutcome;
use crate::world::World;

/// Starts a container that declares the service `web`; returns its index.
fn declare(world: &mut World, n: usize) -> usize {
    let c = world.launch(n);
    world.run_secs(2);
    let id = world.model.containers[c].id.clone();
    let labels = [(NAME_LABEL, "web"), (PORTS_LABEL, "80")];
    let labels = SetLabels {
        engine: Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        operator: None,
    };
    world.command(n, Request::Other, |peer, now| peer.endpoints(now).set_labels(&id, labels));
    world.run_secs(2);
    c
}

/// Returns the distinct addresses that the running peers have for the service `web`; `None` for a peer without it.
fn addresses(world: &World) -> BTreeSet<Option<String>> {
    let running = world.peers.iter().filter_map(|peer| peer.up.as_ref());
    running.map(|up| Some(up.status().service("web")?.spec().addresses[0].to_string())).collect()
}

#[test]
fn a_declared_service_has_one_address_after_a_partition_and_keeps_it_while_it_has_containers() {
    for seed in 0..5 {
        let mut world = World::with_peers(seed, 3);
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
        assert!(world.hand_over(1, HandoverOutcome::Done));
        assert_eq!(addresses(&world), agreed);
        world.restart(1);
        world.run_secs(5);
        assert_eq!(addresses(&world), agreed);
        world.kill(1, true);
        world.run_secs(60);
        assert_eq!(addresses(&world), agreed);
    }
}

/// Returns the distinct answers of the running peers to whether they warn that the service `web` is down.
fn are_warning(world: &World) -> BTreeSet<bool> {
    world
        .peers
        .iter()
        .filter_map(|peer| peer.up.as_ref())
        .map(|up| up.status().service_view().describe("web").map(|web| web.trouble))
        .map(|warnings| warnings.is_some_and(|warnings| warnings.iter().any(|why| why.contains("it is down"))))
        .collect()
}

/// Reports to a peer the services that Docker's containers declare on its host, running or not.
fn report_docker(world: &mut World, n: usize, declared: &[&str]) {
    let mut report = Sync::new([Owner::Docker]);
    report.declared = declared.iter().map(|name| (*name).to_owned()).collect();
    report.running = world.model.containers.iter().map(|container| container.id.clone()).collect();
    world.command(n, Request::Other, |peer, now| peer.endpoints(now).sync(&report)).unwrap();
}

#[test]
fn a_declared_service_is_down_while_it_has_stopped_containers_and_keeps_its_address_after_them() {
    for seed in 0..3 {
        let mut world = World::with_peers(seed, 3);
        world.has_objects = true;
        world.connect(1, 0);
        world.connect(2, 0);
        world.launch(0);
        world.settle();
        let first = declare(&mut world, 1);
        report_docker(&mut world, 1, &["web"]);
        let address = addresses(&world);
        assert_eq!(are_warning(&world), [false].into());

        world.remove(first);
        for restarted in 0..3 {
            world.kill(restarted, seed == 0);
            world.restart(restarted);
            world.run_secs(120);
            assert_eq!((addresses(&world), are_warning(&world)), (address.clone(), [true].into()));
        }
        report_docker(&mut world, 1, &[]);
        world.run_secs(2);
        assert_eq!(addresses(&world), [None].into());

        world.run_secs(600);
        for n in 0..3 {
            world.launch(n);
        }
        declare(&mut world, 2);
        assert_eq!((addresses(&world), are_warning(&world)), (address, [false].into()));
    }
}

#[test]
fn a_host_that_joins_after_the_last_backends_host_has_died_gives_the_service_its_address() {
    let mut world = World::with_peers(0, 4);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 0);
    world.launch(0);
    world.run_secs(30);
    declare(&mut world, 1);
    let address = world.up(1).status().service("web").unwrap().spec().addresses[0].to_string();
    world.kill(1, false);
    world.run_secs(300);
    world.connect(3, 0);
    world.run_secs(120);
    assert_eq!(are_warning(&world), [true].into());
    declare(&mut world, 3);
    world.run_secs(5);
    assert_eq!(addresses(&world), [Some(address)].into());
}

#[test]
fn a_removed_service_stays_removed_when_the_host_of_its_stopped_containers_returns() {
    let mut world = World::with_peers(0, 3);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 0);
    world.launch(0);
    world.settle();
    let backend = declare(&mut world, 1);
    report_docker(&mut world, 1, &["web"]);
    let now = world.now_at(2);
    assert!(world.up(2).remove(Kind::Service, "web", now).is_err(), "it runs");
    world.remove(backend);
    world.run_secs(5);
    world.kill(1, false);
    world.run_secs(120);
    world.command(2, Request::Other, |peer, now| peer.remove(Kind::Service, "web", now)).unwrap();
    world.run_secs(2);
    assert_eq!(addresses(&world), [None].into());
    world.kill(2, false);
    world.restart(1);
    world.run_secs(60);
    report_docker(&mut world, 1, &["web"]);
    world.run_secs(60);
    assert_eq!(addresses(&world), [None].into());
    let holders: Vec<_> = world.peers[1].up().mesh().ipam().holders().map(|(id, ..)| id.to_string()).collect();
    assert!(!holders.contains(&"weft:service:web".to_owned()), "{holders:?}");
}

#[test]
fn the_oldest_idle_service_is_evicted_at_the_limit_of_declared_services() {
    let mut world = World::with_peers(0, 2);
    world.has_objects = true;
    world.connect(1, 0);
    world.launch(0);
    world.settle();
    let time = world.now_at(1).unix_seconds();
    for n in 0..512_u64 {
        let record = format!(r#"{{"time":{},"addresses":["10.99.{}.{}/16"]}}"#, time - 1000 + n, n / 200, n % 200 + 1);
        let now = world.clock(1);
        world.up(1).mesh_mut().publish(Entry::Record(RecordKind::Declared, format!("idle{n}"), record), now);
    }
    world.run_effects(1);
    world.run_secs(5);
    declare(&mut world, 0);
    assert!(!addresses(&world).contains(&None));
    let now = world.now_at(0);
    assert!(world.up(0).remove(Kind::Service, "idle0", now).is_err(), "it has been evicted");
    world.command(0, Request::Other, |peer, now| peer.remove(Kind::Service, "idle1", now)).unwrap();
}

#[test]
fn a_drain_is_answered_once_all_hosts_have_applied_it() {
    let mut world = World::with_peers(0, 3);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 1);
    world.launch(0);
    world.settle();
    let backend = declare(&mut world, 0);
    world.run_secs(5);
    let addr = IpAddr::from(world.model.address(backend).unwrap());

    world.net.impairments.delay_ms = 200;
    let drain = SetHealth { container: vec![addr.to_string()], health: Some("draining".to_owned()) };
    world.command(0, Request::Other, |peer, now| peer.endpoints(now).set_health(&drain)).unwrap();
    world.command(0, Request::Other, |peer, now| peer.wait_for(Goal::Drain(vec![addr]), now)).unwrap();
    let deadline = world.now + Duration::from_secs(10);
    while !world.is_idle(0) {
        assert!(world.now < deadline, "the wait does not end");
        world.run_ms(1);
    }
    for n in 0..3 {
        assert!(
            world.up(n).status().drain_progress(None).out_of_service.contains(&addr),
            "n{n} has not applied the drain"
        );
    }
}

#[test]
fn a_declared_services_name_hides_its_backends_but_not_an_unrelated_container_of_that_name() {
    let mut world = World::with_peers(0, 3);
    world.has_objects = true;
    world.connect(1, 0);
    world.connect(2, 0);
    let namesake = world.launch(0);
    world.settle();
    let backends = [1, 2].map(|n| declare(&mut world, n));
    for c in [namesake, backends[0], backends[1]] {
        let n = world.model.containers[c].host;
        let container = format!("{c:064x}").parse().unwrap();
        let addr = world.model.address(c).unwrap().into();
        let name = AddName { name: "web".to_owned(), container, addr };
        world.command(n, Request::Other, |peer, now| peer.endpoints(now).add_name(&name)).unwrap();
    }
    // The last backend of a host loses its interface, and its engine has yet to report its end.
    let (_, ended) = world.model.container_key(backends[1]);
    world.command(2, Request::Other, |peer, now| peer.endpoints(now).unbind(&ended)).unwrap();
    world.run_secs(1);
    for n in 0..3 {
        let status = world.peers[n].up().status();
        let service = status.service("web").unwrap().spec().addresses[0].addr();
        let expected = BTreeSet::from([service, world.model.address(namesake).unwrap().into()]);
        assert_eq!(BTreeSet::from_iter(status.find_name("web").unwrap().addresses), expected, "n{n}");
    }
}

#[test]
#[ignore = "needs time"]
fn the_end_of_a_service_costs_each_host_about_the_same_in_a_larger_network() {
    let traffic = |hosts, ends| {
        let mut world = World::with_peers(1, hosts);
        world.has_objects = true;
        (1..hosts).for_each(|n| world.connect(n, 0));
        world.launch(0);
        world.settle();
        let c = declare(&mut world, 1);
        world.run_secs(180);
        if ends {
            world.remove(c);
        }
        world.run_secs(5);
        world.net.traffic.bytes as f64 / hosts as f64
    };
    // Periodic traffic differs from one period to the next, so the same run without the end is subtracted.
    let [few, many] = [4, 20].map(|hosts| traffic(hosts, true) - traffic(hosts, false));
    assert!(many < 2.0 * few + 2000.0, "{few} and {many} bytes");
}
