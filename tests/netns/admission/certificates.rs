//! Networks with certificates: the conversion from a password, roles, revocation and relays.

use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually, run};

use super::joining::{attach_container, invite};
use crate::lifecycle::handover::{
    ALLOW_ALL_POLICY, connection_terminations, resolve, start_steady, stop_without_failures,
};

const PASSWORD: &str = "--password=the-password-of-this-lab";
/// The longest wait until a host has reconnected, or a change has reached it.
pub(super) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Launches host1, lets all other hosts join by its invitation, and attaches one container on each host.
pub(super) fn launch_and_invite(lab: &Lab, hosts: u16) {
    lab.sh("host1", "weft launch");
    let line = invite(lab, "host1", "--reusable");
    attach_container(lab, 1);
    for n in 2..=hosts {
        lab.sh(&format!("host{n}"), &line);
        attach_container(lab, n);
        lab.wait_for_ping("c1", &format!("c{n}"), PROPAGATION_TIMEOUT);
    }
}

/// Waits until the stdout of a script on a host contains `text`.
#[track_caller]
pub(super) fn wait_for_output(lab: &Lab, host: &str, script: &str, text: &str) {
    eventually(&format!("{host} shows {text:?}"), RECONNECT_TIMEOUT, || {
        let shown = lab.sh(host, script);
        ensure(shown.contains(text), shown)
    });
}

fn add_service_command(name: &str) -> String {
    format!("weft service add {name} --port 80 --label app=web")
}

#[test]
#[ignore = "needs root"]
fn only_admins_change_objects_and_the_network_key_can_be_exported_and_recovered() {
    let lab = Lab::bare("roles", 3, 1);
    launch_and_invite(&lab, 3);

    let assert_refused = |host, script: &str| {
        let outcome = lab.exec(host, &["sh", "-c", script]);
        assert!(outcome.code != Some(0) && outcome.stderr.contains("weft admin unlock"), "{outcome:?}");
    };
    for script in [&add_service_command("one"), "weft invite", "weft host revoke host3", "weft admin add host2"] {
        assert_refused("host2", script);
    }
    lab.sh("host1", "weft admin add host2");
    wait_for_output(&lab, "host2", "weft admin show", "host2");
    lab.sh("host2", &add_service_command("one"));
    assert_refused("host2", "weft admin add host3");

    let key = lab.sh("host1", "weft admin export --remove");
    assert_refused("host1", "weft admin add host3");
    lab.sh(
        "host3",
        &format!("echo {} | weft admin unlock -; {}; weft admin lock", key.trim(), add_service_command("two")),
    );
    assert_refused("host3", &add_service_command("three"));
    for name in ["one", "two"] {
        wait_for_output(&lab, "host1", "weft service list", name);
    }

    // Recovery replaces a lost network key.
    let line = lab.sh("host3", "weft admin recover");
    lab.sh("host3", &add_service_command("three"));
    lab.assert_ping("c1", "c3");
    lab.sh("host1", &line);
    wait_for_output(&lab, "host1", "weft service list", "three");
}

#[test]
#[ignore = "needs root"]
fn relayed_frames_go_through_a_tunnel_which_outlasts_a_restart() {
    let lab = Lab::bare("tunnel", 3, 1);
    run(&mut lab.lab("cut", &["host2", "host3"])).success();
    launch_and_invite(&lab, 3);
    lab.wait_for_ping("c2", "c3", PROPAGATION_TIMEOUT);
    // A relayed frame without a tunnel would be dropped as forged.
    let before = metrics(&lab, "host1")["weft_frames_relayed_total"];
    let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c2", &["flow", "c3", "7000"]);
    for host in ["host2", "host3", "host2"] {
        lab.sh(host, "weft restart");
        eventually("large frames pass", PROPAGATION_TIMEOUT, || {
            let outcome = lab.exec("c3", &["weft", "lab", "ping", "--size", "10000", "c2"]);
            ensure(outcome.code == Some(0), outcome.stdout)
        });
    }
    assert_eq!(stream.end(), sink.wait());
    assert!(metrics(&lab, "host1")["weft_frames_relayed_total"] > before + 40);
}

#[test]
#[ignore = "needs root"]
fn every_thread_of_the_router_has_only_the_capabilities_of_the_unit() {
    let lab = Lab::up("capabilities", 1, 1, &[]);
    let allowed: u64 = include_str!("../../../dist/weft.service")
        .lines()
        .filter_map(|line| line.strip_prefix("CapabilityBoundingSet="))
        .flat_map(|names| names.split(' '))
        .map(|name| rustix::thread::CapabilitySet::from_name(&name["CAP_".len()..]).unwrap().bits())
        .sum();

    let sets = lab.sh("host1", &format!("grep -h ^Cap /proc/{}/task/*/status | cut -f2", lab.router_pid("host1")));
    let held = sets.lines().fold(0, |held, set| held | u64::from_str_radix(set, 16).unwrap());
    assert!(held != 0 && held & !allowed == 0, "{held:x} beyond {allowed:x}");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn five_hosts_convert_to_certificates_under_traffic_and_no_connection_breaks() {
        let lab = Lab::without_certificates("convert", 5, 1, &[PASSWORD]);
        let hosts = [1, 2, 3, 4, 5].map(|n| format!("host{n}"));
        lab.sh(
            "host2",
            &format!(
                "echo '{ALLOW_ALL_POLICY}' | weft policy apply -; weft service add web --port 8080 --label app=web"
            ),
        );
        lab.sh("host3", "weft attach --label app=web netns:c3");
        let _server = lab.helper("c3", &["service-serve"]);
        let web = format!("{}:8080", resolve(&lab, "web"));
        let c3 = resolve(&lab, "c3");
        eventually("the service answers", PROPAGATION_TIMEOUT, || {
            let answer = lab.task("c4", &["service-call", &web, "1"]).remove(0);
            ensure(answer.starts_with(&c3), answer)
        });
        let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
        let stream = lab.helper("c5", &["flow", &c3, "7000"]);
        let tasks = vec![start_steady(&lab, "c2", "query", "c5.weft.local"), start_steady(&lab, "c4", "connect", &web)];
        let before = hosts.each_ref().map(|host| connection_terminations(&lab, host));

        lab.sh("host1", "weft admin init");
        for host in &hosts {
            eventually("the conversion has ended", PROPAGATION_TIMEOUT, || {
                let shown = lab.sh(host, "weft admin show");
                ensure(shown.contains("Network") && !shown.contains("Converting"), shown)
            });
        }
        lab.sh("host3", "weft restart");
        lab.sh("host1", "weft service add other --port 80 --label app=other");
        wait_for_output(&lab, "host3", "weft service list", "other");
        stop_without_failures(tasks);
        assert_eq!(stream.end(), sink.wait());
        assert_eq!(hosts.each_ref().map(|host| connection_terminations(&lab, host)), before);
        assert!(lab.sh("host5", "weft policy list").contains("all"));

        // After the conversion the password admits nobody, and a member no longer needs it.
        lab.sh("host4", "weft stop; weft launch");
        lab.sh("host5", &format!("weft reset --force; weft launch {PASSWORD} host1"));
        wait_for_output(&lab, "host5", "weft debug connections", "weft invite");
        lab.wait_for_ping("c4", "c3", PROPAGATION_TIMEOUT);
    }
}
