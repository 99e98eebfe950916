//! A new host needs a peer and the password, or one pasted line.

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::certificates::{RECONNECT_TIMEOUT, wait_for_output};
use super::roster::wait_until_healthy;

/// The variable that gives the password to a network without certificates.
pub(crate) const PASSWORD: &str = "WEFT_PASSWORD=the-password-of-this-lab";
const SETTINGS: &str =
    "--ipalloc-range 10.99.0.0/16 --ipalloc-default-subnet 10.99.4.0/24 --mtu 1300 --dns-domain corp.test.";

/// Runs `weft invite` on a host, and returns the `weft join` command that it prints.
pub(crate) fn invite(lab: &Lab, host: &str, flags: &str) -> String {
    lab.sh(host, &format!("weft invite {flags}")).trim().to_owned()
}

/// Starts a network of a released program on the first `hosts` hosts, by invitation.
pub(crate) fn launch_release(lab: &Lab, release: &str, hosts: u16) {
    let join =
        lab.sh("host1", &format!("{release} launch >&2; {release} invite --reusable")).replacen("weft", release, 1);
    for n in 2..=hosts {
        lab.sh(&format!("host{n}"), &join);
    }
}

/// Attaches the container with this number to its host; returns its address.
pub(crate) fn attach_container(lab: &Lab, n: u16) -> String {
    lab.sh(&format!("host{n}"), &format!("weft attach --name c{n} netns:c{n}"))
}

/// Attaches c2 on host2, and asserts that its subnet, MTU and DNS domain are those of [`SETTINGS`].
#[track_caller]
fn assert_settings_adopted(lab: &Lab) {
    let address = attach_container(lab, 2);
    assert!(address.starts_with("10.99.4."), "{address}");
    assert_eq!(lab.sh("c2", "cat /sys/class/net/ethwe/mtu"), "1300\n");
    lab.wait_for_ping("c2", "c1.corp.test", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn a_host_given_a_peer_and_the_password_adopts_and_keeps_the_networks_settings() {
    let lab = Lab::bare("adopt", 2, 1);
    let launch = format!("{PASSWORD} weft launch");
    lab.sh("host1", &format!("{launch} {SETTINGS}"));
    attach_container(&lab, 1);
    lab.sh("host2", &format!("{launch} host1"));
    assert_settings_adopted(&lab);
    assert_eq!(lab.report("host1").warnings, Vec::<String>::new());
    lab.sh("host1", "weft stop");
    lab.sh("host2", &format!("weft stop; {launch}"));
    lab.sh("host1", &format!("{launch} {SETTINGS}"));
    assert_settings_adopted(&lab);
}

#[test]
#[ignore = "needs root"]
fn the_join_command_is_enough_to_join_and_its_token_is_not_stored() {
    let lab = Lab::bare("invite", 3, 1);
    lab.sh("host1", &format!("weft launch {SETTINGS} --cluster ours --port 7000"));
    attach_container(&lab, 1);
    let line = invite(&lab, "host1", "");
    lab.sh("host2", &line);
    assert_settings_adopted(&lab);
    let token = line.strip_prefix("weft join weft1_").unwrap();
    for host in ["host1", "host2"] {
        let all = lab.sh(host,
            "cat /var/lib/weft/* /proc/$(cat /run/weft/weft.pid)/cmdline /proc/$(cat /run/weft/weft.pid)/environ 2>&1 | tr -d '\\0'; weft report",
        );
        assert!(all.contains("certificate") && !all.contains(&token[24..60]), "{all}");
        // After a reboot the router is launched without any flags.
        lab.crash(host);
        lab.sh(host, "weft launch");
    }
    lab.wait_for_ping("c1", "c2.corp.test", PROPAGATION_TIMEOUT);
    assert!(lab.exec("host2", &["sh", "-c", &line]).stderr.contains("already"));

    // The network is closed now, also to a host that knows all its settings.
    lab.sh("host3", &format!("weft launch {SETTINGS} --cluster ours --port 7000 host1"));
    eventually("the uninvited host is refused", PROPAGATION_TIMEOUT, || {
        let shown = lab.sh("host3", "weft debug connections");
        ensure(shown.contains("failed") && shown.contains("weft invite"), shown)
    });
    lab.sh("host3", &invite(&lab, "host1", ""));
    attach_container(&lab, 3);
    lab.wait_for_ping("c3", "c2.corp.test", PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn an_invalid_invitation_is_refused_with_the_reason() {
    let lab = Lab::bare("uninvited", 4, 0);
    let assert_refused = |line: &str, reason: &str| {
        let stderr = lab.exec("host3", &["sh", "-c", line]).failure(1);
        assert!(stderr.contains(reason) && !stderr.contains("weft1_"), "{stderr}");
    };
    for host in ["host1", "host4"] {
        lab.sh(host, "weft launch");
    }
    let used = invite(&lab, "host1", "");
    let good = invite(&lab, "host1", "");
    let expired = invite(&lab, "host1", "--ttl 1s");
    let foreign = invite(&lab, "host4", "--address host1");
    lab.sh("host2", &used);
    eventually("the short-lived invitation has expired", PROPAGATION_TIMEOUT, || {
        let shown = lab.sh("host1", "weft admin show");
        ensure(shown.matches("Invitation").count() == 1, shown)
    });
    assert_refused(&used, "was used already, by host2");
    assert_refused(&expired, "has expired");
    assert_refused(&good[..good.len() - 3], "was altered");
    assert_refused(&foreign, "for another network");
    lab.sh("host1", "weft stop");
    lab.sh("host3", &format!("echo '{good}' | weft join - >/run/join.log 2>&1 &"));
    wait_for_output(&lab, "host3", "cat /run/join.log", "is still good");
    lab.sh("host1", "weft launch");
    wait_for_output(&lab, "host3", "cat /run/join.log", "has joined");
    wait_for_output(&lab, "host1", "weft host list", "host3");
}

#[test]
#[ignore = "needs root"]
fn joining_from_another_network_discards_the_old_ring_and_a_joining_clone_gets_a_new_key() {
    let lab = Lab::bare("foreign", 4, 1);
    lab.sh("host1", "weft launch; weft attach --name c1 10.32.0.9/12 netns:c1");
    let line = invite(&lab, "host1", "--reusable");
    let launch = "weft launch --password=the-password-of-the-old-network";
    lab.sh("host2", &format!("{launch} host3"));
    lab.sh("host3", &format!("{launch} host2"));
    lab.sh("host2", "weft attach --name c2 10.32.0.77/12 netns:c2");
    lab.sh("host3", "weft stop");
    lab.sh("host2", &format!("weft stop; {line}"));
    lab.wait_for_ping("c2", "c1", RECONNECT_TIMEOUT);
    let owners = lab.report("host1").ipam.unwrap().owners;
    assert!(owners.iter().all(|owner| owner.reachable), "{owners:?}");
    wait_until_healthy(&lab, "host2");

    // host4 gets the state of host2, with the hardware identifiers of a third machine.
    let mut state: Value = serde_json::from_str(&lab.sh("host2", "cat /var/lib/weft/state.json")).unwrap();
    state["machine"] = json!({ "id": "0000", "hardware": "1111", "macs": [] });
    let uuid = "mount -t tmpfs none /sys/class; mkdir -p /sys/class/dmi/id /sys/class/net; echo 2222 >/sys/class/dmi/id/product_uuid";
    lab.sh("host4", &format!("{uuid}; mkdir -p /var/lib/weft; echo '{state}' >/var/lib/weft/state.json"));
    assert!(lab.exec("host4", &["weft", "launch"]).failure(1).contains("an invitation of its own"));
    assert!(lab.sh("host4", &format!("{line} 2>&1")).contains("gets a new key"));
    attach_container(&lab, 4);
    lab.wait_for_ping("c4", "c2", RECONNECT_TIMEOUT);
    lab.sh("host4", "weft reset; [ ! -e /var/lib/weft/cloned-* ]");
}

#[test]
#[ignore = "needs root"]
fn a_joined_host_relaunches_from_its_state_file_and_a_foreground_join_takes_over() {
    let lab = Lab::bare("restored", 2, 1);
    lab.sh("host1", &format!("weft launch {SETTINGS} --cluster ours"));
    attach_container(&lab, 1);
    let line = invite(&lab, "host1", "");
    let token = line.strip_prefix("weft join ").unwrap();
    assert!(lab.exec("host2", &["weft", "launch", token]).failure(1).contains("weft join"));
    lab.sh("host2", &line);
    lab.sh("host2", "weft stop; cd /var/lib/weft; rm launched.json neighbours.json; weft launch");
    assert_settings_adopted(&lab);

    assert!(lab.sh("host2", &format!("{line} --dns-ttl 5 2>&1")).contains("keeps its settings"));
    lab.sh("host2", &format!("WEFT_TOKEN={token} setsid weft join --foreground --dns-ttl 7 >/run/join.log 2>&1 &"));
    wait_for_output(&lab, "host2", "weft settings | grep dns-ttl", "7");
    lab.wait_for_ping("c2", "c1.corp.test", PROPAGATION_TIMEOUT);
}

/// The start of a script on a host of [`lab_with_systemd`].
const WITH_SYSTEMD: &str = "export PATH=/run/bin:$PATH; unset WEFT_CONFIG";

/// Starts two hosts with a stand-in for `systemctl`, whose service has none of its caller's variables.
fn lab_with_systemd(name: &str) -> Lab {
    let lab = Lab::bare(name, 2, 0);
    let systemctl = r#"case $1 in
        is-enabled) [ -e /run/enabled ] && echo enabled ;;
        enable) touch /run/enabled ;;
        disable) rm /run/enabled ;;
        start | restart) env -u WEFT_DNS_TTL -u WEFT_PASSWORD weft launch --takeover --no-service && touch /run/started ;;
        esac"#;
    for host in ["host1", "host2"] {
        lab.sh(host, "rm -f /etc/systemd /etc/weft; mkdir -p /run/bin /run/systemd/system /etc/systemd/system");
        lab.sh(host, "touch /etc/systemd/system/weft.service");
        lab.sh(
            host,
            &format!("printf '#!/bin/sh\\n%s' '{systemctl}' >/run/bin/systemctl; chmod +x /run/bin/systemctl"),
        );
    }
    lab
}

#[test]
#[ignore = "needs root"]
fn a_launch_with_a_password_comes_back_as_a_service_until_a_reset_deletes_what_it_has_saved() {
    let lab = lab_with_systemd("launch-service");
    let sh = |host, script: &str| lab.sh(host, &format!("{WITH_SYSTEMD}; {script}"));
    sh("host1", &format!("{PASSWORD} weft launch --no-service; [ ! -e /run/enabled ]"));
    sh("host2", "mkdir /etc/weft; echo 'nickname = \"mine\"' >/etc/weft/weft.toml");
    sh("host2", "weft launch --password a-password-that-is-out-of-date --dns-ttl 7; weft stop");
    let password = PASSWORD.strip_prefix("WEFT_PASSWORD=").unwrap();
    sh("host2", &format!("echo {password} | weft launch --password-file /dev/stdin host1"));
    assert_eq!(sh("host2", "[ -e /run/enabled ] && stat -c %a /etc/weft/weft.toml"), "600\n");
    let said = sh("host2", "weft stop; weft launch 2>&1");
    assert!(said.contains("this launch has taken: ") && said.contains("dns-ttl"), "{said}");
    // A file in /etc is read again at each start.
    sh("host2", "weft stop; echo a-mistyped-password >/etc/weft/secret; weft launch --password-file /etc/weft/secret");
    sh("host2", &format!("echo {password} >/etc/weft/secret"));

    sh("host2", "weft stop; systemctl start weft");
    wait_for_output(&lab, "host1", "weft host list", "mine");
    wait_until_healthy(&lab, "host1");
    assert_eq!(sh("host2", "weft reset && [ ! -e /run/enabled ] && cat /etc/weft/weft.toml"), "nickname = \"mine\"\n");
}

#[test]
#[ignore = "needs root"]
fn a_launch_that_is_interrupted_once_its_router_exists_still_sets_up_the_service() {
    let lab = lab_with_systemd("launch-interrupted");
    // A shell starts its background jobs with the interrupt ignored.
    let script = "env --default-signal=INT weft launch host2 & until [ -e /run/weft/weft.pid ]; do sleep 0.01; done
        kill -INT $!; wait $!; [ -e /run/enabled ] && [ -e /run/started ]";
    lab.sh("host1", &format!("{WITH_SYSTEMD}; {script}"));
}

#[test]
#[ignore = "needs root"]
fn launch_and_join_pass_settings_to_the_systemd_service_and_reset_disables_it() {
    let lab = lab_with_systemd("join-service");
    let path = WITH_SYSTEMD;
    let line = lab.sh("host1", &format!("{path}; WEFT_DNS_TTL=7 weft launch --nickname first >&2; weft invite"));
    lab.sh("host2", &format!("{path}; WEFT_DNS_TTL=7 {} --nickname second", line.trim()));
    for (host, nickname) in [("host1", "first"), ("host2", "second")] {
        let settings = lab.sh(host, "[ -e /run/enabled -a -e /run/started ] && weft settings | grep weft.toml");
        let values: Vec<_> = settings.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert!(values.contains(&nickname) && values.contains(&"7"), "{settings}");
    }
    lab.sh("host2", &format!("{path}; weft reset && [ ! -e /run/enabled ]"));
}
