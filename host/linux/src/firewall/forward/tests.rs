//! Tests each kind of filter in its own namespace: weft's rules are added, restored and removed, and other programs'
//! rules are left alone.

use std::process::Command;
use std::time::Duration;

use super::*;
use crate::testing::in_namespace;

/// Runs a shell command that must succeed, and returns its standard output.
fn sh(line: &str) -> String {
    let output = Command::new("sh").args(["-c", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn enable_bridge_filtering() {
    sh("sysctl -q -w net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1");
}

fn names(bridges: [&str; 2]) -> BTreeSet<String> {
    bridges.map(str::to_owned).into()
}

fn accept_bridged(bridge: &str) -> Forwarding {
    accept(bridge, false).unwrap()
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn no_rule_is_added_if_no_filter_can_drop_bridged_frames() {
    in_namespace(async |_, _| {
        enable_bridge_filtering();
        assert_eq!(accept_bridged("weft"), Forwarding::NotFiltered);
        assert_eq!(sh("nft list ruleset"), "");
        sh("nft add table inet t; nft 'add chain inet t c { type filter hook forward priority 0; policy accept; }'");
        let before = sh("nft -a list ruleset");
        assert_eq!(accept_bridged("weft"), Forwarding::NotFiltered);
        assert_eq!(sh("nft -a list ruleset"), before);
        sh("sysctl -q -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0");
        sh("iptables-nft -P FORWARD DROP");
        assert_eq!(accept_bridged("weft"), Forwarding::NotFiltered);
    });
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn legacy_and_nft_iptables_get_the_accept_rule_in_forward_or_docker_user() {
    for tool in ["iptables-legacy", "iptables-nft", "ip6tables-legacy", "ip6tables-nft"] {
        in_namespace(async |_, _| {
            enable_bridge_filtering();
            sh(&format!("{tool} -P FORWARD DROP; {tool} -A FORWARD -i eth7 -j ACCEPT"));
            let before = sh(&format!("{tool}-save | grep -v '^#'"));
            assert_eq!(accept_bridged("weft"), Forwarding::NowAccepted, "{tool}");
            assert_eq!(accept_bridged("weft"), Forwarding::Accepted, "{tool}");
            assert_eq!(accept_bridged("other"), Forwarding::NowAccepted, "{tool}");
            let rules = sh(&format!("{tool} -S FORWARD"));
            assert_eq!(rules.matches("--comment weft").count(), 2, "{tool}: {rules}");
            assert_eq!(bridges(), names(["other", "weft"]), "{tool}");
            remove("other");

            // As when Docker starts.
            sh(&format!("{tool} -N DOCKER-USER; {tool} -A DOCKER-USER -j RETURN; {tool} -I FORWARD -j DOCKER-USER"));
            assert_eq!(accept_bridged("weft"), Forwarding::NowAccepted, "{tool}");
            let rules = sh(&format!("{tool} -S DOCKER-USER"));
            let ours = "-A DOCKER-USER -i weft -o weft -m comment --comment weft -j ACCEPT";
            assert_eq!(rules.lines().nth(1), Some(ours), "{tool}");
            assert_eq!(accept_bridged("weft"), Forwarding::Accepted, "{tool}");
            remove("weft");
            sh(&format!("{tool} -D FORWARD -j DOCKER-USER; {tool} -F DOCKER-USER; {tool} -X DOCKER-USER"));
            assert_eq!(sh(&format!("{tool}-save | grep -v '^#'")), before);
        });
    }
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn iptables_accepts_routed_traffic_after_the_operators_rules() {
    const OURS: &str = "\
-A FORWARD -i weft -m comment --comment weft -j ACCEPT
-A FORWARD -o weft -m conntrack --ctstate RELATED,ESTABLISHED -m comment --comment weft -j ACCEPT
-A FORWARD -o weft -m conntrack --ctstate DNAT -m comment --comment weft -j ACCEPT
";
    for tool in ["iptables-legacy", "iptables-nft"] {
        in_namespace(async |_, _| {
            // Docker's chain with the rules of release 0.2.0, and a last chain that logs and rejects.
            sh(&format!(
                "sysctl -q -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
                 {tool} -N DOCKER-USER; {tool} -A FORWARD -j DOCKER-USER
                 {tool} -A DOCKER-USER -i weft -m comment --comment weft -j ACCEPT
                 {tool} -A DOCKER-USER -o weft -m comment --comment weft -j ACCEPT
                 {tool} -N rest; {tool} -A rest -j REJECT; {tool} -A FORWARD -m comment --comment 'the rest' -j rest"
            ));
            assert_eq!(accept("weft", true), Ok(Forwarding::NowAccepted), "{tool}");
            assert_eq!(sh(&format!("{tool} -S DOCKER-USER")), "-N DOCKER-USER\n");
            let rest = "-A FORWARD -m comment --comment \"the rest\" -j rest\n";
            let listing = format!("{tool} -S FORWARD");
            assert!(sh(&listing).ends_with(&format!("DOCKER-USER\n{OURS}{rest}")), "{}", sh(&listing));

            // The operator adds a rule behind ours, and later one that drops all before them.
            for (added, end) in [
                ("5 -s 192.0.2.9 -j DROP", format!("-j DROP\n{OURS}{rest}")),
                ("2 -j DROP", format!("{OURS}-A FORWARD -j DROP\n-A FORWARD -s 192.0.2.9/32 -j DROP\n{rest}")),
            ] {
                sh(&format!("{tool} -I FORWARD {added}"));
                assert_eq!(accept("weft", true), Ok(Forwarding::NowAccepted), "{tool}");
                assert_eq!(accept("weft", true), Ok(Forwarding::Accepted), "{tool}");
                assert!(sh(&listing).ends_with(&end), "{}", sh(&listing));
                assert_eq!(sh(&listing).matches("weft -j").count(), 3);
            }
            remove_exposed("weft");
            assert!(!sh(&format!("{tool} -S")).contains("weft"));
        });
    }
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn nftables_accepts_routed_traffic_after_the_operators_rules() {
    in_namespace(async |_, _| {
        sh("sysctl -q -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
            nft 'table inet own { chain c { type filter hook forward priority 0; policy drop;
                iifname weft accept comment weft; oifname weft accept comment weft
                ip saddr 192.0.2.9 drop; log; }; }'");
        assert_eq!(accept("weft", true), Ok(Forwarding::NowAccepted));
        assert_eq!(accept("weft", true), Ok(Forwarding::Accepted));
        let listed = sh("nft list chain inet own c");
        let rules: Vec<&str> = listed.lines().map(str::trim).skip(3).take(5).collect();
        let expected = [
            "ip saddr 192.0.2.9 drop",
            r#"iifname "weft" accept comment "weft""#,
            r#"oifname "weft" ct state established,related accept comment "weft""#,
            r#"oifname "weft" ct status dnat accept comment "weft""#,
            "log",
        ];
        assert_eq!(rules, expected);
        remove_exposed("weft");
        assert!(!sh("nft list ruleset").contains("weft"));
    });
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn accept_rules_are_not_duplicated_in_a_chain_that_iptables_cannot_list() {
    in_namespace(async |_, _| {
        enable_bridge_filtering();
        sh("iptables-nft -P FORWARD DROP; iptables-nft -N DOCKER-USER; iptables-nft -A FORWARD -j DOCKER-USER");
        fn add_native_rule(chain: &str) {
            sh(&format!("nft insert rule ip filter {chain} iifname eth0 ct state new log prefix x counter"));
        }
        fn count_ours(chain: &str) -> usize {
            sh(&format!("nft list chain ip filter {chain}")).matches("oifname \"weft\"").count()
        }

        add_native_rule("DOCKER-USER");
        assert_eq!(accept_bridged("weft"), Forwarding::NowAccepted);
        assert_eq!(accept_bridged("weft"), Forwarding::Accepted);
        assert_eq!((count_ours("DOCKER-USER"), count_ours("FORWARD")), (1, 0));

        // With such a rule in FORWARD, iptables cannot even list the policy.
        add_native_rule("FORWARD");
        assert_eq!(accept_bridged("weft"), Forwarding::NowAccepted);
        assert_eq!(accept_bridged("weft"), Forwarding::Accepted);
        assert_eq!(count_ours("FORWARD"), 1);
        remove("weft");
        assert_eq!((count_ours("DOCKER-USER"), count_ours("FORWARD")), (0, 0));
    });
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn chains_of_nftables_that_drop_get_the_rule_and_others_do_not() {
    in_namespace(async |_, _| {
        enable_bridge_filtering();
        for (family, table, policy, last) in [
            ("inet", "people", "drop", "tcp dport 22 accept"),
            ("ip", "firewalld", "accept", "counter reject"),
            ("inet", "harmless", "accept", "ip saddr 10.9.9.9 drop"),
            ("bridge", "frames", "drop", "ether type arp accept"),
        ] {
            sh(&format!(
                "nft add table {family} {table}; \
                 nft 'add chain {family} {table} c {{ type filter hook forward priority 0; policy {policy}; }}'; \
                 nft add rule {family} {table} c {last}"
            ));
        }
        let before = sh("nft list ruleset");
        assert_eq!(accept_bridged("weft"), Forwarding::NowAccepted);
        assert_eq!(accept_bridged("weft"), Forwarding::Accepted);
        let rules = sh("nft list ruleset");
        let ours = "iifname \"weft\" oifname \"weft\" accept comment \"weft\"";
        assert_eq!(rules.matches(ours).count(), 2, "{rules}");
        for bridged in ["iifname", "oifname"] {
            let bridged = format!("{bridged} \"weft*\" accept comment \"weft\"");
            assert_eq!(rules.matches(&bridged).count(), 1, "{rules}");
        }
        assert!(!sh("nft list table inet harmless").contains("weft"));
        assert_eq!(accept_bridged("other"), Forwarding::NowAccepted);
        assert_eq!(bridges(), names(["other", "weft"]));
        remove("weft");
        remove("other");
        assert_eq!(sh("nft list ruleset"), before);
    });
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn a_table_owned_by_firewalld_gives_an_error_until_the_bridge_is_trusted() {
    in_namespace(async |_, _| {
        enable_bridge_filtering();
        let chain = "add chain inet firewalld c { type filter hook forward priority 0; policy drop; }";
        // No other program can change an owned table while the owner's socket is open.
        let mut owner = Command::new("nft")
            .arg("-i")
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        let mut input = owner.stdin.take().unwrap();
        let lines = format!("add table inet firewalld {{ flags owner; }}\n{chain}\n");
        std::io::Write::write_all(&mut input, lines.as_bytes()).unwrap();
        let chain_appears = async {
            while !sh("nft list chains").contains("policy drop") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let result = tokio::time::timeout(Duration::from_secs(30), chain_appears).await;
        assert!(result.is_ok(), "the owner's chain did not appear");
        let error = accept("weft", false).unwrap_err();
        assert!(error.to_string().contains("--add-interface=weft"), "{error}");

        // The operator has followed the advice. firewalld cannot be queried here, so weft must see that in its rules.
        let zones = "add chain inet firewalld filter_FWD_trusted\nadd chain inet firewalld zones\n\
            add rule inet firewalld zones iifname \"old\" goto filter_FWD_trusted\n\
            add rule inet firewalld zones iifname \"weft\" jump filter_FWD_trusted\n";
        std::io::Write::write_all(&mut input, zones.as_bytes()).unwrap();
        let trusted = async {
            while accept("weft", false) != Ok(Forwarding::Accepted) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let result = tokio::time::timeout(Duration::from_secs(30), trusted).await;
        assert!(result.is_ok(), "the trusted zone was not detected");
        assert_eq!(accept("old", false), Ok(Forwarding::Accepted));
        assert!(accept("other", false).is_err());
        drop(input);
        owner.wait().unwrap();
    });
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn firewallds_ipv6_reverse_path_filter_is_reported_until_the_bridge_has_a_route() {
    in_namespace(async |netlink, _| {
        enable_bridge_filtering();
        sh(
            "nft add table inet firewalld; nft 'add chain inet firewalld p { type filter hook prerouting priority 10; }'",
        );
        let bridges = names(["other", "weft"]);
        assert_eq!(reverse_path::check(&bridges), Ok(Forwarding::NotFiltered));
        sh("nft add rule inet firewalld p meta nfproto ipv6 fib saddr . mark . iif oif missing drop");
        assert_eq!(reverse_path::check(&bridges), Err(ForwardError::ReversePath));
        netlink.add_bridge("weft").await.unwrap();
        netlink.set_up("weft").await.unwrap();
        assert_eq!(reverse_path::check(&bridges), Err(ForwardError::ReversePath));
        sh("ip address add fd00::1/64 dev weft nodad");
        assert_eq!(reverse_path::check(&bridges), Ok(Forwarding::NotFiltered));
    });
}
