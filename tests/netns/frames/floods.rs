//! What one container floods costs only those who have asked for it.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::last_release;
use support::{ensure, eventually};

use crate::admission::joining::launch_release;

/// Returns the kilobytes that a host or container has received from its network.
pub(crate) fn received(lab: &Lab, node: &str) -> u64 {
    let link = if node.starts_with("host") { "eth0" } else { "ethwe" };
    lab.sh(node, &format!("awk '$1 == \"{link}:\" {{ print $2 }}' /proc/net/dev")).trim().parse::<u64>().unwrap() / 1000
}

/// Sends 200 kB from c1 to a group, and returns the kilobytes that each node has received meanwhile.
fn pour<const N: usize>(lab: &Lab, group: &str, nodes: [&str; N]) -> [u64; N] {
    let before = nodes.map(|node| received(lab, node));
    lab.task("c1", &["udp-pour", &format!("{group}:9"), "200", "2000", "0"]);
    std::array::from_fn(|n| received(lab, nodes[n]) - before[n])
}

/// Waits until a group reaches exactly the nodes for which that is expected.
#[track_caller]
fn wait_for_reach<const N: usize>(lab: &Lab, group: &str, expected: [(&str, bool); N]) {
    eventually(&format!("{group} reaches {expected:?}"), PROPAGATION_TIMEOUT * 2, || {
        let kilobytes = pour(lab, group, expected.map(|(node, _)| node));
        let is_right =
            kilobytes.iter().zip(expected).all(|(got, (_, wants))| if wants { *got >= 200 } else { *got < 20 });
        ensure(is_right, format!("{kilobytes:?} kB"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_group_reaches_only_its_listeners_and_these_keep_it_over_restarts() {
    let lab = Lab::up("listeners", 3, 2, &[]);
    // This firewall would hide the listener from a querier.
    lab.sh("c3", "nft 'table ip wall { chain in { type filter hook input priority 0; ip protocol igmp drop; }; }'");
    let listener = lab.helper("c3", &["udp-hear", "239.1.1.1", "7001"]);
    for restart in ["true", "weft restart", "weft stop; weft launch"] {
        lab.sh("host2", restart);
        wait_for_reach(&lab, "239.1.1.1", [("c3", true), ("c2", false), ("c4", false), ("host3", false)]);
    }
    wait_for_reach(&lab, "224.0.0.251", [("c2", true), ("c4", true), ("c5", true)]);

    listener.end();
    lab.sh("c5", "ip link set ethwe promisc on");
    wait_for_reach(&lab, "239.1.1.1", [("host2", false), ("c5", true), ("c6", false)]);
}

#[test]
#[ignore = "needs root"]
fn router_solicitations_reach_only_the_hosts_with_an_ipv6_router() {
    let lab = Lab::up("solicited", 3, 1, &[]);
    lab.sh("c2", "echo 1 >/proc/sys/net/ipv6/conf/ethwe/forwarding");
    eventually("only the router's host gets the routers' group", PROPAGATION_TIMEOUT * 2, || {
        let before = ["c2", "host3"].map(|node| received(&lab, node));
        let send = "for n in {1..100}; do printf %1000s >/dev/udp/ff02::2%ethwe/9; sleep 0.01; done";
        lab.ok("c1", &["bash", "-ec", send]);
        let router = received(&lab, "c2") - before[0];
        let bystander = received(&lab, "host3") - before[1];
        ensure(router >= 100 && bystander < 20, format!("{router} and {bystander} kB"))
    });
}

#[test]
#[ignore = "needs root and the last release"]
fn a_host_of_the_last_release_gets_only_the_groups_of_its_listeners() {
    let lab = Lab::bare("last-groups", 3, 1);
    let release = last_release();
    launch_release(&lab, &release, 3);
    lab.sh("host1", "weft restart; weft attach netns:c1");
    lab.sh("host2", &format!("{release} attach netns:c2"));
    let _listener = lab.helper("c2", &["udp-hear", "239.1.1.1", "7001"]);
    wait_for_reach(&lab, "239.1.1.1", [("c2", true), ("host3", false)]);
}

#[test]
#[ignore = "needs root"]
fn a_reflected_frame_does_not_take_a_neighbours_traffic() {
    let lab = Lab::up("reflected", 2, 2, &[]);
    let server = lab.address("c2");
    lab.sh("c2", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6");
    lab.task("c1", &["frames-as", "ethwe", &lab.mac("c2").to_string(), "1", "0"]);
    lab.assert_ping("c3", &server);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_storm_is_held_to_a_rate_at_its_own_port() {
        let lab = Lab::up("storm", 2, 2, &[]);
        eventually("most of a storm is dropped", PROPAGATION_TIMEOUT * 2, || {
            let before = received(&lab, "c2");
            lab.task("c1", &["udp-pour", "10.47.255.255:9", "10000", "1", "0"]);
            let kilobytes = received(&lab, "c2") - before;
            ensure(kilobytes < 5000, format!("{kilobytes} kB"))?;
            let said = lab.exec("host2", &["weft", "check", "--json"]).stdout;
            ensure(said.contains("floods_throttled") && said.contains("container c1 "), said)
        });
        wait_for_reach(&lab, "10.47.255.255", [("c2", true), ("c3", true)]);
        lab.sh("host1", "(echo flush ruleset; nft list ruleset) | nft -f -");
    }
}
