//! Every command, flag and variable of the released programs still works.
//!
//! `released_commands.txt` lists them, a command on each line. Where `WEFT_RELEASED` names those programs, the list is
//! checked against them, and their output is compared.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use support::lab::{Lab, SOON};
use support::programs::{built, released};
use support::{Outcome, ensure, eventually, run};

const LIST: &str = include_str!("released_commands.txt");

/// Commands, each with its flags; one that has a variable is `--flag=VARIABLE`.
type Surface = BTreeMap<String, BTreeSet<String>>;

fn listed() -> Surface {
    let command = |line: &str| {
        let (command, flags) = line.split_once(':').unwrap();
        (command.to_owned(), flags.split_whitespace().map(str::to_owned).collect())
    };
    LIST.lines().map(command).collect()
}

/// Runs `weft COMMAND [FLAG] --help`, which parses all before it and does nothing.
fn help(program: &str, command: &str, flag: Option<&str>) -> Outcome {
    let words = command.split(' ').skip(1).chain(flag).chain(["--help"]);
    // `dns-args` takes even that for an argument, and must find no router then.
    let nowhere = tempfile::tempdir().unwrap();
    let socket = nowhere.path().join("weft.sock");
    run(Command::new(program).env_clear().env("WEFT_SOCKET", socket).args(words))
}

/// The flags that a help text describes.
fn flags_in(help: &str) -> BTreeSet<String> {
    let (mut flags, mut last) = (BTreeSet::new(), "");
    for line in help.lines() {
        if line.starts_with("  -") || line.starts_with("      --") {
            for flag in line.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|word| word.starts_with('-'))
            {
                flags.insert(flag.to_owned());
                last = flag;
            }
        }
        let variable = line.split([' ', '=', ']']).find(|word| word.starts_with("WEFT_"));
        if let Some(variable) = variable
            .filter(|name| line.trim_start().starts_with(&format!("{name}=")) || line.contains(&format!("env: {name}")))
        {
            flags.insert(format!("{last}={variable}"));
        }
    }
    flags
}

/// Adds a command of a program and all below it. What its help hides, its shell completion has.
fn explore(program: &str, completion: &str, command: &str, found: &mut Surface) {
    let text = help(program, command, None).success();
    let offered = completion.split_once(&case_of(command)).and_then(|(_, rest)| rest.split('"').nth(1));
    let offered = offered.unwrap_or_default().split_whitespace();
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

/// The line with which bash's completion begins the case of a command.
fn case_of(command: &str) -> String {
    format!(" {})\n", command.replace([' ', '-'], "__subcmd__"))
}

#[test]
#[ignore = "needs a release"]
fn the_list_has_all_that_the_released_programs_take() {
    assert!(!released().is_empty(), "WEFT_RELEASED names no release");
    let (mut found, listed) = (Surface::new(), listed());
    for program in released() {
        let completion = run(Command::new(&program).args(["completion", "bash"])).stdout;
        explore(&program, &completion, "weft", &mut found);
    }
    found.retain(|command, flags| !listed.get(command).is_some_and(|all| all.is_superset(flags)));
    let line =
        |(command, flags): (String, BTreeSet<String>)| format!("{command}: {}\n", Vec::from_iter(flags).join(" "));
    assert!(found.is_empty(), "not listed:\n{}", found.into_iter().map(line).collect::<String>());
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

#[test]
fn released_spellings_act_and_print_as_they_did() {
    let lab = Lab::up("spellings", 2, 1, &[]);
    let typed = |program: &str, line: &str| lab.exec("host1", &["sh", "-c", &format!("{program} {line}")]);
    for (line, code) in [
        ("prime", 0),
        ("connect host2", 0),
        ("expose -h gw", 0),
        ("dns-add 192.0.2.7 -h printer", 0),
        ("attach --label app=web netns:c1", 0),
        ("service add web --port 80 --label app=web", 0),
        ("gateway add out --to 198.18.0.0/24 --host host1 --for app=web", 0),
        ("set conn-limit 50", 0),
        ("log-level debug", 0),
        ("dns-lookup nobody", 4),
        ("rmpeer nobody", 4),
        ("rmpeer host2", 1),
        ("rmrange 10.99.0.0/16", 4),
        ("revoke host2", 1),
    ] {
        let outcome = typed("weft", line);
        assert_eq!(outcome.code, Some(code), "{line}: {outcome:?}");
    }
    let readers = [
        "status",
        "status --check",
        "status peers",
        "status connections",
        "status targets",
        "status dns",
        "status ipam",
        "status networks",
        "peers",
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
        "ping c2",
        "ping host2",
        "topology",
        "report -f {{router.name}}",
        "check",
    ];
    // Times differ from one run to the next.
    let form = |outcome: &Outcome| (outcome.code, outcome.stdout.replace(|c: char| c.is_ascii_digit(), ""));
    // The first release printed less than the last.
    let last = released().into_iter().find(|program| help(program, "weft service", None).code == Some(0));
    for line in readers {
        eventually(line, SOON * 2, || {
            let now = typed("weft", line);
            let then = last.as_ref().map(|program| typed(program, line));
            let is_same = then.as_ref().is_none_or(|then| form(then) == form(&now));
            ensure(now.code == Some(0) && is_same, format!("{now:?}, and before: {then:?}"))
        });
    }
    for line in ["dns-remove 192.0.2.7", "hide", "forget host2", "detach netns:c1", "stop"] {
        typed("weft", line).success();
    }
}
