//! The router as a process of the host and as a container: both serve containers, who find each other by
//! name.

use support::bed::images::{self, BUSYBOX};
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::networks::wait_for_weft_network;

/// The options of `docker run` that make a container use weft's resolver.
pub(crate) const DNS: [&str; 4] = ["--dns", "169.254.67.83", "--dns-search", "weft.local"];

#[test]
fn a_host_keeps_its_containers_over_a_restart_of_docker_and_a_loss_of_power() {
    let mut bed = Bed::up(1);
    start_container(&bed, "node01", "app01", &["--restart=always"]);
    bed.stop_docker("node01");
    let refused = bed.on("node01", &["docker", "ps"]).any_failure();
    assert!(refused.contains("docker.sock"), "{refused}");
    bed.start_docker("node01");
    wait_until_app01_runs(&bed);
    bed.power_off("node01");
    bed.power_on("node01");
    assert!(!bed.path("node01", "/run/docker.pid").exists());
    bed.start_docker("node01");
    wait_until_app01_runs(&bed);
}

#[track_caller]
fn wait_until_app01_runs(bed: &Bed) {
    eventually("app01 runs again", PROPAGATION_TIMEOUT, || {
        let up = bed.on("node01", &["docker", "exec", "app01", "true"]);
        ensure(up.code == Some(0), up.stderr)
    });
}

/// Starts a container that uses weft's resolver and sleeps forever.
#[track_caller]
pub(crate) fn start_container(bed: &Bed, host: &str, name: &str, more: &[&str]) {
    let begin = ["docker", "run", "-d", "--name", name];
    let program = [BUSYBOX, "sleep", "infinity"];
    bed.ok(host, &[&begin, DNS.as_slice(), more, program.as_slice()].concat());
}

/// Runs the router as a container with this command, and waits until it answers.
#[track_caller]
pub(crate) fn launch_as_container(bed: &Bed, host: &str, command: &str) {
    bed.sh(host, command);
    eventually("the router in a container answers", PROPAGATION_TIMEOUT, || {
        let status = bed.on(host, &["docker", "exec", "weft", "weft", "status"]);
        let logs = bed.on(host, &["docker", "logs", "weft"]);
        ensure(status.code == Some(0), format!("{status:?} {logs:?}"))
    });
}

/// Returns the command by which `docs/reference/install.md` runs the router as a container.
pub(crate) fn command_of_the_manual() -> String {
    let page = include_str!("../../docs/reference/install.md");
    let begin = page.find("docker run -d --name weft ").unwrap();
    let command = &page[begin..];
    let end = command.find("HOST1\n").unwrap() + "HOST1".len();
    command[..end].replace("\\\n", " ")
}

mod timed {
    use super::*;

    #[test]
    fn containers_on_three_hosts_find_each_other_by_name_with_routers_of_both_kinds() {
        let bed = Bed::up(3);
        bed.ok("node01", &["weft", "launch"]);
        let token = bed.invite();
        bed.ok("node02", &["weft", "join", &token]);
        images::build_router(&bed, "node03");
        let join = format!("-e WEFT_TOKEN={token} weft join --foreground");
        let command = command_of_the_manual().replace("-e WEFT_PASSWORD weft launch --foreground HOST1", &join);
        launch_as_container(&bed, "node03", &command);
        for number in 1..=3 {
            let host = format!("node0{number}");
            let container = format!("app0{number}");
            start_container(&bed, &host, &container, &[]);
            let attach = ["weft", "attach", &container];
            let inside: &[&str] = if number == 3 { &["docker", "exec", "weft"] } else { &[] };
            bed.ok(&host, &[inside, &attach].concat());
        }
        for from in 1..=3 {
            for to in (1..=3).filter(|to| *to != from) {
                let host = format!("node0{from}");
                let container = format!("app0{from}");
                bed.wait_for_ping(&host, &container, &format!("app0{to}"));
                bed.wait_for_ping(&host, &container, &format!("app0{to}.weft.local"));
            }
        }
        // The plugin is in the router's container too.
        wait_for_weft_network(&bed, "node03");
        start_container(&bed, "node03", "app04", &["--net=weft"]);
        bed.wait_for_ping("node01", "app01", "app04");
        bed.wait_for_ping("node03", "app04", "app01");

        // The image is upgraded as the manual says.
        let pings = "ping -q -i 0.02 app03 >/tmp/pings & until [ -e /tmp/end ]; do sleep 0.1; done; kill -INT $!; wait; touch /tmp/ended";
        bed.ok("node01", &["docker", "exec", "-d", "app01", "sh", "-c", pings]);
        bed.sh("node03", &command.replace("--name weft ", "--name next "));
        eventually("the new container has taken over", PROPAGATION_TIMEOUT, || {
            let probe = bed.on("node03", &["docker", "exec", "next", "weft", "probe"]);
            ensure(probe.code == Some(0), probe.stderr)
        });
        bed.sh("node03", "docker stop weft; docker rm weft");
        start_container(&bed, "node03", "app05", &["--net=weft"]);
        bed.wait_for_ping("node01", "app01", "app05");
        let end = "touch /tmp/end; until [ -e /tmp/ended ]; do sleep 0.1; done; cat /tmp/pings";
        let pings = bed.ok("node01", &["docker", "exec", "app01", "sh", "-c", end]);
        let counts = pings.lines().find(|line| line.contains("transmitted")).unwrap();
        let counts: Vec<u32> = counts.split(' ').filter_map(|word| word.parse().ok()).collect();
        assert!(counts[0] > 10 && counts[0] - counts[1] <= 1, "the last may be under way: {pings}");
    }
}
