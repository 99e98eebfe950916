//! Addresses pass at once to containers with other labels, while hosts are slow, cut apart or replaced.
//!
//! A container that its own host lets send never has another role in the kernel of a host that its frames reach.

use weft_api::Cidr;
use weft_api::endpoint::{AddressSpec, Attach, Detach, Interface};
use weft_rules::policy::Labels;
use weft_wire::NetworkKey;

use crate::broken::Broken;
use crate::chaos::partition;
use crate::commands::Request;
use crate::handover::HandoverOutcome;
use crate::model::port;
use crate::peer::Settings;
use crate::world::World;

const HOSTS: usize = 3;

/// The container that has an address at present.
struct Holder {
    container: usize,
    host: usize,
    address: Cidr,
    role: &'static str,
}

/// Runs the story `reuse`.
pub(crate) fn reuse(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.choose_admission();
    world.net.impairments.delay_ms = [20, 200][world.pick(2)];
    for n in 0..HOSTS {
        world.add(Settings::new(n).to((n + 1) % HOSTS));
    }
    world.run_secs(10);
    let policy = world.random_policy(80).to_policy("default/isolating");
    world.command(0, Request::Other, |peer, now| peer.apply_policies(&[policy], now));
    let mut holders: Vec<Holder> = (0..HOSTS).map(|host| first_holder(&mut world, host)).collect();
    world.run_secs(5);

    world.host_faults.kernel_ms = [50, 500, 2000][world.pick(3)];
    for _ in 0..40 {
        let n = world.pick(HOSTS);
        match world.random(20) {
            0 => partition(&mut world),
            1..4 => world.net.heal(),
            4 => world.break_a_pipe(),
            5 => drop(world.hand_over(n, HandoverOutcome::Done)),
            _ => replace(&mut world, &mut holders[n]),
        }
        let steps = if world.chance(50) { 1500 } else { world.random(100) };
        for _ in 0..steps {
            world.run_ms(20);
            holders.iter().for_each(|holder| check(&world, holder));
        }
    }

    world.net.heal();
    world.run_until("all hosts are connected", |world| world.groups(World::frames_pass).len() == 1);
    world.run_secs(20);
    let closed = world.peers.iter().position(|peer| !peer.kernel.policies.host.quarantined.is_empty());
    assert_eq!(closed, None, "a quarantine does not end {}", world.replay_hint());
    world
}

fn first_holder(world: &mut World, host: usize) -> Holder {
    let container = world.launch(host);
    world.run_until("a container has an address", |world| world.model.address(container).is_some());
    let prefix = world.peers[host].settings.pools[0].prefix();
    let address = Cidr::of(world.model.address(container).unwrap().into(), prefix);
    world.remove(container);
    Holder { container, host, address, role: "" }
}

/// Ends a container, and starts one of any role with its address.
fn replace(world: &mut World, holder: &mut Holder) {
    world.count_event("addresses reused");
    let (_, former) = world.model.container_key(holder.container);
    world.model.removed.insert(holder.container);
    world.command(holder.host, Request::Other, |peer, now| peer.endpoints(now).detach(&former, &Detach::All));

    holder.container = world.model.add_container(holder.host, None);
    holder.role = ["web", "db", "cache"][world.pick(3)];
    let new = world.model.containers[holder.container].clone();
    let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::Exact(holder.address)]);
    request.interface = Some(Interface::new(new.mac, port(holder.container), Vec::new()));
    request.labels.operator = Some([("role".to_owned(), holder.role.to_owned())].into());
    world.command(holder.host, Request::Other, |peer, now| peer.endpoints(now).attach(new.id, request));
}

fn check(world: &World, holder: &Holder) {
    let own = &world.peers[holder.host].kernel.policies.host;
    let port = port(holder.container);
    if own.quarantined.contains(&port) || own.interfaces.iter().all(|interface| interface.port != port) {
        return;
    }
    let reached = world.groups(World::frames_pass).into_iter().find(|group| group.contains(&holder.host));
    for n in reached.into_iter().flatten() {
        world.model.count_checks(1);
        let known = world.peers[n].kernel.policies.containers.iter();
        let mut labels =
            known.filter(|known| known.addresses.contains(&holder.address.addr())).flat_map(|known| &known.labels);
        assert!(
            labels.all(|labels: &Labels| labels["role"] == holder.role),
            "n{n} judges c{} by its predecessor's labels {}",
            holder.container,
            world.replay_hint()
        );
    }
}

#[test]
fn no_container_passes_a_policy_by_its_predecessors_labels() {
    for seed in 0..4 {
        reuse(seed, Broken::Nothing);
    }
}
