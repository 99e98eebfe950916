//! Each step of a migration is killed at each of its actions, and the same command completes it.
//!
//! A step names each action on standard error before it begins, so `strace` can kill it at any of those writes.

use std::collections::BTreeMap;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::{BOOT, CNI_DIR, Cluster, WEAVE_RUNS, launch_weave_net, names};

/// The user-visible state of a host, by subject.
type Observed = BTreeMap<&'static str, String>;

#[test]
fn move_and_back_are_completed_after_a_kill_at_any_action() {
    // Without a password, the first host would have to name the other again after each way back.
    let cluster = Cluster::launch("--password a-password-for-the-lan");
    let bed = &cluster.bed;
    cluster.migrate("node01", "start");
    let kills = interrupt_each_action(bed, "node02", &[Step::Interrupted("move node01"), Step::Interrupted("back")]);
    assert!(kills["move node01"] >= 9 && kills["back"] >= 8, "{kills:?}");
    cluster.wait_for_traffic();
    assert_eq!(cluster.client_address(), "10.77.0.3");
}

#[test]
fn start_and_finish_are_completed_after_a_kill_at_any_action() {
    let bed = Bed::up(1);
    bed.sh("node01", "mkdir /run/weave-net; touch /run/weave-net/alone");
    launch_weave_net(&bed, "node01", "");
    wait_for_names(&bed, "node01", 4);

    let kills = interrupt_each_action(&bed, "node01", &[Step::Interrupted("start"), Step::Interrupted("back")]);
    assert!(kills["start"] >= 3 && kills["back"] >= 2, "{kills:?}");
    let cycle = [Step::Whole("start"), Step::Interrupted("finish"), Step::Whole("back")];
    let kills = interrupt_each_action(&bed, "node01", &cycle);
    assert!(kills["finish"] >= 9, "{kills:?}");
}

#[test]
fn a_half_moved_host_is_reported_and_keeps_its_names_when_migrate_back_fails() {
    let cluster = Cluster::launch("");
    let bed = &cluster.bed;
    cluster.migrate("node01", "start");

    // Without a router, and then with one.
    for action in ["setting its bridge aside", "taking over the containers' addresses"] {
        kill_after(bed, "node02", "move node01", action);
        let status = bed.sh("node02", "weft status 2>&1 || true");
        assert!(status.contains("half moved") && !status.contains("weft reset"), "{status}");
    }
    let stderr = bed.on("node01", &["weft", "migrate", "finish"]).any_failure();
    assert!(stderr.contains("half moved: node02"), "{stderr}");
    let findings = bed.on("node01", &["weft", "check"]).stdout;
    assert!(findings.contains("node02: this host is half moved"), "{findings}");

    // Weave Net does not start, and a container loses its interface meanwhile.
    bed.sh("node02", "touch /run/weave-net/broken");
    let stderr = bed.on("node02", &["weft", "migrate", "back"]).any_failure();
    assert!(stderr.contains("has not come up") && stderr.contains("`weft migrate back` again"), "{stderr}");
    bed.sh("node02", "rm /run/weave-net/broken; docker stop -t 0 weave");
    bed.sh("node02", &format!("nsenter -t $({}) -n ip link del ethwe", super::pid("p2")));
    let stderr = bed.on("node02", &["weft", "migrate", "back"]).any_failure();
    assert!(stderr.contains("p2 has no interface"), "{stderr}");

    bed.sh("node02", "weave attach p2");
    cluster.migrate("node02", "back");
    cluster.wait_for_original_names("node03");
    cluster.wait_for_traffic();
}

/// The arguments of one `weft migrate` command, in a cycle of commands that returns to its starting state.
#[derive(Clone, Copy)]
enum Step {
    Interrupted(&'static str),
    Whole(&'static str),
}

/// Runs a cycle undisturbed, and then once for each action, at which its commands are killed and run again. Each command
/// must leave the host as it did in the first cycle. Returns how often each command was killed.
fn interrupt_each_action(bed: &Bed, host: &str, cycle: &[Step]) -> BTreeMap<&'static str, usize> {
    let name_count = names(bed, host).len();
    let mut expected = Vec::new();
    for Step::Interrupted(words) | Step::Whole(words) in cycle {
        let stderr = migrate(bed, host, words);
        wait_for_names(bed, host, name_count);
        let lines: Vec<String> = stderr.lines().map(str::to_owned).collect();
        // The warnings of the plan come before any change.
        let first_action = lines.iter().position(|line| !line.starts_with("weft: the ")).unwrap();
        expected.push((first_action + 1..=lines.len(), observe(bed, host)));
    }

    let mut kills = BTreeMap::new();
    while expected.iter().zip(cycle).any(|((lines, _), step)| matches!(step, Step::Interrupted(_)) && !lines.is_empty())
    {
        for (step, (lines, observed)) in cycle.iter().zip(&mut expected) {
            let (Step::Interrupted(words) | Step::Whole(words)) = *step;
            let mut log = String::new();
            if let (Step::Interrupted(_), Some(line)) = (step, lines.next()) {
                log = kill_at_line(bed, host, words, line);
                *kills.entry(words).or_default() += 1;
            }
            migrate(bed, host, words);
            eventually(
                &format!("`{words}` has the usual result after it was killed at:\n{log}"),
                PROPAGATION_TIMEOUT,
                || {
                    let now = observe(bed, host);
                    ensure(now == *observed, format!("{now:#?}\nin place of {observed:#?}"))
                },
            );
        }
    }
    kills
}

#[track_caller]
fn migrate(bed: &Bed, host: &str, words: &str) -> String {
    bed.sh(host, &format!("{CNI_DIR} weft migrate {words} 2>&1"))
}

/// Runs a command that is killed as it writes this line of its standard error, counted from 1. Returns the lines.
#[track_caller]
fn kill_at_line(bed: &Bed, host: &str, words: &str, line: usize) -> String {
    let strace = format!("strace -o /dev/null -P /run/stderr -e trace=write -e inject=write:signal=KILL:when={line}");
    let script =
        format!(": >/run/stderr; {CNI_DIR} {strace} weft migrate {words} 2>>/run/stderr; echo $?; cat /run/stderr");
    let output = bed.sh(host, &script);
    output.strip_prefix("137\n").unwrap_or_else(|| panic!("`{words}` was not killed: {output}")).to_owned()
}

/// Runs a command again and again, each time for one line more, until it is killed right after this action.
#[track_caller]
fn kill_after(bed: &Bed, host: &str, words: &str, action: &str) {
    let mut line = 1;
    while !kill_at_line(bed, host, words, line).contains(action) {
        line += 1;
    }
}

fn wait_for_names(bed: &Bed, host: &str, count: usize) {
    eventually("all names are known", PROPAGATION_TIMEOUT, || {
        let names = names(bed, host);
        ensure(names.len() == count, format!("{names:?}"))
    });
}

fn observe(bed: &Bed, host: &str) -> Observed {
    let interfaces = "for name in $(docker ps --format '{{.Names}}' | grep -vx weave | sort); do
        echo $name $(docker exec $name ip -o addr | grep -o 'ethwe.*inet [^ ]*') \
            $(docker exec $name sh -c 'cat /sys/class/net/ethwe*/address'); done";
    let held = "curl -s http://127.0.0.1:6784/ip | grep -o '10[.0-9]*/24' | sort";
    let router = "weft settings 2>/dev/null | grep -E '^(bridge|ipalloc-shared|no-restart) '; weft check --local 2>/dev/null | grep half";
    let commands = [
        ("interfaces", interfaces),
        ("held addresses", held),
        ("ports", "ip -o link show master weave | grep -cE ' (vethwepl|vethwl|weftpl)'"),
        ("exposed", "ip -4 -o addr show weave | grep -o 'inet 10[^ ]*'"),
        ("weft", router),
        ("Weave Net", WEAVE_RUNS),
        ("boot", BOOT),
        ("programs", "stat -c '%n %F' /run/bin/weave* /run/cni/*"),
        ("files", "ls /etc/weft/weft.toml /var/lib/weft/weave-net.json /var/lib/weft/migration.json 2>/dev/null"),
    ];
    let mut observed = Observed::from([("names", names(bed, host).join(", "))]);
    for (subject, script) in commands {
        observed.insert(subject, bed.on(host, &["sh", "-c", script]).stdout);
    }
    observed
}
