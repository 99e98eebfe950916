//! The roster over time: hosts die, move, are reinstalled and upgraded, and commands say what they would end.

use std::collections::BTreeSet;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::last_release;

use super::certificates::wait_for_output;
use super::roster::wait_until_healthy;

/// Attaches new containers on a host, and returns their addresses.
fn attach_new(lab: &Lab, host: &str, count: usize) -> Vec<String> {
    let script = format!("for n in $(seq {count}); do ip netns add n$$-$n; weft attach netns:n$$-$n; done");
    lab.sh(host, &script).lines().map(str::to_owned).collect()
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
fn a_new_domain_and_a_revocation_say_what_they_end() {
    let lab = Lab::up("ending", 2, 1, &[]);
    assert!(
        lab.sh("host1", "weft restart --dns-domain corp.internal 2>&1")
            .contains("no longer answer for names in weft.local")
    );
    wait_for_output(&lab, "host2", "weft check || true", "host1 has another DNS domain");
    lab.sh("host2", "weft restart --dns-domain corp.internal; weft restart");
    wait_for_output(&lab, "host1", "weft dns list", "c2");
    wait_until_healthy(&lab, "host1");

    let said = lab.sh("host1", "weft host revoke host2 2>&1");
    assert!(said.contains("cut off with c2"), "{said}");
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
