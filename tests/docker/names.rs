//! The names of containers on the plugin's networks, and their recovery after the router or dockerd was down.

use std::collections::BTreeSet;

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::networks::wait_for_weft_network;

/// Starts this many hosts, each with Docker, a router and the plugin.
#[track_caller]
pub(crate) fn hosts(count: usize) -> Bed {
    let bed = Bed::up(count);
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    bed
}

/// Waits until a host resolves a name to `count` addresses, and returns them.
#[track_caller]
pub(crate) fn wait_for_addresses(bed: &Bed, host: &str, name: &str, count: usize) -> Vec<String> {
    eventually(&format!("{host} finds {count} of {name}"), COMMAND_TIMEOUT, || {
        let found = bed.on(host, &["weft", "dns-lookup", name]);
        let addresses: Vec<_> = found.stdout.split_whitespace().map(str::to_owned).collect();
        ensure(addresses.len() == count, format!("{found:?}"))?;
        Ok::<_, String>(addresses)
    })
}

#[test]
fn containers_on_the_plugins_network_have_all_their_names_on_every_host() {
    let bed = hosts(2);
    let run = |host: &str, more: &str| {
        let line = format!("eval $(weft env 2>/dev/null); docker run -d --net weft {more} {BUSYBOX} sleep infinity");
        bed.sh(host, &line);
    };
    run("node01", "--name app01 --hostname www --network-alias shop --network-alias web");
    run("node01", "--name app03 --network-alias shop");
    run("node02", "--name app02 --network-alias shop");
    run("node02", "--name own --dns 192.0.2.53");
    let too_long = "n".repeat(64);
    run("node01", &format!("--name {too_long}"));
    eventually("the log says what is no name in DNS", PROPAGATION_TIMEOUT, || {
        let log = bed.ok("node01", &["cat", "/var/lib/weft/weft.log"]);
        ensure(log.lines().any(|line| line.contains("is not found by") && line.contains(&too_long)), &log)
    });
    for name in ["app01", "www", "web"] {
        wait_for_addresses(&bed, "node02", name, 1);
        // This goes through Docker's own resolver, which forwards the names that it does not know.
        bed.wait_for_ping("node02", "app02", name);
    }
    bed.wait_for_ping("node01", "app01", "app02");
    // A container that chose its own resolver keeps it.
    let chosen = ["docker", "inspect", "-f", "{{.HostConfig.Dns}}", "own"];
    assert_eq!(bed.ok("node02", &chosen).trim(), "[192.0.2.53]");
    wait_for_addresses(&bed, "node02", "shop", 3);
    eventually("the order changes", PROPAGATION_TIMEOUT, || {
        let orders: BTreeSet<String> = (0..12)
            .map(|_| {
                let lookup = ["docker", "exec", "app02", "nslookup", "shop.weft.local", "169.254.67.83"];
                bed.ok("node02", &lookup)
            })
            .collect();
        ensure(orders.len() > 1, format!("{orders:?}"))
    });
    bed.ok("node01", &["docker", "network", "disconnect", "weft", "app03"]);
    wait_for_addresses(&bed, "node02", "shop", 2);
    bed.ok("node01", &["docker", "network", "connect", "--alias", "late", "weft", "app03"]);
    wait_for_addresses(&bed, "node02", "late", 1);
    bed.ok("node01", &["docker", "rename", "app03", "app04"]);
    wait_for_addresses(&bed, "node02", "app04", 1);
    wait_for_addresses(&bed, "node02", "app03", 0);
    bed.ok("node01", &["docker", "rm", "-f", "app04"]);
    wait_for_addresses(&bed, "node02", "app04", 0);
}

#[test]
fn names_and_addresses_are_reconciled_after_the_router_or_dockerd_was_down() {
    let bed = hosts(1);
    let host = "node01";
    let run = |name: &str, more: &str| {
        bed.sh(host, &format!("docker run -d --name {name} {more} {BUSYBOX} sleep infinity"));
    };
    run("gone", "--net=weft");
    run("stays", "--net=weft --restart=always");
    run("loose", "--restart=always");
    run("lost", "");
    bed.ok(host, &["weft", "attach", "loose"]);
    bed.ok(host, &["weft", "attach", "lost"]);
    for name in ["gone", "stays", "loose", "lost"] {
        wait_for_addresses(&bed, host, name, 1);
    }
    let before = wait_for_addresses(&bed, host, "loose", 1);
    let lost = bed.ok(host, &["docker", "inspect", "-f", "{{.Id}}", "lost"]);
    // Containers are removed while the router is stopped.
    bed.ok(host, &["weft", "stop"]);
    bed.ok(host, &["docker", "rm", "-f", "gone", "lost"]);
    bed.ok(host, &["weft", "launch"]);
    for (name, count) in [("gone", 0), ("lost", 0), ("stays", 1), ("loose", 1)] {
        wait_for_addresses(&bed, host, name, count);
    }
    eventually("what the lost had is freed", COMMAND_TIMEOUT, || {
        let holders = bed.ok(host, &["weft", "report", "--format", "{{ipam.holders}}"]);
        ensure(!holders.contains(lost.trim()), holders)
    });
    // dockerd restarts, and the containers that it starts again are attached again.
    bed.stop_docker(host);
    bed.start_docker(host);
    for name in ["stays", "loose"] {
        wait_for_addresses(&bed, host, name, 1);
    }
    let show = ["docker", "exec", "loose", "ip", "-4", "-o", "addr", "show", "ethwe"];
    eventually("loose is attached again", COMMAND_TIMEOUT, || {
        let shown = bed.on(host, &show);
        ensure(shown.stdout.contains(&format!("{}/", before[0])), format!("{shown:?}"))
    });
    assert_eq!(wait_for_addresses(&bed, host, "loose", 1), before);
}

#[test]
fn after_setup_docker_dns_all_containers_resolve_weft_names() {
    let bed = hosts(2);
    let keep = format!("{BUSYBOX} sleep infinity");
    bed.sh("node01", &format!("docker run -d --name app01 --net weft {keep}"));
    let there = wait_for_addresses(&bed, "node02", "app01", 1).concat();
    let set_up_and_restart_docker = |setup: &[&str]| {
        bed.ok("node02", &[&["weft", "setup", "docker"], setup].concat());
        bed.stop_docker("node02");
        bed.start_docker("node02");
    };
    let attach_warns_about_resolver = |name: &str, more: &str| {
        bed.sh("node02", &format!("docker run -d --name {name} {more} {keep}"));
        let attached = bed.on("node02", &["weft", "attach", name]);
        assert_eq!(attached.code, Some(0), "{attached:?}");
        bed.ok("node02", &["docker", "rm", "-f", name]);
        attached.stderr.contains("does not use weft's resolver")
    };
    assert!(attach_warns_about_resolver("plain", ""));
    assert!(!attach_warns_about_resolver("chose", "$(weft dns-args)"));
    set_up_and_restart_docker(&["--dns"]);
    bed.sh("node02", "docker network create other");
    assert!(!attach_warns_about_resolver("behind-dockers", "--net other"));
    // The name resolves on weft's network, on a user's own network, on the default bridge, and with weft's runtime.
    for (name, more) in
        [("on-weft", "--net weft"), ("on-other", "--net other"), ("on-bridge", ""), ("by-runtime", "--runtime=weft")]
    {
        bed.sh("node02", &format!("docker run -d --name {name} {more} {keep}"));
        eventually(&format!("{name} finds app01"), PROPAGATION_TIMEOUT, || {
            let found = bed.on("node02", &["docker", "exec", name, "nslookup", "app01"]);
            ensure(found.stdout.contains(&there), format!("{found:?}"))
        });
    }
    bed.wait_for_ping("node02", "on-weft", "app01");
    bed.wait_for_ping("node02", "by-runtime", "app01");
    set_up_and_restart_docker(&["--undo"]);
    let cat = format!("docker run --rm {BUSYBOX} cat /etc/resolv.conf");
    let resolv_conf = bed.sh("node02", &cat);
    assert!(!resolv_conf.contains("169.254.67.83"), "{resolv_conf}");
}
