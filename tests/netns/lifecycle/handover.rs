//! Handover: a router is replaced under traffic, and containers and neighbours notice nothing.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics, shared_file};
use support::programs::{built, last_release};
use support::tasks::{read_capture, udp_payload};
use support::{Helper, ensure, eventually};
use weft_wire::packet::Header;

use crate::admission::joining::launch_release;
use crate::frames::fast_datapath::{FASTDP_TIMEOUT, TRUST_LAN};

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];
const PASSWORD: &str = "--password=the-password-of-this-lab";
/// A policy that admits all traffic. It makes the routers install policy rules, which must survive a handover.
pub(crate) const ALLOW_ALL_POLICY: &str =
    r#"{"kind": "NetworkPolicy", "metadata": {"name": "all"}, "spec": {"podSelector": {}, "ingress": [{}]}}"#;

/// Waits until host1 resolves a name, and returns the address.
pub(crate) fn resolve(lab: &Lab, name: &str) -> String {
    eventually(name, PROPAGATION_TIMEOUT, || {
        let found = lab.exec("host1", &["weft", "dns-lookup", name]).stdout;
        ensure(!found.is_empty(), "no address").map(|()| found.trim().to_owned())
    })
}

/// A running `steady` task, which repeats a ping, a DNS query or a TCP connection and counts the failures.
pub(crate) struct SteadyTask {
    description: String,
    pub(crate) helper: Helper,
}

/// The totals that a `steady` task reports in its first line.
struct SteadyTotals {
    tried: u64,
    failed: u64,
    slowest_micros: u64,
}

impl SteadyTotals {
    fn parse(line: &str) -> Self {
        let numbers: Vec<u64> = line.split(' ').map(|number| number.parse().unwrap()).collect();
        Self { tried: numbers[0], failed: numbers[1], slowest_micros: numbers[2] }
    }
}

/// Starts a `steady` task on a node; `action` is `ping`, `query` or `connect`.
pub(crate) fn start_steady(lab: &Lab, node: &str, action: &str, to: &str) -> SteadyTask {
    SteadyTask { description: format!("{node}: {action} {to}"), helper: lab.helper(node, &["steady", action, to]) }
}

/// Stops `steady` tasks in parallel, and asserts that each made at least one attempt and had no failure.
#[track_caller]
pub(crate) fn stop_without_failures(tasks: Vec<SteadyTask>) {
    let mut stopping = Vec::new();
    for SteadyTask { description, helper } in tasks {
        stopping.push((description, thread::spawn(|| helper.end())));
    }

    let mut failures = Vec::new();
    for (description, thread) in stopping {
        let lines = thread.join().unwrap();
        let SteadyTotals { tried, failed, slowest_micros } = SteadyTotals::parse(&lines[0]);
        println!(
            "{description}: {tried} tried, {failed} failed, the longest took {:.1} ms",
            slowest_micros as f64 / 1e3
        );
        if tried == 0 || failed > 0 {
            failures.push((description, lines));
        }
    }
    assert!(failures.is_empty(), "{failures:?}");
}

/// Returns the number of processes on a host that run a data plane.
fn router_count(lab: &Lab, host: &str) -> usize {
    let found = lab.sh(host, "grep -ls weft-streams /proc/[0-9]*/task/*/comm || true");
    found.lines().count()
}

fn wait_for_single_router(lab: &Lab, host: &str) {
    eventually("one router runs", PROPAGATION_TIMEOUT * 2, || {
        ensure(lab.exec(host, &["weft", "status"]).code == Some(0), "none answers")?;
        let count = router_count(lab, host);
        ensure(count == 1, count)
    });
}

/// Returns the number of connections to peers that have ended on a host.
pub(crate) fn connection_terminations(lab: &Lab, host: &str) -> u64 {
    metrics(lab, host)["weft_connection_terminations_total"]
}

fn replace_each_router_under_load(times: usize) {
    let lab = Lab::up("handover", 3, 1, &[]);
    let service = "weft service add web --port 8080 --label app=web";
    lab.sh("host1", &format!("echo '{ALLOW_ALL_POLICY}' | weft policy apply -; {service}"));
    lab.sh("host2", "weft attach --label app=web netns:c2");
    let _server = lab.helper("c2", &["service-serve"]);
    let web = format!("{}:8080", resolve(&lab, "web"));
    let c2 = resolve(&lab, "c2");
    let c3 = resolve(&lab, "c3");
    eventually("the service answers", PROPAGATION_TIMEOUT, || {
        let answer = lab.task("c3", &["service-call", &web, "1"]).remove(0);
        ensure(answer.starts_with(&c2), answer)
    });
    let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c2", &["flow", &c3, "7000"]);
    let pings = [start_steady(&lab, "c1", "ping", &c2), start_steady(&lab, "c3", "ping", &resolve(&lab, "c1"))];
    let tasks = vec![start_steady(&lab, "c1", "query", "c3.weft.local"), start_steady(&lab, "c3", "connect", &web)];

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
    stop_without_failures(tasks);
    // At this rate a queue overflows whenever a busy machine stalls a process, with or without a handover.
    for SteadyTask { description, helper } in pings {
        let lines = helper.end();
        let SteadyTotals { tried, failed, slowest_micros } = SteadyTotals::parse(&lines[0]);
        println!("{description}: {tried} tried, {failed} lost, the longest took {} ms", slowest_micros / 1000);
        assert!(failed * 200 < tried, "{description}: {lines:?}");
    }

    println!("{} containers attached", attached.len());
    let failed: Vec<_> = attached.iter().filter(|attach| attach.code != Some(0)).collect();
    assert!(failed.is_empty() && attached.len() > HOSTS.len(), "{failed:?}");
    assert_eq!(stream.end(), sink.wait());
    for host in HOSTS {
        wait_for_single_router(&lab, host);
        let log = lab.sh(host, "cat /var/lib/weft/weft.log");
        let after = &log[log.find("handed over").unwrap()..];
        assert!(!after.contains("WARN") && !after.contains("ERROR"), "{after}");
    }
}

/// `strace` delays each handover message for a second, during which the old or the new router is killed.
#[test]
#[ignore = "needs root"]
fn killing_either_router_at_any_handover_step_leaves_one_running_and_reuses_no_nonce() {
    let lab = Lab::up("handover-kill", 2, 1, &[]);
    let folder = tempfile::tempdir().unwrap();
    let (captured, file) = shared_file(&folder, "captured");
    let capture = lab.helper("host2", &["capture", "eth0", &file]);
    let pings = start_steady(&lab, "c1", "ping", &resolve(&lab, "c2")).helper;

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
            lab.sh("host1", &script);
            // The remaining router may be about to restart or to exit.
            eventually("the remaining router can be replaced", PROPAGATION_TIMEOUT * 2, || {
                let restart = lab.exec("host1", &["weft", "restart"]);
                ensure(restart.code == Some(0), restart.stderr)
            });
            wait_for_single_router(&lab, "host1");
            lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        }
    }

    pings.end();
    capture.end();
    let captured = fs::read(captured).unwrap();
    let nonces: Vec<_> = read_capture(&captured)
        .into_iter()
        .filter_map(|frame| udp_payload(frame, 6783))
        .map(|bytes| Header::parse(bytes).unwrap())
        .map(|header| (header.receiver, header.counter.0))
        .collect();
    assert!(nonces.len() > 1000, "{}", nonces.len());
    assert_eq!(BTreeSet::from_iter(&nonces).len(), nonces.len());
}

#[test]
#[ignore = "needs root"]
fn a_supervised_router_stands_by_and_resumes_when_its_successor_exits() {
    let lab = Lab::bare("standby", 1, 0);
    let launch = "weft launch --foreground --takeover >>/run/log 2>&1 & echo $!";
    let wait_until_router = |pid: &str| {
        eventually("the process is the router", PROPAGATION_TIMEOUT, || {
            let found = lab.exec("host1", &["cat", "/run/weft/weft.pid"]).stdout;
            ensure(found == pid, found)
        });
        wait_for_single_router(&lab, "host1");
    };
    let first = lab.sh("host1", launch);
    wait_until_router(&first);
    let second = lab.sh("host1", launch);
    wait_until_router(&second);
    lab.sh("host1", &format!("kill {second}"));
    wait_until_router(&first);
    let third = lab.sh("host1", launch);
    wait_until_router(&third);
    lab.sh("host1", &format!("kill {0}; while [ -e /proc/{0}/exe ]; do sleep 0.02; done", first.trim()));
    wait_until_router(&third);
}

#[test]
#[ignore = "needs root"]
fn a_supervised_router_that_is_stopped_during_its_handover_exits_with_0() {
    let lab = Lab::bare("stop-handover", 1, 0);
    // A successor writes the PID file while its predecessor, whose event loop stands still, waits for its last word.
    let during_handover = "read -r pid </run/weft/weft.pid && [ $pid = $new ]";
    let after_re_execution = "! grep -q foreground /proc/$old/cmdline";
    for moment in [during_handover, after_re_execution].repeat(3) {
        let script = format!(
            "launch() {{ weft launch --foreground --takeover >>/run/log 2>&1 & }}
            launch; old=$!; until weft status >/dev/null 2>&1; do sleep 0.02; done
            launch; new=$!; until {moment}; do :; done
            kill $old; wait $old; kill $new; wait $new"
        );
        lab.sh("host1", &script);
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn each_router_is_replaced_three_times_and_nothing_fails() {
        replace_each_router_under_load(3);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_handover_keeps_the_fast_datapath_gateways_and_further_networks() {
        let lab = Lab::bare("handover-all", 4, 1);
        lab.sh("host4", "ip addr add 10.9.0.1 dev lo");
        for host in HOSTS {
            lab.sh(host, "ip route add 10.9.0.0/16 via 198.18.0.4");
        }
        lab.launch(3, &TRUST_LAN);
        for (n, host) in (1..).zip(HOSTS) {
            let network = if n == 1 { "" } else { "--network blue" };
            lab.sh(
                host,
                &format!(
                    "ip netns add b; weft attach --name c{n} netns:c{n}; weft attach {network} 10.7.0.{n}/24 netns:b"
                ),
            );
        }
        lab.sh("host1", "weft gateway add office --to 10.9.0.0/16 --host host2 --host host3");
        lab.wait_for_ping("c1", "10.9.0.1", PROPAGATION_TIMEOUT);
        let check_fastdp = |host| {
            let shown = lab.ok(host, &["weft", "status", "connections"]);
            ensure(shown.matches("unencrypted fastdp").count() == 2, shown)
        };
        eventually("frames take the fast datapath", FASTDP_TIMEOUT, || HOSTS.into_iter().try_for_each(check_fastdp));
        let blue = "ip netns exec b weft lab ping 10.7.0.3";
        eventually("blue works", PROPAGATION_TIMEOUT, || {
            ensure(lab.exec("host2", &["sh", "-c", blue]).code == Some(0), "no")
        });
        let active_since = || lab.sh("host1", "weft gateway list --json | grep -o '\"since\": *[0-9]*'");
        let before = active_since();
        let tasks =
            vec![start_steady(&lab, "c1", "ping", "10.9.0.1"), start_steady(&lab, "c1", "ping", &resolve(&lab, "c3"))];
        for host in HOSTS.repeat(3) {
            let pings = format!("{blue} --count 20 >/run/pings & weft restart; wait; cat /run/pings");
            if host == "host2" {
                assert!(lab.sh(host, &pings).contains("20/20"));
            } else {
                lab.sh(host, "weft restart");
            }
            HOSTS.into_iter().try_for_each(check_fastdp).unwrap();
        }
        stop_without_failures(tasks);
        assert_eq!(active_since(), before);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_router_that_cannot_start_harms_nothing_and_says_why() {
        let lab = Lab::up("handover-fail", 2, 1, &[]);
        let router = lab.router_pid("host1");
        let _port_holder = lab.helper("host1", &["world-serve", "7000"]);
        let tasks = vec![
            start_steady(&lab, "c1", "ping", &resolve(&lab, "c2")),
            start_steady(&lab, "c1", "query", "c2.weft.local"),
        ];
        for (flag, expected) in [
            ("--mtu=none", "none is not a"),
            ("--no-such-flag", "--no-such-flag"),
            ("--status-addr=127.0.0.1:7000", "cannot listen for status requests"),
            ("--host=192.0.2.1", "not an address of this host"),
            ("--state-dir=/run/elsewhere", "give the same --state-dir"),
            ("--name=02:00:00:00:00:01", "give the same --name"),
            ("--password-file=/nonexistent", "/nonexistent"),
        ] {
            let restart = lab.exec("host1", &["weft", "restart", flag]);
            assert!(restart.code != Some(0) && restart.stderr.contains(expected), "{restart:?}");
        }

        let as_nobody =
            "setpriv --reuid=65534 --regid=65534 --clear-groups --inh-caps=+net_admin --ambient-caps=+net_admin";
        let takeover = format!(
            "cp {} /run/copy; chmod 666 /run/weft/weft.sock; {as_nobody} /run/copy launch --foreground --takeover",
            built()
        );
        let refused = lab.exec("host1", &["sh", "-c", &takeover]).failure(1);
        assert!(refused.contains("run it as root"), "{refused}");
        stop_without_failures(tasks);
        assert_eq!((lab.router_pid("host1"), connection_terminations(&lab, "host2")), (router, 0));
    }

    /// The router runs without CAP_SYS_ADMIN, as in a pod, so the resolver has no network namespace of its own.
    #[test]
    #[ignore = "needs root"]
    fn a_resolver_on_the_hosts_bridge_is_handed_over_too() {
        let lab = Lab::up("handover-pod", 1, 1, &[]);
        let weft = "setpriv --bounding-set=-sys_admin weft";
        lab.sh("host1", &format!("weft stop; {weft} launch"));
        let queries = start_steady(&lab, "c1", "query", "c1.weft.local");
        let restarts = format!(
            "ip -4 monitor address >/run/changes & for n in 1 2 3; do {weft} restart; done >&2; kill $!; cat /run/changes"
        );
        assert_eq!(lab.sh("host1", &restarts), "");
        stop_without_failures(vec![queries]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_restart_takes_new_settings_and_keeps_the_others() {
        let lab = Lab::without_certificates("handover-flags", 2, 1, &[PASSWORD, "--dns-ttl=7"]);
        let queries = start_steady(&lab, "c2", "query", "c1.weft.local");
        let tcp_connections = || lab.sh("host2", "ss -Hnt state established | awk '{ print $3, $4 }'");
        for (flag, is_reconnected) in [
            ("--nickname=first", false),
            ("--status-addr=0.0.0.0:6782", false),
            ("--threads=2", false),
            ("--threads=1", false),
            ("--host=198.18.0.1", true),
            ("--mtu=1300", true),
        ] {
            let terminations_before = connection_terminations(&lab, "host2");
            let before = tcp_connections();
            lab.ok("host1", &["weft", "restart", flag]);
            lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
            assert_eq!(tcp_connections() != before, is_reconnected, "{flag}");
            assert!(is_reconnected || connection_terminations(&lab, "host2") == terminations_before, "{flag}");
        }
        stop_without_failures(vec![queries]);
        let settings = lab.sh("host1", "weft settings | tr -s ' '");
        for setting in ["dns-ttl 7", "nickname first", "mtu 1300"] {
            assert!(settings.contains(setting), "{settings}");
        }
        // With another password the router is in another network, and must not keep the names that it learned.
        lab.ok("host1", &["weft", "restart", "--password=the-password-of-another-lab"]);
        assert_eq!(lab.exec("host1", &["weft", "dns-lookup", "c2"]).stdout, "");
        lab.assert_blocked("c2", &lab.address("c1"));
    }

    #[test]
    #[ignore = "needs root and the last release"]
    fn a_released_router_is_replaced_with_its_settings_and_its_neighbour_stays_connected() {
        let release = last_release();
        let lab = Lab::bare("handover-release", 2, 1);
        launch_release(&lab, &release, 2);
        for (n, host) in [(1, "host1"), (2, "host2")] {
            lab.sh(host, &format!("{release} attach --name c{n} netns:c{n}"));
        }
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        let terminations_before = connection_terminations(&lab, "host2");
        let tasks = vec![
            start_steady(&lab, "c2", "ping", &resolve(&lab, "c1")),
            start_steady(&lab, "c2", "query", "c1.weft.local"),
        ];
        for _ in 0..5 {
            lab.ok("host1", &["weft", "restart"]);
        }
        assert_eq!(lab.report("host1").version, env!("CARGO_PKG_VERSION"));
        stop_without_failures(tasks);
        assert_eq!(connection_terminations(&lab, "host2"), terminations_before);
    }

    #[test]
    #[ignore = "needs root"]
    fn across_stop_and_launch_names_still_resolve_and_an_attach_waits_for_the_router() {
        let lab = Lab::up("stop-launch", 2, 1, &[]);
        let queries = start_steady(&lab, "c2", "query", "c1.weft.local");
        let script = "ip netns add late; weft stop; (sleep 1; weft launch) >/dev/null 2>&1 & weft attach netns:late";
        lab.sh("host1", script);
        stop_without_failures(vec![queries]);

        // The neighbour is frozen, so the new router learns the names late.
        let neighbour = lab.router_pid("host2");
        lab.sh("host2", &format!("kill -STOP {neighbour}"));
        lab.sh("host1", "weft stop; weft launch --foreground >/dev/null 2>&1 &");
        eventually("the router runs", PROPAGATION_TIMEOUT, || {
            ensure(lab.exec("host1", &["weft", "status"]).code == Some(0), "no")
        });
        let queries = start_steady(&lab, "c1", "query", "c2.weft.local");
        lab.sh("host2", &format!("kill -CONT {neighbour}"));
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        // The first query must wait instead of getting an error code. Whether it and later ones time out depends on how
        // fast the routers connect.
        let failures = queries.helper.end();
        assert!(!failures.iter().any(|line| line.starts_with("query 0: code")), "{failures:?}");
    }

    #[test]
    #[ignore = "needs root"]
    fn each_router_is_replaced_twenty_times_and_nothing_fails() {
        replace_each_router_under_load(20);
    }
}
