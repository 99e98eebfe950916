//! One host restarts, and the others do not: each container comes back at the address that it had.

use std::fs;

use support::bed::{Bed, COMMAND_TIMEOUT};
use support::programs::tool;
use support::{ensure, eventually};

use super::bridges::create_line;
use super::names::{hosts, wait_for_addresses};
use super::networks::wait_for_weft_network;

/// The host that restarts.
const HOST: &str = "node02";
const BACKENDS: [&str; 5] = ["api", "admin", "db", "cache", "queue"];

#[test]
fn nginx_reaches_the_right_one_of_five_backends_after_a_reboot_and_a_power_cut() {
    let mut bed = hosts(2);
    bed.on_all(|bed, host| drop(bed.sh(host, &create_line("shop", 4))));
    let run = "docker run -d --restart unless-stopped --stop-signal KILL";
    for name in BACKENDS {
        let serve = format!("sh -c 'echo {name} >/tmp/index.html; exec httpd -f -h /tmp'");
        bed.sh(HOST, &format!("{run} --name {name} --net shop busybox {serve}"));
        wait_for_addresses(&bed, "node01", name, 1);
    }
    start_guest(&bed, "api");
    start_nginx(&bed);
    wait_until_nginx_reaches_all(&bed, "at first");

    bed.stop_docker(HOST);
    bed.sh(HOST, "weft stop");
    power_cycle(&mut bed);
    wait_until_nginx_reaches_all(&bed, "after a reboot");
    power_cycle(&mut bed);
    wait_until_nginx_reaches_all(&bed, "after a power cut");
}

#[test]
fn hosts_that_have_only_named_each_other_serve_a_container_by_name_before_and_after_a_reboot() {
    let mut bed = Bed::up(2);
    bed.sh("node01", "weft launch");
    bed.sh(HOST, "weft launch node01");
    bed.sh("node01", &format!("weft connect {HOST}"));
    bed.on_all(wait_for_weft_network);
    let serve = "echo hello >/tmp/index.html; exec httpd -f -h /tmp";
    bed.sh(HOST, &format!("docker run -d --name web --restart always --net weft busybox sh -c '{serve}'"));
    let wait_for_page = |bed: &Bed| {
        eventually("the page is served by name", COMMAND_TIMEOUT, || {
            let read =
                bed.on("node01", &["sh", "-c", "docker run --rm --net weft busybox timeout 5 wget -qO- http://web"]);
            ensure(read.stdout == "hello\n", format!("{read:?}"))
        });
    };
    wait_for_page(&bed);

    for host in ["node01", HOST] {
        bed.power_off(host);
    }
    for host in ["node01", HOST] {
        bed.power_on(host);
        bed.sh(host, "weft launch");
        bed.start_docker_within(host, COMMAND_TIMEOUT);
    }
    wait_for_page(&bed);
}

#[test]
fn containers_that_a_user_starts_together_after_a_reboot_never_swap_their_addresses() {
    let mut bed = hosts(2);
    let names = BACKENDS.join(" ");
    bed.sh(HOST, &format!("for name in {names}; do docker run -d --name $name --net weft busybox sleep 9999; done"));
    let list = format!("docker inspect -f '{{{{.NetworkSettings.Networks.weft.IPAddress}}}}' {names}");
    BACKENDS.iter().for_each(|name| drop(wait_for_addresses(&bed, HOST, name, 1)));
    let before = bed.sh(HOST, &list);

    power_cycle(&mut bed);
    bed.sh(HOST, &format!("docker start queue; echo {names} | xargs -n 1 -P 5 docker start"));
    let after = bed.sh(HOST, &list);
    assert_eq!(after.lines().last(), before.lines().last(), "one that starts alone has its own");
    for (old, new) in before.lines().zip(after.lines()) {
        assert!(new == old || before.lines().all(|other| other != new), "{before}\n{after}");
    }
}

#[test]
fn a_container_on_dockers_bridge_has_its_address_again_after_a_crash_of_dockerd() {
    let bed = hosts(2);
    bed.sh(HOST, &create_line("shop", 4));
    bed.sh(HOST, "docker run -d --name api --net shop --restart always --stop-signal KILL busybox sleep 9999");
    let before = wait_for_addresses(&bed, HOST, "api", 1).concat();
    bed.sh(HOST, "docker exec api nslookup -type=a api; kill -9 $(cat /run/docker.pid)");
    bed.start_docker_within(HOST, COMMAND_TIMEOUT);
    assert_eq!(bed.sh(HOST, "docker inspect -f '{{.NetworkSettings.Networks.shop.IPAddress}}' api").trim(), before);
    bed.wait_for_ping(HOST, "api", "172.16.4.1");
    assert_eq!(bed.sh(HOST, "ip -o link show group 6783").lines().count(), 1);
}

#[test]
fn containers_keep_their_addresses_if_dockerd_crashes_while_another_is_starting() {
    let bed = hosts(2);
    let run = "docker run -d --net weft --restart always --stop-signal KILL";
    bed.sh(HOST, &format!("for name in api db; do {run} --name $name busybox sleep 9999; done"));
    for name in ["api", "db"] {
        wait_for_addresses(&bed, HOST, name, 1);
    }
    let list = "docker inspect -f '{{.State.Status}} {{.NetworkSettings.Networks.weft.IPAddress}}' api db";
    let before = bed.sh(HOST, list);

    // A frozen plugin holds the new container at its request for an address.
    let plugin = "$(pgrep -f '^weft --socket .* plugin')";
    bed.sh(HOST, &format!("kill -STOP {plugin}; {run} busybox sleep 9999 >/dev/null 2>&1 &"));
    eventually("dockerd waits for the plugin", COMMAND_TIMEOUT, || {
        let listener = bed.sh(HOST, "ss -Hxl | grep /run/docker/plugins/");
        ensure(listener.lines().any(|line| line.split_whitespace().nth(2) != Some("0")), listener)
    });
    bed.sh(HOST, &format!("kill -9 $(cat /run/docker.pid); kill -CONT {plugin}"));
    bed.start_docker_within(HOST, COMMAND_TIMEOUT);
    eventually("both run again", COMMAND_TIMEOUT, || {
        let listed = bed.sh(HOST, list);
        ensure(listed.matches("running").count() == 2, listed)
    });
    assert_eq!(bed.sh(HOST, list), before);
}

#[test]
fn containers_of_every_kind_run_at_their_addresses_as_soon_as_docker_answers() {
    let mut bed = hosts(2);
    bed.sh(HOST, &format!("{} --ipv6 --subnet fd57:6::/64; docker network create plain", create_line("dual", 4)));
    for network in ["dual", "dual --ip 172.16.5.50", "dual", "weft", "weft", "weft", "plain", "plain"] {
        bed.sh(HOST, &format!("docker run -d --restart always --stop-signal KILL --net {network} busybox sleep 9999"));
    }
    let owners = bed.sh(HOST, "docker ps -q").replace('\n', " ");
    owners.split_whitespace().for_each(|owner| start_guest(&bed, owner));
    let fields = "{{.Name}} {{.State.Status}} {{range $name, $end := .NetworkSettings.Networks}}\
        {{if ne $name \"plain\"}}{{$end.IPAddress}} {{$end.GlobalIPv6Address}}{{end}}{{end}}";
    let list = &format!("docker inspect -f '{fields}' {owners}");
    let before = bed.sh(HOST, list);

    bed.stop_docker(HOST);
    bed.start_docker_within(HOST, COMMAND_TIMEOUT);
    assert_eq!(bed.sh(HOST, list), before);
    power_cycle(&mut bed);
    assert_eq!(bed.sh(HOST, list), before);
}

#[test]
fn with_another_storage_driver_weft_starts_the_containers_at_their_addresses() {
    let bed = Bed::up_with(2, &["--storage-driver=vfs"]);
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    for name in BACKENDS {
        bed.sh(
            HOST,
            &format!("docker run -d --name {name} --restart always --stop-signal KILL --net weft busybox sleep 9999"),
        );
        wait_for_addresses(&bed, HOST, name, 1);
    }
    start_guest(&bed, "api");
    let list = "docker inspect -f '{{.Name}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' $(docker ps -q)";
    let before = bed.sh(HOST, list);
    bed.stop_docker(HOST);
    bed.start_docker_within(HOST, COMMAND_TIMEOUT);
    eventually("all are back", COMMAND_TIMEOUT, || {
        let after = bed.on(HOST, &["sh", "-c", list]).stdout;
        ensure(after == before, after)
    });
}

#[test]
fn a_stopped_containers_address_goes_to_nobody_else_after_a_restart_of_the_router() {
    let bed = hosts(1);
    let host = "node01";
    bed.sh(host, "docker run -d --name api --net weft --stop-signal KILL busybox sleep 9999");
    let before = wait_for_addresses(&bed, host, "api", 1);
    // The former plugin goes on serving, as it does in the first second after any restart.
    bed.sh(
        host,
        "docker stop api; weft stop; weft launch --no-plugin; weft service add web --label a=b --port 80; docker start api",
    );
    assert_eq!(wait_for_addresses(&bed, host, "api", 1), before);
}

#[test]
fn check_names_a_container_that_cannot_get_its_address_back() {
    let bed = hosts(1);
    let host = "node01";
    bed.sh(
        host,
        "docker run -d --name api --net weft --ip 10.32.7.7 --restart always --stop-signal KILL busybox sleep 9999",
    );
    bed.sh(host, "docker stop api; weft attach --host 10.32.7.7/12; ! docker start api");
    eventually("the check names it", COMMAND_TIMEOUT, || {
        let said = bed.on(host, &["weft", "check"]).stdout;
        ensure(said.contains("api has a restart policy") && said.contains("10.32.7.7"), said)
    });
    bed.sh(host, "docker rm api");
    eventually("the check passes", COMMAND_TIMEOUT, || {
        ensure(bed.on(host, &["weft", "check"]).code == Some(0), "it fails")
    });
}

#[test]
fn check_names_a_container_whose_address_cannot_be_noted() {
    let bed = hosts(1);
    let host = "node01";
    let book = "/var/lib/weft/docker-addresses.json";
    // No file can replace a folder.
    bed.sh(host, &format!("until mkdir {book}; do rm {book}; done"));
    bed.sh(host, "docker run -d --name api --net weft busybox sleep 9999");
    eventually("the check names it", COMMAND_TIMEOUT, || {
        let said = bed.on(host, &["weft", "check"]).stdout;
        ensure(said.contains("api may have another address after a reboot"), said)
    });
    bed.sh(host, &format!("rmdir {book}"));
    eventually("the check passes", COMMAND_TIMEOUT, || {
        ensure(bed.on(host, &["weft", "check"]).code == Some(0), "it fails")
    });
}

/// Waits until nginx serves the page of each backend, and asserts that it never serves that of another.
fn wait_until_nginx_reaches_all(bed: &Bed, when: &str) {
    eventually(&format!("nginx reaches all {when}"), COMMAND_TIMEOUT, || {
        for name in BACKENDS {
            let got = bed.on("node01", &["curl", "-fsm2", &format!("http://127.0.0.1:8080/{name}/")]);
            assert!(got.code != Some(0) || got.stdout.trim() == name, "{name} has the pages of {}", got.stdout);
            ensure(got.code == Some(0), format!("{name}: {got:?}"))?;
        }
        Ok::<_, String>(())
    });
}

/// Starts nginx on the first host. It resolves the backends once, and serves each below its name.
fn start_nginx(bed: &Bed) {
    let locations = BACKENDS.map(|name| format!("location /{name}/ {{ proxy_pass http://{name}/; }}")).concat();
    let settings = include_str!("comparison/nginx.conf").replace("location / {", &format!("{locations} location / {{"));
    fs::write(bed.path("node01", "/run/nginx.conf"), settings.replace("http://app", "http://api")).unwrap();
    let libraries = format!("/servers/usr/lib/{0}-linux-gnu:/servers/lib/{0}-linux-gnu", std::env::consts::ARCH);
    let mounts = format!("-v /lib:/lib:ro -v /lib64:/lib64:ro -v {}:/servers:ro", tool("WEFT_TEST_SERVERS").display());
    bed.sh(
        "node01",
        &format!(
            "docker run -d --net shop -p 8080:80 {mounts} -v /run/nginx.conf:/nginx.conf \
             -e LD_LIBRARY_PATH=/lib/$(uname -m)-linux-gnu:{libraries} busybox /servers/usr/sbin/nginx -e stderr -c /nginx.conf"
        ),
    );
}

/// Starts a container in the network namespace of another. It need not come back after a boot: on its own bridges too,
/// dockerd gives it up if it happens to try it first.
fn start_guest(bed: &Bed, owner: &str) {
    bed.sh(
        HOST,
        &format!("docker run -d --restart always --stop-signal KILL --net container:{owner} busybox sleep 9999"),
    );
}

fn power_cycle(bed: &mut Bed) {
    bed.power_off(HOST);
    bed.power_on(HOST);
    bed.sh(HOST, "weft launch");
    bed.start_docker_within(HOST, COMMAND_TIMEOUT);
}
