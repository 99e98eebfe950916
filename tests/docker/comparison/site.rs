//! The two sides of the comparison: one host without weft, and several with it.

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

/// The way in which networks cross weft's hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Carrier {
    /// weft's network driver.
    Driver,
    /// Docker's bridges, which weft joins.
    Bridge,
}

/// The hosts on which the lines of a table run.
pub(super) struct Site<'a> {
    bed: &'a Bed,
    hosts: Vec<String>,
    driver: &'static str,
    /// The name of the network of containers that name none.
    main_network: &'static str,
    /// The folder that the site's hosts share.
    shared: TempDir,
}

impl<'a> Site<'a> {
    /// Sets up the reference on the last host, and weft on the others. Both have a main network of one name, and the same
    /// outside name server.
    pub(super) fn pair(bed: &'a Bed, carrier: Carrier) -> [Self; 2] {
        serve_names(bed, "node01", "10.77.0.1", "203.0.113.1");
        bed.on_all(|bed, host| drop(bed.sh(host, "rm /etc/resolv.conf; echo nameserver 10.77.0.1 >/etc/resolv.conf")));
        bed.on_all(install_compose);
        let mut hosts = bed.names();
        let reference = hosts.split_off(hosts.len() - 1);
        bed.sh("node01", "weft launch");
        let invitation = bed.invite();
        for host in &hosts[1..] {
            bed.ok(host, &["weft", "join", &invitation]);
        }
        hosts.iter().for_each(|host| wait_for_weft_network(bed, host));
        let (driver, main_network) = match carrier {
            Carrier::Driver => ("weft", "weft"),
            Carrier::Bridge => ("weft-bridge", "main"),
        };
        [Self::new(bed, reference, "bridge", main_network), Self::new(bed, hosts, driver, main_network)]
    }

    fn new(bed: &'a Bed, hosts: Vec<String>, driver: &'static str, main_network: &'static str) -> Self {
        let site = Self { bed, hosts, driver, main_network, shared: TempDir::new().unwrap() };
        for host in 1..=site.hosts.len() {
            site.run(host, "network $MAIN 0").success();
        }
        fs::create_dir(site.shared.path().join("bin")).unwrap();
        site.run(1, "build_probes").success();
        site
    }

    /// Runs a line on the host with this number, or on the only one.
    pub(super) fn run(&self, host: usize, line: &str) -> Outcome {
        let variables = format!(
            "HERE={FOLDER} HOST={host} DRIVER={} MAIN={} SHARED={} SERVERS={}",
            self.driver,
            self.main_network,
            self.shared.path().display(),
            tool("WEFT_TEST_SERVERS").display()
        );
        let script = format!("export {variables}; . $HERE/functions.sh; {line}");
        self.bed.on(&self.hosts[(host - 1) % self.hosts.len()], &["bash", "-ec", &script])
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
