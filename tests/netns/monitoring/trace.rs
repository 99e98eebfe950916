//! Containers are broken in many ways, one at a time, and one `weft trace` names each cause.

use std::time::Duration;

use serde_json::{Value, json};
use support::lab::Lab;
use support::{ensure, eventually};

/// The longest wait until the routers detect a fault, or drop a dead host as a peer.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(90);

/// Waits until the last step of a trace from c1 is on `host` and contains `expected`, and the trace passes or fails as
/// `passes` says.
#[track_caller]
fn wait_for_trace(lab: &Lab, to: &str, passes: bool, host: &str, expected: &str) {
    eventually(&format!("the trace to {to} says {expected:?}"), DETECTION_TIMEOUT, || {
        let traced = lab.exec("host1", &["weft", "trace", "--json", "c1", to]);
        let steps: Vec<Value> = serde_json::from_str(&traced.stdout).unwrap_or_default();
        let last = steps.last().cloned().unwrap_or_default();
        let is_named = last["host"] == host && last["found"].as_str().is_some_and(|found| found.contains(expected));
        ensure(is_named && traced.code == Some((!passes).into()), format!("{traced:?}"))
    });
}

/// Returns two scripts: one adds a firewall rule at a hook, and the other removes it.
fn firewall(family: &str, hook: &str, rule: &str) -> [String; 2] {
    let chain = format!("{family} wall c {{ type filter hook {hook} priority 0; }}");
    [
        format!("nft add table {family} wall; nft 'add chain {chain}'; nft add rule {family} wall c {rule}"),
        format!("nft delete table {family} wall"),
    ]
}

/// Returns two scripts: one isolates all containers in one direction, and the other removes that policy.
fn policy(direction: &str) -> [String; 2] {
    let manifest = json!({ "metadata": { "name": "shut" }, "spec": { "policyTypes": [direction] } });
    [format!("echo '{manifest}' | weft policy apply -"), "weft policy rm shut".to_owned()]
}

/// Returns two scripts: one replaces `resolv.conf` with `text`, and the other restores it.
fn resolv_conf(text: &str) -> [String; 2] {
    [
        format!("cp /etc/resolv.conf /etc/kept; echo {text} >/etc/resolv.conf"),
        "cp /etc/kept /etc/resolv.conf".to_owned(),
    ]
}

#[test]
#[ignore = "needs root"]
fn trace_names_the_cause_and_the_host_that_block_a_connection() {
    let lab = Lab::up("trace", 2, 1, &[]);
    lab.make_admin("host2");
    let _server = lab.helper("c2", &["ports-serve"]);
    let wait_until_healthy = || wait_for_trace(&lab, "c2:7001", true, "host2", "TCP port 7001 accepts connections");
    wait_until_healthy();
    let stdout = lab.exec("host1", &["weft", "trace", "c1", "c2:7001"]).stdout;
    assert!(stdout.starts_with("host1\n├ c1 has 10.") && stdout.contains("├ c2 resolves to 10."), "{stdout}");
    let drop_rule = "tcp dport 7001 drop";
    for (node, [fault, repair], host, expected) in [
        ("c1", resolv_conf("nameserver 127.0.0.1"), "host1", "c1 cannot resolve c2: its resolver 127.0.0.1"),
        (
            "c1",
            firewall("inet", "output", "udp dport 53 drop"),
            "host1",
            "weft's resolver 169.254.67.83 does not answer it",
        ),
        ("host2", policy("Ingress"), "host2", "denied by ingress of default/shut"),
        ("host2", policy("Egress"), "host1", "denied by egress of default/shut"),
        ("host2", firewall("bridge", "forward", drop_rule), "host2", "the firewall of the host host2 drops packets"),
        ("host1", firewall("bridge", "forward", drop_rule), "host1", "the firewall of the host host1 drops packets"),
        ("c2", firewall("inet", "input", drop_rule), "host2", "c2 receives packets to TCP port 7001, but"),
        ("c1", firewall("inet", "output", drop_rule), "host1", "do not leave c1"),
        ("c2", firewall("arp", "input", "drop"), "host2", "does not answer, even on its own host"),
    ] {
        lab.sh(node, &fault);
        wait_for_trace(&lab, "c2:7001", false, host, expected);
        lab.sh(node, &repair);
        wait_until_healthy();
    }
    wait_for_trace(&lab, "c2:80", false, "host2", "nothing listens on TCP port 80 in c2; it listens on 7001");
    wait_for_trace(&lab, "c2:80/udp", false, "host2", "nothing listens on UDP port 80");
    let _local = lab.helper("c2", &["tcp-serve", "127.0.0.1:8080"]);
    wait_for_trace(&lab, "c2:8080", false, "host2", "only at 127.0.0.1:8080");
    lab.sh("host1", "weft detach netns:c1");
    let traced = lab.exec("host1", &["weft", "trace", "netns:c1", "c2"]);
    assert!(traced.stdout.contains("✗ netns:c1 is not on the network"), "{traced:?}");
}

#[test]
#[ignore = "needs root"]
fn trace_and_listings_explain_services_further_networks_and_dead_hosts() {
    let lab = Lab::up("trace-names", 3, 2, &[]);
    lab.sh("host2", "weft detach netns:c4; weft attach --network blue --name apart net:10.50.0.0/16 netns:c4");
    wait_for_trace(&lab, "apart:80", false, "host1", "apart is in the network blue, and c1 in default");
    lab.sh("host2", "weft attach --label app=web netns:c3");
    eventually("the containers of all hosts are listed", DETECTION_TIMEOUT, || {
        let listed = lab.sh("host1", "weft ps --all | awk '{ print $1, $3, $4, $5 }'");
        let expected = ["c1 host1 default -", "c3 host2 default app=web", "apart host2 blue -", "c5 host3 default -"];
        ensure(expected.iter().all(|wanted| listed.lines().any(|line| line == *wanted)), &listed)
    });
    // Crash host3 now, so that the others drop it as a peer while the next cases run.
    lab.crash("host3");

    let _server = lab.helper("c3", &["ports-serve"]);
    lab.sh("host1", "weft service add web --port 80:7001 --port 81:9 --label app=web");
    wait_for_trace(&lab, "web:80", true, "host1", "web accepts connections");
    wait_for_trace(&lab, "web:81", false, "host2", "port 9 in c3; it listens on 7001");
    wait_for_trace(&lab, "web:82", false, "host1", "the service web has no such port");
    assert!(lab.sh("host1", "weft policy test c1 web:80").ends_with(": allowed\n"));
    assert!(lab.sh("host1", "weft trace web").contains(" on host2: answers in "));
    assert!(lab.sh("host1", "weft service show web").contains("\nc3  10."));
    lab.sh("host2", "weft attach --label weft.health=no netns:c3");
    wait_for_trace(&lab, "web:80", false, "host1", "the service web has no healthy backend");

    wait_for_trace(&lab, "c5:80", false, "host1", "c5 ran on host3, which is down");
    assert!(lab.sh("host1", "weft status").starts_with("weft is up: 1 of 2 peers connected"));
    assert!(lab.sh("host1", "weft host ls").contains("\nhost3  down "));
    assert_eq!(lab.exec("host1", &["weft", "check", "--local"]).code, Some(1));
    // A removed host stays in the roster until it is revoked.
    for (host, change, list) in
        [("host2", "weft host rm host3", "weft ps --all"), ("host1", "weft host revoke host3", "weft host ls")]
    {
        lab.sh(host, change);
        eventually(&format!("`{list}` no longer lists host3"), DETECTION_TIMEOUT, || {
            let listed = lab.sh("host1", list);
            ensure(!listed.contains("host3"), listed)
        });
    }
}

#[test]
#[ignore = "needs root"]
fn dead_hosts_are_listed_until_removed_and_removal_spares_a_replacement_of_the_same_name() {
    let lab = Lab::bare("trace-down", 4, 1);
    lab.sh("host1", "weft launch; weft attach netns:c1");
    lab.join("host2", &[]);
    lab.sh("host2", "weft attach netns:c2");
    lab.join("host3", &[]);
    let wait_for_down_hosts = |host: &str, count: usize| {
        eventually(&format!("{count} hosts are down"), DETECTION_TIMEOUT, || {
            let router = lab.report(host).router;
            ensure(router.down.len() == count && router.peers.len() == 2, format!("{router:?}"))
        });
    };
    eventually("host3 is known", DETECTION_TIMEOUT, || {
        let peers = lab.report("host1").router.peers;
        ensure(peers.iter().filter(|peer| peer.version.is_some()).count() == 3, "not yet")
    });
    lab.crash("host2");
    lab.join("host4", &["--nickname", "host2"]);
    eventually("host4 knows host3", DETECTION_TIMEOUT, || {
        let peers = lab.report("host4").router.peers;
        ensure(peers.iter().any(|peer| peer.nickname == "host3" && peer.version.is_some()), "not yet")
    });
    lab.crash("host3");
    wait_for_down_hosts("host1", 2);
    wait_for_down_hosts("host4", 2);
    assert!(!lab.sh("host1", "weft host rm host2").starts_with("0 "));
    lab.sh("host1", "weft host rm host3");
    wait_for_down_hosts("host1", 0);
    wait_for_down_hosts("host4", 0);
    assert!(lab.exec("host1", &["weft", "host", "rm", "host2"]).failure(1).contains("is alive"));
}

#[test]
#[ignore = "needs root"]
fn an_mtu_too_small_for_ipv6_is_refused_with_the_minimum() {
    let lab = Lab::bare("small-mtu", 1, 1);
    let launch = ["weft", "launch", "--mtu=1187", "--ipalloc-range=10.32.0.0/12,fd57:1::/64"];
    assert!(lab.exec("host1", &launch).failure(1).contains("at least 1280"));
    lab.ok("host1", &launch[..3]);
    let stderr = lab.exec("host1", &["weft", "attach", "net:fd57:1::/64", "netns:c1"]).failure(1);
    assert!(stderr.contains("below 1280"), "{stderr}");
}
