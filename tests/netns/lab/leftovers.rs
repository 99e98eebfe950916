//! A lab leaves nothing behind, however it ends, and nothing that would block the next one.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Stdio;

use nix::sys::signal::Signal;
use serde_json::Value;
use support::lab::{Lab, PROPAGATION_TIMEOUT, weft};
use support::{ensure, eventually, finish, run, signal};

/// An environment variable that all processes of one lab inherit, and no others.
const MARKER: &str = "NETNS_TRACE";

#[test]
#[ignore = "needs root"]
fn plain_lab_pings_all_containers_by_name_and_leaves_nothing_behind() {
    let lab = Lab::named("nothing");
    let before = machine_snapshot();
    let mut command = weft(&["lab", "--name", lab.name(), "--json"]);
    command.env(MARKER, lab.name());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    // A running lab has at least ten processes: three hosts, three routers, three containers and the LAN.
    eventually("the lab's processes are found", PROPAGATION_TIMEOUT, || {
        let found = processes_of(lab.name());
        ensure(found.len() >= 10, format!("{found:?}"))
    });
    let findings: Value = serde_json::from_str(&finish(child, "weft lab").success()).unwrap();
    assert_eq!(findings["full"], true, "{findings}");
    assert_eq!(findings["round_trips"].as_array().unwrap().len(), 6, "{findings}");
    assert_eq!(findings["containers"].as_array().unwrap().len(), 3, "{findings}");
    assert_nothing_is_left(lab.name(), &before);
}

#[test]
#[ignore = "needs root"]
fn a_lab_that_is_killed_leaves_nothing_that_blocks_the_next() {
    let lab = Lab::named("killed");
    let before = machine_snapshot();
    let arguments = ["--hosts", "2"];
    run(lab.lab("up", &arguments).env(MARKER, lab.name())).success();
    assert!(processes_of(lab.name()).len() >= 7);

    // While it is up, another `up` leaves it alone.
    let stderr = run(&mut lab.lab("up", &arguments)).failure(3);
    assert!(stderr.contains("already up"), "{stderr}");
    lab.assert_ping("c1", "c2");

    let status = run(&mut lab.lab("status", &["--json"])).success();
    let status: Value = serde_json::from_str(&status).unwrap();
    let init_pid = u32::try_from(status["pid"].as_u64().unwrap()).unwrap();
    signal(init_pid, Signal::SIGKILL);
    eventually("all processes of the lab end", PROPAGATION_TIMEOUT, || {
        let found = processes_of(lab.name());
        ensure(found.is_empty(), format!("{found:?}"))
    });
    // The lab's init process is dead, but remains a zombie until its new parent reaps it.
    eventually("the lab is known not to be up", PROPAGATION_TIMEOUT, || {
        let stderr = lab.exec("host1", &["true"]).failure(125);
        ensure(stderr.contains("not up"), stderr)
    });

    run(lab.lab("up", &arguments).env(MARKER, lab.name())).success();
    lab.assert_ping("c1", "c2");
    run(&mut lab.lab("down", &[])).success();
    assert_nothing_is_left(lab.name(), &before);
    // Taking down a lab that is not up is not an error.
    run(&mut lab.lab("down", &[])).success();
}

#[test]
#[ignore = "needs root"]
fn a_lab_whose_command_is_killed_during_startup_is_torn_down() {
    let lab = Lab::named("midway");
    let before = machine_snapshot();
    let mut command = weft(&["lab", "--name", lab.name()]);
    command.env(MARKER, lab.name()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    eventually("the first processes of the lab run", PROPAGATION_TIMEOUT, || {
        let found = processes_of(lab.name());
        ensure(found.len() >= 4, format!("{found:?}"))
    });
    child.kill().unwrap();
    child.wait().unwrap();
    eventually("all processes of the lab end", PROPAGATION_TIMEOUT, || {
        let found = processes_of(lab.name());
        ensure(found.is_empty(), format!("{found:?}"))
    });
    lab.bring_up(1, 2, &[]).success();
    lab.assert_ping("c1", "c2");
    run(&mut lab.lab("down", &[])).success();
    assert_nothing_is_left(lab.name(), &before);
}

#[test]
#[ignore = "needs root"]
fn the_systems_own_files_cannot_be_removed_from_a_lab() {
    let lab = Lab::bare("files", 1, 1);
    for place in ["host1", "c1"] {
        let mounts = lab.ok(place, &["cat", "/proc/self/mountinfo"]);
        for point in ["/run/lab/etc", "/run/lab/var-lib"] {
            let mut fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            let found = fields.find(|fields| fields[4] == point).unwrap();
            assert!(found[5].starts_with("ro,"), "{place}: {found:?}");
        }
        lab.ok(place, &["touch", "/etc/new"]);
        lab.exec(place, &["test", "-w", "/run/lab/etc"]).failure(1);
    }
}

/// Lists the links, files and mounts of this machine among which a lab could leave something behind.
fn machine_snapshot() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for folder in ["/sys/class/net", "/run", "/run/netns", "/run/weft", "/var/lib", "/var/lib/weft", "/var/log", "/etc"]
    {
        let Ok(entries) = fs::read_dir(folder) else {
            continue;
        };
        // Labs of other tests create and remove `/run/weft-lab` at any time.
        let names = entries.map(|entry| entry.unwrap().path()).filter(|path| path != Path::new("/run/weft-lab"));
        found.extend(names.map(|path| path.display().to_string()));
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    found.extend(mounts.lines().map(|line| format!("mount {line}")));
    found
}

fn assert_nothing_is_left(name: &str, before: &BTreeSet<String>) {
    let state = Path::new("/run/weft-lab").join(name);
    assert!(!state.exists(), "{} is left", state.display());
    assert_eq!(processes_of(name), [] as [String; 0]);
    let after = machine_snapshot();
    let left: Vec<_> = after.difference(before).collect();
    let gone: Vec<_> = before.difference(&after).collect();
    assert!(left.is_empty() && gone.is_empty(), "left: {left:?}, gone: {gone:?}");
}

/// Returns the command lines of all processes whose [`MARKER`] variable names this lab.
fn processes_of(name: &str) -> Vec<String> {
    let marker = format!("{MARKER}={name}").into_bytes();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap() {
        let path = entry.unwrap().path();
        let mut environment = Vec::new();
        // Reading may fail: most entries are not processes, and a process may exit meanwhile.
        let read = fs::File::open(path.join("environ")).and_then(|mut file| file.read_to_end(&mut environment));
        let is_marked = environment.split(|byte| *byte == 0).any(|part| part == marker);
        if read.is_ok() && is_marked {
            let line = fs::read(path.join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            found.push(format!("{} {line}", path.display()));
        }
    }
    found
}

#[test]
#[ignore = "needs root"]
fn a_lab_that_cannot_be_brought_up_says_why_and_leaves_nothing() {
    let lab = Lab::named("cannot");
    let before = machine_snapshot();
    let mut up = lab.lab("up", &["--", "--ipalloc-range", "no-range"]);
    let stderr = run(up.env(MARKER, lab.name())).failure(1);
    assert!(stderr.contains("no-range"), "{stderr}");
    assert_nothing_is_left(lab.name(), &before);
}
