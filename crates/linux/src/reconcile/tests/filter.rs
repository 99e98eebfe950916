//! The rules in the host's packet filter come back, and those of an exposed host come and go.

use weft_desired::{Exposed, HostFilter, Masqueraded};

use super::*;

fn bridged_frames_are_filtered() {
    sh("sysctl -q -w net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1");
}

async fn set(host: &mut Host, exposed: Option<Exposed>) {
    let filter = HostFilter {
        bridges: [BRIDGE.to_owned()].into(),
        exposed,
        ..HostFilter::default()
    };
    assert_eq!(host.apply(Part::Filter, |all| all.filter.set(filter)).await, []);
}

async fn filtering_host() -> Host {
    let mut host = Host::start().await;
    set(&mut host, None).await;
    host
}

#[test]
fn what_is_flushed_is_put_back() {
    for tool in ["iptables-legacy", "iptables-nft"] {
        in_namespace(async |_, _| {
            bridged_frames_are_filtered();
            let host = filtering_host().await;
            for _ in 0..2 {
                // The filter comes, or is emptied, while the driver is there.
                sh(&format!("{tool} -P FORWARD DROP; {tool} -F FORWARD"));
                let back = async {
                    while !sh(&format!("{tool} -S FORWARD")).contains("--comment weft") {
                        sleep(Duration::from_millis(50)).await;
                    }
                };
                let back = timeout(Duration::from_secs(5), back).await;
                assert!(back.is_ok(), "{tool}: not put back");
            }
            assert_eq!(host.trouble(Part::Filter), []);
        });
    }
}

#[test]
fn of_many_rules_that_were_added_in_vain_one_stays() {
    in_namespace(async |_, _| {
        bridged_frames_are_filtered();
        let ours = "DOCKER-USER -i weft -o weft -m comment --comment weft -j ACCEPT";
        sh(&format!(
            "iptables-nft -P FORWARD DROP; iptables-nft -N DOCKER-USER; iptables-nft -A FORWARD -j DOCKER-USER
             for i in 1 2 3 4 5 6 7 8 9; do iptables-nft -I {ours}; done
             iptables-nft -A DOCKER-USER -i weft -o eth0 -j ACCEPT
             nft insert rule ip filter DOCKER-USER iifname eth0 ct state new counter"
        ));
        let count = || {
            let rules = sh("nft list chain ip filter DOCKER-USER");
            let ours = rules.matches("oifname \"weft\"").count();
            (ours, rules.matches("counter").count())
        };
        assert_eq!(count(), (9, 11));
        let _host = filtering_host().await;
        assert_eq!(count(), (1, 3));
    });
}

#[test]
fn the_rules_of_an_exposed_host_come_back_and_go() {
    in_namespace(async |_, _| {
        bridged_frames_are_filtered();
        sh("iptables-nft -P FORWARD DROP");
        let mut host = filtering_host().await;
        let hidden = sh("nft -s list ruleset");
        let exposed = Exposed {
            bridge: BRIDGE.to_owned(),
            control_port: 6783,
            masqueraded: vec![Masqueraded { cidr: "10.32.0.9/12".parse().unwrap(), is_gateway: false }],
        };
        set(&mut host, Some(exposed)).await;
        assert!(sh("iptables-nft -S FORWARD").contains("FORWARD -o weft"));
        assert!(sh("nft list table inet weft_expose").contains("masquerade"));
        assert_eq!(sh("sysctl -n net.ipv4.ip_forward"), "1\n");
        sh("nft delete table inet weft_expose");
        until("back", async || sh("nft list ruleset").contains("masquerade")).await;
        set(&mut host, None).await;
        assert_eq!(sh("nft -s list ruleset"), hidden);
    });
}
