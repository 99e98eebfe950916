//! Policies in the course of time: what goes on, what is told, and what becomes of rules; `policy_cases.rs` has what they mean.

use std::io::Read;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use support::lab::{Lab, SOON};
use support::{ensure, eventually};

/// Containers, two on each host, and their roles.
const ROLES: [(&str, &str, &str); 4] =
    [("host1", "c1", "web"), ("host1", "c2", "db"), ("host2", "c3", "web"), ("host2", "c4", "db")];

/// A lab with the containers of [`ROLES`]; what comes back beside it are their addresses, of either family.
fn lab(name: &str) -> (Lab, Vec<Vec<String>>) {
    let lab = Lab::bare(name, 2, 2);
    let ranges = "--ipalloc-range=10.32.0.0/16,fd57:1::/64";
    lab.ok("host1", &["weft", "launch", ranges]);
    lab.ok("host2", &["weft", "launch", ranges, "host1"]);
    let attach = |(host, container, role): &(&str, &str, &str)| {
        let (label, target) = (format!("--label=role={role}"), format!("netns:{container}"));
        let printed = lab.ok(host, &["weft", "attach", "--name", container, &label, &target]);
        printed.split_whitespace().map(str::to_owned).collect()
    };
    let addresses = ROLES.iter().map(attach).collect();
    lab.pings("c1", "c3", SOON);
    (lab, addresses)
}

/// Puts a policy with this specification in the place of the last one, by a file as people write them.
pub(super) fn apply(lab: &Lab, host: &str, spec: &Value) {
    let manifest = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "p" }, "spec": spec });
    let apply = format!("echo '{manifest}' | weft policy apply -");
    lab.ok(host, &["sh", "-c", &apply]);
}

#[test]
fn what_is_there_goes_on_and_what_comes_is_shut_from_the_start() {
    let (lab, addresses) = lab("policy-life");
    let _server = lab.helper("c4", &["ports-serve"]);
    let db = &addresses[3][0];
    // A connection that was there before goes on.
    let call = format!(
        "exec 3<>/dev/tcp/{db}/7001; for n in $(seq 40); do echo -n x >&3; read -N1 -t 5 -u3 c && echo $c; sleep 0.1; done"
    );
    let mut call = lab.command("c1", &["bash", "-c", &call]);
    let mut call = call.stdout(Stdio::piped()).spawn().unwrap();
    // Its first answer shows that it is there.
    let mut first = [0; 2];
    let output = call.stdout.as_mut().unwrap();
    output.read_exact(&mut first).unwrap();
    assert_eq!(&first, b"x\n");
    lab.pings("c1", "c4", SOON);
    apply(&lab, "host1", &json!({ "podSelector": { "matchLabels": { "role": "db" } } }));
    eventually("the policy holds", SOON, || ensure(lab.ping("c1", "c4").is_err(), "it answers"));
    let answers = support::finish(call, "the call").success();
    assert_eq!(1 + answers.lines().count(), 40, "{answers}");

    // Who denied it is told, where it was denied.
    let refused = lab.ok("host2", &["weft", "policy", "denied"]);
    assert!(refused.contains(&format!("to  {db} icmp")), "{refused}");
    assert!(refused.contains("denied by ingress of default/p"), "{refused}");
    let tested = lab.exec("host1", &["weft", "policy", "test", "c1", "c4:7001"]);
    assert!(tested.stdout.contains("denied by ingress of default/p"), "{tested:?}");
    assert_eq!(tested.code, Some(1));

    // Its host reaches it, and it finds names; so does one that may send nothing.
    lab.ok("host2", &["weft", "expose"]);
    lab.pings("host2", db, SOON);
    lab.pings("c4", "c1", SOON);
    // Also when the bridge has forgotten all that it learned of silent containers.
    let forget = "port=$(bridge -o link show | grep -o 'weftpl[^@: ]*' | head -n1); bridge fdb add 02:00:00:00:00:77 dev $port master dynamic; ip link set weft type bridge ageing_time 100";
    lab.ok("host2", &["sh", "-c", forget]);
    eventually("the bridge forgets", SOON, || {
        let known = lab.ok("host2", &["bridge", "fdb", "show"]);
        ensure(!known.contains("02:00:00:00:00:77"), known)
    });
    lab.ping("host2", db).expect("the first ping");
    let mute = r#"{ "metadata": { "name": "mute" }, "spec": { "podSelector": { "matchLabels": { "role": "db" } }, "policyTypes": ["Egress"] } }"#;
    lab.ok("host2", &["sh", "-c", &format!("echo '{mute}' | weft policy apply -")]);
    eventually("it says nothing, and finds names", SOON, || {
        let tried = lab.exec("c4", &["weft", "lab", "ping", "c1"]).stdout;
        ensure(tried.contains("0/1 answers, no answer"), tried)
    });
    lab.ok("host2", &["weft", "policy", "remove", "mute"]);

    // A router that starts anew leaves no moment without rules; nor does whoever flushes them.
    lab.crash("host2");
    assert!(lab.ping("c1", "c4").is_err());
    lab.ok("host2", &["weft", "launch", "--ipalloc-range=10.32.0.0/16,fd57:1::/64"]);
    lab.pings("c3", "c1", SOON);
    assert!(lab.ping("c3", "c4").is_err());
    lab.ok("host2", &["nft", "flush", "ruleset"]);
    eventually("the rules are back", SOON, || ensure(lab.ping("c3", "c4").is_err(), "it answers"));

    // What is no IP does not get there.
    let hearers = ["c1", "c4"].map(|place| lab.helper(place, &["frames-hear"]));
    lab.task("c3", &["frames-say", "ethwe", "3", "1"]);
    let [open, shut] = hearers;
    open.line();
    assert_eq!(shut.end(), [""; 0]);

    // One more container of that role answers to nobody from its first moment on.
    lab.ok("host2", &["weft", "detach", "netns:c4"]);
    let pings = format!("for n in $(seq 5); do weft lab ping {db} && echo answered; done; true");
    let mut pings = lab.command("c3", &["sh", "-c", &pings]);
    let pings = pings.stdout(Stdio::piped()).spawn().unwrap();
    let address = format!("{db}/16");
    lab.ok("host2", &["weft", "attach", "--label", "role=db", &address, "netns:c4"]);
    let pinged = support::finish(pings, "the pings").success();
    assert!(!pinged.contains("answered"), "{pinged}");

    // With the router all goes.
    lab.ok("host2", &["weft", "reset"]);
    let rules = lab.ok("host2", &["nft", "list", "ruleset"]);
    assert!(!rules.contains("weft_policy"), "{rules}");
}

#[test]
fn where_rules_cannot_be_what_policies_select_stays_off_the_network() {
    let lab = Lab::bare("policy-nft", 2, 2);
    lab.ok("host1", &["weft", "launch"]);
    // No other program may change a table while its owner runs.
    let broken = "(echo 'add table bridge weft_policy { flags owner; }'; exec sleep 300) | setsid nft -i &
        until nft list tables | grep -q weft_policy; do sleep 0.1; done";
    lab.ok("host2", &["sh", "-c", &format!("exec >/dev/null 2>&1; {broken}")]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    let db = json!({ "podSelector": { "matchLabels": { "role": "db" } } });
    apply(&lab, "host1", &db);
    eventually("the other host says why", SOON, || {
        let status = lab.ok("host2", &["weft", "status"]);
        let says = status.contains("policies are not in force on this host: the nftables table");
        ensure(says, status)
    });
    let refused = lab.exec("host2", &["weft", "attach", "--label", "role=db", "netns:c3"]);
    let why = refused.failure(1);
    assert!(why.contains("cannot attach a container until its labels are stored"), "{why}");
    assert!(why.contains("no other program may own the table"), "{why}");
    assert_eq!(lab.ok("host2", &["weft", "ps", "netns:c3"]), "");
    // All others go on.
    lab.ok("host2", &["weft", "attach", "netns:c4"]);
    lab.pings("c4", "c1", SOON);
}

#[test]
fn rules_are_written_once_and_put_back() {
    let lab = Lab::bare("policy-old", 1, 1);
    lab.ok("host1", &["weft", "launch"]);
    let there = || lab.ok("host1", &["nft", "list", "tables"]);
    let is_there = || ensure(there().contains("weft_policy"), there());
    let all = json!({ "podSelector": {} });
    apply(&lab, "host1", &all);
    eventually("the rules are there", SOON, is_there);
    // A rule that is written again gets a new handle.
    let handles = || lab.ok("host1", &["nft", "-a", "list", "table", "bridge", "weft_policy"]);
    thread::sleep(Duration::from_secs(2));
    let before = handles();
    lab.ok("host1", &["nft", "add", "table", "inet", "unrelated"]);
    thread::sleep(Duration::from_secs(2));
    assert_eq!(handles(), before);
    let delete = ["nft", "delete", "table", "bridge", "weft_policy"];
    lab.ok("host1", &delete);
    eventually("the rules are back", SOON, is_there);
}

#[test]
fn labels_stay_until_an_attach_replaces_them_and_says_so() {
    let lab = Lab::bare("relabel", 1, 1);
    lab.ok("host1", &["weft", "launch"]);
    let attach = ["weft", "attach", "netns:c1", "--label"];
    lab.ok("host1", &[&attach[..], &["role=web"]].concat());
    apply(&lab, "host1", &json!({ "podSelector": { "matchLabels": { "role": "web" } } }));
    let selects = |count: &str| {
        let listed = lab.ok("host1", &["weft", "policy", "list"]);
        assert!(listed.contains(&format!("selects {count} address")), "{listed}");
    };
    selects("1");
    let wrong = [&attach[..], &["role=db", "--name", "a..b"]].concat();
    lab.exec("host1", &wrong).failure(1);
    selects("1");
    // Nor do draining, attaching without labels, and attaching it by another name take any away.
    lab.ok("host1", &[&attach[..], &["weft.health=no"]].concat());
    lab.ok("host1", &attach[..3]);
    selects("1");
    let by_process = "ip netns exec c1 sleep 30 & until [ /proc/$!/ns/net -ef /run/netns/c1 ]; do sleep 0.1; done; weft attach pid:$!; code=$?; kill $!; exit $code";
    lab.ok("host1", &["sh", "-c", by_process]);
    selects("2");
    let replace = "weft attach netns:c1 --label role=db 2>&1";
    let notes = lab.ok("host1", &["sh", "-c", replace]);
    assert!(notes.contains("has role=web, weft.health=no:"), "{notes}");
    assert!(notes.contains("no longer select netns:"), "{notes}");
    selects("0");
}

#[test]
fn every_host_names_a_second_network_that_goes_round_a_policy() {
    let (lab, _) = lab("policy-bypass");
    let plug = "ip link add side0 type bridge && ip link add side1 type veth peer name eth1 netns c4 && ip link set side1 master side0 && ip -n c4 address add 172.19.0.2/16 dev eth1 && ip -n c4 link set eth1 up";
    lab.ok("host2", &["sh", "-c", plug]);
    let other = "also has 172.19.0.2/16 on side0";
    let says = |host: &str, line: &str| {
        let printed = lab.exec(host, &["sh", "-c", &format!("{line} 2>&1")]).stdout;
        (printed.contains(other), printed)
    };
    let db = r#"echo '{ "metadata": { "name": "db" }, "spec": { "podSelector": { "matchLabels": { "role": "db" } } } }' | weft policy apply -"#;
    eventually("the other network is named", SOON, || {
        let (is_named, printed) = says("host1", db);
        ensure(is_named, printed)
    });
    for (host, line, expected) in [
        ("host1", "weft policy test c1 c4:80", true),
        ("host1", "weft trace c1 c4:80", true),
        ("host2", "weft status", true),
        ("host1", "weft policy test c1 c2:80", false),
        ("host1", "weft policy test c4 c1:80", false),
    ] {
        let (is_named, printed) = says(host, line);
        assert_eq!(is_named, expected, "{line}: {printed}");
    }
    lab.ok("host2", &["ip", "link", "delete", "side1"]);
    eventually("the warning ends with that network", SOON, || {
        let (is_named, printed) = says("host2", "weft status");
        ensure(!is_named, printed)
    });
}
