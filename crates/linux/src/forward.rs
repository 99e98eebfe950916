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
//! On an exposed host, traffic forwarded to and from the bridge is accepted too; the exceptions are in
//! [`crate::masquerade`].
//!
//! An accept in one filter does not override a drop in another, so several rules may be needed. Docker, firewalld and
//! operators flush chains they consider their own, so a [`Guard`] rechecks the rules and weft's own tables after every
//! change.
//!
//! Invariant: a rule appears once per filter, and only in filters that could drop traffic.

pub(crate) mod changes;
mod error;
mod firewalld;
pub mod ipv4;
pub mod ipv6;
pub(crate) mod kept;
mod nft;
mod reverse_path;
pub(crate) mod routers;
mod xtables;

use std::collections::BTreeSet;
use std::io;
use std::process::{Command, Output};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::masquerade::{self, Exposed, MasqueradeError};
use crate::nft::{NftError, first_line};
use changes::{Changes, rest_after};
pub use error::ForwardError;
use kept::SavedTable;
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
    /// What goes to the bridge.
    To,
}

impl Pass {
    const ALL: [Self; 3] = [Self::Across, Self::From, Self::To];

    /// What a rule asks for, in the words of a tool.
    fn words(self, bridge: &str, from: &str, to: &str) -> Vec<String> {
        let words = match self {
            Self::Across => &[from, bridge, to, bridge][..],
            Self::From => &[from, bridge],
            Self::To => &[to, bridge],
        };
        words.iter().map(|word| (*word).to_owned()).collect()
    }
}

/// Makes the host's packet filters accept frames that cross `bridge`, wherever a filter sees and may drop them. If the
/// host `is_exposed` there, also accepts traffic forwarded to and from it.
///
/// # Errors
/// [`ForwardError`]; whether frames pass depends on the host's other rules then.
pub async fn accept(bridge: &str, is_exposed: bool) -> Result<Forwarding, ForwardError> {
    let bridge = bridge.to_owned();
    in_background(move || accept_all(&bridge, is_exposed)).await
}

/// Removes the rules. Does nothing if there are none or the tool is missing.
pub async fn remove(bridge: &str) {
    // A guard that needs it makes it again.
    let _ = crate::nft::ask(routers::DELETE).await;
    remove_passes(bridge, &Pass::ALL).await;
}

/// The bridges that rules of ours name, whether or not they are there.
pub async fn bridges() -> BTreeSet<String> {
    let listed = spawn_blocking(|| {
        let filters = xtables::all();
        let rules = filters.iter().flat_map(xtables::Filter::ours);
        let mut bridges = bridges_in(rules);
        bridges.extend(nft::bridges());
        bridges
    });
    listed.await.unwrap_or_default()
}

/// `-i weft …` or `iifname "weft" …`: the bridge's name follows the first keyword.
fn bridges_in(rules: impl Iterator<Item = String>) -> BTreeSet<String> {
    let named = |rule: String| {
        let mut words = rule.split_whitespace();
        words.find(|word| matches!(*word, "-i" | "-o" | "iifname" | "oifname"))?;
        Some(words.next()?.trim_matches('"').to_owned())
    };
    let all = rules.filter_map(named);
    all.filter(|name| !name.ends_with('*')).collect()
}

async fn remove_passes(bridge: &str, passes: &'static [Pass]) {
    let bridge = bridge.to_owned();
    let removed = spawn_blocking(move || {
        for filter in xtables::all() {
            filter.remove(&bridge, passes);
        }
        nft::remove(&bridge, passes);
    });
    // Nothing in it fails.
    let _ = removed.await;
}

/// The bridges and settings whose rules are maintained.
#[derive(Debug, Clone, Default)]
struct Wanted {
    bridges: BTreeSet<String>,
    /// Containers have IPv6 addresses.
    ipv6: bool,
    exposed: Option<Exposed>,
    /// How often `exposed` was set.
    revision: u64,
}

/// The result of the last check.
#[derive(Debug, Clone, Default)]
struct Outcome {
    /// The [`Wanted::revision`] that was looked at.
    revision: u64,
    /// Why packets may be dropped.
    trouble: Option<ForwardError>,
    /// Why an exposed host's rules are not as they should be.
    exposing: Option<ForwardError>,
}

/// A pending change to an exposed host's rules.
#[derive(Debug)]
pub struct RuleChange {
    revision: u64,
    outcomes: watch::Receiver<Outcome>,
}

impl RuleChange {
    /// Waits until they are there.
    ///
    /// # Errors
    /// The rules are not in place; the guard keeps retrying.
    pub async fn in_place(mut self) -> Result<(), ForwardError> {
        let done = self
            .outcomes
            .wait_for(|seen| seen.revision >= self.revision);
        let exposing = match timeout(CHANGE_TIMEOUT, done).await {
            Ok(Ok(outcome)) => outcome.exposing.clone(),
            // The guard has ended, and the router with it.
            Ok(Err(_)) => None,
            Err(_) => Some(ForwardError::Exposed(format!(
                "the host's packet filter has taken more than {} s to change; is its rule set very large?",
                CHANGE_TIMEOUT.as_secs()
            ))),
        };
        exposing.map_or(Ok(()), Err)
    }
}

/// Keeps the rules for all weft bridges in place until dropped.
#[derive(Debug)]
pub struct Guard {
    wanted: watch::Sender<Wanted>,
    outcomes: watch::Receiver<Outcome>,
    _task: JoinSet<()>,
}

impl Guard {
    /// Installs the rules, and reinstalls them whenever they are removed. Tools run in the background and never block
    /// the caller.
    pub fn start() -> Self {
        let (sender, outcomes) = watch::channel(Outcome::default());
        let (wanted, those) = watch::channel(Wanted::default());
        Self {
            wanted,
            outcomes,
            _task: JoinSet::from_iter([keep(those, sender)]),
        }
    }

    /// Allows frames across this bridge, which must exist.
    pub fn add(&self, bridge: &str) {
        self.wanted
            .send_if_modified(|wanted| wanted.bridges.insert(bridge.to_owned()));
    }

    /// Also maintains rules for IPv6 between containers from now on.
    pub fn expect_ipv6(&self) {
        self.wanted
            .send_if_modified(|wanted| !std::mem::replace(&mut wanted.ipv6, true));
    }

    /// Takes the rules of a bridge out.
    pub fn remove(&self, bridge: &str) {
        self.wanted
            .send_if_modified(|wanted| wanted.bridges.remove(bridge));
    }

    /// Sets up forwarding and NAT for an exposed host, or removes them. An unchanged setting triggers no check.
    pub fn expose(&self, exposed: Option<Exposed>) -> RuleChange {
        let mut revision = 0;
        self.wanted.send_if_modified(|wanted| {
            let failed = self.outcomes.borrow().exposing.is_some();
            let is_new = wanted.exposed != exposed || failed;
            if is_new {
                wanted.exposed = exposed;
                wanted.revision += 1;
            }
            revision = wanted.revision;
            is_new
        });
        RuleChange {
            revision,
            outcomes: self.outcomes.clone(),
        }
    }

    /// Whether the rules of an exposed host are there as they were wanted last.
    pub fn is_exposing(&self) -> bool {
        let wanted = self.wanted.borrow().revision;
        let seen = self.outcomes.borrow();
        seen.revision >= wanted && seen.exposing.is_none()
    }

    /// Why packets may be dropped at present, if they may.
    pub fn trouble(&self) -> Option<ForwardError> {
        self.outcomes.borrow().trouble.clone()
    }
}

async fn keep(mut wanted: watch::Receiver<Wanted>, outcomes: watch::Sender<Outcome>) {
    let mut changes = Changes::watch();
    let mut before = Wanted::default();
    let (mut translation, mut routers) = (SavedTable::default(), SavedTable::default());
    loop {
        let begun = Instant::now();
        // Snapshot before reading the rules, so that concurrent changes are detected.
        changes.note();
        let now = wanted.borrow_and_update().clone();
        for gone in before.bridges.difference(&now.bridges) {
            remove(gone).await;
        }
        for new in now.bridges.difference(&before.bridges) {
            let new = new.clone();
            // Whatever is left of them does no harm.
            let _ = spawn_blocking(move || nft::thin_out(&new)).await;
        }
        let exposing = match (&now.exposed, &before.exposed) {
            (Some(exposed), _) => translate(exposed, &mut translation).await,
            (None, Some(gone)) => {
                translation = SavedTable::default();
                remove_passes(&gone.bridge, &[Pass::From, Pass::To]).await;
                let removed = masquerade::remove().await;
                removed.map_or_else(|e| Err(e.into()), |()| Ok(Forwarding::NotFiltered))
            }
            (None, None) => Ok(Forwarding::NotFiltered),
        };
        let is_left = now.exposed.is_none() && exposing.is_err();
        let mut found = both(exposing.clone(), lead_out(now.exposed.as_ref()));
        for bridge in &now.bridges {
            let is_exposed = now.exposed.as_ref().is_some_and(|e| e.bridge == *bridge);
            found = both(found, accept(bridge, is_exposed).await);
        }
        found = both(found, shut_out(&now.bridges, &mut routers).await);
        if now.ipv6 {
            let bridges = now.bridges.clone();
            let checked = in_background(move || reverse_path::check(&bridges));
            found = both(found, checked.await);
        }
        let changed = found == Ok(Forwarding::NowAccepted);
        let trouble = found.err();
        if let Some(error) = &trouble {
            if outcomes.borrow().trouble != trouble {
                warn!("{error}");
            }
        }
        outcomes.send_replace(Outcome {
            revision: now.revision,
            trouble,
            exposing: exposing.err(),
        });
        let rested = (begun + MIN_CHECK_INTERVAL).max(Instant::now() + rest_after(begun.elapsed()));
        let exposed = if is_left { before.exposed } else { now.exposed };
        before = Wanted { exposed, ..now };
        if changed {
            info!("the host's packet filter lets frames pass");
        }
        let due = async {
            // After a change, the next check notes how it should stay.
            if !changed {
                let _ = timeout_at(begun + MAX_CHECK_INTERVAL, changes.next()).await;
            }
            // Rule changes come in bursts, and one check covers them all.
            sleep(SETTLE_DELAY.max(rested - Instant::now())).await;
        };
        tokio::select! {
            () = due => {}
            // Somebody waits for our own changes. Never an error: whoever drops the sender ends this task.
            _ = wanted.changed() => {}
        }
    }
}

/// Brings an exposed host's table up to date.
async fn translate(exposed: &Exposed, table: &mut SavedTable) -> Result<Forwarding, ForwardError> {
    match table.keep(masquerade::LIST, exposed.script()).await {
        // There is nothing to translate, and hardly ever a Docker bridge to keep apart.
        Err(NftError::NoTool) if exposed.masqueraded.is_empty() => Ok(Forwarding::NotFiltered),
        kept => Ok(kept.map_err(MasqueradeError::from)?),
    }
}

/// Enables IP forwarding for masqueraded traffic.
fn lead_out(exposed: Option<&Exposed>) -> Result<Forwarding, ForwardError> {
    let mut subnets = exposed.iter().flat_map(|exposed| &exposed.masqueraded);
    if subnets.any(|subnet| subnet.addr.is_ipv4()) {
        let refused = |error: io::Error| ForwardError::Switched(error.to_string());
        ipv4::switch_on().map_err(refused)?;
    }
    Ok(Forwarding::NotFiltered)
}

/// Prevents containers from becoming the host's IPv6 router.
async fn shut_out(
    bridges: &BTreeSet<String>,
    table: &mut SavedTable,
) -> Result<Forwarding, ForwardError> {
    let script = routers::script(bridges.iter());
    let kept = table.keep(routers::LIST, script).await;
    kept.map_err(|error| ForwardError::Routers(error.to_string()))
}

async fn in_background(
    work: impl FnOnce() -> Result<Forwarding, ForwardError> + Send + 'static,
) -> Result<Forwarding, ForwardError> {
    let lost = |error| refused("the look at the packet filter", &io::Error::other(error));
    spawn_blocking(work).await.map_err(lost)?
}

fn accept_all(bridge: &str, is_exposed: bool) -> Result<Forwarding, ForwardError> {
    let is_seen = |pass: &Pass, family: &Family| match pass {
        Pass::Across => family.is_filtered(),
        Pass::From | Pass::To => is_exposed,
    };
    let passes = |families: &[Family]| {
        let seen = |pass: &Pass| families.iter().any(|family| is_seen(pass, family));
        Pass::ALL.into_iter().filter(seen).collect::<Vec<_>>()
    };
    let all = passes(&xtables::FAMILIES);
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
        let passes = passes(&[filter.family]);
        if filter.is_in_use() && !passes.is_empty() {
            match filter.forward_rules() {
                Ok(rules) => found = both(found, filter.accept(bridge, &passes, &rules)),
                // Somebody has put rules there that only `nft` can read.
                Err(_) if filter.kind == Kind::Nft && nft::is_there() => continue,
                Err(error) => found = both(found, Err(error)),
            }
        }
        legible.push(filter);
    }
    both(nft::accept(bridge, &all, &legible), found)
}

/// Combines two results: the first error, or else the greater change.
fn both(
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

fn refused(tool: &str, said: &impl ToString) -> ForwardError {
    ForwardError::Refused {
        tool: tool.to_owned(),
        said: said.to_string(),
    }
}

/// The comment on our rules.
const COMMENT: &str = "weft";
/// The longest time between two checks of all rules, each of which takes some milliseconds.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest time between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a caller waits for a change of the rules.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for further changes before a check.
const SETTLE_DELAY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests;
