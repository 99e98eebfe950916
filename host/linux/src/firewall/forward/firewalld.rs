//! Since version 2, firewalld lets no other program modify its table. It filters by zone, so weft's bridges are added
//! to the trusted zone, as Docker adds its bridges to its own.
//!
//! The change is runtime-only: a firewalld reload changes the rules, and the bridge is then added again.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use weft_rules::nft::Verdict;

use super::{ForwardError, Forwarding};
use crate::firewall::nftables::Error;
use crate::firewall::nftables::foreign::{ListedRule, Term};

/// Returns whether a bridge is in the trusted zone, judging by the rules in firewalld's table. This works even if firewalld
/// cannot be queried, as from a container.
pub(super) fn trusts(rules: &[ListedRule], bridge: &str) -> bool {
    rules.iter().any(|rule| {
        // Releases of firewalld differ in the verdict.
        let [Term::Iifname(name), Term::Verdict(Verdict::Jump(chain) | Verdict::Goto(chain))] = &rule.terms[..] else {
            return false;
        };
        name == bridge && chain.starts_with("filter_FWD") && chain.ends_with(&format!("_{TRUSTED_ZONE}"))
    })
}

/// Asks firewalld to accept traffic across a bridge. `refusal` is the error that made this necessary.
pub(super) fn accept(bridge: &str, refusal: &Error) -> Result<Forwarding, ForwardError> {
    match firewall_cmd(&[&format!("--get-zone-of-interface={bridge}")]).as_deref() {
        Some(TRUSTED_ZONE) => return Ok(Forwarding::Accepted),
        // The operator chose another zone. Since version 1, a zone forwards between its own interfaces by default.
        Some(zone) => {
            if firewall_cmd(&[&format!("--zone={zone}"), "--query-forward"]).is_some() {
                return Ok(Forwarding::Accepted);
            }
        }
        None => {
            if firewall_cmd(&[TRUSTED_ZONE_OPTION, &format!("--add-interface={bridge}")]).is_some() {
                return Ok(Forwarding::NowAccepted);
            }
        }
    }
    Err(ForwardError::Firewalld { bridge: bridge.to_owned(), reason: refusal.to_string() })
}

/// Removes a bridge from firewalld's trusted zone.
pub(super) fn remove_from_zone(bridge: &str) {
    // The command fails harmlessly if the bridge was not in the zone.
    let _ = firewall_cmd(&[TRUSTED_ZONE_OPTION, &format!("--remove-interface={bridge}")]);
}

/// Runs `firewall-cmd` and returns its standard output; `None` if it fails, is not installed or times out.
fn firewall_cmd(arguments: &[&str]) -> Option<String> {
    let mut child = Command::new("firewall-cmd")
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().ok()? {
            break status;
        }
        if started.elapsed() > FIREWALLD_TIMEOUT {
            let _ = child.kill();
            let _ = child.wait();
            return None;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let mut stdout = String::new();
    child.stdout?.read_to_string(&mut stdout).ok()?;
    status.success().then(|| stdout.trim().to_owned())
}

/// The name of firewalld's nftables table.
pub(super) const TABLE: &str = "firewalld";
/// The firewalld zone that accepts everything.
const TRUSTED_ZONE: &str = "trusted";
const TRUSTED_ZONE_OPTION: &str = "--zone=trusted";
/// The time limit for one run of `firewall-cmd`. Python takes many seconds to start on a small or busy host, where a
/// limit that cuts one attempt short cuts all. The command itself gives up on a silent firewalld after 50 seconds.
const FIREWALLD_TIMEOUT: Duration = Duration::from_secs(60);
