//! dockerd starts and serves its other networks while weft's router or plugin is stuck, stopped or removed.

use std::time::{Duration, Instant};

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

const HOST: &str = "node01";

/// Starts dockerd, runs a container that does not use weft, and returns how long both took.
#[track_caller]
fn time_docker_start(bed: &Bed, within: Duration) -> Duration {
    let begin = Instant::now();
    bed.start_docker_within(HOST, within);
    bed.ok(HOST, &["docker", "run", "--rm", BUSYBOX, "true"]);
    begin.elapsed()
}

#[track_caller]
fn assert_other_container_runs(bed: &Bed) {
    bed.ok(HOST, &["docker", "exec", "other", "true"]);
}

mod timed {
    use super::*;

    #[test]
    fn dockerd_starts_and_serves_other_networks_while_weft_is_stuck_stopped_or_reset() {
        let bed = Bed::up(1);
        bed.stop_docker(HOST);
        let without_weft = time_docker_start(&bed, PROPAGATION_TIMEOUT);

        bed.ok(HOST, &["weft", "launch"]);
        // `launch` returns only when Docker has weft's network.
        for (name, net) in [("app01", "weft"), ("other", "bridge")] {
            let line = format!(
                "docker run -d --name {name} --net={net} --stop-timeout 1 --restart=always {BUSYBOX} sleep infinity"
            );
            bed.sh(HOST, &line);
        }

        // dockerd waits for the plugin, which reports after 10 seconds that the router does not answer.
        let router = bed.sh(HOST, "cat /run/weft/weft.pid");
        bed.ok(HOST, &["kill", "-STOP", router.trim()]);
        bed.stop_docker(HOST);
        let took = time_docker_start(&bed, PROPAGATION_TIMEOUT);
        assert!(took < Duration::from_secs(25), "{took:?} with a stuck router");
        assert_other_container_runs(&bed);
        bed.ok(HOST, &["kill", "-CONT", router.trim()]);

        bed.ok(HOST, &["weft", "stop"]);
        bed.stop_docker(HOST);
        let took = time_docker_start(&bed, PROPAGATION_TIMEOUT);
        // The plugin waits five seconds for the router, and Docker 28 alone can take as long.
        assert!(
            took < without_weft + Duration::from_secs(10),
            "{took:?} without a router, {without_weft:?} without weft"
        );
        assert_other_container_runs(&bed);

        // Without a plugin Docker itself looks for it for 15 seconds, for the network and for each container.
        bed.stop_docker(HOST);
        bed.sh(HOST, "kill -9 $(pgrep -f '^weft --socket .* plugin')");
        let took = time_docker_start(&bed, COMMAND_TIMEOUT);
        assert!(took < Duration::from_secs(45), "{took:?} without a plugin");
        assert_other_container_runs(&bed);

        bed.ok(HOST, &["weft", "launch"]);
        eventually("app01 can be started again", COMMAND_TIMEOUT, || {
            let started = bed.on(HOST, &["docker", "start", "app01"]);
            ensure(started.code == Some(0), started.stderr)
        });
        bed.ok(HOST, &["docker", "rm", "-f", "app01"]);
        bed.ok(HOST, &["weft", "reset"]);
        let refused = bed.on(HOST, &["docker", "run", "--rm", "--net=weft", BUSYBOX, "true"]);
        assert!(refused.any_failure().contains("network weft not found"));
        bed.stop_docker(HOST);
        let took = time_docker_start(&bed, PROPAGATION_TIMEOUT);
        assert!(took < Duration::from_secs(10), "{took:?} after a reset");
        assert_other_container_runs(&bed);
        let left = bed.sh(HOST, "iptables-save; nft list ruleset; ip -o link; find /run/weft /run/netns /run/docker/plugins -mindepth 1; pgrep -a weft; true");
        assert!(!left.contains("weft"), "{left}");
    }
}
