//! Plain `docker run` through weft's runtime and through the proxy of `weft env`, and the behaviour that both preserve.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// Starts this many hosts with Docker, and connected routers that are launched with these arguments.
#[track_caller]
fn hosts(count: usize, launch: &[&str]) -> Bed {
    let bed = Bed::up(count);
    bed.launch(launch);
    bed
}

/// Starts hosts as [`hosts`] does, and installs weft's runtime in each dockerd.
#[track_caller]
fn hosts_with_runtime(count: usize, launch: &[&str]) -> Bed {
    let bed = hosts(count, launch);
    bed.on_all(|bed, host| {
        bed.ok(host, &["weft", "setup", "docker"]);
    });
    bed
}

/// Runs a shell command after `eval $(weft env)`, so that Docker's client uses the proxy.
#[track_caller]
fn sh_with_proxy(bed: &Bed, host: &str, line: &str) -> String {
    bed.sh(host, &format!("eval $(weft env 2>/dev/null); {line}"))
}

/// Returns the first IPv4 address in the output of `ip addr`.
fn first_ipv4_address(shown: &str) -> Option<String> {
    let word = shown.split_whitespace().skip_while(|word| *word != "inet").nth(1);
    word.map(str::to_owned)
}

/// Returns the IPv4 and IPv6 addresses of the container app01 on `ethwe`.
fn both_addresses(bed: &Bed) -> Result<[String; 2], String> {
    let show = ["docker", "exec", "app01", "ip", "-o", "addr", "show", "ethwe", "scope", "global"];
    let shown = bed.on("node01", &show);
    let mut words = shown.stdout.split_whitespace();
    let mut after = |family: &str| words.find(|word| *word == family).and(words.next());
    after("inet")
        .zip(after("inet6"))
        .map(|(ipv4, ipv6)| [ipv4.to_owned(), ipv6.to_owned()])
        .ok_or_else(|| format!("not both addresses: {shown:?}"))
}

/// Returns the address in the output of a container's first command, `ip addr show ethwe`, and asserts that the
/// interface was already up.
#[track_caller]
fn address_at_start(shown: &str) -> String {
    assert!(shown.contains(",UP,LOWER_UP"), "not up at first: {shown}");
    first_ipv4_address(shown).unwrap_or_else(|| panic!("no address at first: {shown}"))
}

/// Runs the usual commands of Weave Net tutorials word for word. `script` provides the terminal that `-it` needs.
#[track_caller]
fn run_tutorial(bed: &Bed, first: &str, second: &str) {
    for (host, app) in [("node01", first), ("node02", second)] {
        let run = format!("docker container run -d --name {app} {BUSYBOX} tail -f /dev/null");
        sh_with_proxy(bed, host, &run);
    }
    for (host, from, to) in [("node02", second, first), ("node01", first, second)] {
        eventually("the other has heard of the name", PROPAGATION_TIMEOUT, || {
            let lookup = bed.on(host, &["weft", "dns-lookup", to]);
            ensure(lookup.code == Some(0), lookup.stderr)
        });
        let ping = format!("docker container exec -it {from} ping -c 4 {to}");
        let stdout = sh_with_proxy(bed, host, &format!("script -qec '{ping}' /dev/null"));
        assert!(stdout.contains(" 0% packet loss"), "{stdout}");
    }
}

#[test]
fn the_tutorial_works_word_for_word_with_and_without_setting_docker_up() {
    let bed = Bed::up(2);
    bed.ok("node01", &["weft", "launch"]);
    bed.ok("node02", &["weft", "launch", "node01"]);
    bed.ok("node01", &["weft", "connect", "node02"]);
    let env = bed.on("node01", &["weft", "env"]);
    assert!(env.stderr.contains("weft setup docker"), "{env:?}");
    assert_eq!(env.stdout, "export DOCKER_HOST=unix:///run/weft/docker.sock\n");
    run_tutorial(&bed, "app01", "app02");
    for host in bed.names() {
        bed.ok(&host, &["weft", "setup", "docker"]);
        assert_eq!(bed.on(&host, &["weft", "env"]).stderr, "");
    }
    run_tutorial(&bed, "app03", "app04");
    let runtime = ["docker", "inspect", "-f", "{{.HostConfig.Runtime}}", "app03"];
    assert_eq!(bed.ok("node01", &runtime).trim(), "weft");
    let restored = "eval $(weft env); eval $(weft env --restore); echo \"[$DOCKER_HOST]\"";
    assert_eq!(bed.sh("node01", restored), "[]\n");
}

#[test]
fn sixty_containers_started_at_once_have_their_addresses_from_the_first_instruction_on() {
    let bed = hosts_with_runtime(3, &[]);
    let mut addresses = BTreeSet::new();
    let first = "ip addr show ethwe; exec sleep infinity";
    bed.on_all(|bed, host| {
        thread::scope(|scope| {
            for number in 0..20 {
                scope.spawn(move || {
                    let name = format!("c{number}-{host}");
                    let begin = ["docker", "run", "-d", "--runtime=weft", "--name", &name];
                    bed.ok(host, &[&begin, [BUSYBOX, "sh", "-c", first].as_slice()].concat());
                });
            }
        });
    });
    for host in bed.names() {
        for number in 0..20 {
            // `docker run -d` does not wait for what a container prints.
            let logs = eventually("the first instruction has printed", PROPAGATION_TIMEOUT, || {
                let logs = bed.on(&host, &["docker", "logs", &format!("c{number}-{host}")]);
                let is_there = logs.stdout.contains("inet ");
                ensure(is_there, format!("{logs:?}")).map(|()| logs.stdout)
            });
            let address = address_at_start(&logs);
            assert!(addresses.insert(address.clone()), "{address} was given twice");
        }
    }
    assert_eq!(addresses.len(), 60);
}

#[test]
fn fifty_short_lived_containers_on_three_hosts_reuse_fourteen_addresses() {
    let bed = hosts_with_runtime(3, &["--ipalloc-range=10.9.0.0/28"]);
    for number in 0..50 {
        let host = format!("node0{}", number % 3 + 1);
        let run = ["docker", "run", "--rm", "--runtime=weft", BUSYBOX];
        let show = ["ip", "addr", "show", "ethwe"];
        let shown = bed.ok(&host, &[&run, show.as_slice()].concat());
        let address = address_at_start(&shown);
        assert!(address.starts_with("10.9.0."), "{address}");
    }
}

#[test]
fn a_container_keeps_its_address_and_name_across_every_kind_of_restart() {
    let ranges = "--ipalloc-range=10.32.0.0/12,fd57:7::/64";
    let mut bed = hosts_with_runtime(1, &[ranges]);
    let run = ["docker", "run", "-d", "--runtime=weft", "--restart=always", "--name", "app01"];
    bed.ok("node01", &[&run, [BUSYBOX, "sleep", "infinity"].as_slice()].concat());
    let before = both_addresses(&bed).unwrap();
    assert!(before[1].starts_with("fd57:7:"), "{before:?}");
    let assert_unchanged_after = |bed: &Bed, what: &str| {
        eventually(&format!("app01 is as it was after {what}"), COMMAND_TIMEOUT, || {
            let shown = both_addresses(bed)?;
            ensure(shown == before, format!("{shown:?}"))?;
            let name = bed.on("node01", &["weft", "dns-lookup", "app01"]);
            let has_both =
                before.iter().all(|cidr| name.stdout.lines().any(|line| Some(line) == cidr.split('/').next()));
            ensure(has_both, format!("{name:?}"))
        });
    };
    assert_unchanged_after(&bed, "nothing");
    bed.sh("node01", "kill -9 $(docker inspect -f '{{.State.Pid}}' app01)");
    assert_unchanged_after(&bed, "its own end");
    bed.ok("node01", &["docker", "restart", "-t", "0", "app01"]);
    assert_unchanged_after(&bed, "docker restart");
    bed.ok("node01", &["weft", "stop"]);
    bed.ok("node01", &["weft", "launch", ranges]);
    assert_unchanged_after(&bed, "a restart of the router");
    bed.sh("node01", "kill -9 $(cat /run/weft/weft.pid)");
    bed.ok("node01", &["weft", "launch", ranges]);
    assert_unchanged_after(&bed, "the death of the router");
    bed.stop_docker("node01");
    bed.start_docker("node01");
    assert_unchanged_after(&bed, "a restart of dockerd");
    bed.power_off("node01");
    bed.power_on("node01");
    bed.ok("node01", &["weft", "launch", ranges]);
    bed.start_docker("node01");
    assert_unchanged_after(&bed, "a loss of power");
}

#[test]
fn docker_commands_print_the_same_through_the_proxy() {
    let bed = hosts_with_runtime(1, &[]);
    sh_with_proxy(&bed, "node01", "docker run -d --name app01 busybox sleep infinity");
    bed.sh("node01", "mkdir /run/b && printf 'FROM busybox\\nCOPY f /f\\nRUN cat /f\\n' > /run/b/Dockerfile && head -c 3000000 /dev/zero > /run/b/f");
    // So that both builds below find the same in Docker's cache, and print the same.
    bed.sh("node01", "DOCKER_BUILDKIT=0 docker build -q /run/b");
    // Docker requires names of at least two letters: with a single letter no container is created, and `docker attach`
    // or `docker rm` takes the letter for the start of another container's id. Docker itself can lose input that is
    // written right after `docker attach`, so that input is repeated.
    for line in [
        "docker ps -a --format '{{.Names}} {{.Image}}'; docker images -q; docker version",
        "docker run --rm busybox sh -c 'echo out; echo err >&2; exit 3' 2>/run/err; echo $?; cat /run/err",
        "head -c 2000000 /dev/urandom > /run/in; docker run --rm -i busybox cat < /run/in | cmp - /run/in && echo same",
        "docker exec app01 sh -c 'echo out; exit 4'; echo $?; echo text | docker exec -i app01 cat",
        "script -qec 'docker exec -it app01 sh -c \"tty | tr -d 0-9; stty size\"' /dev/null",
        "docker run -d --name log01 busybox sh -c 'for i in 1 2 3; do echo $i; sleep 0.2; done' >/dev/null; docker logs -f log01; docker rm log01",
        "docker cp app01:/etc/group /run/g && cat /run/g; docker cp /run/in app01:/in && docker exec app01 wc -c /in",
        "docker run -d -i --name in01 busybox head -n 1 >/dev/null; while sleep 0.2; do echo said; done 2>/dev/null | docker attach in01; docker wait in01; docker rm in01",
        "DOCKER_BUILDKIT=0 docker build /run/b && docker save busybox | wc -c",
        "since=$(date +%s); docker run --rm --name event01 busybox true; timeout 20 docker events --since $since --until $(($(date +%s) + 1)) --filter container=event01 --format '{{.Action}}'",
        "mkdir -p /run/c && cd /run/c && printf 'services:\\n  web:\\n    image: busybox\\n    command: sleep infinity\\n    stop_grace_period: 1s\\n' > docker-compose.yml && docker-compose up -d && docker-compose ps && docker-compose exec -T web cat /etc/passwd && docker-compose down",
        "docker inspect none; docker run --rm nosuchimage@sha256:0 2>&1; echo $?",
    ] {
        // `script` writes a NUL at the end of its input, which the terminal may or may not echo in time. A terminal's
        // number depends on when the previous one was released. Both are filtered out.
        let line = format!("exec 2>&1; ({line}) | sed 's/^^@//'; true");
        let plain = bed.sh("node01", &line);
        let through = sh_with_proxy(&bed, "node01", &line);
        assert_eq!(through, plain, "{line}");
    }
}

#[test]
fn a_compose_project_gets_only_its_own_service_of_a_name() {
    let bed = hosts_with_runtime(2, &[]);
    let run = |host: &str, project: &str, service: &str, more: &str| {
        let labels = format!("-l com.docker.compose.project={project} -l com.docker.compose.service={service}");
        let line = format!("docker run {labels} --name {project}-{service}-1 {more}");
        sh_with_proxy(&bed, host, &line)
    };
    let idle = format!("-d {BUSYBOX} sleep infinity");
    run("node01", "prod", "db", &idle);
    run("node02", "test", "db", &format!("--net weft --network-alias db {idle}"));
    run("node01", "test", "app", &idle);
    run("node01", "tools", "app", &idle);
    bed.wait_for_ping("node01", "test-app-1", "db.prod.weft.local");
    bed.wait_for_ping("node01", "test-app-1", "db.test.weft.local");
    let own = bed.ok("node01", &["weft", "dns-lookup", "db.test.weft.local"]);
    // This holds even for a container's first query, which comes before Docker reports a container on the plugin's
    // network.
    let pings = "for n in 1 2 3 4 5 6; do ping -c 1 db | head -n 1; done";
    for (service, way) in [("first", "--net weft"), ("second", "")] {
        let more = format!("--rm {way} {BUSYBOX} sh -c '{pings}'");
        let pinged = run("node01", "test", service, &more);
        let count = pinged.matches(&format!("({})", own.trim())).count();
        assert_eq!(count, 6, "{pinged}");
    }
    let status = bed.ok("node01", &["weft", "status"]);
    assert!(status.contains("db (prod, test)"), "{status}");

    bed.sh("node02", "docker stop -t 0 test-db-1");
    eventually("its name is gone", COMMAND_TIMEOUT, || {
        let found = bed.on("node01", &["weft", "dns-lookup", "db.test.weft.local"]);
        ensure(found.code != Some(0), format!("{found:?}"))
    });
    let refused = bed.ping("node01", "test-app-1", "db").unwrap_err();
    assert!(refused.contains("bad address"), "{refused}");
    let traced = bed.on("node01", &["weft", "trace", "test-app-1", "db"]);
    assert!(format!("{traced:?}").contains("of the project test"), "{traced:?}");
    bed.wait_for_ping("node01", "tools-app-1", "db");
    bed.sh("node02", "docker start test-db-1");
    bed.wait_for_ping("node01", "test-app-1", "db");
}

#[test]
fn services_of_compose_find_each_other_across_hosts() {
    let bed = hosts_with_runtime(2, &[]);
    for (host, service) in [("node01", "web"), ("node02", "db")] {
        let file = format!("services:\n  {service}:\n    image: {BUSYBOX}\n    command: sleep infinity\n");
        bed.sh(host, "mkdir /run/shop");
        std::fs::write(bed.path(host, "/run/shop/docker-compose.yml"), file).unwrap();
        let scale = format!("cd /run/shop && docker-compose up -d --scale {service}=2");
        sh_with_proxy(&bed, host, &scale);
    }
    bed.wait_for_ping("node02", "shop_db_1", "web");
    bed.wait_for_ping("node01", "shop_web_2", "db");
    // The first answer needs one of the two names only, and they come from the other host one by one.
    eventually("db is the name of both containers", COMMAND_TIMEOUT, || {
        let found = bed.on("node01", &["weft", "dns-lookup", "db"]);
        ensure(found.stdout.split_whitespace().count() == 2, format!("{found:?}"))
    });
    sh_with_proxy(&bed, "node02", "cd /run/shop && docker-compose restart -t 0");
    bed.wait_for_ping("node01", "shop_web_1", "db");
    sh_with_proxy(&bed, "node02", "cd /run/shop && docker-compose down -t 0");
    bed.on("node02", &["weft", "dns-lookup", "db"]).any_failure();
    let holders = bed.ok("node02", &["weft", "report", "--format", "{{ipam.holders}}"]);
    // The names are removed when the containers stop; the addresses are freed once Docker no longer has the containers.
    eventually("their addresses are free again", COMMAND_TIMEOUT, || {
        let now = bed.ok("node02", &["weft", "report", "--format", "{{ipam.holders}}"]);
        ensure(now.trim() == "[]", format!("{holders} {now}"))
    });
}

mod timed {
    use super::*;

    #[test]
    fn a_frozen_or_dead_router_fails_only_proxied_starts_that_need_the_network() {
        let bed = hosts_with_runtime(1, &[]);
        let signal_router = |signal: &str| bed.sh("node01", &format!("kill -{signal} $(cat /run/weft/weft.pid)"));
        let error_of_proxied_run = || {
            let begin = Instant::now();
            sh_with_proxy(&bed, "node01", "docker ps; docker run --rm --net=host busybox true");
            assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
            let begin = Instant::now();
            let refused =
                bed.on("node01", &["sh", "-c", "eval $(weft env); docker run --rm busybox true"]).any_failure();
            assert!(begin.elapsed() < Duration::from_secs(30), "{:?}", begin.elapsed());
            refused
        };
        sh_with_proxy(&bed, "node01", "docker run --rm busybox true");
        signal_router("STOP");
        let refused = error_of_proxied_run();
        assert!(refused.contains("does not answer"), "{refused}");
        signal_router("CONT");
        sh_with_proxy(&bed, "node01", "docker run --rm busybox true");
        signal_router("KILL");
        let refused = error_of_proxied_run();
        assert!(refused.contains("weft launch"), "{refused}");
        // A container of the runtime starts without a router, because Docker never retries a failed start.
        let run = ["docker", "run", "--rm", "--runtime=weft", BUSYBOX, "true"];
        bed.ok("node01", &run);
        bed.ok("node01", &["weft", "launch"]);
        sh_with_proxy(&bed, "node01", "docker run --rm busybox true");
        bed.ok("node01", &["weft", "reset"]);
        assert!(!bed.path("node01", "/run/weft/docker.sock").exists());
    }
}
