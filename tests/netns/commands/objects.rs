//! Commands that change objects of the whole network: during a partition, on a full disk, and as a dry run.

use std::thread;
use std::time::Duration;

use serde_json::json;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually, run};

/// Returns the manifest of a policy that selects `role=NAME` and admits everything if `is_open`, or else nothing.
fn policy(name: &str, is_open: bool) -> String {
    let ingress = if is_open { json!([{}]) } else { json!([]) };
    let spec = json!({ "podSelector": { "matchLabels": { "role": name } }, "ingress": ingress });
    json!({ "kind": "NetworkPolicy", "metadata": { "name": name }, "spec": spec }).to_string()
}

fn apply(lab: &Lab, host: &str, manifests: &str, flags: &str) -> Outcome {
    let command = format!("echo '{manifests}' | weft policy apply {flags} -");
    lab.exec(host, &["sh", "-c", &command])
}

/// Waits until the stdout of a command on both hosts contains `text`, or lacks it if `is_present` is false.
fn wait_on_both_hosts(lab: &Lab, command: &[&str], text: &str, is_present: bool) {
    for host in ["host1", "host2"] {
        eventually(&format!("{host} shows {text}: {is_present}"), PROPAGATION_TIMEOUT * 2, || {
            let shown = lab.exec(host, command).stdout;
            ensure(shown.contains(text) == is_present, shown)
        });
    }
}

const LIST_POLICIES: &[&str] = &["weft", "policy", "list"];

#[test]
#[ignore = "needs root"]
fn after_a_partition_changes_merge_and_a_lost_one_is_reported() {
    let lab = Lab::up("apart", 2, 1, &[]);
    lab.make_admin("host2");
    let labelled = ["weft", "attach", "--label=role=db", "netns:c1"];
    lab.ok("host1", &labelled);
    for name in ["db", "old", "web"] {
        apply(&lab, "host1", &policy(name, true), "").success();
    }
    wait_on_both_hosts(&lab, LIST_POLICIES, "default/web", true);
    run(&mut lab.lab("cut", &["host1", "host2"])).success();

    apply(&lab, "host1", &policy("db", false), "").success();
    lab.ok("host1", &["weft", "policy", "remove", "old"]);
    apply(&lab, "host1", &policy("web", false), "").success();
    // On host2, configuration management reapplies unchanged policies, and a person makes a conflicting change.
    for name in ["db", "old"] {
        apply(&lab, "host2", &policy(name, true), "").success();
    }
    // Changes are dated in whole seconds, and this one must be the later.
    thread::sleep(Duration::from_secs(1));
    lab.ok("host2", &["weft", "policy", "remove", "web"]);
    run(&mut lab.lab("mend", &["host1", "host2"])).success();

    wait_on_both_hosts(&lab, LIST_POLICIES, "default/old", false);
    wait_on_both_hosts(&lab, LIST_POLICIES, "default/web", false);
    wait_on_both_hosts(&lab, &["weft", "policy", "test", "c2", "c1:80"], "denied", true);
    let lost = "a change of the policy default/web is lost";
    // Gossip can return over TCP before the router has probed UDP again.
    eventually("the lost change is the only warning", PROPAGATION_TIMEOUT * 2, || {
        let warnings = lab.report("host1").warnings;
        ensure(matches!(&warnings[..], [only] if only.starts_with(lost)), format!("{warnings:?}"))
    });
    apply(&lab, "host1", &policy("web", false), "").success();
    assert_eq!(lab.report("host1").warnings, [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_command_that_cannot_save_its_change_makes_none() {
    let lab = Lab::bare("unsaved", 2, 1);
    let password = "WEFT_PASSWORD=the-password-of-the-first-day";
    let launch = format!(
        "mkdir /run/small && mount -t tmpfs -o size=256k,mode=700 tmpfs /run/small
        {password} weft launch --state-dir /run/small"
    );
    lab.ok("host1", &["sh", "-c", &launch]);
    lab.ok("host2", &["env", password, "weft", "launch", "host1"]);
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
    apply(&lab, "host1", &policy("db", false), "").success();
    wait_on_both_hosts(&lab, LIST_POLICIES, "default/db", true);
    let list_all = "for kind in policy service gateway password; do weft $kind list; done | cut -d' ' -f1";
    let lists = || ["host1", "host2"].map(|host| lab.ok(host, &["sh", "-c", list_all]));
    let before = lists();

    lab.exec("host1", &["sh", "-c", "cat /dev/zero > /run/small/filler"]);
    for command in [
        &format!("echo '{}' | weft policy apply -", policy("web", false)),
        "weft policy remove db",
        "weft service add web --port 80 --label app=web",
        "weft gateway add office --to 10.9.0.0/16 --host host1",
        "weft password add",
    ] {
        let stderr = lab.exec("host1", &["sh", "-c", command]).failure(1);
        assert!(stderr.contains("cannot be written"), "{command}: {stderr}");
    }

    // Any remnant of the failed changes would be saved and gossiped with this change.
    lab.ok("host1", &["rm", "/run/small/filler"]);
    apply(&lab, "host1", &policy("last", false), "").success();
    wait_on_both_hosts(&lab, LIST_POLICIES, "default/last", true);
    lab.ok("host1", &["weft", "policy", "remove", "last"]);
    wait_on_both_hosts(&lab, LIST_POLICIES, "default/last", false);
    assert_eq!(lists(), before);
}

#[test]
#[ignore = "needs root"]
fn a_dry_run_counts_the_containers_of_all_hosts_and_leaves_no_trace() {
    let lab = Lab::up("dry-run", 2, 1, &[]);
    lab.ok("host1", &["weft", "attach", "--label=role=web", "netns:c1"]);
    lab.ok("host2", &["weft", "attach", "--label=role=db", "netns:c2"]);
    let manifests = ["db", "web", "nobody"].map(|name| policy(name, false));
    let stdout = apply(&lab, "host1", &manifests.join("\n---\n"), "--dry-run").success();
    let counts: Vec<&str> =
        stdout.lines().filter_map(|line| line.split("selects ").nth(1)).map(|count| &count[..1]).collect();
    assert_eq!(counts, ["1", "1", "0"], "{stdout}");
    for host in ["host1", "host2"] {
        let files = lab.ok(host, &["sh", "-c", "cd /var/lib/weft; cat state.json weft.log"]);
        assert!(!files.contains("default/"), "{files}");
    }
}
