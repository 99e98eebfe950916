//! The roster over time: hosts die, move, are reinstalled and upgraded, and commands say what they would end.

use std::collections::BTreeSet;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::last_release;
use support::{ensure, eventually};

use super::certificates::wait_for_output;
use super::roster::wait_until_healthy;

/// A command that applies a policy which isolates all containers of the default namespace.
const SHIELD: &str = r#"echo '{"metadata": {"name": "shield"}, "spec": {"podSelector": {}}}' | weft policy apply -"#;

/// Attaches new containers on a host, and returns their addresses.
fn attach_new(lab: &Lab, host: &str, count: usize) -> Vec<String> {
    let script = format!("for n in $(seq {count}); do ip netns add n$$-$n; weft attach netns:n$$-$n; done");
    lab.sh(host, &script).lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "needs root"]
fn a_share_comes_with_the_join_grows_with_use_and_serves_a_host_that_boots_alone() {
    let lab = Lab::bare("standby", 2, 0);
    lab.launch(2, &["--ipalloc-range", "10.32.0.0/26"]);
    let share = |size| {
        eventually("host2 has its share", PROPAGATION_TIMEOUT, || {
            let owners = lab.report("host2").ipam.unwrap().owners;
            ensure(
                owners.iter().any(|owner| owner.nickname == "host2" && owner.addresses == size),
                format!("{owners:?}"),
            )
        })
    };
    share(4);
    attach_new(&lab, "host2", 3);
    share(8);
    lab.crash("host1");
    lab.sh("host2", "weft stop; weft launch");
    attach_new(&lab, "host2", 5);
    assert!(!lab.sh("host2", "weft network ranges").contains("elector"));
    wait_for_output(&lab, "host2", "weft check --local || true", "hosts that are down hold 56 addresses");
    wait_for_output(&lab, "host2", "weft host list", "has been down for");
    wait_for_output(&lab, "host2", "weft check || true", "weft admin recover --replace");
}

#[test]
#[ignore = "needs root"]
fn the_predecessor_of_a_reinstalled_host_is_named_with_a_command_that_works_and_spares_the_new_one() {
    let lab = Lab::bare("twin", 3, 0);
    lab.launch(2, &[]);
    wait_until_healthy(&lab, "host1");
    let advice = format!("run on host1: weft host revoke {}", lab.report("host2").router.name);
    lab.crash("host2");
    wait_for_output(&lab, "host1", "weft check || true", "run on host1: weft host revoke host2");
    let said = lab.sh("host3", &format!("weft join {} --nickname host2 2>&1", lab.invite(&[])));
    assert!(said.contains(&advice) && said.contains("runs at each boot"), "{said}");
    wait_for_output(&lab, "host1", "weft check || true", &advice);
    lab.sh("host1", "weft admin add host2; weft host revoke host2");
    assert!(lab.sh("host1", "! weft host revoke host2 2>&1").contains("the one that is up is not"));
    wait_until_healthy(&lab, "host3");
    assert!(lab.sh("host3", "weft admin show | grep This").contains("admin"));
    lab.sh("host1", "echo y | script -qec 'weft host revoke host2' /dev/null");
    wait_for_output(&lab, "host1", "weft check || true", "1 host,");
}

#[test]
#[ignore = "needs root"]
fn a_new_join_line_reunites_hosts_that_have_all_moved() {
    let lab = Lab::up("moved", 2, 1, &[]);
    for n in 1..=2 {
        lab.sh(
            &format!("host{n}"),
            &format!("weft stop; ip addr flush dev eth0; ip addr add 198.18.0.10{n}/24 dev eth0"),
        );
    }
    lab.sh("host1", "weft launch");
    lab.join("host2", &[]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    wait_until_healthy(&lab, "host2");
    lab.sh("host2", "weft host forget 198.18.0.1");
    assert_eq!(lab.report("host2").router.targets, ["198.18.0.101:6783"]);
}

#[test]
#[ignore = "needs root"]
fn without_a_roster_a_former_neighbour_is_not_dialled() {
    let lab = Lab::bare("forgotten", 2, 0);
    lab.sh("host1", "WEFT_PASSWORD=forgotten-secret weft launch");
    lab.sh("host2", "WEFT_PASSWORD=forgotten-secret weft launch host1");
    wait_for_output(&lab, "host1", "weft check", "1 link");
    lab.sh("host2", "weft host forget host1; weft stop");
    // The first dial of a known host comes within five seconds, and would be listed as failed.
    lab.sh("host1", "weft stop; WEFT_PASSWORD=forgotten-secret weft launch; sleep 6");
    assert_eq!(lab.report("host1").router.connections, []);
}

#[test]
#[ignore = "needs root"]
fn without_a_roster_a_host_that_has_moved_finds_its_neighbour() {
    let lab = Lab::bare("wanderer", 2, 0);
    let launch = "WEFT_PASSWORD=wanderers-secret weft launch";
    lab.sh("host1", launch);
    lab.sh("host2", &format!("{launch} host1"));
    wait_for_output(&lab, "host1", "cat /var/lib/weft/neighbours.json", "198.18.0.2");
    lab.sh("host1", &format!("weft stop; ip addr flush dev eth0; ip addr add 198.18.0.101/24 dev eth0; {launch}"));
    wait_for_output(&lab, "host1", "weft check || true", "1 link");
}

#[test]
#[ignore = "needs root"]
fn a_restored_host_works_alone_names_the_others_and_is_content_when_they_return_elsewhere() {
    let lab = Lab::up("restored", 3, 1, &[]);
    for host in ["host1", "host2", "host3"] {
        lab.sh(host, "weft stop");
    }
    lab.sh("host3", "find /var/lib/weft -type f ! -name state.json -delete; weft launch");
    attach_new(&lab, "host3", 1);
    wait_for_output(&lab, "host3", "weft check || true", "host2: unreachable");
    assert!(!lab.sh("host3", "weft check || true").contains("forget"));

    lab.sh("host1", "ip addr flush dev eth0; ip addr add 198.18.0.101/24 dev eth0; weft launch");
    lab.sh("host2", "weft launch");
    wait_until_healthy(&lab, "host3");
}

#[test]
#[ignore = "needs root"]
fn a_new_domain_a_scope_and_a_revocation_say_what_they_end() {
    let lab = Lab::up("ending", 2, 1, &[]);
    assert!(
        lab.sh("host1", "weft restart --dns-domain corp.internal 2>&1")
            .contains("no longer answer for names in weft.local")
    );
    wait_for_output(&lab, "host2", "weft check || true", "host1 has another DNS domain");
    lab.sh("host2", "weft restart --dns-domain corp.internal; weft restart");
    wait_for_output(&lab, "host1", "weft dns list", "c2");
    wait_until_healthy(&lab, "host1");

    lab.sh("host1", SHIELD);
    assert_eq!(lab.sh("host1", "weft admin scope host2 default 2>&1"), "");
    let said = lab.sh("host1", "weft admin scope host2 web 2>&1; weft host revoke host2 2>&1");
    assert!(said.contains("default/shield will no longer apply to c2") && said.contains("cut off with c2"), "{said}");
}

#[test]
#[ignore = "needs root"]
fn a_recovery_by_a_host_that_was_away_names_the_newer_policy_until_it_is_applied_again() {
    let lab = Lab::up("stale", 3, 1, &[]);
    lab.sh("host1", &SHIELD.replace("shield", "older"));
    wait_for_output(&lab, "host2", "weft policy list", "older");
    lab.sh("host2", "weft stop");
    lab.sh("host1", SHIELD);
    wait_for_output(&lab, "host3", "weft policy list", "shield");
    lab.crash("host1");
    lab.sh("host3", "weft stop");
    let line = lab.sh("host2", "weft launch >&2; weft admin recover --replace");
    lab.sh("host3", "weft launch");
    wait_for_output(&lab, "host3", "weft check --local || true", "host2 does not trust");
    let said = lab.sh("host3", &format!("{} 2>&1", line.trim()));
    assert!(said.contains("default/shield will be dropped") && !said.contains("older"), "{said}");
    let warnings = "weft check --local | grep -c 'default/shield was dropped' || true";
    wait_for_output(&lab, "host3", warnings, "1");
    lab.sh("host2", SHIELD);
    wait_for_output(&lab, "host3", warnings, "0");
}

#[test]
#[ignore = "needs root and the last release"]
fn an_upgrade_with_one_host_down_throughout_gives_no_address_twice() {
    let release = last_release();
    let lab = Lab::bare("upgrade-fleet", 4, 0);
    let hosts = ["host1", "host2", "host3", "host4"];
    let line =
        lab.sh("host1", &format!("{release} launch --ipalloc-range 10.32.0.0/25 >&2; {release} invite --reusable"));
    for host in &hosts[1..] {
        lab.sh(host, &line.replacen("weft", &release, 1));
    }
    let mut given = hosts.map(|host| attach_new(&lab, host, 2)).concat();
    lab.crash("host4");
    for upgraded in &hosts[..3] {
        lab.sh(upgraded, "weft restart");
        given.extend(hosts[..3].iter().flat_map(|host| attach_new(&lab, host, 2)));
    }
    // host1 uses up its share of the range, and is granted more.
    given.extend(attach_new(&lab, "host1", 30));
    lab.sh("host4", "weft launch");
    given.extend(attach_new(&lab, "host4", 2));
    assert_eq!(BTreeSet::from_iter(&given).len(), 58);
    wait_until_healthy(&lab, "host4");
    wait_for_output(&lab, "host1", "weft network ranges | grep -c electors || true", "0");
}
