//! Keeps one nftables table as ordered: writes only the parts that changed, and the whole table if another program changes
//! anything in it.
//!
//! Rules are made and written in the background; the caller may wait for that. If they change several times meanwhile,
//! only the last version is written next.

mod contents;
mod interlock;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{info, warn};

use self::contents::{contents, emptied};
use self::interlock::Interlock;
pub use self::interlock::Stamps;
use crate::forward::changes::{Changes, rest_after};
use crate::nfnetlink;
use crate::nft::{self, NftError};

/// Why the desired rules are not in force. Any earlier rules still apply.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RulesetError {
    /// There is no tool to do it with.
    #[error("there is no `nft` on this host: install it with `apt-get install nftables`")]
    NoTool,
    /// The tool cannot be run, or refused.
    #[error("{0}")]
    Refused(String),
}

impl From<NftError> for RulesetError {
    fn from(error: NftError) -> Self {
        match error {
            NftError::NoTool => Self::NoTool,
            NftError::Run(_) | NftError::Refused { .. } => Self::Refused(error.to_string()),
        }
    }
}

/// The parts of a table by level and name, each with what makes it and what takes it away. A part needs only those of lower
/// levels, and one of the highest level has nothing that needs it.
pub type Parts = BTreeMap<(u8, String), [String; 2]>;

/// Builds the parts.
type Make = Arc<dyn Fn() -> Parts + Send + Sync>;

/// The name of a table with its family, and words for `nft` that print a part of it if it is there.
pub type Table = (&'static str, &'static [&'static str]);

/// The table, as it was ordered last.
#[derive(Debug)]
pub struct Ruleset {
    orders: watch::Sender<Order>,
    outcomes: watch::Receiver<Outcome>,
    _task: JoinSet<()>,
}

#[derive(Clone, Default)]
struct Order {
    number: u64,
    make: Option<Make>,
    /// The rules of an earlier run need not stay any longer.
    is_grace_over: bool,
}

impl std::fmt::Debug for Order {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Order")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

/// The result of the last update.
#[derive(Debug, Clone, Default)]
struct Outcome {
    number: u64,
    trouble: Option<RulesetError>,
}

/// A pending rule change.
#[derive(Debug)]
pub struct Ordered {
    number: u64,
    outcomes: watch::Receiver<Outcome>,
}

impl Ordered {
    /// Whether these rules or later ones are in force, or have failed.
    pub fn is_in_force(&self) -> bool {
        self.outcomes.borrow().number >= self.number
    }

    /// Waits for that, however long it takes.
    pub async fn settled(&mut self) {
        let is_done = |outcome: &Outcome| outcome.number >= self.number;
        // An error means that the task has ended, and the router with it.
        let _ = self.outcomes.wait_for(is_done).await;
    }

    /// Waits until they, or later ones, are in force.
    ///
    /// # Errors
    /// They are not in force. The update is retried every five seconds.
    pub async fn in_force(mut self) -> Result<(), RulesetError> {
        let done = self
            .outcomes
            .wait_for(|outcome| outcome.number >= self.number);
        match timeout(ORDER_TIMEOUT, done).await {
            Ok(Ok(outcome)) => outcome.trouble.clone().map_or(Ok(()), Err),
            // The task has ended, and the router with it.
            Ok(Err(_)) => Ok(()),
            Err(_) => Err(RulesetError::Refused(format!(
                "the host's packet filter has taken more than {} s to change",
                ORDER_TIMEOUT.as_secs()
            ))),
        }
    }
}

impl Ruleset {
    /// Starts maintaining `table`, which includes its family. `look` holds `nft` arguments that print part of it if it
    /// exists. Rules from an earlier run are kept for `grace`, until the desired rules are known again.
    pub fn start(table: &'static str, look: &'static [&'static str], grace: Duration) -> Self {
        Self::start_with((table, look), grace, None, None)
    }

    /// Starts maintaining a filter of bridged frames that fails closed: while another program has removed it, frames
    /// without its `stamps` are dropped.
    pub fn start_interlocked(table: Table, grace: Duration, stamps: Stamps) -> Self {
        Self::start_with(table, grace, None, Some(stamps))
    }

    fn start_with(
        table: Table,
        grace: Duration,
        harm: Option<&'static str>,
        stamps: Option<Stamps>,
    ) -> Self {
        let (orders, ordered) = watch::channel(Order::default());
        let (sender, outcomes) = watch::channel(Outcome::default());
        let until = Instant::now() + grace;
        Self {
            orders,
            outcomes,
            _task: JoinSet::from_iter([keep(table, harm, stamps, until, ordered, sender)]),
        }
    }

    /// Sets the table's parts, which are built in the background. With no parts, the table is removed.
    pub fn order(&self, make: impl Fn() -> Parts + Send + Sync + 'static) -> Ordered {
        let mut number = 0;
        self.orders.send_modify(|order| {
            order.number += 1;
            order.make = Some(Arc::new(make));
            number = order.number;
        });
        Ordered {
            number,
            outcomes: self.outcomes.clone(),
        }
    }

    /// Ends the grace of an earlier run's rules, since the desired ones are known; returns the last order.
    pub fn end_grace(&self) -> Ordered {
        let end = |order: &mut Order| !std::mem::replace(&mut order.is_grace_over, true);
        self.orders.send_if_modified(end);
        Ordered {
            number: self.orders.borrow().number,
            outcomes: self.outcomes.clone(),
        }
    }

    /// Why the rules are not as ordered, if so.
    pub fn trouble(&self) -> Option<RulesetError> {
        self.outcomes.borrow().trouble.clone()
    }
}

/// A table that is always written whole, with rules that a host without `nft` rarely needs.
#[derive(Debug)]
pub(crate) struct OptionalTable {
    name: &'static str,
    rules: Ruleset,
    script: String,
}

impl OptionalTable {
    /// `look` is as for [`Ruleset::start`]; `harm` says what may be wrong without the rules.
    pub(crate) fn start(name: &'static str, look: &'static [&str], harm: &'static str) -> Self {
        Self {
            name,
            rules: Ruleset::start_with((name, look), Duration::ZERO, Some(harm), None),
            script: String::new(),
        }
    }

    /// Has the table be what this script makes; there is none if it is empty. What was set already costs nothing.
    pub(crate) fn set(&mut self, script: String) {
        if script != self.script {
            self.script.clone_from(&script);
            let delete = format!("delete table {}\n", self.name);
            let mut parts = Parts::new();
            if !script.is_empty() {
                parts.insert((0, script.clone()), [script, delete]);
            }
            self.rules.order(move || parts.clone());
        }
    }

    /// Takes it away, and waits for that.
    pub(crate) async fn end(self) {
        // The error was already logged.
        let _ = self.rules.order(Parts::new).in_force().await;
    }
}

/// The output of `nft` for these arguments; `None` if there is nothing to list or the tool is missing.
pub async fn print(words: &'static [&'static str]) -> Option<String> {
    nft::ask(words).await.ok()
}

/// Whether a table is there, and `nft` can list it.
pub async fn exists((table, look): Table) -> bool {
    !nfnetlink::lacks_table(table) && print(look).await.is_some()
}

/// Takes a table away now, and waits for that.
///
/// # Errors
/// [`RulesetError`]; then everything is as it was.
pub async fn remove(table: &str) -> Result<(), RulesetError> {
    Ok(nft::apply_in_background(none_of(table)).await?)
}

/// What is not there cannot be deleted, so it is added first.
fn none_of(table: &str) -> String {
    format!("add table {table}\ndelete table {table}\n")
}

/// The script that changes a table from the parts in `before` to `parts`.
pub(crate) fn change(table: &str, before: &Parts, parts: &Parts) -> String {
    let fresh = parts.iter().filter(|(name, _)| !before.contains_key(name));
    let made: String = fresh.map(|(_, [made, _])| made.as_str()).collect();
    if before.is_empty() || parts.is_empty() {
        return none_of(table) + &made;
    }
    let highest = before.keys().map(|(level, _)| *level).max();
    let taken = |is_highest: bool| -> String {
        let gone = before
            .iter()
            .rev()
            .filter(|(name, _)| !parts.contains_key(name));
        let gone = gone.filter(|((level, _), _)| (Some(*level) == highest) == is_highest);
        gone.map(|(_, [_, taken])| taken.as_str()).collect()
    };
    // Old elements go before new ones take their keys; chains and sets go once nothing refers to them.
    taken(true) + &made + &taken(false)
}

async fn keep(
    (table, look): Table,
    harm: Option<&str>,
    stamps: Option<Stamps>,
    until: Instant,
    mut orders: watch::Receiver<Order>,
    outcomes: watch::Sender<Outcome>,
) {
    if orders.wait_for(|order| order.make.is_some()).await.is_err() {
        return;
    }
    if exists((table, look)).await {
        let _ = timeout_at(until, orders.wait_for(|order| order.is_grace_over)).await;
    }
    let mut interlock = stamps.map(Interlock::new);
    // Subscribe before writing the rules, so that no change to them is missed.
    let mut changes = Changes::watch();
    // What is in force, as far as is known, how `nft` prints it, and in which generation of the host's rules it did.
    let (mut before, mut there, mut seen) = (Parts::new(), None, None);
    let mut is_second_try = false;
    // The earliest time to check for other programs' changes again.
    let mut rested = Instant::now();
    loop {
        let order = orders.borrow_and_update().clone();
        let Some(make) = order.make.clone() else {
            return;
        };
        let made = spawn_blocking(move || make()).await;
        // Whatever others change from here on shows in the generation.
        let mut generation = nfnetlink::generation();
        if generation != seen && contents((table, look)).await != there {
            before = Parts::new();
        }
        let known = std::mem::take(&mut before);
        let was_there = !known.is_empty() || exists((table, look)).await;
        if known.is_empty() {
            // All is written anew, whatever was changed until now.
            generation = nfnetlink::generation();
        }
        let made = match made {
            Ok(parts) => spawn_blocking(move || (change(table, &known, &parts), parts)).await,
            Err(error) => Err(error),
        };
        if let (Ok((_, parts)), Some(interlock)) = (&made, &mut interlock) {
            if parts.is_empty() {
                interlock.release();
            }
        }
        let mut is_same = false;
        let done = match made {
            // Nothing is wanted, and nothing is there: no tool is needed for that.
            Ok((_, parts)) if parts.is_empty() && !was_there => Ok(()),
            Ok((script, parts)) => {
                is_same = script.is_empty();
                let applied = match is_same {
                    true => Ok(()),
                    false => write((table, look), script).await,
                };
                applied.map(|()| before = parts).map_err(RulesetError::from)
            }
            Err(error) => Err(RulesetError::Refused(error.to_string())),
        };
        let trouble = done.err();
        if let Some(error) = &trouble {
            if trouble != outcomes.borrow().trouble {
                match harm {
                    None => warn!("the nftables table {table} is not up to date: {error}"),
                    Some(_) if *error == RulesetError::NoTool => {}
                    Some(harm) => warn!("{harm}: {error}"),
                }
            }
        }
        let failed = trouble.is_some();
        let retry = match trouble {
            Some(RulesetError::NoTool) if harm.is_some() => TOOL_RETRY,
            _ => RETRY,
        };
        let mut is_sure = true;
        if !is_same {
            // That was our own change.
            changes.note();
            let ours = generation.map(|before| before.wrapping_add(1));
            let printed = contents((table, look)).await;
            seen = nfnetlink::generation();
            // A concurrent change may have touched the table, so trust this listing as a baseline only if it is the
            // same twice.
            let is_twice = is_second_try && printed.is_some() && printed == there;
            is_sure = seen == ours || is_twice;
            there = printed;
        }
        if let Some(interlock) = interlock.as_mut().filter(|_| !before.is_empty()) {
            interlock.engage();
        }
        outcomes.send_replace(Outcome {
            number: order.number,
            trouble,
        });
        is_second_try = !before.is_empty() && !is_sure;
        if is_second_try {
            before = Parts::new();
            // An order is carried out at once, and does this, too.
            let _ = timeout(SETTLE_DELAY, orders.changed()).await;
            continue;
        }
        loop {
            tokio::select! {
                ordered = orders.changed() => match ordered {
                    Ok(()) => break,
                    Err(_) => return,
                },
                () = sleep(retry), if failed => break,
                () = changed(&mut changes, rested), if !before.is_empty() => {
                    changes.note();
                    let begun = Instant::now();
                    seen = nfnetlink::generation();
                    if contents((table, look)).await != there {
                        info!("another program changed the nftables table {table}: rewriting it");
                        before = Parts::new();
                        break;
                    }
                    // Rule changes come in bursts: one check covers them all, and slow checks run less often.
                    rested = Instant::now() + SETTLE_DELAY.max(rest_after(begun.elapsed()));
                }
            }
        }
    }
}

/// Runs a script of [`change`]. One that writes the table anew keeps what packets wrote into its sets, if it can.
async fn write((table, look): Table, script: String) -> Result<(), NftError> {
    let anew = script.strip_prefix(&none_of(table));
    if let Some(made) = anew.filter(|made| made.contains("flags dynamic")) {
        if let Some(there) = contents((table, look)).await {
            let keeping = emptied(table, &there, made) + made;
            if nft::apply_in_background(keeping).await.is_ok() {
                return Ok(());
            }
        }
    }
    nft::apply_in_background(script).await
}

/// Waits for a change by another program, but not before this time.
async fn changed(changes: &mut Changes, rested: Instant) {
    sleep_until(rested).await;
    changes.next().await;
}

/// How long a caller waits for rules to be in force.
const ORDER_TIMEOUT: Duration = Duration::from_secs(8);
/// The retry delay after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// The same where a missing `nft` does little harm.
const TOOL_RETRY: Duration = Duration::from_secs(60);
/// How long to wait for further changes before a check.
const SETTLE_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    const TABLE: &str = "inet weft_test";
    const LIST_COMMAND: &[&str] = &["list", "chain", "inet", "weft_test", "one"];

    /// A table whose map leads to a chain of its own for each port.
    fn parts(ports: &[u16]) -> Parts {
        let part = |level, name: &str, made: &str, taken: &str| {
            let [made, taken] = [made, taken].map(|text| text.replace(';', "\n") + "\n");
            ((level, name.to_owned()), [made, taken])
        };
        let base = part(
            0,
            "base",
            "add table inet weft_test;add chain inet weft_test one;add map inet weft_test to { type inet_service : verdict %; };add rule inet weft_test one tcp dport vmap @to",
            "",
        );
        let base = (base.0, base.1.map(|text| text.replace('%', ";")));
        let of_port = |port: &u16| {
            let chain = format!("to_{port}");
            [
                part(
                    1,
                    &chain,
                    &format!("add chain inet weft_test {chain}"),
                    &format!("delete chain inet weft_test {chain}"),
                ),
                part(
                    2,
                    &chain,
                    &format!("add element inet weft_test to {{ {port} : goto {chain} }}"),
                    &format!("delete element inet weft_test to {{ {port} }}"),
                ),
            ]
        };
        ports.iter().flat_map(of_port).chain([base]).collect()
    }

    /// Waits until just these chains are there beside the first.
    async fn until(ports: &[u16]) {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let table = print(&["list", "table", "inet", "weft_test"])
                .await
                .unwrap_or_default();
            let found = table
                .lines()
                .filter_map(|line| line.trim().strip_prefix("chain to_"));
            let found: Vec<u16> = found
                .map(|rest| rest.split(' ').next().unwrap().parse().unwrap())
                .collect();
            if found == ports
                && ports
                    .iter()
                    .all(|port| table.contains(&format!("{port} : goto to_{port}")))
            {
                return;
            }
            assert!(Instant::now() < deadline, "not {ports:?} but {table}");
            sleep(Duration::from_millis(20)).await;
        }
    }

    #[test]
    fn what_is_ordered_is_there_and_comes_back() {
        testing::in_namespace(async |_, _| {
            let rules = Ruleset::start(TABLE, LIST_COMMAND, Duration::ZERO);
            for ports in [&[81, 82][..], &[82, 83], &[83]] {
                rules.order(|| parts(ports)).in_force().await.unwrap();
                until(ports).await;
            }
            for harm in ["delete table inet weft_test", "flush map inet weft_test to"] {
                nft::apply(harm.to_owned()).await.unwrap();
                until(&[83]).await;
            }
            let nonsense = || {
                Parts::from([(
                    (0, String::new()),
                    ["add nonsense\n".to_owned(), String::new()],
                )])
            };
            let refused = rules.order(nonsense).in_force().await;
            assert!(refused.unwrap_err().to_string().contains("syntax error"));
            assert!(rules.trouble().is_some());
            rules.order(|| parts(&[84])).in_force().await.unwrap();
            until(&[84]).await;
            rules.order(Parts::new).in_force().await.unwrap();
            assert_eq!((print(LIST_COMMAND).await, rules.trouble()), (None, None));
        });
    }

    #[test]
    fn what_packets_wrote_outlives_a_restart() {
        testing::in_namespace(async |_, _| {
            let set =
                |name| format!("add set {TABLE} {name} {{ type ipv4_addr; flags dynamic; }}\n");
            let with = move |name, port| {
                let mut parts = parts(&[port]);
                parts.insert((1, "set".to_owned()), [set(name), String::new()]);
                parts
            };
            let write = format!("add element {TABLE} flows {{ 10.0.0.1 }}\n");
            let earlier = change(TABLE, &Parts::new(), &with("flows", 81)) + &set("old") + &write;
            nft::apply(earlier).await.unwrap();
            let rules = Ruleset::start(TABLE, LIST_COMMAND, Duration::from_secs(3600));
            rules.order(move || with("flows", 82));
            rules.end_grace().in_force().await.unwrap();
            until(&[82]).await;
            let sets = print(&["list", "sets"]).await.unwrap();
            assert!(sets.contains("10.0.0.1") && !sets.contains("old"), "{sets}");
        });
    }

    #[test]
    fn what_is_not_printed_is_not_written_again_and_again() {
        testing::in_namespace(async |_, _| {
            // What is looked for is not what is made.
            let other = &["list", "chain", "inet", "weft_other", "one"];
            let rules = Ruleset::start("inet weft_other", other, Duration::ZERO);
            rules.order(|| parts(&[81])).in_force().await.unwrap();
            sleep(SETTLE_DELAY * 2).await;
            let before = nfnetlink::generation();
            sleep(SETTLE_DELAY * 3).await;
            assert!(before.is_some() && before == nfnetlink::generation());
        });
    }

    #[test]
    fn the_same_order_again_waits_for_nothing() {
        testing::in_namespace(async |_, _| {
            let rules = Ruleset::start(TABLE, LIST_COMMAND, Duration::ZERO);
            rules.order(|| parts(&[81])).in_force().await.unwrap();
            let (written, begun) = (nfnetlink::generation(), Instant::now());
            for _ in 0..20 {
                rules.order(|| parts(&[81])).in_force().await.unwrap();
            }
            assert!(begun.elapsed() < SETTLE_DELAY);
            sleep(SETTLE_DELAY * 3).await;
            assert!(written.is_some() && written == nfnetlink::generation());
        });
    }

    #[test]
    fn rules_of_an_earlier_run_stay_for_a_while() {
        testing::in_namespace(async |_, _| {
            nft::apply(change(TABLE, &Parts::new(), &parts(&[81])))
                .await
                .unwrap();
            let begun = Instant::now();
            let rules = Ruleset::start(TABLE, LIST_COMMAND, Duration::from_secs(1));
            rules.order(|| parts(&[82])).in_force().await.unwrap();
            assert!(begun.elapsed() >= Duration::from_secs(1));
            until(&[82]).await;
        });
    }
}
