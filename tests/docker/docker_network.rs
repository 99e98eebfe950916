//! Docker's network `weft` is restored and stays usable after removals, restarts and power losses.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::networks::{address, start, wait_for_weft_network};

const HOST: &str = "node01";

/// Waits until Docker has exactly one network called `weft`.
#[track_caller]
fn wait_for_single_weft_network(bed: &Bed) {
    let list = "docker network ls --format '{{.Name}}' | grep -cx weft";
    eventually("Docker has one network weft", PROPAGATION_TIMEOUT, || {
        let found = bed.on(HOST, &["sh", "-c", list]);
        ensure(found.stdout.trim() == "1", format!("{found:?}"))
    });
}

#[test]
fn the_weft_network_is_restored_after_it_is_removed_or_duplicated() {
    let bed = Bed::up(1);
    // A LAN in the middle of the range.
    bed.sh(HOST, "ip addr add 10.40.0.5/16 dev eth0");
    bed.ok(HOST, &["weft", "launch"]);
    for line in [
        "true",
        "docker system prune -f",
        "docker network rm weft",
        // Docker 25 and newer refuse a second one of the same name.
        "curl -s --unix-socket /run/docker.sock -H 'Content-Type: application/json' http://docker/networks/create \
            -d '{\"Name\": \"weft\", \"Driver\": \"weft\", \"IPAM\": {\"Driver\": \"weft\", \"Config\": [{\"Subnet\": \"10.32.0.0/12\"}]}}'",
        "weft stop; docker network rm weft; weft launch",
    ] {
        bed.sh(HOST, line);
        wait_for_single_weft_network(&bed);
        let run = format!("docker run --rm --net weft {BUSYBOX} true");
        eventually(&format!("it works after {line}"), PROPAGATION_TIMEOUT, || {
            let ran = bed.on(HOST, &["sh", "-c", &run]);
            ensure(ran.code == Some(0), ran.stderr)
        });
    }
    // A container that was stopped meanwhile starts on the new network, with its names.
    start(&bed, HOST, "app01", &["--net=weft", "--network-alias=www"]);
    bed.sh(HOST, "docker stop -t 0 app01; docker network rm weft");
    eventually("app01 starts", PROPAGATION_TIMEOUT, || {
        let started = bed.on(HOST, &["docker", "start", "app01"]);
        ensure(started.code == Some(0), started.stderr)
    });
    eventually("www is found", PROPAGATION_TIMEOUT, || {
        let found = bed.on(HOST, &["weft", "dns-lookup", "www"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
    // Without `--subnet`, Docker refuses a range that overlaps the LAN, and the error names the option.
    let create = "docker network create -d weft --ipam-driver weft";
    let refused = bed.on(HOST, &["sh", "-c", &format!("{create} more")]);
    assert!(refused.any_failure().contains("--subnet 10.32.0.0/12"));
    bed.sh(HOST, &format!("{create} --subnet 10.32.0.0/12 more"));
}

#[test]
fn a_container_on_two_networks_restarts_and_dns_follows_docker_rename() {
    let bed = Bed::up(1);
    bed.launch(&[]);
    wait_for_weft_network(&bed, HOST);
    let create = "docker network create -d weft --ipam-driver weft --subnet 10.50.0.0/16 blue";
    bed.sh(HOST, create);
    start(&bed, HOST, "app01", &["--net=weft"]);
    bed.ok(HOST, &["docker", "network", "connect", "blue", "app01"]);
    for _ in 0..2 {
        bed.ok(HOST, &["docker", "restart", "-t", "0", "app01"]);
        let routes = bed.ok(HOST, &["docker", "exec", "app01", "ip", "route"]);
        assert_eq!(routes.matches("224.0.0.0/4").count(), 1, "{routes}");
    }
    // A container that was attached by hand gets its new name only through Docker's rename event.
    start(&bed, HOST, "web", &[]);
    bed.ok(HOST, &["weft", "attach", "web"]);
    bed.ok(HOST, &["docker", "rename", "web", "old"]);
    let wait_for_lookup_code = |name: &str, code: i32| {
        eventually(&format!("{name} is looked up"), PROPAGATION_TIMEOUT, || {
            let found = bed.on(HOST, &["weft", "dns-lookup", name]);
            ensure(found.code == Some(code), format!("{found:?}"))
        });
    };
    wait_for_lookup_code("old", 0);
    wait_for_lookup_code("web", 4);
    bed.ok(HOST, &["docker", "rm", "-f", "old"]);
    wait_for_lookup_code("old", 4);
}

#[test]
fn a_container_keeps_its_address_when_its_host_boots_alone_after_a_power_loss() {
    let mut bed = Bed::up(3);
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    let again = ["--net=weft", "--restart=always"];
    start(&bed, HOST, "app01", &again);
    for host in ["node02", "node03"] {
        start(&bed, host, "other", &["--net=weft"]);
    }
    let before = address(&bed, HOST, "app01", "weft");
    for host in bed.names() {
        bed.power_off(&host);
    }
    bed.power_on(HOST);
    bed.ok(HOST, &["weft", "launch", "node02", "node03"]);
    bed.start_docker(HOST);
    eventually("app01 runs again, alone", COMMAND_TIMEOUT, || {
        let now = address(&bed, HOST, "app01", "weft");
        ensure(now == before, format!("it has {now:?} and had {before}"))
    });
    // The address also survives an orderly restart, in which Docker releases every address.
    bed.stop_docker(HOST);
    bed.start_docker(HOST);
    eventually("app01 runs after dockerd's restart", COMMAND_TIMEOUT, || {
        let now = address(&bed, HOST, "app01", "weft");
        ensure(now == before, format!("it has {now:?} and had {before}"))
    });
}

#[test]
fn a_container_that_failed_to_restart_without_the_router_starts_when_it_returns() {
    let bed = Bed::up(1);
    bed.launch(&[]);
    wait_for_weft_network(&bed, HOST);
    start(&bed, HOST, "app01", &["--net=weft", "--restart=always"]);
    start(&bed, HOST, "app02", &["--net=weft", "--restart=always"]);
    bed.ok(HOST, &["weft", "stop"]);
    let restart = bed.on(HOST, &["docker", "restart", "-t", "0", "app01"]);
    assert!(restart.any_failure().contains("start it with `weft launch`"));
    // A reader of the router's log pipe must see the pipe close when the router stops.
    bed.ok(HOST, &["docker", "stop", "-t", "0", "app02"]);
    let piped = "(weft launch --foreground --no-proxy 2>&1 | cat > /run/log) > /dev/null 2>&1 < /dev/null &";
    bed.sh(HOST, piped);
    eventually("app01 runs again", COMMAND_TIMEOUT, || {
        let found = bed.on(HOST, &["docker", "exec", "app01", "true"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
    let stopped = ["docker", "inspect", "-f", "{{.State.Running}}", "app02"];
    assert_eq!(bed.ok(HOST, &stopped).trim(), "false");
    bed.ok(HOST, &["weft", "stop"]);
    eventually("nobody has the pipe", PROPAGATION_TIMEOUT, || {
        let readers = bed.on(HOST, &["pgrep", "-x", "cat"]);
        ensure(readers.code == Some(1), format!("{readers:?}"))
    });
}
