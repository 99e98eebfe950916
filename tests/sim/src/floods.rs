//! Two short stories in which all containers flood while the peers disagree: about addresses, or about the topology.

use std::collections::VecDeque;
use std::time::Duration;

use crate::broken::Broken;
use crate::peer::Settings;
use crate::world::World;

/// Runs the story in which two peers with independently created rings connect while their containers have the same
/// addresses.
pub(crate) fn meeting(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    for n in 0..2 {
        let mut settings = Settings::new(n);
        settings.pools = vec!["10.32.0.0/28".parse().unwrap()];
        world.add(settings);
    }
    world.net.impairments.delay_ms = 200;
    world.model.strict = true;
    if world.chance(500) {
        world.net.impairments.message_loss = 400;
    }
    // Each peer fills half of the pool, so that some addresses collide wherever each peer begins.
    let containers: Vec<_> = (0..14).map(|c| world.launch(c % 2)).collect();
    world.run_secs(1);
    world.connect(1, 0);
    // The containers send from before the connection carries frames until a second after it does.
    let deadline = world.now + Duration::from_secs(120);
    let mut rounds = 0;
    while rounds < 100 {
        assert!(world.now < deadline, "no frames pass between two rings {}", world.replay_hint());
        world.run_ms(10);
        rounds += u32::from(world.frames_pass(0, 1));
        for c in &containers {
            world.send_frame(*c, None);
        }
    }
    world
}

/// Runs the story in which links flap while all containers flood, so that the peers' views of the topology differ.
pub(crate) fn flapping(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.net.impairments.delay_ms = 60;
    for n in 0..7 {
        let mut settings = Settings::new(n);
        settings.discovery = false;
        settings.targets = [n + 1, n + 3].map(|to| to % 7).to_vec();
        world.add(settings);
    }
    world.run_secs(3);
    let containers: Vec<_> = (0..7).map(|n| world.launch(n)).collect();
    world.run_secs(5);
    let mut broken_links = VecDeque::new();
    for _ in 0..40 {
        world.count_fault("connection broken");
        broken_links.extend(world.break_a_link());
        // A link that has lost its TCP ends after a good second without datagrams.
        if broken_links.len() > 7 {
            for direction in broken_links.pop_front().into_iter().flatten() {
                world.net.udp_cut.remove(&direction);
            }
        }
        for _ in 0..10 {
            world.run_ms(20);
            for c in &containers {
                world.send_frame(*c, None);
            }
        }
    }
    world
}

#[test]
fn meeting_rings_and_flapping_links_pass_all_checks_with_all_rules_kept() {
    // `cargo xtask sim` runs both stories with many more seeds.
    for seed in 0..4 {
        meeting(seed, Broken::Nothing);
        flapping(seed, Broken::Nothing);
    }
}

#[test]
#[ignore = "needs time"]
fn flapping_links_make_a_flood_come_twice_with_some_seed() {
    let duplicate = weft_router::frames::drop_reason::DropReason::DuplicateFlood.index();
    assert!((0..200).any(|seed| flapping(seed, Broken::Nothing).model.drops.get(&duplicate) > Some(&0)));
}
