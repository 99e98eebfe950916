//! `weft uninstall` on a host whose containers run on the network.

use std::fs;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, run, words};

use super::{Engine, HOST};

/// A pattern for the engines' own data directories, where the names of former networks may remain.
const ENGINE_DIRS: &str = "/(docker|containerd|containers/storage|nomad|cni/results|libpod)/";

pub(super) fn check<E: Engine>(bed: &Bed) {
    let refused = bed.on(HOST, &["weft", "uninstall"]).any_failure();
    assert!(refused.contains("containers depend on weft"), "{refused}");
    // A container is listed once: under its engine's network, if that can be asked.
    let is_listed = refused
        .lines()
        .any(|line| line.contains("attached now: ") || line.contains("'s network ") && line.contains("web"));
    assert!(is_listed, "{refused}");
    bed.ok(HOST, &["weft", "status"]);

    E::release(bed);
    let done = bed.on(HOST, &["weft", "uninstall", "--force"]);
    assert!(done.stderr.ends_with("weft is off this host\n"), "{done:?}");
    let log = || fs::read_to_string(bed.disk(HOST).join("dockerd.log")).unwrap_or_default();
    let before = log().len();
    for name in ["web", "apart", "edge"].into_iter().filter(|name| super::find_pid(bed, name).is_some()) {
        E::remove(bed, name);
    }
    E::run_without_weft(bed);
    let since = &log()[before..];
    assert!(
        !since.contains("Unable to locate plugin") && !since.contains("Unable to connect to plugin"),
        "Docker has waited for one: {since}"
    );

    let kernel = "ip -d link; ip addr; ip rule; ip -6 rule; ip route show table all; ip -6 route show table all; nft list ruleset; iptables-save; ip6tables-save";
    let kernel = bed.sh(HOST, kernel);
    let markers = ["weft", "169.254.67.83", "10.32.", "fd57:"];
    let mut traces: Vec<_> = kernel.lines().filter(|line| markers.iter().any(|marker| line.contains(marker))).collect();
    // A swarm goes on using the gateway bridge, whose containers must stay apart.
    traces.retain(|line| !(line.contains("weft_gwbridge") && kernel.contains("master docker_gwbridge")));
    assert_eq!(traces, [""; 0]);

    // overlayfs marks a deleted file of a lower layer with a character device.
    let list = format!(
        "find . -path '*weft*' ! -type c | grep -Ev '{ENGINE_DIRS}'; grep -ls weft etc/docker/*; find run/docker/plugins -name '*weft*'; true"
    );
    let files = run(words(&["sh", "-c", &list]).current_dir(bed.disk(HOST))).stdout;
    assert_eq!(files, "");
    // The plugin and the proxy end when they notice that their sockets are gone.
    eventually("no process is left", PROPAGATION_TIMEOUT, || {
        let left = bed.on(HOST, &["pgrep", "-af", "^[^ ]*weft"]).stdout;
        ensure(left.is_empty(), left)
    });
}
