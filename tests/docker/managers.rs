//! A swarm of three managers whose first one loses its power, and comes back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use support::bed::Bed;
use support::{ensure, eventually};

use super::swarm::{CREATE, create_service, hosts, install_plugin, join, tasks, wait_for_plugins};

/// The time that a swarm may take to notice that a node is gone and to start its tasks elsewhere.
const SWARM_FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the weft address of each of a service's tasks on a host, by container name.
#[track_caller]
fn addresses(bed: &Bed, host: &str, service: &str) -> BTreeMap<String, String> {
    let format = "{{.NetworkSettings.Networks.weavenet1.IPAddress}}";
    let mut addresses = BTreeMap::new();
    for task in tasks(bed, host, service) {
        let address = bed.ok(host, &["docker", "inspect", "-f", format, &task]);
        addresses.insert(task, address.trim().to_owned());
    }
    addresses
}

/// Waits until `count` tasks of a service run on these hosts, and returns their addresses by container name.
#[track_caller]
fn wait_for_tasks(bed: &Bed, hosts: &[&str], service: &str, count: usize) -> BTreeMap<String, String> {
    eventually(&format!("{count} of {service} run on {hosts:?}"), SWARM_FAILOVER_TIMEOUT, || {
        let found: BTreeMap<_, _> = hosts.iter().flat_map(|host| addresses(bed, host, service)).collect();
        let task_states = bed.on(hosts[0], &["docker", "service", "ps", "--no-trunc", service]);
        ensure(found.len() == count, format!("{found:?} {task_states:?}"))?;
        Ok::<_, String>(found)
    })
}

#[test]
fn addresses_stay_unique_and_reachable_when_the_swarm_leader_fails_and_returns() {
    let mut bed = hosts(3);
    // The plugin is installed first, so that the swarm knows of it at once and not only after some time.
    install_plugin(&bed);
    join(&bed, "manager");
    wait_for_plugins(&bed);
    let others = ["node02", "node03"];
    bed.sh("node01", CREATE);
    create_service(&bed, "node01", "web", 3);
    let before = wait_for_tasks(&bed, &["node01", "node02", "node03"], "web", 3);
    let stay: BTreeMap<_, _> = wait_for_tasks(&bed, &others, "web", 2);
    bed.power_off("node01");
    eventually("another manager leads", SWARM_FAILOVER_TIMEOUT, || {
        let nodes = bed.on("node02", &["docker", "node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}"]);
        let has_new_leader = nodes.stdout.lines().any(|line| line.ends_with("Leader") && !line.starts_with("node01"));
        ensure(has_new_leader, format!("{nodes:?}"))
    });
    // The task of node01 is started elsewhere with a new address; the other tasks keep theirs.
    let after = wait_for_tasks(&bed, &others, "web", 3);
    for (task, address) in &stay {
        assert_eq!(after.get(task), Some(address), "{task} {after:?}");
    }
    create_service(&bed, "node02", "db", 2);
    let db = wait_for_tasks(&bed, &others, "db", 2);
    let all: BTreeSet<_> = before.values().chain(after.values()).chain(db.values()).collect();
    // Three original tasks, the replacement for node01's, and two of `db`.
    assert_eq!(all.len(), 6, "{before:?} {after:?} {db:?}");
    for host in others {
        let from = &tasks(&bed, host, "web")[0];
        bed.wait_for_ping(host, from, "db");
        for address in after.values().chain(db.values()) {
            bed.wait_for_ping(host, from, address);
        }
    }

    // node01 returns as an ordinary manager.
    bed.power_on("node01");
    bed.ok("node01", &["weft", "launch", "node02"]);
    bed.start_docker("node01");
    // Tasks go to the nodes that are ready then, and stay there.
    eventually("the swarm has node01 again", SWARM_FAILOVER_TIMEOUT, || {
        let state = "docker node inspect -f '{{.Status.State}}' node01";
        let found = bed.on("node02", &["sh", "-c", state]);
        ensure(found.stdout.trim() == "ready", format!("{found:?}"))
    });
    bed.ok("node02", &["docker", "service", "scale", "-d", "web=6"]);
    let all_hosts = ["node01", "node02", "node03"];
    let more = wait_for_tasks(&bed, &all_hosts, "web", 6);
    let distinct: BTreeSet<_> = more.values().chain(db.values()).collect();
    assert_eq!(distinct.len(), 8, "{more:?} {db:?}");
    let there = &tasks(&bed, "node01", "web")[0];
    for address in more.values().chain(db.values()) {
        bed.wait_for_ping("node01", there, address);
    }
}
