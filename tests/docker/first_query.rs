//! Containers on weft's Docker networks resolve the names of other hosts without any option, and all others as before.

use std::collections::BTreeSet;
use std::fs;

use support::bed::images::{self, BUSYBOX};
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, volume};

use super::names::{hosts, wait_for_addresses};
use super::networks::wait_for_weft_network;
use super::routers::{command_of_the_manual, launch_as_container};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/name_server.py");
/// The address that the host's name server returns for every name.
const HOST_SERVER_ANSWER: &str = "203.0.113.1";
/// The address that a name server chosen with `--dns` returns for every name.
const USER_SERVER_ANSWER: &str = "203.0.113.2";

#[test]
fn the_first_query_of_a_container_finds_a_name_of_another_host() {
    let bed = hosts(2);
    // As with systemd-resolved, dockerd asks this server from the host's namespace.
    serve_names(&bed, "node02", "127.0.0.53", HOST_SERVER_ANSWER);
    bed.sh("node02", "rm /etc/resolv.conf; echo nameserver 127.0.0.53 >/etc/resolv.conf");
    let web = start(&bed, "node01", "web", "--net weft");
    wait_for_addresses(&bed, "node02", "web", 1);
    let runs = 10 * volume();
    for run in 0..runs {
        let answer = bed.sh("node02", &format!("docker run --rm --net weft {BUSYBOX} nslookup -type=a web"));
        assert!(answer.contains(&web), "run {run}: {answer}");
    }
    println!("{runs} of {runs} first queries were answered by weft");
    assert_eq!(queried_names(&bed, "node02", "127.0.0.53"), BTreeSet::new());
}

#[test]
fn other_names_go_to_the_usual_servers_and_weft_names_never_do() {
    let bed = hosts(2);
    let host = "node02";
    serve_names(&bed, host, "10.77.0.2", HOST_SERVER_ANSWER);
    serve_names(&bed, "node01", "10.77.0.1", USER_SERVER_ANSWER);
    bed.sh(host, "rm /etc/resolv.conf; echo nameserver 10.77.0.2 >/etc/resolv.conf; docker network create back");
    let web = start(&bed, "node01", "web", "--net weft --network-alias cache");
    let cache = start(&bed, host, "cache", "--net back");
    let near = start(&bed, host, "near", "--net weft");
    start(&bed, host, "app", "--net weft");
    start(&bed, host, "own", "--net weft --dns 10.77.0.1");
    bed.ok(host, &["docker", "network", "connect", "back", "app"]);
    wait_for_addresses(&bed, host, "web", 1);
    for (client, name, address) in [
        ("app", "web", &*web),
        ("app", "web.weft.local", &web),
        ("app", "cache", &cache),
        ("app", "near.weft", &near),
        ("app", "example.org", HOST_SERVER_ANSWER),
        ("app", "printer", HOST_SERVER_ANSWER),
        ("own", "web", &web),
        ("own", "example.org", USER_SERVER_ANSWER),
    ] {
        wait_for_answer(&bed, host, client, name, &[address]);
    }
    assert!(bed.ok(host, &["docker", "exec", "app", "nslookup", &web]).contains("name = web.weft\n"));
    let over_tcp =
        format!("nsenter -n -t $(docker inspect -f '{{{{.State.Pid}}}}' app) python3 {SCRIPT} ask 127.0.0.11");
    assert_eq!(bed.sh(host, &format!("{over_tcp} web; {over_tcp} cache")), format!("{web}\n{cache}\n"));

    // No query fails while one plugin process replaces the other.
    let again = "until [ -e /tmp/end ]; do nslookup -type=a web || echo failed; done >/tmp/answers 2>&1";
    bed.ok(host, &["docker", "exec", "-d", "app", "sh", "-c", again]);
    let plugins = || bed.sh(host, "pgrep -f ' [p]lugin --plugin-socket' || true");
    let first = plugins();
    bed.ok(host, &["weft", "restart"]);
    eventually("the first plugin has ended", PROPAGATION_TIMEOUT, || ensure(!plugins().contains(&first), plugins()));
    let answers = bed.ok(host, &["docker", "exec", "app", "sh", "-c", "touch /tmp/end; cat /tmp/answers"]);
    assert!(
        answers.contains(&web) && !answers.contains("failed") && !answers.contains(HOST_SERVER_ANSWER),
        "{answers}"
    );

    bed.ok(host, &["weft", "stop"]);
    for (name, address) in [("near", &*near), ("cache", &cache), ("example.org", HOST_SERVER_ANSWER)] {
        wait_for_answer(&bed, host, "app", name, &[address]);
    }
    let failed = bed.on(host, &["docker", "exec", "app", "nslookup", "-type=a", "web.weft.local"]);
    assert!(failed.code != Some(0) && !failed.stdout.contains("NXDOMAIN"), "{failed:?}");
    assert_eq!(addresses(&bed, host, "app", "web"), BTreeSet::new());
    // The failure comes at once, so that a client soon tries its search domains.
    let failed = bed.on(host, &["docker", "exec", "app", "timeout", "3", "nslookup", "-type=a", "nas"]);
    assert!(failed.stdout.contains("SERVFAIL"), "{failed:?}");
    assert_eq!(queried_names(&bed, host, "10.77.0.2"), ["example.org", "printer"].map(str::to_owned).into());

    // Without any process of weft's, Docker answers by itself.
    bed.sh(host, &format!("kill -9 {}", plugins().replace('\n', " ")));
    wait_for_answer(&bed, host, "app", "example.org", &[HOST_SERVER_ANSWER]);
    bed.ok(host, &["weft", "launch"]);
    wait_for_answer(&bed, host, "app", "web", &[&web]);
    bed.ok(host, &["weft", "stop"]);
    bed.ok(host, &["weft", "launch", "--no-docker-names"]);
    wait_for_answer(&bed, host, "app", "web", &[HOST_SERVER_ANSWER]);
}

#[test]
fn a_new_plugin_takes_the_queries_before_it_ends_the_old_one() {
    let bed = hosts(1);
    let app = start(&bed, "node01", "app", "--net weft");
    wait_for_answer(&bed, "node01", "app", "app.weft.local", &[&app]);
    // The old plugin exits a moment after its socket is replaced, so the script counts the container's new listeners
    // at that time. A router that is slow to answer delays them, as on a busy host.
    let script = r#"pid=$(docker inspect -f '{{.State.Pid}}' app)
        listeners() { grep -o ': 0B00007F:....' /proc/$pid/net/udp; }
        before=$(listeners)
        ln /run/docker/plugins/weft.sock /run/docker/plugins/old
        router=$(cat /run/weft/weft.pid)
        kill -STOP $router
        (sleep 0.3; kill -CONT $router) &
        setsid -f weft plugin --plugin-socket /run/docker/plugins/weft.sock >/dev/null 2>&1
        while [ /run/docker/plugins/weft.sock -ef /run/docker/plugins/old ]; do :; done
        listeners | grep -cvF "$before" || true; wait"#;
    assert_eq!(bed.sh("node01", script), "1\n");
}

#[test]
fn a_plugin_that_waits_to_take_the_queries_ends_with_the_old_ones_socket() {
    let bed = hosts(1);
    start(&bed, "node01", "app", "--net weft");
    // The frozen router keeps the new plugin waiting, and starts no other.
    let script = "kill -STOP $(cat /run/weft/weft.pid)
        weft plugin --plugin-socket /run/docker/plugins/weft.sock >/dev/null 2>&1 &
        until grep -qs weft-names /proc/$!/task/*/comm; do sleep 0.1; done
        sleep 0.5; rm /run/docker/plugins/weft.sock
        timeout 15 tail --pid=$! -f /dev/null && echo ended; kill -CONT $(cat /run/weft/weft.pid)";
    assert_eq!(bed.sh("node01", script), "ended\n");
}

#[test]
fn projects_on_one_docker_network_keep_their_names_apart() {
    let bed = hosts(2);
    let service = |host, project: &str, service: &str| {
        let labels = format!("-l com.docker.compose.project={project} -l com.docker.compose.service={service}");
        start(&bed, host, &format!("{project}-{service}-1"), &format!("--net weft --network-alias {service} {labels}"))
    };
    let of_shop = service("node02", "shop", "db");
    let of_blog = service("node01", "blog", "db");
    wait_for_addresses(&bed, "node01", "db", 2);
    for (project, db) in [("shop", &of_shop), ("blog", &of_blog)] {
        service("node01", project, "app");
        assert_eq!(addresses(&bed, "node01", &format!("{project}-app-1"), "db"), [db.clone()].into());
    }
    bed.ok("node02", &["docker", "kill", "shop-db-1"]);
    wait_for_answer(&bed, "node01", "shop-app-1", "db", &[]);
    bed.ok("node01", &["weft", "stop"]);
    wait_for_answer(&bed, "node01", "blog-app-1", "db", &[&of_blog]);
    assert_eq!(addresses(&bed, "node01", "shop-app-1", "db"), BTreeSet::new());
}

#[test]
fn check_reports_a_container_whose_queries_do_not_reach_weft() {
    let bed = hosts(1);
    let address = start(&bed, "node01", "app", "--net weft");
    // The plugin ends with its socket, and the next cannot make one.
    bed.sh("node01", "cd /run/docker/plugins; touch file; mv file weft.sock");
    eventually("the check names it", COMMAND_TIMEOUT, || {
        let found = bed.on("node01", &["weft", "check", "--local"]);
        ensure(found.stdout.contains(&format!("{address} does not resolve the names of other hosts")), found.stdout)
    });
}

/// Such a router does not see Docker's mounts, so it finds a namespace only through the container's processes.
#[test]
fn a_router_in_a_container_serves_the_containers_that_it_may_inspect_and_names_the_others() {
    let bed = Bed::up(1);
    let host = "node01";
    images::build_router(&bed, host);
    let command = command_of_the_manual().replace("HOST1", "");
    launch_as_container(&bed, host, &command.replace("--cap-add SYS_PTRACE", ""));
    wait_for_weft_network(&bed, host);
    // Docker's resolver does not know this name.
    bed.sh(host, "docker exec weft weft dns add 203.0.113.7 --name web");
    start(&bed, host, "root", "--net weft");
    let address = start(&bed, host, "nobody", "--net weft --user 65534");
    wait_for_answer(&bed, host, "root", "web", &["203.0.113.7"]);
    eventually("the check names the other user's container", COMMAND_TIMEOUT, || {
        let found = bed.on(host, &["docker", "exec", "weft", "weft", "check", "--local"]);
        ensure(found.stdout.contains(&format!("{address} does not resolve the names of other hosts")), found.stdout)
    });

    bed.sh(host, "docker rm -f weft");
    launch_as_container(&bed, host, &command);
    for container in ["root", "nobody"] {
        wait_for_answer(&bed, host, container, "web", &["203.0.113.7"]);
    }
}

/// Starts a container, and returns its address.
pub(crate) fn start(bed: &Bed, host: &str, name: &str, options: &str) -> String {
    bed.sh(host, &format!("docker run -d --name {name} {options} {BUSYBOX} sleep infinity"));
    let address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    bed.ok(host, &["docker", "inspect", "-f", address, name]).trim().to_owned()
}

/// Starts a name server that gives one answer for all names.
pub(crate) fn serve_names(bed: &Bed, host: &str, address: &str, answer: &str) {
    let log = format!("/run/asked-{address}");
    bed.sh(host, &format!("setsid -f python3 {SCRIPT} serve {address} {answer} {log} >/dev/null 2>&1"));
    eventually("the name server is up", PROPAGATION_TIMEOUT, || ensure(bed.path(host, &log).exists(), "it has no log"));
}

/// Returns the names that a fake name server was queried for.
fn queried_names(bed: &Bed, host: &str, server: &str) -> BTreeSet<String> {
    let log = fs::read_to_string(bed.path(host, &format!("/run/asked-{server}"))).unwrap();
    log.lines().map(str::to_owned).collect()
}

/// Returns the IPv4 addresses to which a container resolves a name.
fn addresses(bed: &Bed, host: &str, container: &str, name: &str) -> BTreeSet<String> {
    let answer = bed.on(host, &["docker", "exec", container, "nslookup", "-type=a", name]).stdout;
    answer.lines().filter_map(|line| line.strip_prefix("Address: ")).map(str::to_owned).collect()
}

#[track_caller]
fn wait_for_answer(bed: &Bed, host: &str, container: &str, name: &str, expected: &[&str]) {
    eventually(&format!("{container} finds {name} at {expected:?}"), PROPAGATION_TIMEOUT, || {
        let found = addresses(bed, host, container, name);
        ensure(found.iter().eq(expected), format!("{found:?}"))
    });
}
