//! Every command, flag and variable of the last release still works.
//!
//! `released_commands.txt` lists them, a command on each line. Where `WEFT_RELEASED` names that program, the list is
//! checked against it, and its output is compared. `released_behaviour.txt` has ordinary uses, which run with the
//! last release and with this one.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::{built, has_version, last_release, on_hosts};
use support::{Outcome, ensure, eventually, run};

const LIST: &str = include_str!("released_commands.txt");
const BEHAVIOUR: &str = include_str!("released_behaviour.txt");

/// The flags of each command. A flag with an environment variable also appears as `--flag=VARIABLE`.
type Surface = BTreeMap<String, BTreeSet<String>>;

/// Parses `released_commands.txt`.
fn listed() -> Surface {
    let mut surface = Surface::new();
    for line in LIST.lines() {
        let (command, flags) = line.split_once(':').unwrap();
        surface.insert(command.to_owned(), flags.split_whitespace().map(str::to_owned).collect());
    }
    surface
}

/// Runs `weft COMMAND [FLAG] --help`, which parses the arguments before `--help` and does nothing else.
fn help(program: &str, command: &str, flag: Option<&str>) -> Outcome {
    let words = command.split(' ').skip(1).chain(flag).chain(["--help"]);
    // `dns-args` takes even `--help` as an argument and runs, so it must not find a router.
    let nowhere = tempfile::tempdir().unwrap();
    let socket = nowhere.path().join("weft.sock");
    run(Command::new(program).env_clear().env("WEFT_SOCKET", socket).args(words))
}

/// Returns the flags that a help text describes, with their variables.
fn flags_in(help: &str) -> BTreeSet<String> {
    let mut flags = BTreeSet::new();
    let mut last_flag = "";
    for line in help.lines() {
        if line.starts_with("  -") || line.starts_with("      --") {
            for flag in line.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|word| word.starts_with('-'))
            {
                flags.insert(flag.to_owned());
                last_flag = flag;
            }
        }
        let variable = line.split([' ', '=', ']']).find(|word| word.starts_with("WEFT_"));
        let Some(variable) = variable else {
            continue;
        };
        if line.trim_start().starts_with(&format!("{variable}=")) || line.contains(&format!("env: {variable}")) {
            flags.insert(format!("{last_flag}={variable}"));
        }
    }
    flags
}

/// Adds a program's command and all its subcommands to `found`. Commands and flags that the help hides are taken from
/// the bash completion.
fn explore(program: &str, completion: &str, command: &str, found: &mut Surface) {
    let text = help(program, command, None).success();
    let offered = completion
        .split_once(&case_of(command))
        .and_then(|(_, rest)| rest.split('"').nth(1))
        .unwrap_or_default()
        .split_whitespace();
    let flags = found.entry(command.to_owned()).or_default();
    flags.extend(flags_in(&text));
    flags.extend(offered.clone().filter(|word| word.starts_with('-')).map(str::to_owned));

    let (_, listed) = text.split_once("\nCommands:\n").unwrap_or_default();
    let lines = listed.lines().take_while(|line| !line.is_empty());
    let shown = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    // The completion also offers values, which have no case of their own.
    let hidden = offered.filter(|name| completion.contains(&case_of(&format!("{command} {name}"))));
    let names: BTreeSet<&str> = shown.chain(hidden).collect();
    for name in names.into_iter().filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()) && *name != "help") {
        explore(program, completion, &format!("{command} {name}"), found);
    }
}

/// Returns the line that starts a command's `case` branch in the bash completion.
fn case_of(command: &str) -> String {
    format!(" {})\n", command.replace([' ', '-'], "__subcmd__"))
}

#[test]
#[ignore = "needs the last release"]
fn the_list_has_all_commands_and_flags_of_the_last_release() {
    let mut found = Surface::new();
    let listed = listed();
    let program = last_release();
    let completion = run(Command::new(&program).args(["completion", "bash"])).stdout;
    explore(&program, &completion, "weft", &mut found);
    // The completion of 0.5.0 offers this flag, but neither its help nor its manual shows it.
    found.entry("weft status".to_owned()).or_default().remove("--check");
    found.retain(|command, flags| !listed.get(command).is_some_and(|all| all.is_superset(flags)));
    let mut missing = String::new();
    for (command, flags) in found {
        missing += &format!("{command}: {}\n", Vec::from_iter(flags).join(" "));
    }
    assert!(missing.is_empty(), "not listed:\n{missing}");
}

#[test]
fn every_released_command_takes_its_flags_and_variables() {
    let listed = listed();
    assert!(listed.len() > 60, "the list is not what this test reads");
    for (command, flags) in listed {
        let described = flags_in(&help(built(), &command, None).success());
        for flag in &flags {
            if flag.contains('=') {
                assert!(described.contains(flag), "{command}: {flag}");
                continue;
            }
            let outcome = help(built(), &command, Some(flag));
            let is_taken = outcome.code != Some(2) || outcome.stderr.contains("a value is required");
            assert!(is_taken, "{command} {flag}: {outcome:?}");
        }
    }
}

/// Returns a command's exit code and its stdout without digits, since times differ from one run to the next.
fn without_digits(outcome: &Outcome) -> (Option<i32>, String) {
    (outcome.code, outcome.stdout.replace(|c: char| c.is_ascii_digit(), ""))
}

#[test]
#[ignore = "needs root"]
fn released_command_spellings_keep_their_exit_codes() {
    run_released_spellings(None);
}

#[test]
#[ignore = "needs root and the last release"]
fn released_command_spellings_keep_their_output() {
    run_released_spellings(Some(&last_release()));
}

/// Runs the commands of the releases before certificates, and compares what they print with the output of `release`.
fn run_released_spellings(release: Option<&str>) {
    let lab = Lab::without_certificates("spellings", 2, 1, &[]);
    let run_line = |program: &str, line: &str| lab.exec("host1", &["sh", "-c", &format!("{program} {line}")]);
    for (line, code) in [
        ("prime", 0),
        ("connect host2", 0),
        ("expose -h gw", 0),
        ("dns-add 192.0.2.7 -h printer", 0),
        ("attach --label app=web netns:c1", 0),
        ("service add web --port 80 --label app=web", 0),
        ("gateway add out --to 198.18.0.0/24 --host host1 --for app=web", 0),
        ("settings set conn-limit 50", 0),
        ("settings set log-level debug", 0),
        ("dns-lookup nobody", 4),
        ("rmpeer nobody", 4),
        ("rmpeer host2", 1),
        ("network remove-range 10.99.0.0/16", 4),
        ("host revoke host2", 1),
    ] {
        let outcome = run_line("weft", line);
        assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
    }
    let read_only_commands = [
        "status",
        "check --local",
        "status peers",
        "status connections",
        "status targets",
        "status dns",
        "status ipam",
        "network list",
        "dns",
        "ps",
        "ps netns:c1",
        "dns-lookup printer",
        "dns-args",
        "bridge-type",
        "settings",
        "service list",
        "gateway list",
        "policy list",
        "policy denied",
        "policy test c1 c2:80",
        "password list",
        "trace c2",
        "trace host2",
        "debug topology",
        "report -f {{router.name}}",
        "check",
    ];

    for line in read_only_commands {
        eventually(line, PROPAGATION_TIMEOUT * 2, || {
            let now = run_line("weft", line);
            let then = release.map(|program| run_line(program, line));
            let is_same = then.as_ref().is_none_or(|then| without_digits(then) == without_digits(&now));
            ensure(now.code == Some(0) && is_same, format!("{now:?}, and before: {then:?}"))
        });
    }
    for line in ["dns-remove 192.0.2.7", "hide", "forget host2", "detach netns:c1", "stop"] {
        run_line("weft", line).success();
    }
}

#[test]
#[ignore = "needs root and the last release"]
fn ordinary_uses_end_as_with_the_last_release_except_for_its_listed_faults() {
    let (before, now) = play_with_both("last", &last_release(), &on_hosts());
    let mut complaints = Vec::new();
    for ((step, before), now) in steps().iter().zip(&before).zip(&now) {
        let mends_fault = step.is_fault_of(&last_release());
        if now.code != Some(step.code) || differs(before, now) != mends_fault {
            complaints.push(format!("{step:?}\n  before: {before:?}\n  now: {now:?}"));
        }
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

/// A line of `released_behaviour.txt`.
#[derive(Debug)]
struct Step {
    node: &'static str,
    code: i32,
    /// True if the line is repeated until it ends with its code.
    is_awaited: bool,
    line: &'static str,
    remark: &'static str,
}

impl Step {
    /// Returns whether the remark begins with this program's version.
    fn is_fault_of(&self, program: &str) -> bool {
        self.remark.split_once(' ').is_some_and(|(version, _)| has_version(program, version))
    }
}

fn steps() -> Vec<Step> {
    let lines = BEHAVIOUR.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let steps = lines.map(|text| {
        let (text, remark) = text.split_once(" # ").unwrap_or((text, ""));
        let [node, code, line] = Vec::from_iter(text.splitn(3, ' '))[..] else { panic!("{text}") };
        Step {
            node,
            code: code.trim_start_matches('~').parse().unwrap(),
            is_awaited: code.starts_with('~'),
            line,
            remark,
        }
    });
    steps.collect()
}

fn play_with_both(name: &str, older: &str, newer: &str) -> (Vec<Outcome>, Vec<Outcome>) {
    thread::scope(|scope| {
        let before = scope.spawn(|| play(&format!("{name}-a"), older));
        let after = play(&format!("{name}-b"), newer);
        (before.join().unwrap(), after)
    })
}

/// Runs all steps in a lab in which `weft` is this program.
fn play(name: &str, program: &str) -> Vec<Outcome> {
    let lab = Lab::bare(name, 8, 1);
    let shared = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(program, shared.path().join("weft")).unwrap();
    let outcomes = steps().into_iter().map(|step| {
        let script = format!("cd {}; PATH=$PWD:$PATH; {}", shared.path().display(), step.line);
        // A known fault would only make the wait as long as possible.
        let is_hopeless = step.is_fault_of(program);
        let deadline = Instant::now() + PROPAGATION_TIMEOUT * if is_hopeless { 1 } else { 4 };
        loop {
            let outcome = lab.exec(step.node, &["bash", "-c", &script]);
            if !step.is_awaited || outcome.code == Some(step.code) || Instant::now() >= deadline {
                return outcome;
            }
            thread::sleep(Duration::from_millis(300));
        }
    });
    outcomes.collect()
}

/// Returns whether the exit code has changed, or a key of the JSON output is gone.
fn differs(before: &Outcome, after: &Outcome) -> bool {
    let [old, new] = [before, after].map(|outcome| keys_in(&serde_json::from_str(&outcome.stdout).unwrap_or_default()));
    before.code != after.code || !old.is_subset(&new)
}

/// Returns the paths of all keys, apart from those in maps whose keys are data: versions, peers and reasons for drops.
fn keys_in(value: &Value) -> BTreeSet<String> {
    let mut paths: BTreeSet<_> = value.as_array().into_iter().flatten().flat_map(keys_in).collect();
    for (key, inner) in value.as_object().into_iter().flatten().filter(|(key, _)| !key.contains(['.', ':'])) {
        paths.insert(key.clone());
        if key != "drops" {
            paths.extend(keys_in(inner).iter().map(|path| format!("{key}.{path}")));
        }
    }
    paths
}
