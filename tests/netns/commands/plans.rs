//! What a change says before it is made, and what `weft check` and `weft events` say about objects afterwards.

use std::time::Duration;

use serde_json::Value;
use support::lab::Lab;
use support::{ensure, eventually};
use weft_api::service::PAUSED_LABEL;

use crate::monitoring::verdict::LISTEN;

/// The time in which a problem or an event appears or ends.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(60);
/// Shell functions that print documents: `doc KIND NAME SPEC`, and `shield` for a policy that isolates `app=web`.
const DOCUMENTS: &str = r#"
doc() { echo "---"; echo "{apiVersion: weft/v1, kind: $1, metadata: {name: $2}, spec: $3}"; }
shield() { echo '{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: shield},
  spec: {podSelector: {matchLabels: {app: web}}}}'; }
exec 2>&1"#;

#[test]
#[ignore = "needs root"]
fn files_and_commands_name_what_they_end_and_a_terminal_asks() {
    let lab = Lab::up("plans", 2, 1, &[]);
    lab.sh("host2", "weft attach --label app=web netns:c2");
    for command in ["apply --dry-run -f -", "policy apply -"] {
        says(
            &lab,
            &format!("shield | weft {command}"),
            &["restrict connections from", "c1 to c2, which are now allowed"],
        );
    }
    says(&lab, "weft service add web --port 80 --label app=web --publish 8000:80", &[]);
    soon_says(&lab, "! weft check", "at the backend c2");
    says(
        &lab,
        "weft gateway add out --to 198.18.0.0/24 --host host1; doc Scope host2 '{namespaces: [x]}' >/run/scope",
        &[],
    );
    let export = lab.sh("host1", "weft export");
    for (command, part) in [
        ("apply -f /run/scope", "shield will no longer apply to c2"),
        ("admin scope host2 x", "shield will no longer apply to c2"),
        ("policy remove shield", "to c2 on all ports"),
        ("service remove web", "lose the backends c2"),
        ("gateway add out --to 198.18.0.0/30 --host host1", "all of 198.18.0.0/24"),
        ("gateway remove out", "no longer serve"),
    ] {
        says(&lab, &format!("echo n | script -qc 'weft {command}' /dev/null"), &[part, "nothing was changed"]);
    }
    assert_eq!(lab.sh("host1", "weft export"), export);
    let add = "weft service add web --port 80 --label app=web --publish 8000:80";
    says(&lab, &format!("{add} --publish-from 192.0.2.0/24; {add}"), &["will open to further clients"]);

    for (documents, part) in [
        ("doc Gateway g '{to: [192.0.2.0/24], hosts: [hots1]}'", "names the host hots1"),
        ("doc Service s '{ports: [80], labels: {v: 1.10}}'", "this number is not a string"),
    ] {
        says(&lab, &format!("{documents} | weft apply --dry-run -f - || true"), &[part]);
    }
}

#[test]
#[ignore = "needs root"]
fn check_and_events_follow_objects_and_their_containers() {
    let lab = Lab::up("effects", 2, 1, &[]);
    lab.sh("c2", LISTEN);
    lab.sh("host2", "weft attach --label app=web netns:c2");
    says(
        &lab,
        "shield | weft apply -f -; for p in 80 81; do weft service add web --port $p --label app=web; done",
        &[],
    );
    wait_for_codes(&lab, &["no_listener"]);
    lab.sh("host1", "weft service add web --port 80 --label app=web");
    wait_for_codes(&lab, &[]);
    lab.sh("host2", &format!("weft attach --label app=web --label {PAUSED_LABEL}=true netns:c2"));
    soon_says(&lab, "! weft check", "c2 is paused");
    lab.sh("host2", "weft attach --label app=www netns:c2");
    soon_says(&lab, "weft events", "service web: its backends went from 1 to 0");
    lab.sh("host1", "weft service remove web");
    soon_says(&lab, "weft check", "note: the policy default/shield selects no container");

    lab.sh("host1", "weft admin rotate; weft restart; weft stop; weft launch; weft invite --reusable");
    let events = [
        "policy default/shield: applies to no container any more",
        "service web: was changed in ports",
        "network key: a new one is trusted",
        "in place of the running router",
        "host1: stopped weft",
        "was created for any number of hosts",
    ];
    says(&lab, "weft events", &events);
}

#[test]
#[ignore = "needs root"]
fn an_endpoint_whose_container_is_slow_to_start_is_no_problem() {
    let lab = Lab::up("slow-start", 1, 1, &[]);
    lab.sh("c1", LISTEN);
    lab.sh("host1", "weft attach --label app=web netns:c1; weft service add web --port 80 --label app=web");
    lab.sh("host1", "setsid -f weft plugin --no-docker-network --plugin-socket /run/p.sock >/dev/null 2>&1");
    let call = "curl -s --unix-socket /run/p.sock p/NetworkDriver";
    let network = r#""NetworkID": "0123456789abcdef""#;
    soon_says(&lab, &format!("{call}.CreateNetwork -d '{{{network}}}'"), "{}");
    let endpoint = r#""EndpointID": "fedcba9876543210", "Interface": {"Address": "10.32.9.1/12"}"#;
    says(&lab, &format!("{call}.CreateEndpoint -d '{{{network}, {endpoint}}}'"), &["MacAddress"]);
    says(&lab, "weft check; weft ps --all", &["all is well", "Docker has not reported them yet"]);
}

#[test]
#[ignore = "needs root"]
fn an_invitation_names_the_rules_that_ufw_lacks_and_an_orderly_end_is_no_warning() {
    let lab = Lab::up("orderly", 2, 0, &[]);
    let with_ufw =
        "mount -t tmpfs none /etc; mkdir /etc/ufw; cd /etc/ufw; echo ENABLED=yes >ufw.conf; touch user.rules";
    says(&lab, &format!("unshare -m sh -ec '{with_ufw}; weft invite'"), &["ufw allow 6783/udp"]);
    lab.sh("host2", "weft stop; weft launch");
    soon_says(&lab, "weft check", "all is well");
    lab.sh("host2", "weft reset --force");
    let log = lab.sh("host1", "cat /var/lib/weft/weft.log");
    assert!(!log.contains("WARN disconnected") && !log.contains("WARN refused"), "{log}");
}

#[test]
#[ignore = "needs root"]
fn a_containers_traffic_includes_its_other_interfaces() {
    let lab = Lab::up("uplink", 1, 1, &[]);
    lab.sh("host1", "ip link add out up type veth peer name out netns c1; ip addr add 192.0.2.1/24 dev out");
    lab.sh("c1", "ip addr add 192.0.2.2/24 dev out; ip link set out up");
    lab.sh("c1", "bash -c 'for _ in $(seq 1000); do printf %1000s >/dev/udp/192.0.2.1/9; done'");
    let traffic: Value = lab.sh("host1", "weft ps --traffic --json").parse().unwrap();
    assert!(traffic[0]["sent_bytes"].as_u64() > Some(50_000), "{traffic}");
}

/// Runs a script on the first host, and expects these parts in what it prints.
#[track_caller]
fn says(lab: &Lab, script: &str, parts: &[&str]) {
    let said = lab.sh("host1", &format!("{DOCUMENTS}; {script}"));
    assert!(parts.iter().all(|part| said.contains(part)), "{script} lacks one of {parts:?}: {said}");
}

#[track_caller]
fn soon_says(lab: &Lab, script: &str, part: &str) {
    eventually(&format!("{script} says {part}"), VERDICT_TIMEOUT, || {
        let outcome = lab.exec("host1", &["sh", "-c", script]);
        ensure(outcome.code == Some(0) && outcome.stdout.contains(part), format!("{outcome:?}"))
    });
}

#[track_caller]
fn wait_for_codes(lab: &Lab, codes: &[&str]) {
    eventually(&format!("the check finds {codes:?}"), VERDICT_TIMEOUT, || {
        let result: Value = lab.exec("host1", &["weft", "check", "--json"]).stdout.parse().unwrap();
        let found = result["findings"].as_array().unwrap().iter().map(|problem| &problem["code"]);
        ensure(found.eq(codes), result.to_string())
    });
}
