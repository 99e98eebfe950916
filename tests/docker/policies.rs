//! Policies ask for the labels that Docker's containers have, however they come to the network.

use support::bed::images::BUSYBOX;
use support::bed::{Bed, COMMAND_TIMEOUT};
use support::{ensure, eventually};

use super::networks::network_is_there;

const POLICY: &str = r#"{ "metadata": { "name": "db" }, "spec": {
    "podSelector": { "matchLabels": { "role": "db" } },
    "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "role": "web" } } }] }] } }"#;

#[test]
fn a_policy_is_about_containers_by_their_labels() {
    let bed = Bed::up(2);
    bed.launch(&[]);
    bed.on_all(network_is_there);
    bed.on_all(|bed, host| {
        bed.ok(host, &["weft", "setup", "docker"]);
    });
    // One is there before the policy, one comes after it; by the plugin's network and by the runtime.
    let run = |host: &str, name: &str, role: &str, way: &str| {
        bed.sh(
            host,
            &format!("docker run -d --name {name} --label role={role} {way} $(weft dns-args) {BUSYBOX} sleep infinity"),
        );
    };
    run("node01", "web1", "web", "--net weft");
    run("node01", "other1", "other", "--net weft");
    run("node02", "db1", "db", "--net weft");
    run("node02", "idle", "other", "--net weft");
    bed.pings("node01", "other1", "db1");
    bed.pings("node01", "other1", "idle");
    // Those that the policy does not concern notice nothing of it.
    bed.sh("node01", &format!(
        "docker exec other1 ping -c 5 idle >/tmp/pings & echo '{POLICY}' | weft policy apply -; wait; grep ' 0% packet loss' /tmp/pings || ! cat /tmp/pings"
    ));
    run("node02", "db2", "db", "--runtime=weft");
    run("node01", "web2", "web", "--runtime=weft");
    run("node01", "other2", "other", "--runtime=weft");
    for db in ["db1", "db2"] {
        for web in ["web1", "web2"] {
            bed.pings("node01", web, db);
        }
        for other in ["other1", "other2"] {
            eventually(&format!("{other} does not reach {db}"), COMMAND_TIMEOUT, || {
                let refused = bed.ping("node01", other, db).is_err();
                ensure(refused, "it answers")
            });
        }
    }
    // Labels of a container on Docker's network are Docker's.
    let refused = bed.on("node01", &["weft", "attach", "--label", "role=db", "other1"]);
    assert!(refused.any_failure().contains("docker run --label"));
    // Whoever is not selected is open.
    bed.pings("node02", "db1", "other1");
    let selected = bed.ok("node01", &["weft", "policy", "list"]);
    assert!(selected.contains("selects 2 addresses"), "{selected}");
}
