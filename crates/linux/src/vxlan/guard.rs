//! Restricts the VXLAN port to peers for which both ends trust the underlay between them.
//!
//! VXLAN packets are unauthenticated, and the kernel accepts them from anyone. So weft's table `inet weft` drops
//! packets to the port from addresses outside its set:
//!
//! ```text
//!   set fast       the hosts of those peers
//!   set verified   pairs of address and interface that were accepted within the last second
//!   chain fast     hook input, before connection tracking's own rules:
//!                  from a verified pair: accept
//!                  to the port, by another interface than answers to its sender would take: drop
//!                  to the port, from a peer's host: add the pair to the verified ones, and accept
//!                  to the port: drop
//! ```
//!
//! The reverse path check stops local senders: a container on any network can spoof a peer's address, but its packets
//! arrive on its own interface. Checking every packet costs TCP 5 % of its speed, and the cache halves that. In return,
//! a host that loses its admission or its route is accepted for up to a second more.
//!
//! Older kernels check reverse paths only before routing. There a chain `spoofed` does it, for every packet.
//!
//! Other programs may flush the rules, as a firewall reload does, so a [`Guard`] rechecks after every change and
//! restores what is missing. Its task makes all `nft` calls, however slow; callers submit requests and check the result
//! later.
//!
//! Invariant: each change is one transaction; at no time is the port open wider than before or after.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::forward::changes::Changes;
use crate::nft::{self, NftError};

/// Why unknown senders cannot be blocked; no sender is admitted then.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GuardError {
    /// There is no tool to do it with.
    #[error(
        "there is no `nft` on this host to close the VXLAN port to non-members: install it with `apt-get install nftables`"
    )]
    NoTool,
    /// The tool cannot be run, or refused.
    #[error("the VXLAN port cannot be closed to non-members: {0}")]
    Refused(String),
}

impl From<NftError> for GuardError {
    fn from(error: NftError) -> Self {
        match error {
            NftError::NoTool => Self::NoTool,
            NftError::Run(_) | NftError::Refused { .. } => Self::Refused(error.to_string()),
        }
    }
}

/// Keeps the firewall rules of the VXLAN port. The rules stay in place after it is dropped.
#[derive(Debug)]
pub struct Guard {
    orders: watch::Sender<Order>,
    found: watch::Receiver<Found>,
    /// The first order to let somebody in since the rules were taken away last.
    since: u64,
}

/// Who may send from here on; `None`: the rules are to go.
#[derive(Debug, Clone, Default)]
struct Order {
    number: u64,
    admitted: Option<BTreeSet<Ipv4Addr>>,
}

/// The result of the requests.
#[derive(Debug, Clone, Default)]
struct Found {
    /// The last one that was carried out, or failed.
    number: u64,
    stands: bool,
    trouble: Option<GuardError>,
}

impl Guard {
    /// Starts the task that guards a port. Call this on a tokio runtime.
    pub fn start(port: u16) -> Self {
        let (orders, ordered) = watch::channel(Order::default());
        let (sender, found) = watch::channel(Found::default());
        tokio::spawn(keep(port, ordered, sender));
        Self {
            orders,
            found,
            since: 1,
        }
    }

    /// Admits these senders, and no others, as soon as possible.
    pub fn admit(&mut self, admitted: BTreeSet<Ipv4Addr>) {
        self.order(Some(admitted));
    }

    /// Removes the rules. Nothing may listen on the port any more.
    pub fn withdraw(&mut self) {
        self.order(None);
        self.since = self.orders.borrow().number + 1;
    }

    /// Whether strangers are kept out, so that the port may be opened.
    pub fn stands(&self) -> bool {
        let found = self.found.borrow();
        found.stands && found.number >= self.since
    }

    /// Why strangers may not be kept out, if so: the port must be closed.
    pub fn trouble(&self) -> Option<GuardError> {
        let found = self.found.borrow();
        found.trouble.clone().filter(|_| found.number >= self.since)
    }

    /// Waits until all orders are carried out, or have failed.
    pub async fn settle(&mut self) {
        let last = self.orders.borrow().number;
        // The task does not end before its orders do.
        let _ = self.found.wait_for(|found| found.number >= last).await;
    }

    fn order(&self, admitted: Option<BTreeSet<Ipv4Addr>>) {
        self.orders.send_modify(|order| {
            order.number += 1;
            order.admitted = admitted;
        });
    }
}

/// The senders admitted by an earlier run's rules; empty if there are none.
pub async fn admitted() -> BTreeSet<Ipv4Addr> {
    let listed = nft::ask(LIST).await;
    Listed::read(&listed.unwrap_or_default()).admitted
}

/// Removes the rules. Does nothing if `nft` is missing.
///
/// # Errors
/// [`GuardError`]; then everything is as it was.
pub async fn remove() -> Result<(), GuardError> {
    // It is added first, because what is not there cannot be deleted.
    let script = "add table inet weft\ndelete table inet weft\n";
    match nft::apply_in_background(script.to_owned()).await {
        Err(NftError::NoTool) => Ok(()),
        other => Ok(other?),
    }
}

async fn keep(port: u16, mut orders: watch::Receiver<Order>, found: watch::Sender<Found>) {
    // Subscribe before writing the rules, so that no change to them is missed.
    let mut changes = Changes::watch();
    let mut rules = Rules {
        port,
        ..Rules::default()
    };
    let mut order = Order::default();
    loop {
        let done = tokio::select! {
            ordered = orders.changed() => {
                if ordered.is_err() {
                    return;
                }
                order = orders.borrow_and_update().clone();
                match &order.admitted {
                    Some(admitted) => rules.write(admitted).await,
                    None => remove().await,
                }
            }
            () = changes.next(), if order.admitted.is_some() => {
                let admitted = order.admitted.iter().flatten().copied().collect();
                let done = rules.put_back(&admitted, &mut changes).await;
                // Rule changes come in bursts, and one check covers them all.
                sleep(SETTLE_DELAY).await;
                done
            }
        };
        let trouble = done.err();
        if let Some(error) = &trouble {
            if trouble != found.borrow().trouble {
                warn!("{error}");
            }
        }
        found.send_replace(Found {
            number: order.number,
            stands: trouble.is_none() && order.admitted.is_some(),
            trouble,
        });
    }
}

/// How senders are checked, from the best way to the one that every kernel supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// By address and reverse path, once a second.
    Cached,
    /// The same for every packet, with the reverse path checked before routing.
    Prerouting,
    /// By address alone.
    Address,
}

impl Check {
    /// What to try if the host refuses this one.
    fn fallback(self) -> Option<Self> {
        match self {
            Self::Cached => Some(Self::Prerouting),
            Self::Prerouting => Some(Self::Address),
            Self::Address => None,
        }
    }

    /// The command that adds the set or chain which only this check needs.
    fn declaration(self) -> &'static str {
        match self {
            // It is never flushed: some kernels refuse that while an element expires.
            Self::Cached => {
                "add set inet weft verified { type ipv4_addr . iface_index; size 65535; flags dynamic,timeout; timeout 1s; }"
            }
            Self::Prerouting => {
                "add chain inet weft spoofed { type filter hook prerouting priority -200; policy accept; }"
            }
            Self::Address => "",
        }
    }

    /// The rules in order, each after its chain's name.
    fn rules(self, port: u16) -> Vec<String> {
        let spoofed = "fib saddr . iif oif missing";
        let to_port = format!("udp dport {port}");
        let from_peer = format!("{to_port} ip saddr @fast");
        let mut rules = match self {
            Self::Cached => vec![
                // It need not look at the port: what the chain does not drop, it accepts anyway.
                "fast ip saddr . iif @verified accept".to_owned(),
                format!("fast {to_port} {spoofed} drop"),
                format!("fast {from_peer} add @verified {{ ip saddr . iif }} accept"),
            ],
            Self::Prerouting => vec![
                // Packets for other hosts, of the type `unicast`, come by here too.
                format!("spoofed {to_port} {spoofed} fib daddr type != unicast drop"),
                format!("fast {from_peer} accept"),
            ],
            Self::Address => vec![format!("fast {from_peer} accept")],
        };
        rules.push(format!("fast {to_port} counter drop"));
        rules
    }
}

/// The rules, as this host can have them.
#[derive(Debug, Default)]
struct Rules {
    port: u16,
    /// The best check that this host supports; `None` until tried.
    check: Option<Check>,
    /// They were written, and nobody has looked since.
    written: bool,
    /// Whether we logged that this host's `nft` does not list them.
    unseen: bool,
}

impl Rules {
    async fn write(&mut self, admitted: &BTreeSet<Ipv4Addr>) -> Result<(), GuardError> {
        let mut check = self.check.unwrap_or(Check::Cached);
        loop {
            let written = nft::apply_in_background(script(self.port, admitted, check)).await;
            match (written, check.fallback()) {
                (Ok(()), _) => break,
                (Err(NftError::Refused { .. }), Some(fallback)) if self.check.is_none() => {
                    check = fallback;
                }
                (Err(error), _) => return Err(error.into()),
            }
        }
        if self.check.replace(check).is_none() && check == Check::Address {
            info!(
                "this kernel has no `fib` in nftables: senders to the VXLAN port are identified by their address only"
            );
        }
        self.written = true;
        Ok(())
    }

    /// Puts the rules back if they are not as they should be.
    async fn put_back(
        &mut self,
        admitted: &BTreeSet<Ipv4Addr>,
        changes: &mut Changes,
    ) -> Result<(), GuardError> {
        // Snapshot before the check, so that concurrent changes are detected.
        changes.note();
        let ours = std::mem::take(&mut self.written);
        let listed = look().await;
        match listed {
            Some(listed) if listed.is_as(admitted, self.count()) => return Ok(()),
            Some(_) => {
                warn!("the firewall rules of the VXLAN port were removed: they are restored");
            }
            // The change that is looked at was ours.
            None if ours => {
                if !std::mem::replace(&mut self.unseen, true) {
                    warn!(
                        "`nft` does not list the firewall rules of the VXLAN port: they are written again whenever any rules change"
                    );
                }
                return Ok(());
            }
            None => {}
        }
        self.write(admitted).await
    }

    fn count(&self) -> usize {
        self.check.unwrap_or(Check::Cached).rules(self.port).len()
    }
}

/// The table's contents; `None` if `nft` cannot list them.
async fn look() -> Option<Listed> {
    match nft::ask(LIST).await {
        Ok(listed) => Some(Listed::read(&listed)),
        Err(_) => {
            let tables = nft::ask(&["list", "tables"]).await.ok()?;
            (!tables.contains("inet weft\n")).then(Listed::default)
        }
    }
}

/// The table as parsed from text output: not every `nft` has JSON.
#[derive(Debug, Default)]
struct Listed {
    rules: usize,
    admitted: BTreeSet<Ipv4Addr>,
}

impl Listed {
    fn read(text: &str) -> Self {
        let set = text.split_once("set fast {").map_or("", |(_, rest)| rest);
        let set = set.split_once('}').map_or("", |(set, _)| set);
        let elements = set.split(|c: char| c == ',' || c.is_whitespace());
        let chains = text.split("\tchain ").skip(1);
        // Each has a line for its name, one for its hook, and those of its rules.
        let rules =
            chains.flat_map(|chain| chain.lines().skip(2).take_while(|line| *line != "\t}"));
        Self {
            rules: rules.count(),
            admitted: elements.filter_map(|text| text.parse().ok()).collect(),
        }
    }

    fn is_as(&self, admitted: &BTreeSet<Ipv4Addr>, rules: usize) -> bool {
        self.rules == rules && self.admitted == *admitted
    }
}

/// The whole table as it should be, whatever is there.
fn script(port: u16, admitted: &BTreeSet<Ipv4Addr>, check: Check) -> String {
    let mut script = format!(
        "\
add table inet weft
add set inet weft fast {{ type ipv4_addr; }}
add chain inet weft fast {{ type filter hook input priority -200; policy accept; }}
{}
flush table inet weft
flush set inet weft fast
",
        check.declaration()
    );
    // Writing to a string cannot fail.
    for rule in check.rules(port) {
        let _ = writeln!(script, "add rule inet weft {rule}");
    }
    for addr in admitted {
        let _ = writeln!(script, "add element inet weft fast {{ {addr} }}");
    }
    script
}

/// The arguments that list the table.
const LIST: &[&str] = &["list", "table", "inet", "weft"];
/// How long to wait for further changes before a check.
const SETTLE_DELAY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use tokio::net::UdpSocket;
    use tokio::time::timeout;

    use super::*;
    use crate::testing;

    const FRIEND: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);

    fn listed() -> String {
        let output = Command::new("nft").args(["list", "ruleset"]).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    async fn admit(guard: &mut Guard, hosts: &[Ipv4Addr]) {
        guard.admit(hosts.iter().copied().collect());
        guard.settle().await;
        assert_eq!(guard.trouble(), None);
        assert!(guard.stands());
    }

    #[test]
    fn the_guard_stands_and_outlives_whoever_posted_it() {
        testing::in_namespace(async |_, _| {
            assert_eq!(admitted().await, BTreeSet::new());
            let mut guard = Guard::start(6784);
            assert!(!guard.stands());
            admit(&mut guard, &[FRIEND]).await;
            admit(&mut guard, &[FRIEND, OTHER]).await;
            assert_eq!(admitted().await, [FRIEND, OTHER].into());
            drop(guard);
            let rules = listed();
            assert_eq!(rules.matches("6784").count(), 3, "{rules}");
            let admits = |rule: &str| {
                rule.contains("udp dport 6784 ip saddr @fast") && rule.ends_with(" accept")
            };
            assert!(rules.lines().any(admits), "{rules}");
            assert_eq!(rules.matches(" drop").count(), 2, "{rules}");
            assert!(rules.contains("hook input priority -200"), "{rules}");
            assert_eq!(admitted().await, [FRIEND, OTHER].into());

            let mut guard = Guard::start(7000);
            let before: Vec<_> = admitted().await.into_iter().collect();
            admit(&mut guard, &before).await;
            let rules = listed();
            assert_eq!(rules.matches("7000").count(), 3, "{rules}");
            assert!(!rules.contains("6784"), "{rules}");
            admit(&mut guard, &[OTHER]).await;
            assert_eq!(admitted().await, [OTHER].into());
            guard.withdraw();
            assert!(!guard.stands());
            guard.settle().await;
            assert_eq!(listed(), "");
            guard.admit([OTHER].into());
            assert!(!guard.stands(), "what stood before does not count");
            guard.settle().await;
            assert!(guard.stands());
            for _ in 0..2 {
                remove().await.unwrap();
            }
        });
    }

    #[test]
    fn what_is_there_is_known_for_what_it_should_be() {
        testing::in_namespace(async |_, _| {
            let many = (1..=100).map(|n| Ipv4Addr::new(192, 0, 2, n)).collect();
            for hosts in [
                BTreeSet::new(),
                [FRIEND].into(),
                [FRIEND, OTHER].into(),
                many,
            ] {
                for (check, rules) in [
                    (Check::Cached, 4),
                    (Check::Prerouting, 3),
                    (Check::Address, 2),
                ] {
                    let written = nft::apply(script(6784, &hosts, check)).await;
                    written.unwrap();
                    let listed = look().await.unwrap();
                    assert!(listed.is_as(&hosts, rules), "{listed:?}");
                    assert!(!listed.is_as(&[Ipv4Addr::LOCALHOST].into(), rules));
                }
            }
            remove().await.unwrap();
            assert_eq!(look().await.unwrap().rules, 0);
        });
    }

    #[test]
    fn a_verified_sender_outlasts_its_cache_entry_but_not_its_admission() {
        testing::in_namespace(async |_, _| {
            let (peer, stranger) = (Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3));
            let port = UdpSocket::bind("127.0.0.1:6784").await.unwrap();
            let passes = async |from: Ipv4Addr, within| {
                let sender = UdpSocket::bind((from, 0)).await.unwrap();
                sender.send_to(b"x", "127.0.0.1:6784").await.unwrap();
                timeout(within, port.recv(&mut [0])).await.is_ok()
            };
            let (long, short) = (Duration::from_secs(10), Duration::from_millis(200));
            let mut guard = Guard::start(6784);
            admit(&mut guard, &[peer]).await;
            let begin = Instant::now();
            while begin.elapsed() < Duration::from_millis(1500) {
                assert!(passes(peer, long).await);
                sleep(Duration::from_millis(5)).await;
            }
            assert!(!passes(stranger, short).await);
            admit(&mut guard, &[]).await;
            assert_eq!(admitted().await, BTreeSet::new());
            let barred = async { while passes(peer, short).await {} };
            let barred = timeout(long, barred).await;
            barred.expect("its own packets keep it verified");
        });
    }

    #[test]
    fn what_somebody_takes_away_is_put_back() {
        testing::in_namespace(async |_, _| {
            let mut guard = Guard::start(6784);
            admit(&mut guard, &[FRIEND]).await;
            for theft in [
                "flush ruleset",
                "flush chain inet weft fast",
                "add element inet weft fast { 192.0.2.99 }",
            ] {
                let before = listed();
                let stolen = Command::new("nft").arg(theft).status();
                assert!(stolen.unwrap().success(), "{theft}");
                let begin = Instant::now();
                while listed() != before {
                    assert!(
                        begin.elapsed() < Duration::from_secs(10),
                        "{theft}: {}",
                        listed()
                    );
                    sleep(Duration::from_millis(20)).await;
                }
                assert_eq!(guard.trouble(), None);
            }
        });
    }
}
