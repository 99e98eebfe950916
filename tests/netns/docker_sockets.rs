//! What Docker and its users find weft by is there whenever it should be, whoever deletes it.

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

/// Where the proxy listens, and where a script for Weave Net has it listen, too.
const PROXY: &str = "/run/weft/docker.sock";
const FURTHER: &str = "/run/weave/weave.sock";
const PLUGIN: &str = "/run/docker/plugins/weft.sock";

#[test]
fn the_sockets_for_docker_come_back_and_come_late() {
    let lab = Lab::bare("dockersockets", 1, 1);
    let sh = |line: &str| lab.ok("host1", &["sh", "-c", line]);
    let opens = |socket: &str| {
        eventually(&format!("somebody listens on {socket}"), SOON, || {
            let found = lab.task("host1", &["unix-call", socket]);
            ensure(found == ["open"], format!("{found:?}"))
        });
    };
    sh("mkdir /run/weave");
    // Docker itself need not be there.
    let launch = format!("WEFT_NO_PLUGIN=false WEFT_DOCKER_HOST=unix:///run/none.sock weft launch -H unix://{FURTHER}");
    sh(&launch);
    for socket in [PROXY, FURTHER] {
        opens(socket);
        sh(&format!("rm {socket}"));
        opens(socket);
    }
    // One that is killed cannot tidy up, and the next must not take its sockets for somebody else's.
    let proxy: u32 = sh("cat /run/weft/docker.lock").trim().parse().unwrap();
    sh(&format!("kill -9 {proxy}"));
    for socket in [PROXY, FURTHER] {
        opens(socket);
    }

    // Docker is installed. On a machine that has it, the plugin is there already.
    sh("mkdir -p /run/docker");
    opens(PLUGIN);
    sh("weft reset --force");
    let left = sh("find /run/weave /run/docker /run/weft -name '*.sock*'");
    assert_eq!(left, "");
}

#[test]
fn the_proxys_port_is_open_only_while_its_router_runs() {
    let lab = Lab::bare("proxyport", 1, 0);
    let sh = |line: &str| lab.ok("host1", &["sh", "-c", line]);
    let is_open = |expected: bool| {
        eventually(&format!("the port is open: {expected}"), SOON, || {
            let found = sh("ss -Hltn sport = :12375");
            ensure(found.contains("12375") == expected, found)
        });
    };
    let launch = "WEFT_DOCKER_HOST=unix:///run/none.sock weft launch --no-detect-tls -H tcp://127.0.0.1:12375";
    sh(launch);
    is_open(true);
    sh("weft stop");
    is_open(false);
    assert_eq!(lab.task("host1", &["unix-call", PROXY]), ["open"]);
    sh(launch);
    is_open(true);
    lab.crash("host1");
    is_open(false);
}
