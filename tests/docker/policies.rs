//! Policies select Docker containers by their labels, however the containers were attached.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT};
use support::{ensure, eventually};

use super::networks::wait_for_weft_network;

const POLICY: &str = r#"{ "metadata": { "name": "db" }, "spec": {
    "podSelector": { "matchLabels": { "role": "db" } },
    "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "role": "web" } } }] }] } }"#;

#[test]
fn a_policy_selects_docker_containers_by_their_labels() {
    let bed = Bed::up(2);
    bed.launch(&[]);
    bed.on_all(wait_for_weft_network);
    bed.on_all(|bed, host| {
        bed.ok(host, &["weft", "setup", "docker"]);
    });
    // Containers on the plugin's network start before the policy is applied, and containers of the runtime after it.
    let run = |host: &str, name: &str, role: &str, network_option: &str| {
        bed.sh(
            host,
            &format!("docker run -d --name {name} --label role={role} {network_option} $(weft dns-args) {BUSYBOX} sleep infinity"),
        );
    };
    run("node01", "web1", "web", "--net weft");
    run("node01", "other1", "other", "--net weft");
    run("node02", "db1", "db", "--net weft");
    run("node02", "idle", "other", "--net weft");
    bed.wait_for_ping("node01", "other1", "db1");
    bed.wait_for_ping("node01", "other1", "idle");
    // Containers that the policy does not select lose no packet while it is applied.
    bed.sh("node01", &format!(
        "docker exec other1 ping -c 5 idle >/tmp/pings & echo '{POLICY}' | weft policy apply -; wait; grep ' 0% packet loss' /tmp/pings || ! cat /tmp/pings"
    ));
    run("node02", "db2", "db", "--runtime=weft");
    run("node01", "web2", "web", "--runtime=weft");
    run("node01", "other2", "other", "--runtime=weft");
    for db in ["db1", "db2"] {
        for web in ["web1", "web2"] {
            bed.wait_for_ping("node01", web, db);
        }
        for other in ["other1", "other2"] {
            eventually(&format!("{other} does not reach {db}"), COMMAND_TIMEOUT, || {
                // Only a ping that was sent prints its loss, and not one whose name did not resolve.
                let outcome = bed.ping("node01", other, db).err().unwrap_or_default();
                ensure(outcome.contains("100% packet loss"), outcome)
            });
        }
    }
    // A container on a Docker network takes its labels from Docker only.
    let refused = bed.on("node01", &["weft", "attach", "--label", "role=db", "other1"]);
    assert!(refused.any_failure().contains("docker run --label"));
    // A container that no policy selects accepts all traffic.
    bed.wait_for_ping("node02", "db1", "other1");
    let selected = bed.ok("node01", &["weft", "policy", "list"]);
    assert!(selected.contains("selects 2 addresses"), "{selected}");
}
