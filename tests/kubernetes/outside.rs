//! Hosts beside the cluster, one with Docker and one with podman: their containers and the pods are on one network.

use support::bed::images::{self, BUSYBOX};
use support::bed::{Bed, PROPAGATION_TIMEOUT, podman};
use support::{ensure, eventually, run, words};

use super::cluster::Cluster;

/// The password of the network.
pub(crate) const PASSWORD: &str = "b6e5d1a0c3f24e8e";
/// The pod ranges that `kube.sh` gives to kube-proxy.
const RANGES: &str = "10.244.0.0/16,fd57:1::/64";
const DOCKER: &str = "node01";
const PODMAN: &str = "node02";

/// Joins a Docker host and a podman host to the cluster's network, and checks that a pod and their containers ping each
/// other by name.
pub(crate) fn join(cluster: &Cluster) -> String {
    let bed = Bed::bare(2);
    for (host, address) in [(DOCKER, "10.88.0.11"), (PODMAN, "10.88.0.12")] {
        plug_in(&bed, host, address);
        let launch = format!("weft launch --ipalloc-range {RANGES} 10.88.0.1");
        bed.sh(host, &format!("WEFT_PASSWORD={PASSWORD} {launch}"));
    }
    bed.start_docker(DOCKER);
    images::load_busybox(&bed, DOCKER, "docker");
    podman::install(&bed, PODMAN);
    eventually("Docker has the network", PROPAGATION_TIMEOUT, || {
        let found = bed.on(DOCKER, &["docker", "network", "inspect", "weft"]);
        ensure(found.code == Some(0), found.stderr)
    });
    let container = format!("{BUSYBOX} sleep infinity");
    let run = "run -d --net weft --name";
    bed.sh(DOCKER, &format!("docker {run} app01 $(weft dns-args) {container}"));
    bed.sh(PODMAN, &format!("podman {run} app02 {container}"));

    let names = ["a.default", "app01", "app02"];
    let mut pings = 0;
    for from in names {
        for to in names.into_iter().filter(|to| *to != from) {
            eventually(&format!("{from} pings {to}"), PROPAGATION_TIMEOUT, || {
                let ping = format!("ping -c 1 -W 2 {to}.weft.local");
                let outcome = match from {
                    "app01" => bed.on(DOCKER, &["sh", "-c", &format!("docker exec app01 {ping}")]),
                    "app02" => bed.on(PODMAN, &["sh", "-c", &format!("podman exec app02 {ping}")]),
                    _ => cluster.in_pod("a", &ping),
                };
                ensure(outcome.code == Some(0), format!("{outcome:?}"))
            });
            pings += 1;
        }
    }

    bed.sh(DOCKER, "docker rm -f app01; weft reset");
    bed.sh(PODMAN, "podman rm -f -t 0 app02; weft reset");
    eventually("both hosts are forgotten", PROPAGATION_TIMEOUT, || {
        let peers = cluster.weft("n1", "status peers");
        ensure(!peers.contains("node0"), peers)
    });
    format!(": {pings} pings between three hosts")
}

/// Gives a host an address on the LAN of the cluster.
fn plug_in(bed: &Bed, host: &str, address: &str) {
    let first_pid = bed.first_pid(host);
    for line in [
        format!("ip -n weft-kube-lan link add v-{host} type veth peer name kube0 netns {first_pid}"),
        format!("ip -n weft-kube-lan link set v-{host} master br0 up"),
        format!("nsenter -n -t {first_pid} ip addr add {address}/24 dev kube0"),
        format!("nsenter -n -t {first_pid} ip link set kube0 up"),
    ] {
        run(&mut words(&line.split(' ').collect::<Vec<_>>())).success();
    }
}
