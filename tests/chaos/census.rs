//! Counts the resources that could leak on each host, to compare them before and after the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use support::eventually;
use support::lab::Lab;

/// The memory that a router may gain during the run.
const MAX_MEMORY_GROWTH_KIB: u64 = 16 * 1024;
/// The number of resources that [`Counts::compare`] checks.
const CHECKS_PER_HOST: u64 = 7;

/// The resources in use on each host at one moment.
#[derive(Debug)]
pub(crate) struct Census {
    hosts: BTreeMap<String, Counts>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Counts {
    links: BTreeSet<String>,
    rules: BTreeSet<String>,
    open_files: usize,
    memory_kib: u64,
    zombies: Vec<String>,
    processes: usize,
    namespaces: usize,
}

impl Census {
    pub(crate) fn take(lab: &Lab, hosts: u16) -> Self {
        let mut counts = BTreeMap::new();
        for n in 1..=hosts {
            let host = format!("host{n}");
            counts.insert(host.clone(), Counts::of(lab, &host));
        }
        Self { hosts: counts }
    }

    /// Compares the census with the present state. Returns the number of checks, and the failures.
    pub(crate) fn compare(&self, lab: &Lab) -> (u64, Vec<String>) {
        let mut checks = 0;
        let mut failures = Vec::new();
        for (host, before) in &self.hosts {
            let mut leaks = Vec::new();
            // Resources that are being released may take a moment to disappear.
            for _ in 0..10 {
                leaks = before.compare(&Counts::of(lab, host));
                if leaks.is_empty() {
                    break;
                }
                std::thread::sleep(Duration::from_secs(1));
            }
            checks += CHECKS_PER_HOST;
            failures.extend(leaks.iter().map(|leak| format!("{host}: {leak}")));
        }
        (checks, failures)
    }
}

impl Counts {
    fn of(lab: &Lab, host: &str) -> Self {
        // A router that was launched a moment ago opens its files one after the other.
        let pid = eventually("a router runs", Duration::from_secs(10), || {
            let outcome = lab.exec(host, &["cat", "/run/weft/weft.pid"]);
            if outcome.code == Some(0) { Ok(outcome.stdout.trim().to_owned()) } else { Err("there is no pid file") }
        });
        let links = lab.ok(host, &["ip", "-o", "link"]);
        let rules = lab.ok(host, &["nft", "-s", "list", "ruleset"]);
        let open_files = lab.ok(host, &["ls", &format!("/proc/{pid}/fd")]).lines().count();
        let status = lab.ok(host, &["cat", &format!("/proc/{pid}/status")]);
        let memory_kib = status.lines().find_map(|line| {
            let rest = line.strip_prefix("VmRSS:")?;
            rest.split_whitespace().next()?.parse().ok()
        });
        let states = lab.ok(host, &["sh", "-c", "cat /proc/[0-9]*/stat 2>/dev/null; true"]);
        let zombies = states.lines().filter(|line| line.contains(") Z ")).map(str::to_owned);
        Self {
            links: links.lines().filter_map(|line| line.split(": ").nth(1)).map(str::to_owned).collect(),
            rules: rules.lines().map(|line| line.trim().to_owned()).collect(),
            open_files,
            memory_kib: memory_kib.unwrap(),
            zombies: zombies.collect(),
            processes: states.lines().count(),
            namespaces: lab.ok(host, &["sh", "-c", NAMESPACES]).lines().count(),
        }
    }

    /// Describes each resource that has leaked or changed between `self` and `now`.
    fn compare(&self, now: &Self) -> Vec<String> {
        let mut leaks = Vec::new();
        for (what, before, after) in [("links", &self.links, &now.links), ("firewall rules", &self.rules, &now.rules)] {
            if before != after {
                let gone: Vec<_> = before.difference(after).collect();
                let new: Vec<_> = after.difference(before).collect();
                leaks.push(format!("{what}: {gone:?} are gone, {new:?} are new"));
            }
        }
        // Each connection has a file, and some connections may be in the middle of reconnecting.
        if now.open_files > self.open_files + 8 {
            leaks.push(format!("open files: {} before, {} now", self.open_files, now.open_files));
        }
        if now.memory_kib > self.memory_kib + MAX_MEMORY_GROWTH_KIB {
            leaks.push(format!("KiB of memory: {} before, {} now", self.memory_kib, now.memory_kib));
        }
        if !now.zombies.is_empty() {
            leaks.push(format!("zombies: none before, {:?} now", now.zombies));
        }
        if now.processes > self.processes {
            leaks.push(format!("processes: {} before, {} now", self.processes, now.processes));
        }
        if now.namespaces != self.namespaces {
            leaks.push(format!("network namespaces: {} before, {} now", self.namespaces, now.namespaces));
        }
        leaks
    }
}

/// Lists the network namespaces that processes of a host are in.
const NAMESPACES: &str = "for p in /proc/[0-9]*; do readlink $p/ns/net; done 2>/dev/null | sort -u";

/// Describes the processes that outlived the lab, which are found by its name in their command lines.
pub(crate) fn leftover_processes() -> Vec<String> {
    let lab_name = format!("chaos-{}", std::process::id());
    let processes = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
    processes
        .filter_map(|process| {
            let pid: u32 = process.file_name().to_str()?.parse().ok()?;
            let bytes = fs::read(process.path().join("cmdline")).ok()?;
            let cmdline = String::from_utf8_lossy(&bytes).replace('\0', " ");
            let is_leftover = pid != std::process::id() && cmdline.contains(&lab_name);
            is_leftover.then(|| format!("left behind: {cmdline}"))
        })
        .collect()
}
