//! Kernels and tools that lack something, are slow, or lose what they were given: weft takes the older way, and
//! goes on.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use support::iptables::Tool;
use support::lab::{Lab, SOON};
use support::{ensure, eventually, run};
use weft_api::report::Overlay;

use super::fast_datapath::{TAKEN, TRUST, carried};
use super::policies::apply;

#[test]
fn a_tap_that_somebody_removed_is_there_again_and_carries_frames() {
    let lab = Lab::up("notap", 2, 1, &[]);
    lab.pings("c1", "c2", SOON);
    lab.task("host1", &["del-link", "weft-tap"]);
    eventually("there is a TAP again", SOON, || {
        // The port of the bridge that it was, by whoever comes first.
        let plugged = lab.exec("host1", &["ip", "link", "set", "weft-tap", "master", "weft", "up"]);
        ensure(plugged.code == Some(0), format!("{plugged:?}"))
    });
    lab.pings("c1", "c2", SOON);
}

/// Replaces `nft` in a place by a program that only notes that it was called; the real one stays as `/run/nft`.
const HIDE_NFT: &str = r#"
real=$(PATH=$PATH:/usr/sbin command -v nft)
touch /run/nft; mount --bind "$real" /run/nft
printf '#!/bin/sh\necho "$*" >>/run/nft-calls; exit 127\n' >/run/no-nft; chmod +x /run/no-nft
mount --bind /run/no-nft "$real"
"#;

/// A filter of iptables that sees bridged frames and drops them.
const DROPPING_FILTER: &str = "sysctl -qw net.bridge.bridge-nf-call-iptables=1; iptables-nft -P FORWARD DROP";

#[test]
fn no_feature_needs_the_nft_program_and_it_loads_what_it_lists() {
    let lab = Lab::bare("no-nft", 3, 1);
    let sh = |host, script: &str| lab.ok(host, &["sh", "-ec", script]);
    let firewall = "sysctl -qw net.bridge.bridge-nf-call-iptables=1
        nft 'table inet people { chain f { type filter hook forward priority 0; policy drop; }; }'";
    let launch = format!("weft launch --ipalloc-range=10.32.0.0/16,fd57:1::/64 {}", TRUST.join(" "));
    sh("host1", &format!("{firewall}{HIDE_NFT}{launch}; ip route add default via 198.18.0.3"));
    sh("host2", &format!("{firewall}{HIDE_NFT}{launch} host1"));
    sh("host1", "weft attach --name c1 --label app=client netns:c1");
    sh("host2", "weft attach --name c2 --label app=web netns:c2");
    let _servers = ["c2", "host3"].map(|place| lab.helper(place, &["service-serve"]));
    let answers = |from, to: &str, client: &str| {
        eventually(&format!("{from} reaches {to}"), SOON, || {
            let said = lab.task(from, &["service-call", to, "1"]).concat();
            ensure(said.contains(&format!(" {client}")), said)
        });
    };

    carried(&lab, Overlay::Fastdp, TAKEN);
    sh("host1", "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --address 10.32.7.7/16");
    answers("c1", "10.32.7.7:80", "10.32.");
    sh("host1", "weft gateway add out --address 198.18.0.77 --host host1 --for app=client --to 198.18.0.3/32");
    answers("c1", "198.18.0.3:8080", "198.18.0.77");
    // The gateway keeps its users from link-local addresses, but not from the resolver.
    lab.pings("c1", "c2", SOON);
    sh("host1", "weft expose");
    answers("host1", "10.32.7.7:80", "10.32.");

    let app = |name| json!({ "matchLabels": { "app": name } });
    let from = json!([{ "podSelector": app("client") }, { "ipBlock": { "cidr": "192.0.2.0/24" } }]);
    let ingress = json!([{ "from": from, "ports": [{ "port": 8080, "endPort": 8081 }] }]);
    apply(&lab, "host1", &json!({ "podSelector": app("web"), "ingress": ingress }));
    eventually("a ping is denied", SOON, || {
        let is_dropped = lab.ping("c1", "c2").is_err();
        let denied = sh("host2", "weft policy denied");
        ensure(is_dropped && denied.contains("icmp"), denied)
    });
    answers("c1", "10.32.7.7:80", "10.32.");

    for host in ["host1", "host2"] {
        sh(
            host,
            "{ echo flush ruleset; /run/nft list ruleset; } >/run/saved; /run/nft -f /run/saved; /run/nft flush ruleset; /run/nft -f /run/saved
             /run/nft list table inet people",
        );
        assert_eq!(sh(host, "cat /run/nft-calls 2>/dev/null || true"), "");
    }
}

#[test]
fn a_large_rule_set_that_keeps_changing_is_not_listed_without_rest() {
    let lab = Lab::bare("churn", 1, 0);
    lab.ok("host1", &["sh", "-ec", DROPPING_FILTER]);
    let listing = "-w 5 -S FORWARD";
    let tool = Tool::new(&format!("[ \"$*\" = '{listing}' ] && sleep 1"));
    run(&mut tool.before_others(&lab, &["weft", "launch"])).success();
    let (before, began) = (tool.calls(listing), Instant::now());
    let churn = "for n in $(seq 100); do nft add table ip other$n; sleep 0.1; done";
    lab.ok("host1", &["sh", "-ec", churn]);
    let listings = tool.calls(listing) - before;
    // Each takes a second and is followed by three of rest.
    let most = 2 + began.elapsed().as_secs() / 4;
    assert!((1..=most).contains(&(listings as u64)), "{listings} listings");
}

#[test]
fn a_reset_waits_for_the_rule_that_a_stopping_router_still_writes() {
    let lab = Lab::bare("laterule", 1, 0);
    lab.ok("host1", &["sh", "-ec", DROPPING_FILTER]);
    let tool = Tool::new(r#"[ "$3" = -I ] && mkdir "${0%/*}/once" && echo asleep >>"${0%/*}/calls" && sleep 1"#);
    run(&mut tool.before_others(&lab, &["weft", "launch"])).success();
    eventually("the router writes a rule", SOON, || ensure(tool.calls("asleep") > 0, "not yet"));
    lab.ok("host1", &["weft", "reset"]);
    // Longer than the tool sleeps.
    thread::sleep(Duration::from_millis(1500));
    let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
    assert!(!rules.contains("weft"), "{rules}");
}

#[test]
fn a_slow_iptables_keeps_nobody_waiting() {
    let lab = Lab::bare("slowtool", 3, 1);
    let launch = [&["weft", "launch"], &TRUST[..]].concat();
    let tool = Tool::with_brake();
    run(&mut tool.before_others(&lab, &launch)).success();
    for host in ["host2", "host3"] {
        lab.ok(host, &[&["weft", "launch"], &TRUST[..], &["host1"]].concat());
    }
    carried(&lab, Overlay::Fastdp, TAKEN);
    tool.slow(true);
    lab.ok("host3", &["weft", "stop"]);
    let exposed = thread::scope(|scope| {
        let exposed = scope.spawn(|| lab.exec("host1", &["weft", "expose", "10.99.1.1/24"]));
        while !exposed.is_finished() {
            let asked = Instant::now();
            lab.ok("host1", &["weft", "status"]);
            let took = asked.elapsed();
            assert!(took < Duration::from_secs(2), "{took:?}");
        }
        exposed.join().unwrap()
    });
    // Whoever waits for the rules is told, and does not hold an address that leads nowhere.
    assert_eq!(exposed.code, Some(1), "{exposed:?}");
    assert!(exposed.stderr.contains("packet filter"), "{exposed:?}");
    let listed = lab.ok("host1", &["weft", "ps"]);
    assert!(!listed.contains("10.99.1.1"), "{listed}");
    tool.slow(false);
}
