//! Networks with certificates: the way there from a password, roles, revocation and relays.

use std::process::Command;
use std::time::Duration;

use support::lab::{Lab, SOON, metrics};
use support::programs::released;
use support::{ensure, eventually, run};

use super::handover::{POLICY, address, end_unharmed, sh, steady, terminations};
use super::joining::{attach, invite};

const PASSWORD: &str = "--password=the-password-of-this-lab";
/// How long a host may take to find its way back.
pub(super) const BACK: Duration = Duration::from_secs(30);

/// Host 1 has invited all others, and each has a container.
pub(super) fn invited(lab: &Lab, hosts: u16) {
    sh(lab, "host1", "weft launch");
    let line = invite(lab, "host1", "--reusable");
    attach(lab, 1);
    for n in 2..=hosts {
        sh(lab, &format!("host{n}"), &line);
        attach(lab, n);
        lab.pings("c1", &format!("c{n}"), SOON);
    }
}

#[track_caller]
pub(super) fn comes_to_show(lab: &Lab, host: &str, script: &str, text: &str) {
    eventually(&format!("{host} shows {text:?}"), BACK, || {
        let shown = sh(lab, host, script);
        ensure(shown.contains(text), shown)
    });
}

#[test]
fn five_hosts_are_converted_under_traffic_and_no_connection_breaks() {
    let lab = Lab::up("convert", 5, 1, &[PASSWORD]);
    let hosts = [1, 2, 3, 4, 5].map(|n| format!("host{n}"));
    sh(
        &lab,
        "host2",
        &format!("echo '{POLICY}' | weft policy apply -; weft service add web --port 8080 --label app=web"),
    );
    sh(&lab, "host3", "weft attach --label app=web netns:c3");
    let _server = lab.helper("c3", &["service-serve"]);
    let (web, c3) = (format!("{}:8080", address(&lab, "web")), address(&lab, "c3"));
    eventually("the service answers", SOON, || {
        let answer = lab.task("c4", &["service-call", &web, "1"]).remove(0);
        ensure(answer.starts_with(&c3), answer)
    });
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c5", &["flow", &c3, "7000"]));
    let tasks = vec![steady(&lab, "c2", "query", "c5.weft.local"), steady(&lab, "c4", "connect", &web)];
    let before = hosts.each_ref().map(|host| terminations(&lab, host));

    sh(&lab, "host1", "weft admin init");
    for host in &hosts {
        eventually("the conversion has ended", SOON, || {
            let shown = sh(&lab, host, "weft admin show");
            ensure(shown.contains("Network") && !shown.contains("Converting"), shown)
        });
    }
    sh(&lab, "host3", "weft restart");
    sh(&lab, "host1", "weft service add other --port 80 --label app=other");
    comes_to_show(&lab, "host3", "weft service list", "other");
    end_unharmed(tasks);
    assert_eq!(stream.end(), sink.wait());
    assert_eq!(hosts.each_ref().map(|host| terminations(&lab, host)), before);
    assert!(sh(&lab, "host5", "weft policy list").contains("all"));

    // The password admits nobody, and a member needs it no more.
    sh(&lab, "host4", "weft stop; weft launch");
    sh(&lab, "host5", &format!("weft reset --force; weft launch {PASSWORD} host1"));
    comes_to_show(&lab, "host5", "weft debug connections", "weft invite");
    lab.pings("c4", "c3", SOON);
}

#[test]
fn only_admins_change_the_network_and_the_key_may_live_elsewhere() {
    let lab = Lab::bare("roles", 3, 1);
    invited(&lab, 3);
    let add = |name| format!("weft service add {name} --port 80 --label app=web");
    let is_refused = |host, script: &str| {
        let outcome = lab.exec(host, &["sh", "-c", script]);
        assert!(outcome.code != Some(0) && outcome.stderr.contains("weft admin unlock"), "{outcome:?}");
    };
    for script in [&add("one"), "weft invite", "weft host revoke host3", "weft admin add host2"] {
        is_refused("host2", script);
    }
    sh(&lab, "host1", "weft admin add host2");
    comes_to_show(&lab, "host2", "weft admin show", "host2");
    sh(&lab, "host2", &add("one"));
    is_refused("host2", "weft admin add host3");

    let key = sh(&lab, "host1", "weft admin export --remove");
    is_refused("host1", "weft admin add host3");
    sh(&lab, "host3", &format!("echo {} | weft admin unlock -; {}; weft admin lock", key.trim(), add("two")));
    is_refused("host3", &add("three"));
    for name in ["one", "two"] {
        comes_to_show(&lab, "host1", "weft service list", name);
    }

    // The key is lost.
    let line = sh(&lab, "host3", "weft admin recover");
    sh(&lab, "host3", &add("three"));
    lab.ping("c1", "c3").unwrap();
    sh(&lab, "host1", &line);
    comes_to_show(&lab, "host1", "weft service list", "three");
}

#[test]
fn a_revocation_holds_for_a_host_that_was_down() {
    let lab = Lab::bare("uncertified", 3, 1);
    invited(&lab, 3);
    lab.pings("c2", "c3", SOON);
    lab.crash("host2");
    sh(&lab, "host1", "weft host revoke host3");
    sh(&lab, "host2", "weft launch");
    lab.pings("c2", "c1", BACK);
    comes_to_show(&lab, "host2", "weft admin show", "host3");
    sh(&lab, "host3", "weft stop; weft launch host1 host2");
    comes_to_show(&lab, "host3", "weft debug connections", "was revoked");
    assert!(lab.ping("c2", "c3").is_err());
    let again = lab.exec("host3", &["sh", "-c", &invite(&lab, "host1", "")]);
    assert!(again.failure(1).contains("weft reset"));
}

#[test]
fn relayed_frames_go_through_a_tunnel_which_outlasts_a_restart() {
    let lab = Lab::bare("tunnel", 3, 1);
    run(&mut lab.lab("cut", &["host2", "host3"])).success();
    invited(&lab, 3);
    lab.pings("c2", "c3", SOON);
    // A relayed frame without a tunnel would be dropped as forged.
    let before = metrics(&lab, "host1")["weft_frames_relayed_total"];
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c2", &["flow", "c3", "7000"]));
    for host in ["host2", "host3", "host2"] {
        sh(&lab, host, "weft restart");
        eventually("large frames pass", SOON, || {
            let outcome = lab.exec("c3", &["weft", "lab", "ping", "--size", "10000", "c2"]);
            ensure(outcome.code == Some(0), outcome.stdout)
        });
    }
    assert_eq!(stream.end(), sink.wait());
    assert!(metrics(&lab, "host1")["weft_frames_relayed_total"] > before + 40);
}

#[test]
fn every_thread_of_the_router_has_only_the_capabilities_of_the_unit() {
    let lab = Lab::up("capabilities", 1, 1, &[]);
    let unit = include_str!("../../dist/weft.service").lines();
    let listed = unit.filter_map(|line| line.strip_prefix("CapabilityBoundingSet=")).flat_map(|all| all.split(' '));
    let known = listed.map(|name| rustix::thread::CapabilitySet::from_name(&name["CAP_".len()..]).unwrap());
    let allowed: u64 = known.map(|set| set.bits()).sum();
    let sets = sh(&lab, "host1", &format!("grep -h ^Cap /proc/{}/task/*/status | cut -f2", lab.router("host1")));
    let held = sets.lines().fold(0, |held, set| held | u64::from_str_radix(set, 16).unwrap());
    assert!(held != 0 && held & !allowed == 0, "{held:x} beyond {allowed:x}");
}

#[test]
#[ignore = "needs a release"]
fn a_released_network_is_upgraded_under_traffic_and_a_host_that_was_down_is_admitted() {
    let has_certificates = |program: &String| run(Command::new(program).args(["invite", "--help"])).code == Some(0);
    let before = released().into_iter().rfind(has_certificates).expect("WEFT_RELEASED names no release that invites");
    let lab = Lab::bare("upgrade-roster", 4, 1);
    let as_before = |host: &str, script: &str| sh(&lab, host, &script.replace("weft ", &format!("{before} ")));
    as_before("host1", "weft launch; weft attach --name c1 netns:c1");
    let line = as_before("host1", "weft invite --reusable");
    for n in 2..=4 {
        as_before(&format!("host{n}"), &format!("{line}weft attach --name c{n} netns:c{n}"));
        lab.pings("c1", &format!("c{n}"), SOON);
    }
    lab.pings("c2", "c3", SOON);
    lab.crash("host4");
    comes_to_show(&lab, "host1", "weft check --local || true", "host4 is down");
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c2", &["flow", "c3", "7000"]));
    let tasks = vec![steady(&lab, "c1", "query", "c3.weft.local")];

    sh(&lab, "host2", "weft restart");
    sh(&lab, "host1", "weft restart");
    comes_to_show(&lab, "host2", "weft host list | grep ^host1", "admin");
    let refusal = lab.exec("host1", &["weft", "admin", "rotate"]).failure(1);
    assert!(refusal.contains("too old") && refusal.contains("host3"), "{refusal}");
    sh(&lab, "host1", "weft service add web --port 80 --label app=web");
    comes_to_show(&lab, "host3", "weft service list", "web");
    sh(&lab, "host3", "weft restart");
    comes_to_show(&lab, "host3", "weft host list | grep -c member", "2");
    let refusal = lab.exec("host1", &["weft", "admin", "rotate"]).failure(1);
    assert!(refusal.contains("does not list"), "{refusal}");
    end_unharmed(tasks);
    assert_eq!(stream.end(), sink.wait());

    as_before("host4", "weft launch");
    lab.pings("c4", "c2", BACK);
    sh(&lab, "host4", "weft restart");
    comes_to_show(&lab, "host4", "weft host list | grep -c member", "3");
    comes_to_show(&lab, "host1", "weft admin rotate 2>&1 || true", "is replaced");
    lab.pings("c4", "c3", SOON);
}
