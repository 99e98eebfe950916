//! podman 5 with weft's network driver, and what only podman has.

use support::Outcome;
use support::bed::{Bed, INTERNET};

use super::features::fetch_command;
use super::{BLUE, Container, Engine, HOST, OTHER, hosts, nsenter_prefix, run, wait_for_success};

pub(super) struct Podman;

fn start(bed: &Bed, container: Container, networks: &str) -> Outcome {
    let flags =
        format!("{networks} {} {} --cgroup-parent /{}", container.label_flags(), container.port_flag(), bed.cgroup());
    let line =
        format!("podman run -d --stop-timeout 0 --name {} {flags} busybox {}", container.name, container.command());
    bed.on(HOST, &["sh", "-c", &line])
}

impl Engine for Podman {
    const NAME: &str = "podman";

    fn boot(_: &Bed) {}

    fn set_up(bed: &Bed) {
        support::bed::podman::install(bed, HOST);
        bed.sh(HOST, &format!("podman network create -d weft -o weft.network=blue --subnet {BLUE} blue"));
    }

    /// Restarts all containers as podman's service does, since podman has no daemon.
    fn restart(bed: &Bed) {
        bed.sh(HOST, "podman restart $(podman ps -q) && podman network reload --all");
    }

    fn start(bed: &Bed, container: Container) -> Outcome {
        start(bed, container, if container.is_on_blue { "--network blue" } else { "--network weft" })
    }

    fn remove(bed: &Bed, name: &str) {
        bed.ok(HOST, &["podman", "rm", "-f", name]);
    }

    fn run_without_weft(bed: &Bed) {
        bed.sh(HOST, &format!("podman run --rm --cgroup-parent /{} busybox true", bed.cgroup()));
        assert_eq!(bed.sh(HOST, "podman network ls -q"), "podman\n");
    }
}

#[test]
fn pods_quadlets_and_podmans_own_networks_work_with_weft() {
    let bed = &hosts::<Podman>();
    let edge = Container { is_published: true, ..Container::called("edge") };
    bed.sh(HOST, "podman network create --disable-dns own; podman network create -d weft --subnet 10.50.0.0/24 -o weft.label.tier=front part");
    for networks in ["--network own --network weft", "--network own --network blue", "--network part"] {
        start(bed, edge, networks).success();
        wait_for_success(bed, OTHER, "curl -fsm2 http://node01:8080/passwd");
        wait_for_success(bed, HOST, "curl -fsm2 http://127.0.0.1:8080/passwd");
        wait_for_success(bed, HOST, &format!("{} ping -c1 -W1 {INTERNET}", nsenter_prefix(bed, "edge")));
        Podman::remove(bed, "edge");
    }

    run::<Podman>(bed, Container::called("old"));
    bed.sh(HOST, "podman rename old new && podman network reload new");
    wait_for_success(bed, OTHER, &format!("{} && ! weft dns-lookup old", fetch_command("peer", "new", 80, 4)));
    assert!(bed.sh(HOST, "weft ps new").starts_with("new "));

    let pod = "{ apiVersion: v1, kind: Pod, metadata: { name: cart, labels: { weft.service: till, weft.service.ports: \"80\" } },
        spec: { containers: [ { name: main, image: localhost/busybox, command: [httpd, -f, -h, /etc] } ] } }";
    bed.sh(HOST, &format!("echo '# YAML\n{pod}' | podman kube play --network weft -"));
    wait_for_success(bed, OTHER, &fetch_command("peer", "cart", 80, 4));
    wait_for_success(bed, OTHER, &fetch_command("peer", "till", 80, 4));
    bed.sh(HOST, "podman pod rm -f -t 0 cart");

    let quadlet = include_str!("../../../docs/reference/podman.md")
        .split("```ini\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    std::fs::write(bed.inside(HOST, "/etc/containers/systemd/web.container"), quadlet).unwrap();
    let unit = bed.sh(HOST, "quadlet -dryrun");
    assert!(unit.contains("\nAfter=weft.service\n") && unit.contains("--network weft"), "{unit}");
}
