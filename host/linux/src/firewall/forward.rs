//! Keeps the host's packet filter from dropping frames between two ports of a weft bridge.
//!
//! With `bridge-nf-call-iptables` on, as it is on Docker hosts, bridged frames traverse the forwarding rules, whose
//! policy Docker sets to DROP. Traffic between containers on different hosts would be dropped silently. One rule in
//! each filter that may drop accepts traffic that enters and leaves by the same bridge. Nothing else is allowed, and no
//! host setting is changed.
//!
//! ```text
//!   iptables, legacy or nft, IPv4 and IPv6     DOCKER-USER where FORWARD leads there, else FORWARD
//!   nftables                                   each chain at the forward hook that drops by policy
//!                                              or by its last rule; of the family `bridge` in any case
//! ```
//! On an exposed host, routed traffic is accepted too: what containers send, the replies to it, and connections to
//! published ports. Those rules stand after the operator's, so that they only override the chain's default. The
//! exceptions are in [`weft_rules::tables::expose`].
//!
//! An accept in one filter does not override a drop in another, so several rules may be needed. Docker, firewalld and
//! operators flush chains they consider their own, so [`crate::reconcile`] checks the rules after every
//! change. All functions here block.
//!
//! Invariant: a rule appears once per filter, and only in filters that could drop traffic.

pub(crate) mod changes;
mod error;
mod firewalld;
pub mod ip_forwarding;
mod nft;
mod placement;
mod reverse_path;
pub(crate) mod routers;
mod xtables;

use std::collections::BTreeSet;
use std::io;
use std::process::{Command, Output};

use crate::firewall::nftables;

pub use error::ForwardError;
pub(crate) use reverse_path::check as check_reverse_path;
use xtables::{Backend, Family};

/// The result of making sure that the host's packet filters accept a bridge's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forwarding {
    /// Bridged frames pass through no filter that may drop them.
    NotFiltered,
    /// The accept rules were already present.
    Accepted,
    /// An accept rule was missing and has been added.
    NowAccepted,
}

/// A class of forwarded traffic for which weft adds one accept rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    /// Frames from one port of the bridge to another.
    Across,
    /// All traffic that comes from the bridge.
    From,
    /// All traffic that goes to the bridge. Only chains of the family `bridge` get this rule. Release 0.2.0 put it into
    /// other chains too, where it admits every neighbour that has a route, so it is removed there.
    To,
    /// Traffic that goes to the bridge as part of an established flow.
    Replies,
    /// Traffic that goes to the bridge because its destination was translated.
    Translated,
}

impl Traffic {
    const ALL: [Self; 5] = [Self::Across, Self::From, Self::To, Self::Replies, Self::Translated];
    /// The rules that an exposed host needs.
    const ROUTED: [Self; 3] = [Self::From, Self::Replies, Self::Translated];
}

/// Makes the host's packet filters accept frames that cross `bridge`, wherever a filter sees and may drop them. If the
/// host `is_exposed` there, also accepts weft's own routed flows.
///
/// # Errors
/// [`ForwardError`]; the host's other rules then decide whether frames pass.
pub fn accept(bridge: &str, is_exposed: bool) -> Result<Forwarding, ForwardError> {
    let all_classes = required_classes(&xtables::FAMILIES, is_exposed);
    if all_classes.is_empty() {
        return nft::accept(bridge, &all_classes, &[]);
    }
    let filters = xtables::all();
    if filters.is_empty() && !nftables::is_available() {
        return Err(ForwardError::NoTool);
    }

    // If one filter fails, still update the others.
    let mut result = Ok(Forwarding::NotFiltered);
    let mut handled_by_iptables = Vec::new();
    for filter in filters {
        let classes = required_classes(&[filter.family], is_exposed);
        if filter.is_in_use() && !classes.is_empty() {
            match filter.forward_rules() {
                Ok(rules) => result = combine_results(result, filter.accept(bridge, &classes, &rules)),
                // The chain has rules that iptables cannot read, so it is changed through nftables below.
                Err(_) if filter.backend == Backend::Nft && nftables::is_available() => continue,
                Err(error) => result = combine_results(result, Err(error)),
            }
        }
        handled_by_iptables.push(filter);
    }
    combine_results(nft::accept(bridge, &all_classes, &handled_by_iptables), result)
}

/// Lets the frames that weft has marked for their outside addresses cross an internal bridge of Docker's. The operator's
/// rules go on deciding between its containers.
///
/// # Errors
/// A tool refuses the rule.
pub(crate) fn accept_outside_addresses(bridge: &str) -> Result<Forwarding, ForwardError> {
    let filters = xtables::all().into_iter().filter(|filter| filter.family.is_filtered() && filter.is_in_use());
    filters.map(|filter| filter.accept_outside_addresses(bridge)).fold(Ok(Forwarding::NotFiltered), combine_results)
}

/// Returns the classes of traffic that a filter for these IP versions must accept.
fn required_classes(families: &[Family], is_exposed: bool) -> Vec<Traffic> {
    let mut classes = Vec::new();
    if families.iter().any(|family| family.is_filtered()) {
        classes.push(Traffic::Across);
    }
    if is_exposed {
        classes.extend(Traffic::ROUTED);
    }
    classes
}

/// Removes weft's accept rules for a bridge. Does nothing if there are none.
pub fn remove(bridge: &str) {
    remove_rules(bridge, &Traffic::ALL);
    for filter in xtables::all() {
        filter.remove_outside_addresses(bridge);
    }
}

/// Removes the accept rules for a bridge that only an exposed host needs.
pub(crate) fn remove_exposed(bridge: &str) {
    remove_rules(bridge, &[Traffic::From, Traffic::To, Traffic::Replies, Traffic::Translated]);
}

fn remove_rules(bridge: &str, classes: &[Traffic]) {
    for filter in xtables::all() {
        filter.remove(bridge, classes);
    }
    nft::remove(bridge, classes);
}

/// Returns the bridges that weft's accept rules name, whether or not those bridges exist.
pub fn bridges() -> BTreeSet<String> {
    let mut bridges = BTreeSet::new();
    for filter in xtables::all() {
        bridges.extend(filter.own_rules().iter().filter_map(|rule| bridge_in_rule(rule)));
    }
    bridges.extend(nft::bridges());
    bridges
}

/// Returns the interface name after the first `-i` or `-o` in an iptables rule.
fn bridge_in_rule(rule: &str) -> Option<String> {
    let mut words = rule.split_whitespace();
    words.find(|word| matches!(*word, "-i" | "-o"))?;
    Some(words.next()?.trim_matches('"').to_owned())
}

/// Combines two results: the first error, or else the greater change.
pub(crate) fn combine_results(
    first: Result<Forwarding, ForwardError>,
    second: Result<Forwarding, ForwardError>,
) -> Result<Forwarding, ForwardError> {
    Ok(first?.max(second?))
}

/// Runs a tool and returns its output; `None` if the tool is not installed.
pub(super) fn run(tool: &str, arguments: &[&str]) -> Result<Option<Output>, ForwardError> {
    // An ordinary user's PATH, which `su` keeps, lacks /usr/sbin.
    for program in [tool.to_owned(), format!("/usr/sbin/{tool}")] {
        match Command::new(&program).args(arguments).output() {
            Ok(output) => return Ok(Some(output)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(tool_error(tool, &error)),
        }
    }
    Ok(None)
}

/// Returns a tool's standard output if it succeeded, or an error with the first line of its standard error.
pub(super) fn stdout_of(tool: &str, output: &Output) -> Result<String, ForwardError> {
    if !output.status.success() {
        return Err(tool_error(tool, &first_line(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the first line of a tool's error output; the rest is rarely useful.
fn first_line(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    text.lines().next().unwrap_or("it failed without an error message").trim().to_owned()
}

fn tool_error(tool: &str, reason: &impl ToString) -> ForwardError {
    ForwardError::Refused { tool: tool.to_owned(), reason: reason.to_string() }
}

/// The comment by which weft recognises its own rules.
const COMMENT: &str = "weft";

#[cfg(test)]
mod tests;
