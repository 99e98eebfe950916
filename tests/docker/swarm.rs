//! A swarm of two nodes with weft's plugin on each, as in the swarm part of Weave Net tutorials.

use std::process::Command;

use support::bed::images::{self, BUSYBOX};
use support::bed::{Bed, COMMAND_TIMEOUT, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, run};

use super::networks::wait_for_weft_network;

/// The driver's name as a swarm wants it.
const DRIVER: &str = "weft2:latest";
/// The command that creates the swarm network `weavenet1` with weft's plugin.
pub(crate) const CREATE: &str =
    "docker network create --driver=weft2:latest --ipam-driver=weft2:latest --attachable weavenet1";

/// Starts this many hosts, each with Docker and a router.
#[track_caller]
pub(crate) fn hosts(count: usize) -> Bed {
    let bed = Bed::up(count);
    // Docker looks for a newer image first; here the look-up of the registry's name fails at once.
    bed.on_all(|bed, host| {
        bed.sh(host, "echo nameserver 10.77.0.254 > /etc/resolv.conf");
    });
    bed.launch(&[]);
    // If a swarm starts during Docker's first call to a plugin, Docker can stop answering about plugins and start no
    // task. That call happens when the router creates its network, so wait for the network.
    bed.on_all(wait_for_weft_network);
    bed
}

/// Forms one swarm of all hosts. node01 is a manager, and the others join in the role `others`: `worker` or `manager`.
#[track_caller]
pub(crate) fn join(bed: &Bed, others: &str) {
    bed.ok("node01", &["docker", "swarm", "init", "--advertise-addr", "10.77.0.1"]);
    let token = bed.ok("node01", &["docker", "swarm", "join-token", "-q", others]);
    for host in bed.names().iter().skip(1) {
        let join = format!("docker swarm join --token {} 10.77.0.1:2377", token.trim());
        bed.sh(host, &join);
    }
}

/// Installs and enables the managed plugin on all hosts.
#[track_caller]
pub(crate) fn install_plugin(bed: &Bed) {
    install_plugin_with(bed, &[]);
}

/// Installs the managed plugin on all hosts with these options of `weft setup docker-plugin`; returns the command's
/// advice.
#[track_caller]
fn install_plugin_with(bed: &Bed, options: &[&str]) -> String {
    let advice = std::sync::Mutex::new(String::new());
    let small = images::stripped();
    bed.on_all(|bed, host| {
        let folder = bed.path(host, "/run/small");
        std::fs::create_dir(&folder).unwrap();
        // `cp` does the copying: a program that this process has opened for writing stays "busy" as long as a child
        // that another thread has just forked has it open too.
        let from = small.path().join("weft");
        run(Command::new("cp").arg(from).arg(&folder)).success();
        let done = bed.on(host, &[&["/run/small/weft", "setup", "docker-plugin"], options].concat());
        assert_eq!(done.code, Some(0), "{done:?}");
        *advice.lock().unwrap() = done.stderr;
        std::fs::remove_dir_all(&folder).unwrap();
    });
    advice.into_inner().unwrap()
}

/// Waits until the manager knows of the plugin on all nodes: before that it gives them no task that wants it.
#[track_caller]
pub(crate) fn wait_for_plugins(bed: &Bed) {
    wait_for_driver(bed, DRIVER);
}

#[track_caller]
fn wait_for_driver(bed: &Bed, driver: &str) {
    for host in bed.names() {
        eventually(&format!("the manager knows of the plugin on {host}"), COMMAND_TIMEOUT, || {
            let plugins = ["docker", "node", "inspect", "-f", "{{.Description.Engine.Plugins}}", &host];
            let listed = bed.on("node01", &plugins);
            ensure(listed.stdout.contains(driver), format!("{listed:?}"))
        });
    }
}

/// Returns the names of a service's containers on a host.
pub(crate) fn tasks(bed: &Bed, host: &str, service: &str) -> Vec<String> {
    let filter = format!("label=com.docker.swarm.service.name={service}");
    let list = bed.on(host, &["docker", "ps", "-f", &filter, "--format", "{{.Names}}"]);
    list.stdout.lines().map(str::to_owned).collect()
}

/// Waits until a service has one task on each host, and returns their container names.
#[track_caller]
fn wait_for_task_on_each_host(bed: &Bed, service: &str) -> [String; 2] {
    eventually(&format!("{service} runs on both hosts"), COMMAND_TIMEOUT, || {
        let running = ["node01", "node02"].map(|host| tasks(bed, host, service));
        let task_states = || bed.on("node01", &["docker", "service", "ps", "--no-trunc", service]);
        match running {
            [one, other] if one.len() == 1 && other.len() == 1 => Ok([one[0].clone(), other[0].clone()]),
            other => Err(format!("{other:?} {:?}", task_states())),
        }
    })
}

/// Creates a swarm service on the network, with `replicas` tasks spread over the nodes.
#[track_caller]
pub(crate) fn create_service(bed: &Bed, manager: &str, name: &str, replicas: usize) {
    let create = format!(
        "docker service create -d --name {name} --endpoint-mode dnsrr --replicas {replicas} \
         --placement-pref spread=node.id --network weavenet1 --no-resolve-image {BUSYBOX} tail -f /dev/null"
    );
    bed.sh(manager, &create);
}

#[test]
fn tasks_of_a_swarm_on_two_hosts_reach_each_other_by_name_and_the_internet() {
    let bed = hosts(2);
    join(&bed, "worker");
    install_plugin(&bed);
    wait_for_plugins(&bed);
    bed.sh("node01", CREATE);
    create_service(&bed, "node01", "web", 2);
    create_service(&bed, "node01", "db", 2);
    let web = wait_for_task_on_each_host(&bed, "web");
    let db = wait_for_task_on_each_host(&bed, "db");
    let inside = bed.ok("node02", &["docker", "exec", &web[1], "ip", "-4", "-o", "addr"]);
    assert!(inside.contains("ethwe0"), "{inside}");
    assert!(inside.contains("/12"), "{inside}");
    // By the service's name, by the other task's, from either side.
    for (host, from, to) in [
        ("node01", &web[0], "db"),
        ("node02", &web[1], "db"),
        ("node01", &db[0], web[1].as_str()),
        ("node02", &db[1], web[0].as_str()),
    ] {
        bed.wait_for_ping(host, from, to);
    }
    bed.wait_for_ping("node02", &web[1], INTERNET);
    // A ping needs one of the two only, and the other host's comes by gossip.
    eventually("db is the name of both tasks", PROPAGATION_TIMEOUT, || {
        let found = bed.on("node01", &["docker", "exec", &web[0], "nslookup", "db"]);
        let has_both = found.stdout.matches("Name:").count() == 2;
        ensure(found.code == Some(0) && has_both, format!("{found:?}"))
    });

    // A container that is started by hand on the swarm's network reaches the tasks too.
    let run = format!("docker run -d --name hand --network weavenet1 {BUSYBOX} sleep infinity");
    bed.sh("node02", &run);
    bed.wait_for_ping("node02", "hand", &web[0]);
    for name in ["web", "db", "hand"] {
        eventually(&format!("weft knows {name}"), PROPAGATION_TIMEOUT, || {
            let found = bed.on("node01", &["weft", "dns-lookup", name]);
            let count = found.stdout.split_whitespace().count();
            ensure(count == if name == "hand" { 1 } else { 2 }, format!("{found:?}"))
        });
    }
    remove_all_and_assert_clean(&bed);
}

#[test]
fn a_swarm_network_with_only_the_plugins_name_and_a_subnet_connects_its_services() {
    let driver = "store/weaveworks/net-plugin:2.5.2";
    let bed = hosts(2);
    join(&bed, "worker");
    let advice = install_plugin_with(&bed, &["--name", driver]);
    assert!(advice.contains(&format!("-d {driver} --ipam-driver {driver} ")), "{advice}");
    wait_for_driver(&bed, driver);
    bed.sh(
        "node01",
        &format!("docker network create --driver={driver} --subnet 10.1.1.0/24 --gateway 10.1.1.1 weavenet1"),
    );

    create_service(&bed, "node01", "web", 2);
    create_service(&bed, "node01", "db", 2);
    let web = wait_for_task_on_each_host(&bed, "web");
    let db = wait_for_task_on_each_host(&bed, "db");
    let inside = bed.ok("node02", &["docker", "exec", &web[1], "ip", "-4", "-o", "addr", "show", "ethwe0"]);
    assert!(inside.contains("inet 10.1.1."), "{inside}");
    bed.wait_for_ping("node01", &web[0], "db");
    bed.wait_for_ping("node01", &web[0], &db[1]);
    bed.wait_for_ping("node02", &db[1], &web[0]);
}

/// Removes the services, the network and the plugin, and asserts that no address or name is left.
#[track_caller]
fn remove_all_and_assert_clean(bed: &Bed) {
    bed.ok("node02", &["docker", "rm", "-f", "hand"]);
    bed.ok("node01", &["docker", "service", "rm", "web", "db"]);
    eventually("no task is left", COMMAND_TIMEOUT, || {
        let left = ["node01", "node02"].map(|host| bed.ok(host, &["docker", "ps", "-aq"]));
        ensure(left.concat().trim().is_empty(), left.concat())
    });
    eventually("the network is removed", COMMAND_TIMEOUT, || {
        let removed = bed.on("node01", &["docker", "network", "rm", "weavenet1"]);
        ensure(removed.code == Some(0), removed.stderr)
    });
    for host in bed.names() {
        eventually("no address is held, no name is left", COMMAND_TIMEOUT, || {
            let holders = bed.ok(&host, &["weft", "report", "--format", "{{ipam.holders}}"]);
            let names = bed.ok(&host, &["weft", "report", "--format", "{{dns.entries}}"]);
            ensure(holders.trim() == "[]" && names.trim() == "[]", format!("{holders} {names}"))
        });
        eventually("the plugin is removed", COMMAND_TIMEOUT, || {
            let undone = bed.on(&host, &["weft", "setup", "docker-plugin", "--undo"]);
            ensure(undone.code == Some(0), undone.stderr)
        });
        let left = bed.ok(&host, &["docker", "plugin", "ls"]);
        assert!(!left.contains(DRIVER), "{left}");
    }
}
