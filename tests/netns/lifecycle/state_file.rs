//! The state file can be read and repaired as `docs/reference/state.md` describes.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

const STATE: &str = "/var/lib/weft/state.json";

#[test]
#[ignore = "needs root"]
fn the_state_file_can_be_shown_and_edited_and_invalid_edits_are_refused() {
    let lab = Lab::up("state", 2, 1, &[]);
    let edit = |editor: &str, answers: &str| {
        let editor = format!("EDITOR={editor}");
        let script = format!("printf '{answers}' | env \"$1\" weft debug state edit");
        lab.exec("host1", &["sh", "-c", &script, "sh", &editor])
    };
    let file = || lab.ok("host1", &["cat", STATE]);
    let address = lab.ok("host1", &["weft", "dns-lookup", "c1"]);
    let address = address.trim();

    let shown = lab.ok("host1", &["weft", "debug", "state", "show"]);
    assert!(shown.contains(&format!("{{ \"addr\": \"{address}\", ")), "{shown}");
    assert!(shown.contains("(host2)\", \"stamp\": "), "{shown}");
    assert!(shown.contains("\"secret\": \"(hidden)\""), "{shown}");
    let stderr = edit("false", "").failure(1);
    assert!(stderr.contains("stop it with `weft stop`"), "{stderr}");

    lab.ok("host1", &["weft", "stop"]);
    let before = file();
    for (editor, answers, expected) in [
        ("true", "", "nothing was changed"),
        ("false", "", "the state stays as it was"),
        ("sed -i s/\\\"container\\\"/container/", "n\\n", "key must be a string at line "),
        (
            &format!("sed -i /\\\"{address}\\\",.*prefix/d"),
            "n\\nn\\n",
            &format!("{address} may be given to another container"),
        ),
    ] {
        let outcome = edit(editor, answers);
        assert!(outcome.stderr.contains(expected), "{outcome:?}");
        assert_eq!(file(), before);
    }

    // The first edit writes an invalid name, and the second corrects it.
    let editor = "sed -i -e s/c1.weft.local./web/ -e t -e s/\\\"web\\\"/\\\"web.weft.local.\\\"/";
    let edited = edit(editor, "y\\n");
    assert!(edited.stderr.contains("\"web\" is not a fully qualified name"), "{edited:?}");
    assert_eq!(edited.success(), "");
    assert!(file().contains("\"saved\": \"57524e47"), "the release before cannot read it");
    let backup = lab.ok("host1", &["sh", "-c", "cat /var/lib/weft/before-edit-*.json"]);
    assert_eq!(backup, before);

    lab.ok("host1", &["weft", "launch", "host2"]);
    for host in ["host1", "host2"] {
        eventually("the other name is known", PROPAGATION_TIMEOUT, || {
            let found = lab.exec(host, &["weft", "dns-lookup", "web"]);
            ensure(found.stdout.trim() == address, format!("{found:?}"))
        });
    }
    lab.wait_for_ping("c2", address, PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn a_damaged_state_file_is_repaired_with_the_command_that_the_error_names() {
    let lab = Lab::up("mend", 1, 1, &[]);
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("host1", &["sed", "-i", "s/\"targets\"/targets/", STATE]);
    let stderr = lab.exec("host1", &["weft", "launch"]).failure(1);
    assert!(stderr.contains("`weft debug state edit`"), "{stderr}");
    let edit = ["env", "EDITOR=sed -i s/targets/\\\"targets\\\"/", "weft", "debug", "state", "edit"];
    lab.ok("host1", &edit);
    lab.ok("host1", &["weft", "launch"]);
    assert!(lab.ok("host1", &["weft", "ps"]).contains("netns/c1"));
}

#[test]
#[ignore = "needs root"]
fn running_containers_are_recovered_from_an_outdated_or_missing_state_file() {
    let ranges = ["--ipalloc-range", "10.32.0.0/24,fd57:1::/64"];
    // A host with a certificate does not start without its state file.
    let lab = Lab::without_certificates("restored", 1, 3, &ranges);
    let policy = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "db"},
        "spec": {"podSelector": {"matchLabels": {"role": "db"}}}}"#;
    // In the backup, c2's address is c3's, and neither the policy nor the network exists.
    lab.sh(
        "host1",
        &format!(
            "weft detach netns:c2; weft detach netns:c3; weft attach 10.32.0.77/24 netns:c3
        cp {STATE} /var/lib/old.json; weft detach netns:c3; ip netns add more
        weft attach --name db.weft.local --label role=db 10.32.0.77/24 fd57:1::77/64 netns:c2
        weft attach --network blue net:10.50.0.0/16 netns:c3; weft expose
        echo '{policy}' > /run/db.json; weft policy apply /run/db.json"
        ),
    );
    let inventory = || {
        let report = lab.report("host1");
        let held = report.holders().map(|holder| format!("{} {}", holder.container, holder.cidr));
        let mut inventory: Vec<String> = held.collect();
        inventory.extend(
            report.networks.iter().map(|network| format!("{} {:?} {:?}", network.key, network.bridge, network.users)),
        );
        inventory.sort();
        inventory
    };
    let before = inventory();
    let verdict = || {
        let outcome = lab.exec("host1", &["weft", "policy", "test", "10.32.0.200", "10.32.0.77:80"]);
        outcome.stdout + &outcome.stderr
    };
    let restart = |change: &str| {
        lab.sh("host1", &format!("weft stop; {change}; weft launch {}", ranges.join(" ")));
        assert_eq!(inventory(), before, "{change}");
        for taken in ["10.32.0.77/24", "fd57:1::77/64"] {
            let refused = lab.exec("host1", &["weft", "attach", taken, "netns:more"]);
            assert!(refused.failure(1).contains("has it"), "{change}: {taken}");
        }
        assert!(verdict().contains("denied"), "{change}: {}", verdict());
    };
    for change in [format!("cp /var/lib/old.json {STATE}"), format!("rm {STATE}")] {
        restart(&change);
        assert_eq!(lab.sh("host1", "weft dns-lookup db").lines().next(), Some("10.32.0.77"));
        assert!(lab.report("host1").unlabelled.is_empty());
    }

    // Without the last run's copy of the records, the router recovers all but the labels from the kernel, also at the
    // following start.
    lab.sh("host1", &format!("weft stop; cp /var/lib/old.json {STATE}; rm /run/weft/weft.containers"));
    lab.sh("host1", &format!("weft launch {}; weft policy apply /run/db.json", ranges.join(" ")));
    restart("true");
    assert!(lab.report("host1").warnings.concat().contains("labels that are unknown"));
    lab.sh("host1", "weft attach --label role=web 10.32.0.77/24 netns:c2");
    assert!(verdict().contains("allowed"), "{}", verdict());
}

#[test]
#[ignore = "needs root"]
fn on_a_full_disk_commands_for_an_attached_container_fail_and_change_nothing() {
    let lab = Lab::bare("full-label", 1, 1);
    let prepare = "mkdir /run/small && mount -t tmpfs -o size=256k,mode=700 tmpfs /run/small
        weft launch --state-dir /run/small
        weft attach --label role=old netns:c1
        weft attach --host
        weft service add old --port 80 --label role=old
        weft service add new --port 80 --label role=new
        ! cat /dev/zero >/run/small/filler";
    lab.ok("host1", &["sh", "-ec", prepare]);
    let list_state = ["sh", "-ec", "weft ps; weft service list"];
    let before = lab.ok("host1", &list_state);
    assert!(before.contains("role=old  1 container"), "{before}");

    // The first command makes the router discover the full disk; the others run when it already knows.
    for command in [
        "weft attach --label role=new netns:c1",
        "weft attach --label role=new netns:c1",
        "weft attach netns:c1",
        "weft attach --host",
        "weft debug report --bundle /run/small/bundle",
    ] {
        let script = format!("timeout 30 {command}");
        let stderr = lab.exec("host1", &["sh", "-c", &script]).failure(1);
        assert!(stderr.contains("No space left"), "{command}: {stderr}");
        assert_eq!(lab.ok("host1", &list_state), before, "{command}");
    }

    let recover = "rm /run/small/filler; test ! -e /run/small/bundle
        weft attach --label role=new netns:c1; weft service list";
    let after = lab.ok("host1", &["sh", "-ec", recover]);
    assert!(after.contains("role=new  1 container"), "{after}");
}
