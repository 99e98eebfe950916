//! Discovery between hosts: its cost, its scopes, and restarts.

use weft_api::discovery::{DiscoveryContainer, Local, Report};
use weft_api::trust::Invite;

use crate::handover::HandoverOutcome;
use crate::peer::Settings;
use crate::world::World;

const SOURCE: usize = 0;
const READER: usize = 1;

#[test]
fn a_change_costs_the_same_among_a_thousand_containers_as_among_a_hundred() {
    let traffic = |count, added| {
        let mut world = network(count);
        report(&mut world, count..count + added, false);
        world.run_secs(1);
        assert_eq!(found(&mut world), count + added);
        world.net.traffic.bytes
    };
    let [few, many] = [100, 1000].map(|count| traffic(count, 1) - traffic(count, 0));
    println!("a change costs {few} bytes among 100 containers, and {many} among 1,000");
    // The three cursors have one more digit.
    assert!(many <= few + 3);
}

#[test]
fn a_restart_removes_no_container_and_a_dead_host_all() {
    let mut world = network(5);
    world.hand_over(SOURCE, HandoverOutcome::Done);
    for count in [5, 6] {
        for _ in 0..50 {
            world.run_ms(100);
            assert_eq!(found(&mut world), count);
        }
        report(&mut world, 0..count + 1, true);
        world.run_secs(2);
        assert_eq!(found(&mut world), count + 1);
        world.restart(SOURCE);
    }
    world.kill(SOURCE, true);
    world.run_secs(45);
    assert_eq!(found(&mut world), 0);
}

#[test]
fn a_host_with_a_scope_gets_nothing_from_outside_it_and_no_host_claims_an_address() {
    let mut world = network(5);
    assert!(world.up(READER).discovered().containers.iter().all(|(container, _)| container.networks.is_empty()));
    for (namespace, count) in [("edge", 0), ("default", 5)] {
        world.run_command(SOURCE, |peer, now| peer.set_scope("n1", &[namespace.to_owned()], now));
        world.run_secs(2);
        assert_eq!(found(&mut world), count);
    }
}

/// Starts two hosts, of which one has containers and the other reads them.
fn network(containers: usize) -> World {
    let mut world = World::new(1);
    world.found_network(Settings::new(SOURCE));
    world.install(Settings::new(READER).to(SOURCE));
    let token = world.invite_hosts(SOURCE, Invite::new(60));
    world.join(READER, SOURCE, &token).unwrap();
    report(&mut world, 0..containers, true);
    found(&mut world);
    world.run_secs(20);
    assert_eq!(found(&mut world), containers);
    world
}

fn report(world: &mut World, numbers: std::ops::Range<usize>, is_complete: bool) {
    let mut local = Local::default();
    local.on_weft.insert("weft".to_owned());
    let mut container = DiscoveryContainer::default();
    container.networks.insert("weft".to_owned(), vec!["10.32.0.9/12".parse().unwrap()]);
    container.local = Some(local);
    let mut report = Report::default();
    report.is_complete = is_complete;
    for number in numbers {
        container.id = format!("{number:064}");
        report.changes.insert(container.id.clone(), Some(container.clone()));
    }
    world.run_command(SOURCE, |peer, now| peer.report_for_discovery(report, now));
}

fn found(world: &mut World) -> usize {
    let now = world.now_at(READER);
    world.up(READER).discover(now);
    world.up(READER).discovered().containers.len()
}
