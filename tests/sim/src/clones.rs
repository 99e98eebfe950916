//! Two routers with one key, as after copying a disk: the original is not harmed, both detect it, and a reset repairs
//! it.

use std::collections::BTreeSet;

use crate::peer::Settings;
use crate::world::World;

#[test]
fn a_clone_with_other_neighbours_backs_off_and_the_original_stays_reachable() {
    let mut world = World::new(31);
    world.net.impairments.delay_ms = 20;
    for n in 0..3 {
        let mut settings = Settings::new(n);
        settings.discovery = false;
        world.add(if n == 0 { settings } else { settings.to(n - 1) });
    }
    world.launch(0);
    world.settle();
    world.run_secs(5);

    let mut settings = Settings::new(3).to(2);
    settings.discovery = false;
    let clone = world.add_clone(0, settings);
    let first = world.peers[0].name;
    let mut detours = 0;
    let mut detected_by = BTreeSet::new();
    for _ in 0..600 {
        world.run_ms(500);
        let neighbour = world.peers[1].up().router();
        assert!(neighbour.neighbours().contains(&first), "the first is kept");
        let far = &world.peers[2].up();
        let via = far.router().routes().unicast.get(&first).copied();
        detours += u32::from(via != Some(world.peers[1].name));
        let names = far.names.records().filter(|record| record.origin == first);
        assert_eq!(names.count(), 1, "its name is never withdrawn");
        detected_by.extend([0, clone].into_iter().filter(|n| world.peers[*n].up().mesh().duplicate().is_some()));
    }
    // The clone comes back once a minute, to see whether it is the only one.
    assert!(detours < 60, "the route led elsewhere in {detours} samples of half a second");
    assert_eq!(detected_by, BTreeSet::from([0, clone]), "both detect the duplicate");

    world.reset_identity(clone);
    world.start(clone);
    world.run_secs(30);
    let mended = world.peers[clone].name;
    assert!(world.peers[0].up().router().routes().unicast.contains_key(&mended));
    assert!(world.peers[2].up().router().neighbours().contains(&mended));
}

#[test]
fn a_clone_with_the_originals_neighbours_is_refused_and_breaks_no_link() {
    let mut world = World::with_peers(32, 3);
    world.connect(1, 0);
    world.connect(2, 0);
    world.launch(1);
    world.settle();
    world.run_secs(5);
    let clone = world.add_clone(1, Settings::new(3).to(0).to(1));
    let first = world.peers[1].name;
    let mut reasons = [BTreeSet::new(), BTreeSet::new()];
    for _ in 0..240 {
        world.run_ms(500);
        reasons[0].extend(world.connection_errors(1));
        reasons[1].extend(world.connection_errors(clone));
        for n in [0, 2] {
            let up = world.peers[n].up();
            assert!(up.router().neighbours().contains(&first), "n{n}");
            let names = up.names.records().filter(|record| record.origin == first);
            assert_eq!(names.count(), 1, "n{n}");
        }
        assert_eq!(world.peers[1].up().router().neighbours().len(), 2);
    }
    assert!(world.peers[clone].up().router().neighbours().is_empty());
    let links = world.peers[0].up().router().published_links(|_| Some(6783));
    assert_eq!(links[&first].address.to_string(), "10.0.0.2:6783");
    for of_host in reasons {
        assert!(of_host.iter().any(|text| text.contains("same key")), "{of_host:?}");
    }
}

#[test]
fn a_host_whose_disk_was_put_back_and_whose_clock_is_behind_is_a_member_again() {
    let mut world = World::with_peers(33, 3);
    world.connect(1, 0);
    world.connect(2, 0);
    world.launch(1);
    world.settle();
    let backup = world.peers[1].disk.clone();
    world.run_secs(5);
    world.leave(1);
    world.run_secs(5);
    world.peers[1].disk = backup;
    world.peers[1].clock.late = 86_400;
    world.start(1);
    world.run_secs(60);
    let back = world.peers[1].name;
    for n in [0, 2] {
        let names = world.peers[n].up().names.records().filter(|record| record.origin == back);
        assert_eq!(names.count(), 1, "n{n} knows its container");
    }
}
