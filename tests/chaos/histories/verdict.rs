//! Tries `weft check` in the midst of a history: with a planted breakage, and during healthy deployments.
//!
//! Both are measured against the problems that the history has left before, such as a service without a backend.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::model::Complaint;
use super::site::Site;

/// Each breakage with the code of its problem. `functions.sh` has `break_NAME`, and `mend_NAME` for the printed remedy.
pub(super) const BREAKAGES: [(&str, &str); 7] = [
    ("target_port", "no_listener"),
    ("selector", "service"),
    ("gateway", "gateway"),
    ("name", "name_taken"),
    ("name_server", "resolver"),
    ("udp", "udp_blocked"),
    ("router", "host_down"),
];
/// The time in which a problem must be named, and in which it must end.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(60);
/// The least number of checks during a deployment.
const CHECKS_PER_DEPLOYMENT: usize = 25;

/// The verdict of the first host.
pub(super) struct Verdict<'a> {
    site: &'a Site,
    earlier: Vec<Value>,
}

impl<'a> Verdict<'a> {
    pub(super) fn new(site: &'a Site) -> Self {
        Self { site, earlier: problems(site) }
    }

    /// Plants a breakage, which must be one problem, and mends it.
    pub(super) fn plant(&self, name: &str) -> Result<(), Complaint> {
        let (_, code) = BREAKAGES.into_iter().find(|(known, _)| *known == name).unwrap();
        // Only the first host is an admin, and only another can be missed by it.
        let host = if name == "router" { 2 } else { 1 };
        self.run(host, &format!("break_{name}"))?;
        self.wait_for(&[code])?;
        self.run(host, &format!("mend_{name}"))?;
        self.wait_for(&[])
    }

    /// Deploys on a host again and again, during which no check may find anything.
    pub(super) fn deploy(&self, host: usize) -> Result<(), Complaint> {
        let mut checks = 0;
        while checks < CHECKS_PER_DEPLOYMENT {
            thread::scope(|scope| {
                let deployment = scope.spawn(|| self.run(host, "deploy"));
                while !deployment.is_finished() {
                    self.expect(&[])?;
                    checks += 1;
                }
                deployment.join().unwrap()
            })?;
        }
        println!("{checks} checks during a deployment");
        Ok(())
    }

    fn wait_for(&self, codes: &[&str]) -> Result<(), Complaint> {
        let deadline = Instant::now() + VERDICT_TIMEOUT;
        loop {
            let result = self.expect(codes);
            if result.is_ok() || Instant::now() > deadline {
                return result;
            }
            thread::sleep(Duration::from_secs(1));
        }
    }

    fn expect(&self, codes: &[&str]) -> Result<(), Complaint> {
        let mut new = problems(self.site);
        new.retain(|problem| self.earlier.iter().all(|earlier| earlier["id"] != problem["id"]));
        if new.iter().map(|problem| &problem["code"]).eq(codes) {
            return Ok(());
        }
        Err(Complaint::new("check", format!("instead of {codes:?}, it finds {}", Value::from(new))))
    }

    fn run(&self, host: usize, line: &str) -> Result<(), Complaint> {
        let outcome = self.site.run(host, &format!("set -e; {line}"));
        if outcome.code == Some(0) { Ok(()) } else { Err(Complaint::new("refused", outcome.stderr)) }
    }
}

fn problems(site: &Site) -> Vec<Value> {
    let result: Value = site.run(1, "weft check --json").stdout.parse().unwrap();
    result["findings"].as_array().unwrap().clone()
}
