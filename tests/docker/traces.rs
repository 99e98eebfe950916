//! `weft reset` leaves nothing behind on a host where weft was used in every way.

use std::collections::BTreeSet;

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::bridges::create_line;
use super::networks::wait_for_weft_network;

/// A script that lists what weft could leave behind: links, routes, rules, namespaces, sockets, files in `/run` and
/// processes. It omits counters, Docker's namespaces, which Docker removes at its own pace, and the folder `/run/weft`
/// itself, which may be a mount.
const LIST_TRACES: &str = "\
    ip -o link | sed 's/^[0-9]*: /link /; s/[@:].*//'; ip -4 rule; ip -4 route show table all | sed 's/linkdown//; s/^/route /'; \
    for save in iptables-save iptables-legacy-save; do $save | sed 's/\\[.*//; /^#/d'; done; \
    nft list ruleset | sed 's/packets.*bytes [0-9]*//'; \
    ss -Hlntu | awk '{ print \"socket\", $1, $5 }'; \
    find /run/netns /run/docker/plugins /run/bin /etc/docker /etc/cni; find /run/weft -mindepth 1; find /run -type s; \
    ps -eo comm= | sed 's/^/process /'; docker network ls --format 'network {{.Name}}'; docker ps -a --format 'container {{.Names}}'";

/// Returns the distinct lines that [`LIST_TRACES`] prints on a host.
#[track_caller]
fn list_traces(bed: &Bed, host: &str) -> BTreeSet<String> {
    let seen = bed.sh(host, &format!("({LIST_TRACES}) 2>/dev/null; true"));
    seen.lines().map(|line| line.trim().to_owned()).collect()
}

#[test]
fn nothing_is_left_after_a_reset_however_weft_was_used() {
    let bed = Bed::up(2);
    // Docker creates this bridge with the first container on a plugin's network and keeps it, so it must exist
    // beforehand.
    let gateway = "docker network create -o com.docker.network.bridge.name=docker_gwbridge \
        -o com.docker.network.bridge.enable_icc=false -o com.docker.network.bridge.enable_ip_masquerade=true docker_gwbridge";
    bed.on_all(|bed, host| {
        bed.sh(host, gateway);
        bed.sh(host, &format!("docker run --rm -p 8080:80 {BUSYBOX} true"));
    });
    let before: Vec<_> = bed.names().iter().map(|host| list_traces(&bed, host)).collect();
    bed.launch(&["--trusted-subnets=10.77.0.0/24"]);
    for host in bed.names() {
        bed.ok(&host, &["weft", "setup", "docker"]);
    }
    bed.on_all(|bed, host| {
        let run = |name: &str, more: &str| {
            let run = format!("docker run -d --name {name} {more} {BUSYBOX} sleep infinity");
            bed.sh(host, &run);
        };
        wait_for_weft_network(bed, host);
        run("runtime", "--runtime=weft");
        run("blue", "--runtime=weft -e WEFT_NETWORK=blue");
        run("plugin", "--net=weft -p 8080:80");
        run("plain", "");
        bed.ok(host, &["weft", "attach", "plain"]);
        bed.ok(host, &["weft", "expose"]);
        let create = "docker network create -d weft --ipam-driver weft --subnet 10.50.0.0/16 own";
        bed.sh(host, create);
        run("own", "--net=own");
        bed.sh(host, &create_line("joined", 4));
        run("joined", "--net=joined");
    });
    bed.wait_for_ping("node01", "runtime", "plain");
    eventually("the kernels carry frames", PROPAGATION_TIMEOUT, || {
        let links = bed.ok("node01", &["ip", "-o", "link"]);
        ensure(links.contains("weft-vx"), links)
    });
    bed.on_all(|bed, host| {
        bed.sh(host, "docker rm -f runtime blue plugin plain own joined");
        bed.ok(host, &["docker", "network", "rm", "own", "joined"]);
        bed.ok(host, &["weft", "setup", "docker", "--undo"]);
        bed.ok(host, &["weft", "reset"]);
    });
    for (host, before) in bed.names().iter().zip(&before) {
        eventually("all is as it was before weft", COMMAND_TIMEOUT, || {
            let now = list_traces(&bed, host);
            let more: Vec<_> = now.difference(before).collect();
            let less: Vec<_> = before.difference(&now).collect();
            ensure(more.is_empty() && less.is_empty(), format!("{host} has {more:#?}, and lacks {less:#?}"))
        });
    }
}
