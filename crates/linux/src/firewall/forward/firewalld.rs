//! Since version 2, firewalld lets no other program modify its table. It filters by zone, so weft's bridges are added
//! to the trusted zone, as Docker adds its bridges to its own.
//!
//! The change is runtime-only: a firewalld reload changes the rules, and the bridge is then added again.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use weft_desired::nft::Verdict;

use super::{ForwardError, Forwarding};
use crate::firewall::nftables::Error;
use crate::firewall::nftables::foreign::{ListedRule, Term};

/// Whether a bridge is in the trusted zone, judging by the rules in firewalld's table. This works even if firewalld
/// cannot be queried, as from a container.
pub(super) fn trusts(rules: &[ListedRule], bridge: &str) -> bool {
    rules.iter().any(|rule| {
        let [Term::Iifname(name), Term::Verdict(Verdict::Goto(chain))] = &rule.terms[..] else {
            return false;
        };
        name == bridge && chain.starts_with("filter_FWD") && chain.ends_with(&format!("_{ZONE}"))
    })
}

/// Asks firewalld to accept traffic across a bridge. `refusal` is the error that made this necessary.
pub(super) fn accept(bridge: &str, refusal: &Error) -> Result<Forwarding, ForwardError> {
    let of_bridge = format!("--get-zone-of-interface={bridge}");
    let done = match ask(&[&of_bridge]).as_deref() {
        Some(ZONE) => return Ok(Forwarding::Accepted),
        // Somebody chose it. Since version 1 a zone lets its own interfaces talk to each other by default.
        Some(zone) => {
            let zone = format!("--zone={zone}");
            return match ask(&[&zone, "--query-forward"]) {
                Some(_) => Ok(Forwarding::Accepted),
                None => Err(trouble(bridge, refusal)),
            };
        }
        None => ask(&[IN_ZONE, &format!("--add-interface={bridge}")]),
    };
    done.map(|_| Forwarding::NowAccepted).ok_or_else(|| trouble(bridge, refusal))
}

/// Reverts that.
pub(super) fn forget(bridge: &str) {
    // It does not matter if the bridge was not in the zone.
    let _ = ask(&[IN_ZONE, &format!("--remove-interface={bridge}")]);
}

fn trouble(bridge: &str, refusal: &Error) -> ForwardError {
    ForwardError::Firewalld { bridge: bridge.to_owned(), said: refusal.to_string() }
}

/// What firewalld answers; none if it refuses, is not there or takes too long.
fn ask(words: &[&str]) -> Option<String> {
    let mut child = Command::new("firewall-cmd")
        .args(words)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().ok()? {
            break status;
        }
        if begun.elapsed() > CALL_TIMEOUT {
            let _ = child.kill();
            let _ = child.wait();
            return None;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let mut answer = String::new();
    child.stdout?.read_to_string(&mut answer).ok()?;
    status.success().then(|| answer.trim().to_owned())
}

/// The table it keeps.
pub(super) const TABLE: &str = "firewalld";
/// The zone that accepts everything.
const ZONE: &str = "trusted";
const IN_ZONE: &str = "--zone=trusted";
/// It is written in Python, and may be busy with thousands of rules.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
