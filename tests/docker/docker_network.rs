//! Docker's network `weft`: there when it is wanted, whatever Docker or people do.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, SOON};
use support::{ensure, eventually};

use super::networks::{address, network_is_there, start};

const HOST: &str = "node01";

/// Waits until Docker has just one network of that name.
#[track_caller]
fn there_is_one(bed: &Bed) {
    let list = "docker network ls --format '{{.Name}}' | grep -cx weft";
    eventually("Docker has one network weft", SOON, || {
        let found = bed.on(HOST, &["sh", "-c", list]);
        ensure(found.stdout.trim() == "1", format!("{found:?}"))
    });
}

#[test]
fn the_network_is_there_again_whoever_removed_or_doubled_it() {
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
        there_is_one(&bed);
        let run = format!("docker run --rm --net weft {BUSYBOX} true");
        eventually(&format!("it works after {line}"), SOON, || {
            let ran = bed.on(HOST, &["sh", "-c", &run]);
            ensure(ran.code == Some(0), ran.stderr)
        });
    }
    // A container that was stopped meanwhile starts on the new one, with its names.
    start(&bed, HOST, "app01", &["--net=weft", "--network-alias=www"]);
    bed.sh(HOST, "docker stop -t 0 app01; docker network rm weft");
    eventually("app01 starts", SOON, || {
        let started = bed.on(HOST, &["docker", "start", "app01"]);
        ensure(started.code == Some(0), started.stderr)
    });
    eventually("www is found", SOON, || {
        let found = bed.on(HOST, &["weft", "dns-lookup", "www"]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
    // Docker refuses a subnet that it is to choose itself, and says why; named, it takes it.
    let create = "docker network create -d weft --ipam-driver weft";
    let said = bed.on(HOST, &["sh", "-c", &format!("{create} more")]);
    assert!(said.any_failure().contains("--subnet 10.32.0.0/12"));
    bed.sh(HOST, &format!("{create} --subnet 10.32.0.0/12 more"));
}

#[test]
fn a_container_on_two_networks_starts_again_and_is_called_as_docker_calls_it() {
    let bed = Bed::up(1);
    bed.ok(HOST, &["weft", "launch"]);
    network_is_there(&bed, HOST);
    let create = "docker network create -d weft --ipam-driver weft --subnet 10.50.0.0/16 blue";
    bed.sh(HOST, create);
    start(&bed, HOST, "app01", &["--net=weft"]);
    bed.ok(HOST, &["docker", "network", "connect", "blue", "app01"]);
    for _ in 0..2 {
        bed.ok(HOST, &["docker", "restart", "-t", "0", "app01"]);
        let routes = bed.ok(HOST, &["docker", "exec", "app01", "ip", "route"]);
        assert_eq!(routes.matches("224.0.0.0/4").count(), 1, "{routes}");
    }
    // One that was attached by hand has no other way to hear of its new name.
    start(&bed, HOST, "web", &[]);
    bed.ok(HOST, &["weft", "attach", "web"]);
    bed.ok(HOST, &["docker", "rename", "web", "old"]);
    let finds = |name: &str, code: i32| {
        eventually(&format!("{name} is looked up"), SOON, || {
            let found = bed.on(HOST, &["weft", "dns-lookup", name]);
            ensure(found.code == Some(code), format!("{found:?}"))
        });
    };
    finds("old", 0);
    finds("web", 4);
    bed.ok(HOST, &["docker", "rm", "-f", "old"]);
    finds("old", 4);
}

#[test]
fn containers_run_again_with_their_addresses_whichever_host_is_first_after_a_loss_of_power() {
    let mut bed = Bed::up(3);
    bed.launch(&[]);
    bed.on_all(network_is_there);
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
    // In order, too: Docker gives every address back then.
    bed.stop_docker(HOST);
    bed.start_docker(HOST);
    eventually("app01 runs after dockerd's restart", COMMAND_TIMEOUT, || {
        let now = address(&bed, HOST, "app01", "weft");
        ensure(now == before, format!("it has {now:?} and had {before}"))
    });
}

#[test]
fn what_docker_gave_up_while_weft_was_away_runs_when_it_is_back() {
    let bed = Bed::up(1);
    bed.ok(HOST, &["weft", "launch"]);
    network_is_there(&bed, HOST);
    start(&bed, HOST, "app01", &["--net=weft", "--restart=always"]);
    start(&bed, HOST, "app02", &["--net=weft", "--restart=always"]);
    bed.ok(HOST, &["weft", "stop"]);
    let restart = bed.on(HOST, &["docker", "restart", "-t", "0", "app01"]);
    assert!(restart.any_failure().contains("start it with `weft launch`"));
    // Whoever reads the router's log from a pipe is done when it ends.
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
    eventually("nobody has the pipe", SOON, || {
        let readers = bed.on(HOST, &["pgrep", "-x", "cat"]);
        ensure(readers.code == Some(1), format!("{readers:?}"))
    });
}
