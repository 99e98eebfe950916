//! A router is replaced while it works, and nobody can tell.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use support::lab::{Lab, SOON, metrics, shared_file};
use support::programs::{built, predecessors};
use support::tasks::{read_capture, udp_payload};
use support::{Helper, ensure, eventually};
use weft_wire::packet::Header;

use super::fast_datapath::{TAKEN, TRUST};

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];
const PASSWORD: &str = "--password=the-password-of-this-lab";
/// A policy that admits everybody: the rules are there, and must not lapse.
pub(super) const POLICY: &str =
    r#"{"kind": "NetworkPolicy", "metadata": {"name": "all"}, "spec": {"podSelector": {}, "ingress": [{}]}}"#;

pub(super) fn sh(lab: &Lab, host: &str, script: &str) -> String {
    lab.ok(host, &["sh", "-ec", script])
}

pub(super) fn address(lab: &Lab, name: &str) -> String {
    eventually(name, SOON, || {
        let found = lab.exec("host1", &["weft", "dns-lookup", name]).stdout;
        ensure(!found.is_empty(), "no address").map(|()| found.trim().to_owned())
    })
}

/// Ends tasks of the kind `steady`, of which none may have failed.
#[track_caller]
pub(super) fn end_unharmed(tasks: Vec<(String, Helper)>) {
    let ended = tasks.into_iter().map(|(what, task)| thread::spawn(|| (what, task.end())));
    let ended: Vec<_> = ended.collect::<Vec<_>>().into_iter().map(|end| end.join().unwrap()).collect();
    let mut harmed = Vec::new();
    for (what, lines) in &ended {
        let numbers: Vec<u64> = lines[0].split(' ').map(|number| number.parse().unwrap()).collect();
        println!(
            "{what}: {} tried, {} failed, the longest took {:.1} ms",
            numbers[0],
            numbers[1],
            numbers[2] as f64 / 1e3
        );
        harmed.extend((numbers[0] == 0 || numbers[1] > 0).then_some((what, lines)));
    }
    assert!(harmed.is_empty(), "{harmed:?}");
}

pub(super) fn steady(lab: &Lab, place: &str, what: &str, to: &str) -> (String, Helper) {
    (format!("{place}: {what} {to}"), lab.helper(place, &["steady", what, to]))
}

/// How many processes of a host have a data plane.
fn routers(lab: &Lab, host: &str) -> usize {
    let found = sh(lab, host, "grep -ls weft-networks /proc/[0-9]*/task/*/comm || true");
    found.lines().count()
}

fn has_one_router(lab: &Lab, host: &str) {
    eventually("one router runs", SOON * 2, || {
        ensure(lab.exec(host, &["weft", "status"]).code == Some(0), "none answers")?;
        let count = routers(lab, host);
        ensure(count == 1, count)
    });
}

pub(super) fn terminations(lab: &Lab, host: &str) -> u64 {
    metrics(lab, host)["weft_connection_terminations_total"]
}

#[test]
fn each_router_is_replaced_three_times_and_nothing_fails() {
    replace_each_router_under_load(3);
}

#[test]
fn each_router_is_replaced_twenty_times_and_nothing_fails() {
    replace_each_router_under_load(20);
}

fn replace_each_router_under_load(times: usize) {
    let lab = Lab::up("handover", 3, 1, &[PASSWORD]);
    let service = "weft service add web --port 8080 --label app=web";
    sh(&lab, "host1", &format!("echo '{POLICY}' | weft policy apply -; {service}"));
    sh(&lab, "host2", "weft attach --label app=web netns:c2");
    let _server = lab.helper("c2", &["service-serve"]);
    let (web, c2, c3) = (format!("{}:8080", address(&lab, "web")), address(&lab, "c2"), address(&lab, "c3"));
    eventually("the service answers", SOON, || {
        let answer = lab.task("c3", &["service-call", &web, "1"]).remove(0);
        ensure(answer.starts_with(&c2), answer)
    });
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c2", &["flow", &c3, "7000"]));
    let pings = [steady(&lab, "c1", "ping", &c2), steady(&lab, "c3", "ping", &address(&lab, "c1"))];
    let tasks = vec![steady(&lab, "c1", "query", "c3.weft.local"), steady(&lab, "c3", "connect", &web)];
    let is_done = AtomicBool::new(false);
    let attached = thread::scope(|scope| {
        let attaching = scope.spawn(|| {
            let hosts = HOSTS.into_iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed));
            let script = format!(
                "unshare --net sleep 60 & until [ $(readlink /proc/$!/ns/net) != $(readlink /proc/$$/ns/net) ]; do :; done
                weft attach pid:$!; nsenter -t $! -n weft lab ping {c2}; weft detach pid:$!; kill $!"
            );
            hosts.map(|host| lab.exec(host, &["sh", "-ec", &script])).collect::<Vec<_>>()
        });
        let restarts = HOSTS.repeat(times).into_iter().map(|host| lab.exec(host, &["weft", "restart"]));
        let failed: Vec<_> = restarts.filter(|restart| restart.code != Some(0)).collect();
        is_done.store(true, Ordering::Relaxed);
        assert!(failed.is_empty(), "{failed:?}");
        attaching.join().unwrap()
    });
    end_unharmed(tasks);
    // At this rate a queue overflows whenever a busy machine stalls a process, with or without a handover.
    for (what, pings) in pings {
        let lines = pings.end();
        let numbers: Vec<u64> = lines[0].split(' ').map(|n| n.parse().unwrap()).collect();
        println!("{what}: {} tried, {} lost, the longest took {} ms", numbers[0], numbers[1], numbers[2] / 1000);
        assert!(numbers[1] * 200 < numbers[0], "{what}: {lines:?}");
    }
    println!("{} containers attached", attached.len());
    let failed: Vec<_> = attached.iter().filter(|attach| attach.code != Some(0)).collect();
    assert!(failed.is_empty() && attached.len() > HOSTS.len(), "{failed:?}");
    assert_eq!(stream.end(), sink.wait());
    for host in HOSTS {
        has_one_router(&lab, host);
        let log = sh(&lab, host, "cat /var/lib/weft/weft.log");
        let after = &log[log.find("handed over").unwrap()..];
        assert!(!after.contains("WARN") && !after.contains("ERROR"), "{after}");
    }
}

#[test]
fn the_fast_datapath_gateways_and_further_networks_stay_as_they_are() {
    let lab = Lab::bare("handover-all", 4, 1);
    sh(&lab, "host4", "ip addr add 10.9.0.1 dev lo");
    for host in HOSTS {
        let launch = format!("weft launch {} host1 host2", TRUST.join(" "));
        sh(&lab, host, &format!("ip route add 10.9.0.0/16 via 198.18.0.4; {launch}"));
    }
    for (n, host) in (1..).zip(HOSTS) {
        let network = if n == 1 { "" } else { "--network blue" };
        sh(
            &lab,
            host,
            &format!("ip netns add b; weft attach --name c{n} netns:c{n}; weft attach {network} 10.7.0.{n}/24 netns:b"),
        );
    }
    sh(&lab, "host1", "weft gateway add office --to 10.9.0.0/16 --host host2 --host host3");
    lab.pings("c1", "10.9.0.1", SOON);
    let is_fast = |host| {
        let shown = lab.ok(host, &["weft", "status", "connections"]);
        ensure(shown.matches("unencrypted fastdp").count() == 2, shown)
    };
    eventually("the kernels carry frames", TAKEN, || HOSTS.into_iter().try_for_each(is_fast));
    let blue = "ip netns exec b weft lab ping 10.7.0.3";
    eventually("blue works", SOON, || ensure(lab.exec("host2", &["sh", "-c", blue]).code == Some(0), "no"));
    let carrier = || sh(&lab, "host1", "weft gateway list --json | grep -o '\"since\": *[0-9]*'");
    let before = carrier();
    let tasks = vec![steady(&lab, "c1", "ping", "10.9.0.1"), steady(&lab, "c1", "ping", &address(&lab, "c3"))];
    for host in HOSTS.repeat(3) {
        let pings = format!("{blue} --count 20 >/run/pings & weft restart; wait; cat /run/pings");
        match host {
            "host2" => assert!(sh(&lab, host, &pings).contains("20/20")),
            _ => drop(sh(&lab, host, "weft restart")),
        }
        HOSTS.into_iter().try_for_each(is_fast).unwrap();
    }
    end_unharmed(tasks);
    assert_eq!(carrier(), before);
}

/// Each message is held back for a moment, in which one of the two is killed.
#[test]
fn whoever_is_killed_at_whatever_step_one_router_goes_on_and_no_nonce_is_used_twice() {
    let lab = Lab::up("handover-kill", 2, 1, &[]);
    let folder = tempfile::tempdir().unwrap();
    let (captured, file) = shared_file(&folder, "captured");
    let capture = lab.helper("host2", &["capture", "eth0", &file]);
    let pings = steady(&lab, "c1", "ping", &address(&lab, "c2")).1;
    let steps =
        [("new", 1, "POST"), ("old", 1, "Offer"), ("new", 2, "Ready"), ("old", 2, "Sessions"), ("new", 3, "Done")];
    for (sender, number, message) in steps {
        for victim in ["old", "new"] {
            println!("the {victim} router is killed before {message}");
            let trace =
                format!("strace -o /run/trace -e trace=writev -e inject=writev:delay_enter=1000000:when={number}");
            let (old, new) = match sender {
                "old" => (
                    format!(
                        "{trace} -p $old 2>/run/attached & until grep -q attached /run/attached; do sleep 0.02; done"
                    ),
                    "",
                ),
                _ => (String::new(), &*trace),
            };
            let script = format!(
                "exec >>/var/lib/weft/weft.log 2>&1; : >/run/trace; : >/run/attached; old=$(cat /run/weft/weft.pid)
                {old}
                WEFT_DETACHED=yes {new} sh -c 'echo $$ >/run/new; exec weft launch --foreground --takeover' &
                until grep -q {message} /run/trace; do sleep 0.02; done
                new=$(cat /run/new); kill -9 ${victim}; while [ -e /proc/${victim}/exe ]; do sleep 0.02; done"
            );
            sh(&lab, "host1", &script);
            // The survivor may be about to start over, or to end.
            eventually("it can be replaced in turn", SOON * 2, || {
                let restart = lab.exec("host1", &["weft", "restart"]);
                ensure(restart.code == Some(0), restart.stderr)
            });
            has_one_router(&lab, "host1");
            lab.pings("c1", "c2", SOON);
        }
    }
    pings.end();
    capture.end();
    let captured = fs::read(captured).unwrap();
    let datagrams = read_capture(&captured).into_iter().filter_map(|frame| udp_payload(frame, 6783));
    let nonces: Vec<_> = datagrams
        .map(|bytes| Header::parse(bytes).unwrap())
        .map(|header| (header.receiver, header.counter.0))
        .collect();
    assert!(nonces.len() > 1000, "{}", nonces.len());
    assert_eq!(BTreeSet::from_iter(&nonces).len(), nonces.len());
}

#[test]
fn a_router_that_cannot_start_harms_nothing_and_says_why() {
    let lab = Lab::up("handover-fail", 2, 1, &[PASSWORD]);
    let (router, _taken) = (lab.router("host1"), lab.helper("host1", &["world-serve", "7000"]));
    let tasks = vec![steady(&lab, "c1", "ping", &address(&lab, "c2")), steady(&lab, "c1", "query", "c2.weft.local")];
    for (wrong, why) in [
        ("--mtu=none", "none is not a"),
        ("--no-such-flag", "--no-such-flag"),
        ("--status-addr=127.0.0.1:7000", "cannot listen for status requests"),
        ("--host=192.0.2.1", "not an address of this host"),
        ("--state-dir=/run/elsewhere", "give the same --state-dir"),
        ("--name=02:00:00:00:00:01", "give the same --name"),
        ("--password-file=/nonexistent", "/nonexistent"),
    ] {
        let restart = lab.exec("host1", &["weft", "restart", wrong]);
        assert!(restart.code != Some(0) && restart.stderr.contains(why), "{restart:?}");
    }
    let stranger = "setpriv --reuid=65534 --regid=65534 --clear-groups --inh-caps=+net_admin --ambient-caps=+net_admin";
    let stranger = format!(
        "cp {} /run/copy; chmod 666 /run/weft/weft.sock; {stranger} /run/copy launch --foreground --takeover",
        built()
    );
    let refused = lab.exec("host1", &["sh", "-c", &stranger]).failure(1);
    assert!(refused.contains("run it as root"), "{refused}");
    end_unharmed(tasks);
    assert_eq!((lab.router("host1"), terminations(&lab, "host2")), (router, 0));
}

/// As in a pod, where the resolver has no network namespace of its own.
#[test]
fn a_resolver_on_the_hosts_bridge_is_handed_over_too() {
    let lab = Lab::up("handover-pod", 1, 1, &[]);
    let weft = "setpriv --bounding-set=-sys_admin weft";
    sh(&lab, "host1", &format!("weft stop; {weft} launch"));
    let queries = steady(&lab, "c1", "query", "c1.weft.local");
    let restarts = format!(
        "ip -4 monitor address >/run/changes & for n in 1 2 3; do {weft} restart; done >&2; kill $!; cat /run/changes"
    );
    assert_eq!(sh(&lab, "host1", &restarts), "");
    end_unharmed(vec![queries]);
}

#[test]
fn a_restart_takes_new_settings_and_keeps_the_others() {
    let lab = Lab::up("handover-flags", 2, 1, &[PASSWORD, "--dns-ttl=7"]);
    let queries = steady(&lab, "c2", "query", "c1.weft.local");
    let tcp_connections = || sh(&lab, "host2", "ss -Hnt state established | awk '{ print $3, $4 }'");
    for (flag, is_reconnected) in [
        ("--nickname=first", false),
        ("--status-addr=0.0.0.0:6782", false),
        ("--threads=2", false),
        ("--threads=1", false),
        ("--host=198.18.0.1", true),
        ("--mtu=1300", true),
    ] {
        let (lost, before) = (terminations(&lab, "host2"), tcp_connections());
        lab.ok("host1", &["weft", "restart", flag]);
        lab.pings("c1", "c2", SOON);
        assert_eq!(tcp_connections() != before, is_reconnected, "{flag}");
        assert!(is_reconnected || terminations(&lab, "host2") == lost, "{flag}");
    }
    end_unharmed(vec![queries]);
    let settings = sh(&lab, "host1", "weft settings | tr -s ' '");
    for setting in ["dns-ttl 7", "nickname first", "mtu 1300"] {
        assert!(settings.contains(setting), "{settings}");
    }
    // Nothing that it has learned goes into another network.
    lab.ok("host1", &["weft", "restart", "--password=the-password-of-another-lab"]);
    assert_eq!(lab.exec("host1", &["weft", "dns-lookup", "c2"]).stdout, "");
    assert!(lab.ping("c2", "c1").is_err());
}

#[test]
fn a_release_is_replaced_with_its_settings_and_as_a_neighbour_notices_nothing() {
    for before in predecessors() {
        let lab = Lab::bare("handover-release", 2, 1);
        for host in ["host1", "host2"] {
            sh(&lab, host, &format!("{before} launch {PASSWORD} host1 host2"));
        }
        for (n, host) in [(1, "host1"), (2, "host2")] {
            sh(&lab, host, &format!("{before} attach --name c{n} netns:c{n}"));
        }
        // A release that can hand over is replaced under traffic, and takes over again at the end.
        let can_hand_over = lab.exec("host1", &[&before, "restart", "--help"]).code == Some(0);
        if !can_hand_over {
            lab.ok("host1", &["weft", "restart"]);
        }
        lab.pings("c1", "c2", SOON);
        let lost = terminations(&lab, "host2");
        let tasks =
            vec![steady(&lab, "c2", "ping", &address(&lab, "c1")), steady(&lab, "c2", "query", "c1.weft.local")];
        for _ in 0..5 {
            lab.ok("host1", &["weft", "restart"]);
        }
        assert_eq!(lab.report("host1").version, env!("CARGO_PKG_VERSION"));
        if can_hand_over {
            lab.ok("host1", &[&before, "restart"]);
        }
        end_unharmed(tasks);
        assert_eq!(terminations(&lab, "host2"), lost);
    }
}

#[test]
fn a_supervised_router_stands_by_and_is_back_when_its_successor_ends() {
    let lab = Lab::bare("standby", 1, 0);
    let launch = "weft launch --foreground --takeover >>/run/log 2>&1 & echo $!";
    let is_router = |pid: &str| {
        eventually("it is the router", SOON, || {
            let found = lab.exec("host1", &["cat", "/run/weft/weft.pid"]).stdout;
            ensure(found == pid, found)
        });
        has_one_router(&lab, "host1");
    };
    let first = sh(&lab, "host1", launch);
    is_router(&first);
    let second = sh(&lab, "host1", launch);
    is_router(&second);
    sh(&lab, "host1", &format!("kill {second}"));
    is_router(&first);
    let third = sh(&lab, "host1", launch);
    is_router(&third);
    sh(&lab, "host1", &format!("kill {0}; while [ -e /proc/{0}/exe ]; do sleep 0.02; done", first.trim()));
    is_router(&third);
}

#[test]
fn over_a_stop_names_stay_and_a_container_waits_for_the_router() {
    let lab = Lab::up("stop-launch", 2, 1, &[]);
    let queries = steady(&lab, "c2", "query", "c1.weft.local");
    let script = "ip netns add late; weft stop; (sleep 1; weft launch) >/dev/null 2>&1 & weft attach netns:late";
    sh(&lab, "host1", script);
    end_unharmed(vec![queries]);

    // Its neighbour is slow to tell it the names.
    let neighbour = lab.router("host2");
    sh(&lab, "host2", &format!("kill -STOP {neighbour}"));
    sh(&lab, "host1", "weft stop; weft launch --foreground >/dev/null 2>&1 &");
    eventually("it runs", SOON, || ensure(lab.exec("host1", &["weft", "status"]).code == Some(0), "no"));
    let queries = steady(&lab, "c1", "query", "c2.weft.local");
    sh(&lab, "host2", &format!("kill -CONT {neighbour}"));
    lab.pings("c1", "c2", SOON);
    // The first query waits. How long the two take to connect decides what becomes of it and of later ones.
    let failures = queries.1.end();
    let is_denied = |line: &String| line.starts_with("query 0: code");
    assert!(!failures.iter().any(is_denied), "{failures:?}");
}
