//! weft's own features on project networks, and what is left of them afterwards.

use support::bed::{Bed, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::example::install_compose;
use super::names::hosts;

const FILE: &str = r#"
x-server: &server
  image: busybox
  stop_signal: KILL
  command: sh -c 'echo $COMPOSE_PROJECT_NAME >/tmp/index.html; exec httpd -f -h /tmp'
  volumes: [data:/data]
services:
  web: { <<: *server, labels: { role: $COMPOSE_PROJECT_NAME-web } }
  job: { <<: *server, labels: { role: $COMPOSE_PROJECT_NAME-job }, networks: [back] }
  sidecar: { image: busybox, network_mode: "service:web", profiles: [never] }
networks: { back: { internal: true } }
volumes: { data: }
"#;
/// A command that lists what a project may leave behind on a host.
const TRACES: &str = "ip -br link | cut -d' ' -f1; ip route list table all | grep -F 172.; iptables -S | grep weft-; nft list tables | grep weft_docker; true";

#[test]
fn published_ports_and_gateways_serve_projects_of_one_folder_from_a_host_that_runs_neither() {
    let bed = project_hosts();
    bed.sh("node02", "sysctl -w net.bridge.bridge-nf-call-iptables=1");
    bed.sh("node02", "cd /run/shop; docker compose up -d");
    for name in ["stage", "test"] {
        let setup = format!("cd /run/shop; export COMPOSE_PROJECT_NAME={name}; weft setup compose");
        bed.sh("node02", &format!("{setup} && docker compose up -d"));
    }
    for (project, port) in [("shop", 8001), ("stage", 8002), ("test", 8003)] {
        let add = format!("weft service add {project} --label role={project}-web --port 80 --publish {port}:80");
        let added = bed.sh("node01", &add);
        assert!(!added.contains("gets no connections"), "{added}");
        for (client, server) in [("node01", "node02"), ("node02", "node01")] {
            wait_for_text(&bed, client, &format!("curl -sm2 {server}:{port}"), project);
        }
        wait_for_text(&bed, "node02", &format!("docker exec {project}-web-1 timeout 2 wget -qO- {project}"), project);
    }

    assert!(bed.ping("node02", "shop-job-1", INTERNET).is_err());
    bed.sh("node01", "for name in shop stage test; do weft gateway add $name-out --to 0.0.0.0/0 --host node01 --label role=$name-job; done");
    for client in ["shop-job-1", "stage-job-1", "test-job-1"] {
        bed.wait_for_ping("node02", client, INTERNET);
    }
    // weft's rule for the gateway of an internal network leaves the owner's rules between its containers in force.
    let rules = bed.sh("node02", "iptables -S DOCKER-USER | grep -F -- '-i br-'; true");
    assert!(rules.lines().all(|rule| rule.contains("--mark")), "{rules}");
    let other = bed.sh("node02", "docker exec stage-web-1 hostname -i");
    for client in ["shop-job-1", "test-job-1"] {
        assert!(bed.ping("node02", client, other.trim()).is_err(), "the gateway joins two networks");
    }
    assert!(bed.sh("node02", "weft ps stage-web-1").contains(other.trim()));
    bed.sh("node02", "weft trace shop-web-1 shop:80");
    wait_for_text(&bed, "node01", "weft check", "all is well");

    bed.sh("node02", "cd /run/shop; for name in shop stage test; do docker compose -p $name down; done");
    wait_for_text(&bed, "node01", "weft network list | wc -l", "1");
}

#[test]
fn check_names_a_project_that_differs_and_down_leaves_nothing() {
    let bed = project_hosts();
    let before = bed.sh("node02", TRACES);
    bed.sh("node01", "cd /run/shop; docker compose up -d web");
    bed.sh("node02", "cd /run/shop; docker compose -f compose.yaml up -d web");
    wait_for_text(&bed, "node01", "weft check", "shop_default of the Compose project shop is not on weft");
    bed.sh(
        "node02",
        "cd /run/shop; docker compose down; sed -i s/172.16/172.29/ .weft/shop/networks.yaml; docker compose up -d web",
    );
    wait_for_text(&bed, "node01", "weft check", "here, but 172.29");
    bed.sh("node02", "cd /run/shop; docker compose down");
    wait_for_text(&bed, "node01", "weft check", "all is well");
    eventually("nothing is left", PROPAGATION_TIMEOUT, || {
        let left = bed.sh("node02", TRACES);
        ensure(left == before, left)
    });

    // The second host does not have the network any more, so it gets none of its broadcasts.
    let received = "cat /sys/class/net/eth0/statistics/rx_bytes";
    let first: u64 = bed.sh("node02", received).trim().parse().unwrap();
    let flood = "nsenter -n -t $(docker inspect -f '{{.State.Pid}}' shop-web-1) ping -bq -c200 -i.01 -s1000 -W1";
    wait_for_text(&bed, "node01", &format!("{flood} 255.255.255.255"), "200 packets transmitted");
    let bytes = bed.sh("node02", received).trim().parse::<u64>().unwrap() - first;
    assert!(bytes < 100_000, "{bytes} bytes have arrived");
}

/// Starts two hosts, each of which sets the project up by itself.
fn project_hosts() -> Bed {
    let bed = hosts(2);
    bed.on_all(|bed, host| {
        install_compose(bed, host);
        let notes = bed.sh(
            host,
            &format!("mkdir /run/shop; cd /run/shop; cat >compose.yaml <<'END'{FILE}END\nweft setup compose 2>&1"),
        );
        assert!(
            notes.contains("web share the volume data, what `network_mode` takes from web: run them on"),
            "{notes}"
        );
    });
    bed
}

/// Waits until a shell line prints a text.
#[track_caller]
pub(crate) fn wait_for_text(bed: &Bed, host: &str, line: &str, text: &str) {
    eventually(line, PROPAGATION_TIMEOUT, || {
        let outcome = bed.on(host, &["sh", "-c", line]);
        ensure(outcome.stdout.contains(text), format!("{outcome:?}"))
    });
}
