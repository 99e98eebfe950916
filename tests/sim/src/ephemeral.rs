//! Ephemeral hosts come and go, and leave next to nothing behind.

use weft_peer::EPHEMERAL_TIMEOUT;

use crate::broken::Broken;
use crate::peer::Settings;
use crate::world::World;

/// The number of permanent hosts.
const PERMANENT: usize = 3;
/// The number of ephemeral hosts that run at a time.
const WAVE: usize = 10;

/// Runs the story in which ephemeral hosts join and go, and state and gossip must at most double in size. An odd seed
/// has a thousand hosts, and takes minutes.
pub(crate) fn ephemeral(seed: u64, broken: Broken) -> World {
    let hosts = if seed % 2 == 1 { 1000 } else { 60 };
    let mut world = World::with_peers(seed, 0);
    world.skips_checks = true;
    world.broken = broken;
    world.found_network(settings(0));
    for n in 1..PERMANENT {
        let token = world.invite(0, false);
        world.install(settings(n).to(0));
        world.join(n, 0, &token).unwrap();
    }
    for n in 0..PERMANENT {
        attach(&mut world, n);
    }
    let token = world.invite_for(0, 30 * 86_400, true, true);
    let machines: Vec<usize> = (PERMANENT..PERMANENT + WAVE).map(|n| world.install(settings(n).to(0))).collect();
    world.run_secs(600);
    let before = sizes(&world);

    for wave in 0..hosts / WAVE {
        for &n in &machines {
            world.peers[n].replace(settings(n).to(0), &mut world.rng);
            world.join(n, 0, &token).unwrap();
            attach(&mut world, n);
        }
        // Every other wave has a shutdown hook.
        for &n in &machines {
            if wave % 2 == 1 {
                world.run_command(n, |peer, now| peer.prepare_reset(now));
                world.run_command(n, |peer, now| peer.depart(now));
                world.leave(n);
            }
            world.count_fault("killed");
            world.kill(n, false);
            world.model.forget_peer(n);
        }
        for _ in 0..9 {
            world.run(EPHEMERAL_TIMEOUT / 18);
            assert_eq!(warnings(&world), Vec::<String>::new(), "wave {wave} {}", world.replay_hint());
        }
    }

    world.run_secs(1200);
    assert_eq!(warnings(&world), Vec::<String>::new());
    for n in 0..PERMANENT {
        let up = world.peers[n].up();
        let pool = up.ipam().iter().next().unwrap().status();
        assert_eq!(up.status().roster(world.now_at(n)).hosts.len(), PERMANENT);
        assert!(pool.owners.len() <= PERMANENT && pool.electors.len() <= PERMANENT, "{pool:?}");
    }
    let after = sizes(&world);
    println!("bytes of state and gossip: {before:?} before, {after:?} after");
    assert!(after.iter().zip(&before).all(|(after, before)| *after <= 2 * before), "{before:?}, then {after:?}");
    world
}

fn settings(n: usize) -> Settings {
    Settings { pools: vec!["10.32.0.0/12".parse().unwrap()], ..Settings::new(n) }
}

fn attach(world: &mut World, n: usize) {
    let c = world.launch(n);
    world.run_until("a container gets an address", |world| world.model.address(c).is_some());
}

/// Returns the largest size of the saved state and the largest size of the gossip among the permanent hosts, in bytes.
fn sizes(world: &World) -> [usize; 2] {
    let mut largest = [0, 0];
    for (n, peer) in world.peers.iter().enumerate().take(PERMANENT) {
        let disk = &peer.disk;
        let pools_in_hex: usize = disk.pools.values().map(|pool| 2 * pool.len()).sum();
        let state = serde_json::to_string(&(&*disk.sections, &*disk.history)).unwrap().len() + pools_in_hex;
        let handover = serde_json::to_value(peer.up().handover(world.now_at(n)).unwrap()).unwrap();
        let gossip = handover["gossip"].to_string().len();
        largest = [largest[0].max(state), largest[1].max(gossip)];
    }
    largest
}

fn warnings(world: &World) -> Vec<String> {
    (0..PERMANENT).flat_map(|n| world.peers[n].up().status().report(world.now_at(n)).warnings).collect()
}
