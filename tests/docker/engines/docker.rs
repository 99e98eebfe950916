//! Docker with weft's networks, and a swarm of one node with weft's plugin.

use support::Outcome;
use support::bed::{Bed, images};

use super::{BLUE, Container, Engine, HOST, wait_for_success};
use crate::networks;

pub(super) struct Docker;
pub(super) struct Swarm;

/// Creates the networks `dual`, which is weft's default one in both families, and `blue`.
fn create_networks(bed: &Bed, driver: &str) {
    let create = format!("docker network create -d {driver} --ipam-driver {driver}");
    bed.sh(HOST, &format!("{create} -o weft.network=default --ipv6 --subnet 10.32.0.0/12 --subnet fd57:1::/64 dual"));
    bed.sh(HOST, &format!("{create} -o weft.network=blue --subnet {BLUE} blue"));
}

/// Returns the arguments that `docker run` and `docker service create` share.
fn arguments(container: Container) -> String {
    let network = if container.is_on_blue { "blue" } else { "dual" };
    format!("--name {} --network {network} $(weft dns-args) busybox {}", container.name, container.command())
}

impl Engine for Docker {
    const NAME: &str = "Docker";

    fn boot(bed: &Bed) {
        bed.start_docker(HOST);
    }

    fn set_up(bed: &Bed) {
        images::load_busybox(bed, HOST, "docker");
        networks::wait_for_weft_network(bed, HOST);
        create_networks(bed, "weft");
    }

    fn restart(bed: &Bed) {
        bed.stop_docker(HOST);
        bed.start_docker(HOST);
    }

    fn start(bed: &Bed, container: Container) -> Outcome {
        let flags = format!("{} {}", container.label_flags(), container.port_flag());
        bed.on(HOST, &["sh", "-c", &format!("docker run -d --stop-timeout 0 {flags} {}", arguments(container))])
    }

    fn remove(bed: &Bed, name: &str) {
        bed.ok(HOST, &["docker", "rm", "-f", name]);
    }

    fn run_without_weft(bed: &Bed) {
        bed.sh(HOST, "docker run --rm busybox true && docker network ls");
    }

    fn release(bed: &Bed) {
        // This gives `weft uninstall` one more setting to undo.
        bed.sh(HOST, "weft setup docker --dns");
    }
}

impl Engine for Swarm {
    const NAME: &str = "swarm";

    fn boot(bed: &Bed) {
        bed.start_docker(HOST);
    }

    fn set_up(bed: &Bed) {
        images::load_busybox(bed, HOST, "docker");
        networks::wait_for_weft_network(bed, HOST);
        bed.sh(HOST, "weft setup docker-plugin && docker swarm init --advertise-addr 10.77.0.1");
        create_networks(bed, "weft2:latest");
    }

    fn restart(bed: &Bed) {
        Docker::restart(bed);
    }

    fn start(bed: &Bed, container: Container) -> Outcome {
        wait_for_success(bed, HOST, "docker node ls");
        let labels = container.label_flags().replace("--label", "--container-label");
        let port = if container.is_published { "-p mode=host,published=8080,target=80" } else { "" };
        let plain = "-d --no-resolve-image --endpoint-mode dnsrr --restart-condition none --stop-grace-period 0s";
        bed.on(HOST, &["sh", "-c", &format!("docker service create {plain} {labels} {port} {}", arguments(container))])
    }

    fn remove(bed: &Bed, name: &str) {
        bed.ok(HOST, &["docker", "service", "rm", name]);
    }

    fn run_without_weft(bed: &Bed) {
        Docker::run_without_weft(bed);
        assert_eq!(bed.sh(HOST, "docker plugin ls -q"), "");
    }

    fn before_power_fails(bed: &Bed) {
        // A task has ended, and the manager will never get to release its address.
        bed.sh(HOST, "curl -sf -X POST --unix-socket /run/weft/weft.sock http://weft/ip/docker-swarm:0");
    }

    fn release(bed: &Bed) {
        bed.sh(HOST, "docker service rm $(docker service ls -q)");
        for network in ["dual", "blue"] {
            wait_for_success(bed, HOST, &format!("docker network rm {network}; ! docker network inspect {network}"));
        }
    }
}
