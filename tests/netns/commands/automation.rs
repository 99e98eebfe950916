//! The network as files, and commands in scripts, with the examples of the manual.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually, run};

const MANUAL: &str = include_str!("../../../docs/reference/automation.md");
const POLICY: &str = "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: shut }
spec: { podSelector: { matchLabels: { app: web } } }
";

/// Returns one of the manual's blocks of YAML.
fn example(index: usize) -> &'static str {
    MANUAL.split("```yaml\n").nth(index + 1).unwrap().split("```").next().unwrap()
}

fn apply(lab: &Lab, text: impl AsRef<[u8]>, flags: &[&str]) -> Outcome {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("network.yaml"), text).unwrap();
    lab.exec("host1", &[&["weft", "apply", "-f", folder.path().to_str().unwrap()], flags].concat())
}

#[test]
#[ignore = "needs root"]
fn an_export_changes_nothing_and_rebuilds_the_network_elsewhere() {
    let lab = Lab::up("export", 2, 1, &[]);
    assert!(apply(&lab, format!("{}---\n{POLICY}", example(0)), &[]).success().ends_with("5 changes made\n"));
    let export = lab.sh("host1", "weft export");
    let windows = format!("\u{feff}{}", export.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [export.as_bytes(), windows.as_bytes(), &wide, lab.sh("host1", "weft export --json").as_bytes()] {
        assert_eq!(apply(&lab, text, &["--prune"]).success(), "no changes\n");
    }

    let new = Lab::up("import", 2, 1, &[]);
    apply(&new, &wide, &[]).success();
    assert_eq!(new.sh("host1", "weft export"), export);

    eventually("host2 has it all", PROPAGATION_TIMEOUT, || {
        ensure(lab.sh("host2", "weft export") == export, "it differs")
    });
    lab.sh("host1", "weft stop");
    lab.sh("host2", "weft stop; weft launch");
    assert!(lab.sh("c2", "getent hosts printer").starts_with("192.0.2.7 "));
}

#[test]
#[ignore = "needs root"]
fn a_mistake_changes_nothing_and_pruning_names_what_it_opens() {
    let lab = Lab::up("prune", 2, 1, &[]);
    lab.sh("host2", "weft attach --label app=web netns:c2");
    let whole = format!("{}---\n{POLICY}", example(0));
    let twin = "kind: Service\napiVersion: weft/v1\nmetadata: { name: twin }\nspec: { ports: [8000], labels: { a: b }, publish: { ports: [8000] } }";
    let empty = lab.sh("host1", "weft export");
    for (text, error) in [
        (whole.replace("80:8080", "80;8080"), "network.yaml:5: spec.ports[0]"),
        (whole.replace("kind: Name", "kind: Nmae"), "network.yaml:20: kind"),
        (format!("{whole}---\n{twin}"), "network.yaml:1: service web: the service twin publishes 8000"),
        ("# nothing\n".to_owned(), "has no documents"),
    ] {
        let refusal = apply(&lab, text, &["--prune"]).failure(1);
        assert!(refusal.contains(error), "{refusal}");
    }
    let refusal = apply(&lab, whole.replace("name: host2", "name: host9"), &[]).failure(4);
    assert!(refusal.contains("network.yaml:14: scope host9"), "{refusal}");
    assert_eq!(lab.sh("host1", "weft export"), empty);

    apply(&lab, &whole, &[]).success();
    let export = lab.sh("host1", "weft export");
    let plan = apply(&lab, example(0).replace("80:8080", "80:81"), &["--prune", "--dry-run"]).success();
    for line in
        ["- policy default/shut\n", "~ service web\n    spec.ports: ", "! c2 would lose all protection of its incoming"]
    {
        assert!(plan.contains(line), "{plan}");
    }
    assert_eq!(lab.sh("host1", "weft export"), export);

    let renamed = export.replace("name: web", "name: www");
    assert!(apply(&lab, &renamed, &[]).failure(1).contains("is the address of the service web"));
    assert_eq!(apply(&lab, &renamed, &["--prune"]).success(), "- service web\n+ service www\n2 changes made\n");
    lab.sh("host1", "weft dns list | grep 'printer.*(network)'; weft dns remove 192.0.2.7 --name printer");
    assert_eq!(apply(&lab, POLICY, &["--prune"]).success(), "- gateway office\n- service www\n2 changes made\n");
}

#[test]
#[ignore = "needs root"]
fn a_command_says_whether_it_has_changed_anything_and_fails_in_json() {
    let lab = Lab::up("changed", 2, 1, &[]);
    lab.sh("host1", &format!("echo '{POLICY}' >/run/policy; ip link add br9 type bridge"));
    for command in [
        "attach --label app=web netns:c1",
        "attach --bandwidth 5M netns:c1",
        "attach --bridge br9",
        "detach --bridge br9",
        "attach --host",
        "detach --host",
        "dns add 192.0.2.7 --name printer",
        "dns remove 192.0.2.7",
        "policy apply /run/policy",
        "service add web --port 80 --label app=web",
        "service drain c1",
        "service undrain c1",
        "attach --name other netns:c1",
        "gateway add out --to 198.18.0.0/24 --host host1",
        "apply --prune -f /run/policy",
        "admin scope host2 default",
        "admin scope host2 --none",
        "admin add host2",
        "admin remove host2",
        "host connect 198.18.0.2",
        "host forget 198.18.0.2",
        "settings set conn-limit 7",
        "setup cni --bin-dir /run/cni/bin --conf-dir /run/cni/conf",
        "setup cni --undo --bin-dir /run/cni/bin --conf-dir /run/cni/conf",
        "detach netns:c1",
        "stop",
    ] {
        for is_first in [true, false] {
            let result: Value = lab.sh("host1", &format!("weft --json {command}")).parse().unwrap();
            assert_eq!(result.get(0).unwrap_or(&result)["changed"], is_first, "{command}: {result}");
        }
    }
    for (command, code) in
        [("policy show none", 4), ("gateway show none", 4), ("launch", 3), ("service add", 2), ("apply -f /none", 1)]
    {
        let outcome = lab.exec("host2", &["sh", "-c", &format!("weft --json {command}")]);
        assert!(
            outcome.code == Some(code) && outcome.stdout.parse::<Value>().unwrap()["error"].is_string(),
            "{outcome:?}"
        );
    }
}

#[test]
#[ignore = "needs root and Ansible"]
fn the_second_run_of_the_manuals_play_changes_nothing() {
    let lab = Lab::bare("ansible", 2, 1);
    let folder = tempfile::tempdir().unwrap();
    let mut inventory = String::from("[weft]\n");
    for host in ["host1", "host2"] {
        // Ansible runs its modules with this interpreter, and so within the lab's host.
        let python = folder.path().join(host);
        let enter = lab.command(host, &["/usr/bin/python3"]);
        fs::write(&python, format!("#!/bin/sh\n{enter:?} \"$@\"\n")).unwrap();
        fs::set_permissions(&python, fs::Permissions::from_mode(0o755)).unwrap();
        inventory += &format!("{host} ansible_connection=local ansible_python_interpreter={}\n", python.display());
    }
    for (name, text) in [("inventory", inventory.as_str()), ("network.yaml", example(0)), ("play.yaml", example(1))] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let mut play = Command::new("ansible-playbook");
    play.args(["-i", "inventory", "play.yaml"])
        .current_dir(&folder)
        .env("LC_ALL", "C.UTF-8")
        .env("ANSIBLE_HOME", folder.path())
        .env("ANSIBLE_REMOTE_TMP", folder.path());
    for summary in ["changed=2 ", "changed=0 "] {
        let report = run(&mut play).success();
        assert_eq!(report.matches(summary).count(), 2, "{report}");
    }
    lab.sh("host2", "weft dns lookup printer");
}
