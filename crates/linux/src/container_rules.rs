//! Keeps one nftables table in the network namespaces of this host's containers, the same in all of them.
//!
//! A namespace is looked up at each check and never held open: its interfaces would outlive the container, making it
//! appear to be running.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::iter;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::debug;

use crate::Netlink;
use crate::netns::{NetNs, run_in_background};
use crate::netns_lookup::behind;
use crate::ruleset::{Parts, RulesetError, change};
use crate::{nfnetlink, nft};

/// The parts of a table, and the marks that it gives to UDP flows. If a mark is no longer given, the kernel forgets its flows,
/// so that their next packets pass the rules like first ones.
pub type Rules = (Parts, BTreeSet<u32>);

/// Builds the rules.
type Make = Arc<dyn Fn() -> Rules + Send + Sync>;

/// Keeps the table in the containers until it is dropped.
#[derive(Debug)]
pub struct ContainerRules {
    orders: watch::Sender<Order>,
    outcome: watch::Receiver<Outcome>,
    _task: JoinSet<()>,
}

/// The desired state.
#[derive(Clone, Default)]
struct Order {
    /// The host's ends of the containers' interfaces.
    ports: BTreeSet<String>,
    make: Option<Make>,
}

/// The result of the last check, by the host's ends of the containers' interfaces.
#[derive(Debug, Clone, Default)]
struct Outcome {
    /// Containers that had the table at the last check.
    done: BTreeSet<String>,
    /// Why the others lack it.
    trouble: BTreeMap<String, String>,
}

impl fmt::Debug for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Order")
            .field("ports", &self.ports)
            .finish_non_exhaustive()
    }
}

impl ContainerRules {
    /// Starts the background task for `table`, which includes its family. Tables of an earlier run stay unchanged for `grace`,
    /// until the desired rules are known again. To be called on a tokio runtime.
    pub fn start(netlink: Netlink, table: &'static str, grace: Duration) -> Self {
        let (orders, ordered) = watch::channel(Order::default());
        let (told, outcome) = watch::channel(Outcome::default());
        let keeper = Keeper {
            netlink,
            table,
            script: String::new(),
            marks: BTreeSet::new(),
            gone: BTreeSet::new(),
            written: BTreeMap::new(),
        };
        let until = Instant::now() + grace;
        Self {
            orders,
            outcome,
            _task: JoinSet::from_iter([keeper.run(until, ordered, told)]),
        }
    }

    /// Sets the containers, by the host's ends of their interfaces, and the rules, which `make` builds on another thread.
    /// Without rules the containers have no table.
    pub fn order(&self, ports: BTreeSet<String>, make: impl Fn() -> Rules + Send + Sync + 'static) {
        let make: Make = Arc::new(make);
        let make = Some(make);
        self.orders.send_replace(Order { ports, make });
    }

    /// Whether the container behind this link has the table. If not, it is checked now.
    pub fn has(&self, port: &str) -> bool {
        let has = self.outcome.borrow().done.contains(port);
        if !has {
            self.orders.send_modify(|_| {});
        }
        has
    }

    /// Why containers lack the ordered table, by the host's ends of their interfaces.
    pub fn trouble(&self) -> BTreeMap<String, String> {
        self.outcome.borrow().trouble.clone()
    }
}

/// Deletes a table in the namespaces of these containers, as far as they are found.
pub async fn remove(netlink: &Netlink, ports: &BTreeSet<String>, table: &str) {
    for (_, ns, _) in behind(netlink, ports).await.unwrap_or_default() {
        // Where there is no such table, nothing is left to do.
        let _ = nft::apply_in(&ns, format!("delete table {table}\n")).await;
    }
}

struct Keeper {
    netlink: Netlink,
    table: &'static str,
    /// What makes the table anew.
    script: String,
    marks: BTreeSet<u32>,
    /// Retired marks, kept until all containers are updated.
    gone: BTreeSet<u32>,
    /// Which containers have the table, and the generation of their rules since, if it is known.
    written: BTreeMap<String, Option<u32>>,
}

impl Keeper {
    async fn run(
        mut self,
        until: Instant,
        mut orders: watch::Receiver<Order>,
        told: watch::Sender<Outcome>,
    ) {
        if orders.changed().await.is_err() {
            return;
        }
        sleep_until(until).await;
        let (mut next_round, mut pause) = (Instant::now(), RETRY);
        loop {
            let Order { ports, make } = orders.borrow_and_update().clone();
            if let Some(make) = make {
                self.take(make).await;
            }
            self.written.retain(|port, _| ports.contains(port));
            let is_round = next_round <= Instant::now();
            if is_round {
                next_round = Instant::now() + EVERY;
            }
            let trouble = self.look(&ports, is_round).await;
            let next = match trouble.is_empty() {
                true => next_round,
                false => next_round.min(Instant::now() + pause),
            };
            told.send_replace(Outcome {
                done: self.written.keys().cloned().collect(),
                trouble,
            });
            pause = match timeout_at(next, orders.changed()).await {
                Ok(Ok(())) => RETRY,
                Ok(Err(_)) => return,
                Err(_) => (pause * 2).min(EVERY),
            };
            // Containers often start in bursts.
            sleep(SETTLE_DELAY).await;
        }
    }

    /// Builds the table. If it differs from the one before, it has to be written to all containers.
    async fn take(&mut self, make: Make) {
        let table = self.table;
        let made = spawn_blocking(move || {
            let (parts, marks) = make();
            (change(table, &Parts::new(), &parts), marks)
        });
        let (script, marks) = made.await.unwrap_or_default();
        if self.script != script {
            self.written.clear();
            self.gone.append(&mut self.marks);
            self.gone.retain(|mark| !marks.contains(mark));
            (self.script, self.marks) = (script, marks);
        }
    }

    /// Writes the table where it is missing, and in a round also where another program changed rules. Returns why containers
    /// lack it.
    async fn look(&mut self, ports: &BTreeSet<String>, is_round: bool) -> BTreeMap<String, String> {
        let is_due = |port: &&String| is_round || !self.written.contains_key(*port);
        let mut missing: BTreeSet<String> = ports.iter().filter(is_due).cloned().collect();
        let found = behind(&self.netlink, &missing).await;
        let unknown = |error: &_| debug!(%error, "cannot find this host's containers");
        let found = found.inspect_err(unknown).unwrap_or_default();
        let writing = found.into_iter().map(|(ports, ns, _)| {
            let known = ports.first().and_then(|port| *self.written.get(port)?);
            let (script, gone) = (&self.script, &self.gone);
            async move { (ports, write(&ns, script, known, gone).await) }
        });
        let done: Vec<_> = iter(writing).buffer_unordered(AT_ONCE).collect().await;
        let mut trouble = BTreeMap::new();
        for (ports, outcome) in done {
            for port in ports {
                missing.remove(&port);
                match &outcome {
                    Ok(generation) => drop(self.written.insert(port, *generation)),
                    Err(why) => {
                        self.written.remove(&port);
                        trouble.insert(port, why.to_string());
                    }
                }
            }
        }
        let unfound = "its network namespace is not found";
        trouble.extend(missing.into_iter().map(|port| (port, unfound.to_owned())));
        if trouble.is_empty() {
            self.gone.clear();
        }
        trouble
    }
}

/// Writes a table, unless no rule has changed since the `known` generation. Returns the current generation if no other
/// program changed rules meanwhile.
async fn write(
    ns: &NetNs,
    script: &str,
    known: Option<u32>,
    gone: &BTreeSet<u32>,
) -> Result<Option<u32>, RulesetError> {
    let before = generation(ns).await;
    if known.is_some() && before == known {
        return Ok(known);
    }
    nft::apply_in(ns, script.to_owned()).await?;
    if !gone.is_empty() {
        // Where the namespace cannot be entered any more, its flows are gone, too.
        let gone = gone.clone();
        let forget = move || gone.into_iter().for_each(nfnetlink::forget_flows);
        let _ = run_in_background(ns, forget).await;
    }
    let ours = before.map(|before| before.wrapping_add(1));
    Ok(generation(ns).await.filter(|after| Some(*after) == ours))
}

async fn generation(ns: &NetNs) -> Option<u32> {
    run_in_background(ns, nfnetlink::generation).await.ok()?
}

/// How often all containers are checked.
const EVERY: Duration = Duration::from_secs(15);
/// The initial retry delay: a new container's interface may be about to appear.
const RETRY: Duration = Duration::from_millis(100);
const SETTLE_DELAY: Duration = Duration::from_millis(50);
/// How many containers are written to at once.
const AT_ONCE: usize = 8;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::netns::run_in;
    use crate::testing;

    const TABLE: &str = "inet weft_test";

    fn rules_for(port: u16) -> Rules {
        let made = format!(
            "add table {TABLE}\nadd chain {TABLE} one\nadd rule {TABLE} one tcp dport {port} accept\n"
        );
        let parts = Parts::from([((0, made.clone()), [made, String::new()])]);
        (parts, BTreeSet::new())
    }

    fn rules(ns: &NetNs) -> String {
        let list = || Command::new("nft").args(["list", "ruleset"]).output();
        let listed = run_in(ns, list).unwrap().unwrap();
        String::from_utf8(listed.stdout).unwrap()
    }

    async fn until(ns: &NetNs, what: &str, holds: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !holds(&rules(ns)) {
            assert!(Instant::now() < deadline, "{what}: {}", rules(ns));
            sleep(Duration::from_millis(20)).await;
        }
    }

    #[test]
    fn each_container_has_the_table_and_gets_it_back() {
        testing::in_namespace(async |netlink, _| {
            let container = NetNs::create().unwrap();
            // Found by a process, as those of most engines are.
            let start = || Command::new("sleep").arg("60").spawn();
            let mut process = run_in(&container, start).unwrap().unwrap();
            let ports = BTreeSet::from(["end1".to_owned()]);
            let keeper = ContainerRules::start(netlink.clone(), TABLE, Duration::ZERO);
            keeper.order(ports.clone(), || rules_for(81));
            netlink.add_veth("end1", "guest1").await.unwrap();
            netlink.set_ns("guest1", &container).await.unwrap();
            until(&container, "it has them", |rules| rules.contains("81")).await;

            keeper.order(ports.clone(), || rules_for(82));
            until(&container, "it has new ones", |rules| rules.contains("82")).await;
            let before = generation(&container).await;
            let write =
                async |script, known| write(&container, script, known, &BTreeSet::new()).await;
            assert!(before.is_some() && write("nonsense", before).await == Ok(before));
            let wiped = write("flush ruleset\n", None).await;
            assert_eq!(wiped, Ok(before.map(|before| before + 1)));
            until(&container, "it has them again", |rules| {
                rules.contains("82")
            })
            .await;

            keeper.order(ports, Rules::default);
            until(&container, "it has none", str::is_empty).await;
            process.kill().unwrap();
            process.wait().unwrap();
        });
    }
}
