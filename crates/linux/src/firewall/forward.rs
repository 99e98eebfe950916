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
//! exceptions are in [`weft_desired::tables::expose`].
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

pub use error::ForwardError;
pub(crate) use reverse_path::check as check_reverse_path;
use xtables::{Family, Kind};

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Forwarding {
    /// Bridged frames meet no filter that drops.
    NotFiltered,
    /// The rules were there.
    Accepted,
    /// A rule was missing and is there now.
    NowAccepted,
}

/// Which forwarded frames the filters must accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Frames from one port of the bridge to another.
    Across,
    /// What comes from the bridge.
    From,
    /// All that goes to the bridge. Only chains of the family `bridge` get this rule. Release 0.2.0 put it into the
    /// others too, where it admits every neighbour that has a route, so it is removed there.
    To,
    /// What goes to the bridge as part of an established flow.
    Replies,
    /// What goes to the bridge because its destination was translated.
    Translated,
}

impl Pass {
    const ALL: [Self; 5] = [Self::Across, Self::From, Self::To, Self::Replies, Self::Translated];
    /// The rules that an exposed host needs.
    const ROUTED: [Self; 3] = [Self::From, Self::Replies, Self::Translated];
}

/// Makes the host's packet filters accept frames that cross `bridge`, wherever a filter sees and may drop them. If the
/// host `is_exposed` there, also accepts weft's own routed flows.
///
/// # Errors
/// [`ForwardError`]; whether frames pass depends on the host's other rules then.
pub fn accept(bridge: &str, is_exposed: bool) -> Result<Forwarding, ForwardError> {
    let all = passes(&xtables::FAMILIES, is_exposed);
    if all.is_empty() {
        return nft::accept(bridge, &all, &[]);
    }
    let filters = xtables::all();
    if filters.is_empty() && !nft::is_there() {
        return Err(ForwardError::NoTool);
    }
    // If one filter fails, still update the others.
    let (mut found, mut legible) = (Ok(Forwarding::NotFiltered), Vec::new());
    for filter in filters {
        let passes = passes(&[filter.family], is_exposed);
        if filter.is_in_use() && !passes.is_empty() {
            match filter.forward_rules() {
                Ok(rules) => found = both(found, filter.accept(bridge, &passes, &rules)),
                // Somebody has put rules there that iptables cannot read.
                Err(_) if filter.kind == Kind::Nft && nft::is_there() => continue,
                Err(error) => found = both(found, Err(error)),
            }
        }
        legible.push(filter);
    }
    both(nft::accept(bridge, &all, &legible), found)
}

/// The rules that a filter of these families needs.
fn passes(families: &[Family], is_exposed: bool) -> Vec<Pass> {
    let mut passes = Vec::new();
    if families.iter().any(|family| family.is_filtered()) {
        passes.push(Pass::Across);
    }
    if is_exposed {
        passes.extend(Pass::ROUTED);
    }
    passes
}

/// Removes the rules of a bridge. Does nothing if there are none.
pub fn remove(bridge: &str) {
    remove_passes(bridge, &Pass::ALL);
}

/// Removes those of them that only an exposed host needs.
pub(crate) fn remove_exposed(bridge: &str) {
    remove_passes(bridge, &[Pass::From, Pass::To, Pass::Replies, Pass::Translated]);
}

fn remove_passes(bridge: &str, passes: &[Pass]) {
    for filter in xtables::all() {
        filter.remove(bridge, passes);
    }
    nft::remove(bridge, passes);
}

/// Removes all but one copy of each rule, of which an earlier release may have added many.
pub(crate) fn remove_duplicates(bridge: &str) {
    nft::thin_out(bridge);
}

/// The bridges that rules of ours name, whether or not they are there.
pub fn bridges() -> BTreeSet<String> {
    // `-i weft …`: the bridge's name follows the first keyword.
    let named = |rule: String| {
        let mut words = rule.split_whitespace();
        words.find(|word| matches!(*word, "-i" | "-o"))?;
        Some(words.next()?.trim_matches('"').to_owned())
    };
    let filters = xtables::all();
    let rules = filters.iter().flat_map(xtables::Filter::ours);
    rules.filter_map(named).chain(nft::bridges()).collect()
}

/// Combines two results: the first error, or else the greater change.
pub(crate) fn both(
    one: Result<Forwarding, ForwardError>,
    other: Result<Forwarding, ForwardError>,
) -> Result<Forwarding, ForwardError> {
    Ok(one?.max(other?))
}

/// Runs a tool; none if there is no such tool.
fn run(tool: &str, arguments: &[&str]) -> Result<Option<Output>, ForwardError> {
    // An ordinary user's PATH, which `su` keeps, lacks /usr/sbin.
    for program in [tool.to_owned(), format!("/usr/sbin/{tool}")] {
        match Command::new(&program).args(arguments).output() {
            Ok(output) => return Ok(Some(output)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(refused(tool, &error)),
        }
    }
    Ok(None)
}

/// What a tool printed, if it succeeded.
fn printed(tool: &str, output: &Output) -> Result<String, ForwardError> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(refused(tool, &first_line(&output.stderr))),
    }
}

/// The first line of a tool's error output; the rest is rarely useful.
fn first_line(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    text.lines().next().unwrap_or("nothing said").trim().to_owned()
}

fn refused(tool: &str, said: &impl ToString) -> ForwardError {
    ForwardError::Refused { tool: tool.to_owned(), said: said.to_string() }
}

/// The comment on our rules.
const COMMENT: &str = "weft";

#[cfg(test)]
mod tests;
