//! The two sides of the comparison: one host without weft, and two hosts with it.

use std::collections::BTreeMap;
use std::fs;

use support::bed::Bed;
use support::programs::tool;
use support::{Outcome, ensure};
use tempfile::TempDir;

use crate::example::install_compose;
use crate::first_query::serve_names;
use crate::networks::wait_for_weft_network;

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/comparison");

/// The hosts on which the lines of a table run.
pub(super) struct Site<'a> {
    bed: &'a Bed,
    hosts: &'static [&'static str],
    driver: &'static str,
    /// The folder that the site's hosts share.
    shared: TempDir,
}

impl<'a> Site<'a> {
    /// Sets up the reference and weft. Both have a Docker network called `weft`, and the same outside name server.
    pub(super) fn pair(bed: &'a Bed) -> [Self; 2] {
        serve_names(bed, "node01", "10.77.0.1", "203.0.113.1");
        bed.on_all(|bed, host| drop(bed.sh(host, "rm /etc/resolv.conf; echo nameserver 10.77.0.1 >/etc/resolv.conf")));
        bed.sh("node03", "docker network create weft");
        bed.sh("node01", "weft launch");
        bed.on_all(install_compose);
        bed.ok("node02", &["weft", "join", &bed.invite()]);
        wait_for_weft_network(bed, "node01");
        wait_for_weft_network(bed, "node02");
        [Self::new(bed, &["node03"], "bridge"), Self::new(bed, &["node01", "node02"], "weft")]
    }

    fn new(bed: &'a Bed, hosts: &'static [&'static str], driver: &'static str) -> Self {
        let site = Self { bed, hosts, driver, shared: TempDir::new().unwrap() };
        fs::create_dir(site.shared.path().join("bin")).unwrap();
        site.run(1, "build_probes").success();
        site
    }

    /// Runs a line on the host with this number, or on the only one.
    pub(super) fn run(&self, host: usize, line: &str) -> Outcome {
        let variables = format!(
            "HERE={FOLDER} HOST={host} DRIVER={} SHARED={} SERVERS={}",
            self.driver,
            self.shared.path().display(),
            tool("WEFT_TEST_SERVERS").display()
        );
        let script = format!("export {variables}; . $HERE/functions.sh; {line}");
        self.bed.on(self.hosts[(host - 1) % self.hosts.len()], &["bash", "-ec", &script])
    }

    /// Returns the lines that a command prints, sorted, and with containers in place of their addresses.
    pub(super) fn observe(&self, host: usize, line: &str) -> Result<String, String> {
        let outcome = self.run(host, line);
        ensure(outcome.code == Some(0) && !outcome.stdout.is_empty(), format!("{outcome:?}"))?;
        let listed: String = (1..=self.hosts.len()).map(|host| self.run(host, "endpoints").stdout).collect();
        let holders: BTreeMap<&str, &str> = listed.lines().filter_map(|line| line.split_once(' ')).collect();
        let mut lines = Vec::new();
        for line in outcome.stdout.lines() {
            let words: Vec<&str> = line.split_whitespace().map(|word| *holders.get(word).unwrap_or(&word)).collect();
            lines.push(format!("    {}", words.join(" ")));
        }
        lines.sort();
        Ok(lines.join("\n"))
    }

    /// Removes the containers and networks of a scenario.
    pub(super) fn clear(&self) {
        for host in 1..=self.hosts.len() {
            self.run(host, "clear_host").success();
        }
    }
}
