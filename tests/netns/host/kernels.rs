//! weft keeps working when the kernel or a tool lacks a feature, is slow, or loses a device or a rule.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use support::iptables::IptablesWrapper;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually, run};
use weft_api::report::Overlay;

use crate::frames::fast_datapath::{FASTDP_TIMEOUT, TRUST_LAN, wait_for_overlay};
use crate::policy::policies::{apply_policy, selector};

#[test]
#[ignore = "needs root"]
fn a_deleted_tap_is_recreated_and_passes_frames() {
    let lab = Lab::up("notap", 2, 1, &[]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    lab.task("host1", &["del-link", "weft-tap"]);
    eventually("there is a TAP again", PROPAGATION_TIMEOUT, || {
        // Plug the new TAP into the bridge, in case the router has not done so yet.
        let plugged = lab.exec("host1", &["ip", "link", "set", "weft-tap", "master", "weft", "up"]);
        ensure(plugged.code == Some(0), format!("{plugged:?}"))
    });
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
}

/// A script that replaces `nft` with a program that only logs its calls. The real program stays available as
/// `/run/nft`.
const HIDE_NFT: &str = r#"
real=$(PATH=$PATH:/usr/sbin command -v nft)
touch /run/nft; mount --bind "$real" /run/nft
printf '#!/bin/sh\necho "$*" >>/run/nft-calls; exit 127\n' >/run/no-nft; chmod +x /run/no-nft
mount --bind /run/no-nft "$real"
"#;

/// A script that makes iptables filter bridged frames and drop them by default.
const DROPPING_FILTER: &str = "sysctl -qw net.bridge.bridge-nf-call-iptables=1; iptables-nft -P FORWARD DROP";

#[test]
#[ignore = "needs root and br_netfilter"]
fn no_feature_needs_the_nft_program_and_nft_can_reload_the_rules_that_it_lists() {
    let lab = Lab::bare("no-nft", 3, 1);
    let firewall = "sysctl -qw net.bridge.bridge-nf-call-iptables=1
        nft 'table inet people { chain f { type filter hook forward priority 0; policy drop; }; }'";
    for host in ["host1", "host2"] {
        lab.sh(host, &format!("{firewall}{HIDE_NFT}"));
    }
    lab.launch(2, &["--ipalloc-range=10.32.0.0/16,fd57:1::/64", TRUST_LAN[0], TRUST_LAN[1]]);
    lab.sh("host1", "ip route add default via 198.18.0.3");
    lab.sh("host1", "weft attach --name c1 --label app=client netns:c1");
    lab.sh("host2", "weft attach --name c2 --label app=web netns:c2");
    let _servers = ["c2", "host3"].map(|node| lab.helper(node, &["service-serve"]));
    let wait_for_reply = |from, to: &str, client: &str| {
        eventually(&format!("{from} reaches {to}"), PROPAGATION_TIMEOUT, || {
            let reply = lab.task(from, &["service-call", to, "1"]).concat();
            ensure(reply.contains(&format!(" {client}")), reply)
        });
    };

    wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
    lab.sh("host1", "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --address 10.32.7.7/16");
    wait_for_reply("c1", "10.32.7.7:80", "10.32.");
    lab.sh("host1", "weft gateway add out --address 198.18.0.77 --host host1 --for app=client --to 198.18.0.3/32");
    wait_for_reply("c1", "198.18.0.3:8080", "198.18.0.77");
    // The gateway keeps its users from link-local addresses, but not from the resolver.
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    lab.sh("host1", "weft expose");
    wait_for_reply("host1", "10.32.7.7:80", "10.32.");

    let from = json!([{ "podSelector": selector("app", "client") }, { "ipBlock": { "cidr": "192.0.2.0/24" } }]);
    let ingress = json!([{ "from": from, "ports": [{ "port": 8080, "endPort": 8081 }] }]);
    apply_policy(&lab, "host1", &json!({ "podSelector": selector("app", "web"), "ingress": ingress }));
    eventually("a ping is denied", PROPAGATION_TIMEOUT, || {
        lab.check_blocked("c1", &lab.address("c2"))?;
        let denied = lab.sh("host2", "weft policy denied");
        ensure(denied.contains("icmp"), denied)
    });
    wait_for_reply("c1", "10.32.7.7:80", "10.32.");

    for host in ["host1", "host2"] {
        lab.sh(host,
            "{ echo flush ruleset; /run/nft list ruleset; } >/run/saved; /run/nft -f /run/saved; /run/nft flush ruleset; /run/nft -f /run/saved
             /run/nft list table inet people",
        );
        assert_eq!(lab.sh(host, "cat /run/nft-calls 2>/dev/null || true"), "");
    }
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn listing_a_slow_and_constantly_changing_rule_set_is_rate_limited() {
    let lab = Lab::bare("churn", 1, 0);
    lab.ok("host1", &["sh", "-ec", DROPPING_FILTER]);
    let listing = "-w 5 -S FORWARD";
    let tool = IptablesWrapper::new(&format!("[ \"$*\" = '{listing}' ] && sleep 1"));
    run(&mut tool.command_on_host1(&lab, &["weft", "launch"])).success();
    let before = tool.calls(listing);
    let started = Instant::now();
    let churn = "for n in $(seq 100); do nft add table ip other$n; sleep 0.1; done";
    lab.ok("host1", &["sh", "-ec", churn]);
    let listings = tool.calls(listing) - before;
    // Each listing takes a second and is followed by a pause of three.
    let max_listings = 2 + started.elapsed().as_secs() / 4;
    assert!((1..=max_listings).contains(&(listings as u64)), "{listings} listings");
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn a_reset_waits_for_the_rule_that_a_stopping_router_still_writes() {
    let lab = Lab::bare("laterule", 1, 0);
    lab.ok("host1", &["sh", "-ec", DROPPING_FILTER]);
    let tool =
        IptablesWrapper::new(r#"[ "$3" = -I ] && mkdir "${0%/*}/once" && echo asleep >>"${0%/*}/calls" && sleep 1"#);
    run(&mut tool.command_on_host1(&lab, &["weft", "launch"])).success();
    eventually("the router writes a rule", PROPAGATION_TIMEOUT, || ensure(tool.calls("asleep") > 0, "not yet"));
    lab.ok("host1", &["weft", "reset"]);
    // Longer than the tool sleeps.
    thread::sleep(Duration::from_millis(1500));
    let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
    assert!(!rules.contains("weft"), "{rules}");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_slow_iptables_does_not_block_status_requests() {
        let lab = Lab::bare("slowtool", 3, 1);
        let launch = [&["weft", "launch"], &TRUST_LAN[..]].concat();
        let tool = IptablesWrapper::with_switchable_delay();
        run(&mut tool.command_on_host1(&lab, &launch)).success();
        for host in ["host2", "host3"] {
            lab.join(host, &TRUST_LAN);
        }
        wait_for_overlay(&lab, Overlay::Fastdp, FASTDP_TIMEOUT);
        tool.set_slow(true);
        lab.ok("host3", &["weft", "stop"]);
        let exposed = thread::scope(|scope| {
            let exposed = scope.spawn(|| lab.exec("host1", &["weft", "expose", "10.99.1.1/24"]));
            while !exposed.is_finished() {
                let started = Instant::now();
                lab.ok("host1", &["weft", "status"]);
                let took = started.elapsed();
                assert!(took < Duration::from_secs(2), "{took:?}");
            }
            exposed.join().unwrap()
        });
        // A command that needs the rules fails with the reason, and does not keep an unusable address.
        assert_eq!(exposed.code, Some(1), "{exposed:?}");
        assert!(exposed.stderr.contains("packet filter"), "{exposed:?}");
        let listed = lab.ok("host1", &["weft", "ps"]);
        assert!(!listed.contains("10.99.1.1"), "{listed}");
        tool.set_slow(false);
    }
}
