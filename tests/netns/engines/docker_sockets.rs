//! The sockets of the Docker proxy and plugin exist whenever they should, even after somebody deletes them.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// The default socket of the Docker proxy.
const PROXY: &str = "/run/weft/docker.sock";
/// A second socket of the proxy, at the path that scripts for Weave Net ask for.
const WEAVE_PROXY: &str = "/run/weave/weave.sock";
const PLUGIN: &str = "/run/docker/plugins/weft.sock";

#[test]
#[ignore = "needs root"]
fn docker_sockets_are_recreated_after_deletion_and_created_when_docker_is_installed_later() {
    let lab = Lab::bare("dockersockets", 1, 1);
    let on_host = |line: &str| lab.ok("host1", &["sh", "-c", line]);
    let wait_for_listener = |socket: &str| {
        eventually(&format!("somebody listens on {socket}"), PROPAGATION_TIMEOUT, || {
            let found = lab.task("host1", &["unix-call", socket]);
            ensure(found == ["open"], format!("{found:?}"))
        });
    };
    on_host("mkdir /run/weave");
    // Docker itself need not be there.
    let launch =
        format!("WEFT_NO_PLUGIN=false WEFT_DOCKER_HOST=unix:///run/none.sock weft launch -H unix://{WEAVE_PROXY}");
    on_host(&launch);
    for socket in [PROXY, WEAVE_PROXY] {
        wait_for_listener(socket);
        on_host(&format!("rm {socket}"));
        wait_for_listener(socket);
    }
    // A killed proxy leaves its sockets behind, and the next proxy must not mistake them for another program's.
    let proxy: u32 = on_host("cat /run/weft/docker.lock").trim().parse().unwrap();
    on_host(&format!("kill -9 {proxy}"));
    for socket in [PROXY, WEAVE_PROXY] {
        wait_for_listener(socket);
    }

    // Simulate a later installation of Docker. On a machine that has Docker, the plugin's socket exists already.
    on_host("mkdir -p /run/docker");
    wait_for_listener(PLUGIN);
    on_host("weft reset --force");
    let left = on_host("find /run/weave /run/docker /run/weft -name '*.sock*'");
    assert_eq!(left, "");
}

#[test]
#[ignore = "needs root"]
fn the_proxys_port_is_open_only_while_its_router_runs() {
    let lab = Lab::bare("proxyport", 1, 0);
    let on_host = |line: &str| lab.ok("host1", &["sh", "-c", line]);
    let wait_for_port = |expected: bool| {
        eventually(&format!("the port is open: {expected}"), PROPAGATION_TIMEOUT, || {
            let found = on_host("ss -Hltn sport = :12375");
            ensure(found.contains("12375") == expected, found)
        });
    };
    let launch = "WEFT_DOCKER_HOST=unix:///run/none.sock weft launch --no-detect-tls -H tcp://127.0.0.1:12375";
    on_host(launch);
    wait_for_port(true);
    on_host("weft stop");
    wait_for_port(false);
    assert_eq!(lab.task("host1", &["unix-call", PROXY]), ["open"]);
    on_host(launch);
    wait_for_port(true);
    lab.crash("host1");
    wait_for_port(false);
}
