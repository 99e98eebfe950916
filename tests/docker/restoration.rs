//! What the plugin sets inside a container outlasts the plugin, and comes back if it is lost.

use support::bed::{Bed, COMMAND_TIMEOUT};
use support::{ensure, eventually};

use super::names::hosts;

const HOST: &str = "node01";
const INSIDE: &str = "nsenter -n -t $(docker inspect -f '{{.State.Pid}}' app)";

#[test]
fn a_containers_own_address_and_name_follow_its_networks_across_restarts_of_the_plugin() {
    let bed = host_with_app();
    bed.sh(HOST, "docker network connect --ip 10.68.1.1 one app");
    wait_for_own_address(&bed, "10.68.1.1");

    // This is what a plugin leaves that is replaced while the container starts.
    bed.sh(HOST, &format!("{INSIDE} nft delete table ip weft_own_address; weft restart"));
    wait_for_own_address(&bed, "10.68.1.1");

    bed.sh(HOST, "docker network disconnect weft app; docker restart app; weft restart");
    bed.sh(HOST, "docker network connect --ip 10.68.2.1 two app; docker network disconnect one app");
    wait_for_own_address(&bed, "10.68.2.1");
    let hosts = bed.sh(HOST, "docker exec app cat /etc/hosts");
    assert!(!hosts.contains("10.68.1.1") && !hosts.contains("::ffff:"), "{hosts}");
}

#[test]
fn check_names_a_container_whose_own_address_cannot_be_restored() {
    let bed = host_with_app();
    bed.sh(HOST, "docker network connect --ip 10.68.1.1 one app");
    wait_for_own_address(&bed, "10.68.1.1");
    // A table with this flag belongs to its creator for as long as that runs.
    let take_table = "(echo 'delete table ip weft_own_address; add table ip weft_own_address { flags owner; }'; \
        while [ -e /run/taken ]; do sleep 0.2; done) | nft -i";
    std::fs::write(bed.path(HOST, "/run/taken"), take_table).unwrap();
    bed.sh(HOST, &format!("setsid -f {INSIDE} sh /run/taken >/dev/null 2>&1"));
    eventually("the check names it", COMMAND_TIMEOUT * 2, || {
        let checked = bed.on(HOST, &["weft", "check"]);
        ensure(checked.code != Some(0) && checked.stdout.contains("docker restart app"), format!("{checked:?}"))
    });
    bed.sh(HOST, "rm /run/taken");
    wait_for_own_address(&bed, "10.68.1.1");
    eventually("the check passes", COMMAND_TIMEOUT, || {
        ensure(bed.on(HOST, &["weft", "check"]).code == Some(0), "it fails")
    });
}

/// Starts a host with the project networks `one` and `two` on weft's driver, and the container `app` on the network `weft`.
fn host_with_app() -> Bed {
    let bed = hosts(1);
    for (name, number) in [("one", 1), ("two", 2)] {
        let options = format!("-o weft.project=shop -o weft.network={name} --subnet 10.68.{number}.0/24");
        bed.sh(HOST, &format!("docker network create -d weft --ipam-driver weft {options} {name}"));
    }
    bed.sh(HOST, "docker run -d --name app --net weft --stop-signal KILL busybox sleep 9999");
    bed
}

#[track_caller]
fn wait_for_own_address(bed: &Bed, addr: &str) {
    eventually(&format!("the container's own address is {addr}"), COMMAND_TIMEOUT, || {
        let shown = bed.sh(HOST, &format!("{INSIDE} ip route show default; {INSIDE} nft list ruleset"));
        ensure(shown.contains(&format!("src {addr}")) && shown.contains(&format!("dnat to {addr}")), shown)
    });
}
