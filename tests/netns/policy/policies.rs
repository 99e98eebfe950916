//! The life cycle of policies: open connections, reports of denials, and the upkeep of rules. `cases.rs` tests
//! what policies mean.

use std::io::Read;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// The host, name and role of each container, two on each host.
const ROLES: [(&str, &str, &str); 4] =
    [("host1", "c1", "web"), ("host1", "c2", "db"), ("host2", "c3", "web"), ("host2", "c4", "db")];

/// Creates a lab with the containers of [`ROLES`]. Returns it with the IPv4 and IPv6 address of each container.
fn lab_with_roles(name: &str) -> (Lab, Vec<Vec<String>>) {
    let lab = Lab::bare(name, 2, 2);
    lab.launch(2, &["--ipalloc-range=10.32.0.0/16,fd57:1::/64"]);
    let mut addresses = Vec::new();
    for (host, container, role) in ROLES {
        let label = format!("--label=role={role}");
        let target = format!("netns:{container}");
        let stdout = lab.ok(host, &["weft", "attach", "--name", container, &label, &target]);
        addresses.push(stdout.split_whitespace().map(str::to_owned).collect());
    }
    lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT);
    (lab, addresses)
}

/// Returns a label selector that matches one label.
pub(crate) fn selector(key: &str, value: &str) -> Value {
    json!({ "matchLabels": { key: value } })
}

/// Applies a NetworkPolicy named `p` with this spec on a host, replacing any earlier policy of that name.
pub(crate) fn apply_policy(lab: &Lab, host: &str, spec: &Value) {
    let manifest = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "p" }, "spec": spec });
    let apply = format!("echo '{manifest}' | weft policy apply -");
    lab.ok(host, &["sh", "-c", &apply]);
}

#[test]
#[ignore = "needs root"]
fn the_status_page_gets_only_the_labels_that_a_policy_selects_by() {
    let (lab, _) = lab_with_roles("page-labels");
    lab.ok("host1", &["weft", "attach", "--label=role=web", "--label=password=secret", "netns:c1"]);
    apply_policy(&lab, "host1", &json!({ "podSelector": selector("role", "db") }));
    let overview = lab.task("host1", &["http-get", "127.0.0.1:6782", "/status/brief"]).concat();
    assert!(overview.contains(r#""labels":{"role":"web"}"#) && !overview.contains("secret"), "{overview}");
}

#[test]
#[ignore = "needs root"]
fn a_policy_spares_open_connections_and_isolates_new_containers_without_a_gap() {
    let (lab, addresses) = lab_with_roles("policy-life");
    lab.make_admin("host2");
    let _server = lab.helper("c4", &["ports-serve"]);
    let db = &addresses[3][0];
    // A connection that was open before the policy continues.
    let script = format!(
        "exec 3<>/dev/tcp/{db}/7001; for n in $(seq 40); do echo -n x >&3; read -N1 -t 5 -u3 c && echo $c; sleep 0.1; done"
    );
    let mut call = lab.command("c1", &["bash", "-c", &script]).stdout(Stdio::piped()).spawn().unwrap();
    // The first reply shows that the connection is open.
    let mut first = [0; 2];
    let output = call.stdout.as_mut().unwrap();
    output.read_exact(&mut first).unwrap();
    assert_eq!(&first, b"x\n");
    lab.wait_for_ping("c1", "c4", PROPAGATION_TIMEOUT);
    apply_policy(&lab, "host1", &json!({ "podSelector": { "matchLabels": { "role": "db" } } }));
    eventually("the policy holds", PROPAGATION_TIMEOUT, || lab.check_blocked("c1", db));
    let answers = support::finish(call, "the call").success();
    assert_eq!(1 + answers.lines().count(), 40, "{answers}");

    // The host that denied the packets names the policy.
    let refused = lab.ok("host2", &["weft", "policy", "denied"]);
    assert!(refused.contains(&format!("to  {db} icmp")), "{refused}");
    assert!(refused.contains("denied by ingress of default/p"), "{refused}");
    let tested = lab.exec("host1", &["weft", "policy", "test", "c1", "c4:7001"]);
    assert!(tested.stdout.contains("denied by ingress of default/p"), "{tested:?}");
    assert_eq!(tested.code, Some(1));

    // An isolated container is still reachable from its host, and resolves names even when its egress is denied.
    lab.ok("host2", &["weft", "expose"]);
    lab.wait_for_ping("host2", db, PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c4", "c1", PROPAGATION_TIMEOUT);
    // The host reaches it even after the bridge has aged out the MACs of silent containers.
    let forget = "port=$(bridge -o link show | grep -o 'weftpl[^@: ]*' | head -n1); bridge fdb add 02:00:00:00:00:77 dev $port master dynamic; ip link set weft type bridge ageing_time 100";
    lab.ok("host2", &["sh", "-c", forget]);
    eventually("the bridge forgets", PROPAGATION_TIMEOUT, || {
        let known = lab.ok("host2", &["bridge", "fdb", "show"]);
        ensure(!known.contains("02:00:00:00:00:77"), known)
    });
    lab.assert_ping("host2", db);
    let mute = r#"{ "metadata": { "name": "mute" }, "spec": { "podSelector": { "matchLabels": { "role": "db" } }, "policyTypes": ["Egress"] } }"#;
    lab.ok("host2", &["sh", "-c", &format!("echo '{mute}' | weft policy apply -")]);
    eventually("the name resolves, but the ping is denied", PROPAGATION_TIMEOUT, || {
        let stdout = lab.exec("c4", &["weft", "lab", "ping", "c1"]).stdout;
        ensure(stdout.contains("0/1 answers, no answer"), stdout)
    });
    lab.ok("host2", &["weft", "policy", "remove", "mute"]);

    // The rules stay in force across a crash and relaunch, and are restored after a flush.
    lab.crash("host2");
    lab.assert_blocked("c1", db);
    lab.ok("host2", &["weft", "launch", "--ipalloc-range=10.32.0.0/16,fd57:1::/64"]);
    lab.wait_for_ping("c3", "c1", PROPAGATION_TIMEOUT);
    lab.assert_blocked("c3", db);
    lab.ok("host2", &["nft", "flush", "ruleset"]);
    eventually("the rules are back", PROPAGATION_TIMEOUT, || lab.check_blocked("c3", db));

    // Frames other than IP do not reach an isolated container.
    let listeners = ["c1", "c4"].map(|container| lab.helper(container, &["frames-hear"]));
    lab.task("c3", &["frames-say", "ethwe", "3", "1"]);
    let [open, isolated] = listeners;
    open.line();
    assert_eq!(isolated.end(), [""; 0]);

    // A newly attached container of that role is isolated from its first moment.
    lab.ok("host2", &["weft", "detach", "netns:c4"]);
    let script = format!("for n in $(seq 5); do weft lab ping {db} && echo answered; done; true");
    let pings = lab.command("c3", &["sh", "-c", &script]).stdout(Stdio::piped()).spawn().unwrap();
    let address = format!("{db}/16");
    lab.ok("host2", &["weft", "attach", "--label", "role=db", &address, "netns:c4"]);
    let pinged = support::finish(pings, "the pings").success();
    assert!(!pinged.contains("answered"), "{pinged}");

    // A reset removes the rules.
    lab.ok("host2", &["weft", "reset"]);
    let rules = lab.ok("host2", &["nft", "list", "ruleset"]);
    assert!(!rules.contains("weft_policy"), "{rules}");
}

#[test]
#[ignore = "needs root"]
fn a_selected_container_is_not_attached_while_policy_rules_cannot_be_written() {
    let lab = Lab::bare("policy-nft", 2, 2);
    lab.ok("host1", &["weft", "launch"]);
    // No other program may change a table while its owner runs.
    let take_table = "(echo 'add table bridge weft_policy { flags owner; }'; exec sleep 300) | setsid nft -i &
        until nft list tables | grep -q weft_policy; do sleep 0.1; done";
    lab.ok("host2", &["sh", "-c", &format!("exec >/dev/null 2>&1; {take_table}")]);
    lab.join("host2", &[]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    let db = json!({ "podSelector": { "matchLabels": { "role": "db" } } });
    apply_policy(&lab, "host1", &db);
    eventually("the other host says why", PROPAGATION_TIMEOUT, || {
        let status = lab.ok("host2", &["weft", "status"]);
        let has_reason = status.contains("policies are not in force on this host: the nftables table");
        ensure(has_reason, status)
    });
    let refused = lab.exec("host2", &["weft", "attach", "--label", "role=db", "netns:c3"]);
    let stderr = refused.failure(1);
    assert!(stderr.contains("cannot attach a container until its labels are stored"), "{stderr}");
    assert!(stderr.contains("no other program may own the table"), "{stderr}");
    assert_eq!(lab.ok("host2", &["weft", "ps", "netns:c3"]), "");
    // Containers that no policy selects can still be attached.
    lab.ok("host2", &["weft", "attach", "netns:c4"]);
    lab.wait_for_ping("c4", "c1", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn policy_rules_are_not_rewritten_needlessly_and_are_restored_after_deletion() {
    let lab = Lab::bare("policy-old", 1, 1);
    lab.launch(1, &[]);
    let tables = || lab.ok("host1", &["nft", "list", "tables"]);
    let has_policy_table = || ensure(tables().contains("weft_policy"), tables());
    let all = json!({ "podSelector": {} });
    apply_policy(&lab, "host1", &all);
    eventually("the rules are there", PROPAGATION_TIMEOUT, has_policy_table);
    // A rule that is written again gets a new handle.
    let handles = || lab.ok("host1", &["nft", "-a", "list", "table", "bridge", "weft_policy"]);
    thread::sleep(Duration::from_secs(2));
    let before = handles();
    lab.ok("host1", &["nft", "add", "table", "inet", "unrelated"]);
    thread::sleep(Duration::from_secs(2));
    assert_eq!(handles(), before);
    let delete = ["nft", "delete", "table", "bridge", "weft_policy"];
    lab.ok("host1", &delete);
    eventually("the rules are back", PROPAGATION_TIMEOUT, has_policy_table);
}

#[test]
#[ignore = "needs root"]
fn labels_stay_until_an_attach_replaces_them_and_reports_the_change() {
    let lab = Lab::bare("relabel", 1, 1);
    lab.launch(1, &[]);
    let attach = ["weft", "attach", "netns:c1", "--label"];
    lab.ok("host1", &[&attach[..], &["role=web"]].concat());
    apply_policy(&lab, "host1", &json!({ "podSelector": { "matchLabels": { "role": "web" } } }));
    let assert_selects = |count: &str| {
        let listed = lab.ok("host1", &["weft", "policy", "list"]);
        assert!(listed.contains(&format!("selects {count} address")), "{listed}");
    };
    assert_selects("1");
    let wrong = [&attach[..], &["role=db", "--name", "a..b"]].concat();
    lab.exec("host1", &wrong).failure(1);
    assert_selects("1");
    // Draining, attaching without labels, and attaching by another target name remove no label either.
    lab.ok("host1", &[&attach[..], &["weft.health=no"]].concat());
    lab.ok("host1", &attach[..3]);
    assert_selects("1");
    let by_process = "ip netns exec c1 sleep 30 & until [ /proc/$!/ns/net -ef /run/netns/c1 ]; do sleep 0.1; done; weft attach pid:$!; code=$?; kill $!; exit $code";
    lab.ok("host1", &["sh", "-c", by_process]);
    assert_selects("2");
    let replace = "weft attach netns:c1 --label role=db 2>&1";
    let output = lab.ok("host1", &["sh", "-c", replace]);
    assert!(output.contains("has role=web, weft.health=no:"), "{output}");
    assert!(output.contains("no longer select netns:"), "{output}");
    assert_selects("0");
}

#[test]
#[ignore = "needs root"]
fn a_port_on_another_bridge_is_filtered_and_its_address_counts_for_one_container() {
    let (lab, addresses) = lab_with_roles("policy-side");
    lab.sh("host2", "ip link add side0 up type bridge");
    for n in [3, 4] {
        let pair = format!("ip link add side{n} up master side0 type veth peer name eth1 netns c{n}");
        lab.sh(
            "host2",
            &format!("{pair} && ip -n c{n} address add 172.19.0.{n}/16 dev eth1 && ip -n c{n} link set eth1 up"),
        );
    }
    lab.wait_for_ping("c3", "172.19.0.4", PROPAGATION_TIMEOUT);
    let admitting = |role| json!({ "podSelector": selector("role", "db"), "ingress": [{ "from": [{ "podSelector": selector("role", role) }] }] });
    apply_policy(&lab, "host1", &admitting("nobody"));
    eventually("the other bridge is closed", PROPAGATION_TIMEOUT, || lab.check_blocked("c3", "172.19.0.4"));
    lab.assert_ping("c4", "172.19.0.3");
    apply_policy(&lab, "host1", &admitting("web"));
    lab.wait_for_ping("c3", "172.19.0.4", PROPAGATION_TIMEOUT);

    // The address of c1 is admitted, but does not become that of c3 when c3 takes it.
    let stolen = &addresses[0][0];
    lab.sh(
        "c3",
        &format!(
            "ip address flush dev eth1 && ip address add {stolen}/32 dev eth1 && ip route add 172.19.0.4 dev eth1"
        ),
    );
    let received = || lab.sh("c4", "grep -A1 ^Icmp: /proc/net/snmp");
    eventually("the address is read again", PROPAGATION_TIMEOUT, || {
        let tested = lab.exec("host2", &["weft", "policy", "test", "172.19.0.3", "172.19.0.4"]);
        ensure(tested.stdout.contains("denied"), tested.stdout)
    });
    let before = received();
    lab.exec("c3", &["ping", "-c1", "-W1", "-I", stolen, "172.19.0.4"]);
    assert_eq!(received(), before);
}

#[test]
#[ignore = "needs root"]
fn an_interface_that_cannot_be_filtered_refuses_a_policy_or_is_closed() {
    let (lab, _) = lab_with_roles("policy-macvlan");
    lab.sh("host2", "ip link add lan0 up type veth peer name lan1 && ip link set lan1 up");
    let plug = |n: u8| {
        let link = format!("ip link add link lan0 name eth1 netns c{n} type macvlan mode bridge");
        lab.sh(
            "host2",
            &format!("{link} && ip -n c{n} address add 172.19.0.{n}/16 dev eth1 && ip -n c{n} link set eth1 up"),
        );
    };
    plug(3);
    let policy = |role| json!({ "metadata": { "name": role }, "spec": { "podSelector": selector("role", role) } });
    let apply = |role, flags| {
        lab.exec("host1", &["sh", "-c", &format!("echo '{}' | weft policy apply {flags} -", policy(role))])
    };
    eventually("the policy is refused", PROPAGATION_TIMEOUT, || {
        let said = apply("web", "--dry-run").stderr;
        ensure(said.contains("selects c3 on host2, whose interface eth1"), said)
    });
    assert!(apply("web", "").any_failure().contains("cannot filter"));
    assert_eq!(lab.ok("host1", &["weft", "policy", "list"]), "");

    apply("db", "").success();
    plug(4);
    eventually("the interface is closed", PROPAGATION_TIMEOUT, || lab.check_blocked("c3", "172.19.0.4"));
    lab.assert_ping("c4", "172.19.0.3");
    assert!(lab.exec("host1", &["weft", "check"]).stdout.contains("the interface eth1 of c4 is closed"));
    lab.ok("host1", &["weft", "policy", "remove", "db"]);
    lab.wait_for_ping("c3", "172.19.0.4", PROPAGATION_TIMEOUT);
}
