//! What the plugin sets inside a container outlasts the plugin.

use support::bed::COMMAND_TIMEOUT;
use support::{ensure, eventually};

use super::names::hosts;

const HOST: &str = "node01";

#[test]
fn a_containers_own_name_follows_its_networks_across_restarts_of_the_plugin() {
    let bed = hosts(1);
    for (name, number) in [("one", 1), ("two", 2)] {
        let options = format!("-o weft.network={name} --subnet 10.68.{number}.0/24");
        bed.sh(HOST, &format!("docker network create -d weft --ipam-driver weft {options} {name}"));
    }
    bed.sh(HOST, "docker run -d --name app --net one --ip 10.68.1.1 --stop-signal KILL busybox sleep 9999");

    bed.sh(HOST, "weft restart");
    bed.sh(HOST, "docker network connect --ip 10.68.2.1 two app; docker network disconnect one app");
    eventually("the former address has lost the name", COMMAND_TIMEOUT, || {
        let hosts = bed.sh(HOST, "docker exec app cat /etc/hosts");
        ensure(!hosts.contains("10.68.1.1") && !hosts.contains("::ffff:"), hosts)
    });
}
