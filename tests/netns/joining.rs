//! A new host needs a peer and the password, or one pasted line.

use support::lab::{Lab, SOON};
use support::{ensure, eventually, run};

use super::handover::sh;

const SETTINGS: &str =
    "--ipalloc-range 10.99.0.0/16 --ipalloc-default-subnet 10.99.4.0/24 --mtu 1300 --dns-domain corp.test.";

/// The line that `weft invite` prints.
pub(super) fn invite(lab: &Lab, host: &str, flags: &str) -> String {
    sh(lab, host, &format!("weft invite {flags}")).trim().to_owned()
}

/// Attaches the container with this number to its host; returns its address.
pub(super) fn attach(lab: &Lab, n: u16) -> String {
    sh(lab, &format!("host{n}"), &format!("weft attach --name c{n} netns:c{n}"))
}

#[track_caller]
fn has_the_settings(lab: &Lab) {
    let address = attach(lab, 2);
    assert!(address.starts_with("10.99.4."), "{address}");
    assert_eq!(sh(lab, "c2", "cat /sys/class/net/ethwe/mtu"), "1300\n");
    lab.pings("c2", "c1.corp.test", SOON);
}

#[test]
fn a_host_that_is_told_a_peer_and_the_password_adopts_the_settings_and_keeps_them() {
    let lab = Lab::bare("adopt", 2, 1);
    let launch = "WEFT_PASSWORD=the-password-of-this-lab weft launch";
    sh(&lab, "host1", &format!("{launch} {SETTINGS}"));
    attach(&lab, 1);
    sh(&lab, "host2", &format!("{launch} host1"));
    has_the_settings(&lab);
    assert_eq!(lab.report("host1").warnings, Vec::<String>::new());
    sh(&lab, "host1", "weft stop");
    sh(&lab, "host2", &format!("weft stop; {launch}"));
    sh(&lab, "host1", &format!("{launch} {SETTINGS}"));
    has_the_settings(&lab);
}

#[test]
fn the_pasted_line_is_all_and_leaves_no_secret_behind() {
    let lab = Lab::bare("invite", 3, 1);
    sh(&lab, "host1", &format!("weft launch {SETTINGS} --cluster ours --port 7000"));
    attach(&lab, 1);
    let line = invite(&lab, "host1", "");
    sh(&lab, "host2", &line);
    has_the_settings(&lab);
    let token = line.strip_prefix("weft join weft1_").unwrap();
    for host in ["host1", "host2"] {
        let all = sh(
            &lab,
            host,
            "cat /var/lib/weft/* /proc/$(cat /run/weft/weft.pid)/cmdline /proc/$(cat /run/weft/weft.pid)/environ 2>&1 | tr -d '\\0'; weft report",
        );
        assert!(all.contains("certificate") && !all.contains(&token[24..60]), "{all}");
        // After a reboot nothing is given any more.
        lab.crash(host);
        sh(&lab, host, "weft launch");
    }
    lab.pings("c1", "c2.corp.test", SOON);
    assert!(lab.exec("host2", &["sh", "-c", &line]).stderr.contains("already"));

    // The network is closed now, also to a host that knows all its settings.
    sh(&lab, "host3", &format!("weft launch {SETTINGS} --cluster ours --port 7000 host1"));
    eventually("the stranger is refused", SOON, || {
        let shown = sh(&lab, "host3", "weft debug connections");
        ensure(shown.contains("failed") && shown.contains("weft invite"), shown)
    });
    sh(&lab, "host3", &invite(&lab, "host1", ""));
    attach(&lab, 3);
    lab.pings("c3", "c2.corp.test", SOON);
}

#[test]
fn an_invitation_that_does_not_serve_is_refused_with_its_reason() {
    let lab = Lab::bare("uninvited", 4, 0);
    let refused = |line: &str, reason: &str| {
        let said = lab.exec("host3", &["sh", "-c", line]).failure(1);
        assert!(said.contains(reason) && !said.contains("weft1_"), "{said}");
    };
    for host in ["host1", "host4"] {
        sh(&lab, host, "weft launch");
    }
    let [used, good] = [(); 2].map(|()| invite(&lab, "host1", ""));
    let expired = invite(&lab, "host1", "--ttl 1s");
    let foreign = invite(&lab, "host4", "--address host1");
    sh(&lab, "host2", &used);
    eventually("one has expired", SOON, || {
        let shown = sh(&lab, "host1", "weft admin show");
        ensure(shown.matches("Invitation").count() == 1, shown)
    });
    for wire in ["cut", "mend"] {
        run(&mut lab.lab(wire, &["host1", "host2"])).success();
        refused(&used, "was used already, by host2");
        refused(&expired, "has expired");
        refused(&good[..good.len() - 3], "was altered");
        refused(&foreign, "for another network");
    }
    sh(&lab, "host1", "weft stop");
    refused(&good, "is still good");
    sh(&lab, "host1", "weft launch");
    sh(&lab, "host3", &format!("echo '{good}' | weft join -"));
}
