//! `weft uninstall` on a host whose containers run on the network.

use std::fs;

use support::bed::{Bed, SOON};
use support::{ensure, eventually, run, words};

use super::{Engine, HOST};

/// Where engines keep what they like, such as the names of networks that containers were on.
const OF_ENGINES: &str = "/(docker|containerd|containers/storage|nomad|cni/results|libpod)/";

pub(super) fn check<E: Engine>(bed: &Bed) {
    let refused = bed.on(HOST, &["weft", "uninstall"]).any_failure();
    assert!(refused.contains("containers depend on weft"), "{refused}");
    // A container is listed once: under its engine's network, if that can be asked.
    let is_listed =
        |line: &str| line.contains("attached now: ") || line.contains("'s network ") && line.contains("web");
    assert!(refused.lines().any(is_listed), "{refused}");
    bed.ok(HOST, &["weft", "status"]);

    E::release(bed);
    let done = bed.on(HOST, &["weft", "uninstall", "--force"]);
    assert!(done.stderr.ends_with("weft is off this host\n"), "{done:?}");
    let log = || fs::read_to_string(bed.disk(HOST).join("dockerd.log")).unwrap_or_default();
    let before = log().len();
    for name in ["web", "apart", "edge"].into_iter().filter(|name| super::process(bed, name).is_some()) {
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
    let is_ours = |line: &&str| ["weft", "169.254.67.83", "10.32.", "fd57:"].iter().any(|ours| line.contains(ours));
    assert_eq!(Vec::from_iter(kernel.lines().filter(is_ours)), [""; 0]);
    // An overlay marks what is deleted below it by a character device.
    let list = format!(
        "find . -path '*weft*' ! -type c | grep -Ev '{OF_ENGINES}'; grep -ls weft etc/docker/*; find run/docker/plugins -name '*weft*'; true"
    );
    let files = run(words(&["sh", "-c", &list]).current_dir(bed.disk(HOST))).stdout;
    assert_eq!(files, "");
    // The plugin and the proxy end when they notice that their sockets are gone.
    eventually("no process is left", SOON, || {
        let left = bed.on(HOST, &["pgrep", "-af", "^[^ ]*weft"]).stdout;
        ensure(left.is_empty(), left)
    });
}
