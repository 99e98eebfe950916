//! `weft lab cut` and `weft lab mend`: nothing passes between two hosts on the virtual LAN, both
//! still reach the others.
//!
//! The LAN's firewall holds a set of port pairs whose frames it drops. That set is the only state, so the cuts shown
//! are always those in force.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use weft_linux::firewall::nftables::{self, TableWriter};
use weft_linux::system::files::try_lock;
use weft_rules::nft::{Chain, Family, Field, Hook, Rule, Set, Table, TableId, Type, Value};

use super::layout::Node;
use super::running::Lab;
use super::say;
use super::spawn_node::OWN_EXECUTABLE;

/// Cut two hosts off from each other on the virtual LAN, or mend that
#[derive(Debug, clap::Args)]
pub(crate) struct WireArgs {
    #[command(flatten)]
    pub(crate) lab: super::NameArgs,
    /// One host
    one: Node,
    /// The other host
    other: Node,
}

/// Change the cuts of the virtual LAN and print them (run on the LAN by `cut` and `mend`)
#[derive(Debug, clap::Args)]
pub(crate) struct RewireArgs {
    /// The hosts to cut off from each other
    #[arg(long, num_args = 2)]
    cut: Vec<Node>,
    /// The hosts to connect again
    #[arg(long, num_args = 2)]
    mend: Vec<Node>,
}

const TABLE: TableId = TableId::new(Family::Bridge, "lab");
const CUTS: &str = "cuts";

/// Cuts the wire between two hosts. A wire that is cut already stays so.
pub(crate) fn cut(args: &WireArgs) -> Result<()> {
    change(&Lab::find(&args.lab.name)?, "--cut", args)
}

/// Mends the wire between two hosts.
pub(crate) fn mend(args: &WireArgs) -> Result<()> {
    let lab = Lab::find(&args.lab.name)?;
    check(&lab, args)?;
    if !cuts(&lab)?.contains(&ordered(args.one, args.other)) {
        bail!("the wire between {} and {} is not cut", args.one, args.other);
    }
    change(&lab, "--mend", args)
}

/// Returns the pairs of hosts whose wire is cut, in order.
pub(crate) fn cuts(lab: &Lab) -> Result<Vec<(Node, Node)>> {
    let stdout = lab.run(Node::Lan, &[OWN_EXECUTABLE, "lab", "rewire"])?;
    Ok(stdout
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(first, second)| parse(first, second))
        .collect())
}

fn change(lab: &Lab, flag: &str, args: &WireArgs) -> Result<()> {
    check(lab, args)?;
    lab.run(Node::Lan, &[OWN_EXECUTABLE, "lab", "rewire", flag, &args.one.to_string(), &args.other.to_string()])?;
    Ok(())
}

fn check(lab: &Lab, args: &WireArgs) -> Result<()> {
    for node in [args.one, args.other] {
        if !matches!(node, Node::Host(_)) || !lab.layout().has(node) {
            bail!("{node} has no wire on the virtual LAN: give two of host1 to host{}", lab.layout().hosts);
        }
    }
    if args.one == args.other {
        bail!("a wire has two ends: give two different hosts");
    }
    Ok(())
}

/// Changes the cuts of this network namespace, and prints them.
pub(crate) fn rewire(args: &RewireArgs) -> Result<()> {
    // The lock keeps two concurrent commands from undoing each other's change.
    let namespace = File::open("/proc/self/ns/net")?;
    while !try_lock(&namespace)? {
        sleep(Duration::from_millis(10));
    }

    let mut cuts = BTreeSet::new();
    for element in nftables::elements(TABLE, CUTS)? {
        if let [Value::Ifname(first), Value::Ifname(second)] = &element.key[..] {
            cuts.extend(parse(first, second));
        }
    }

    let mut has_changed = false;
    if let [first, second] = args.cut[..] {
        has_changed |= cuts.insert(ordered(first, second));
    }
    if let [first, second] = args.mend[..] {
        has_changed |= cuts.remove(&ordered(first, second));
    }
    if has_changed {
        TableWriter::new(TABLE).sync(Some(&Arc::new(table(&cuts))))?;
    }

    let lines: Vec<_> = cuts.iter().map(|(first, second)| format!("{first} {second}")).collect();
    Ok(say::line(&lines.join("\n"))?)
}

/// Builds the nftables table that drops all frames that the bridge would forward between the cut pairs.
fn table(cuts: &BTreeSet<(Node, Node)>) -> Table {
    let mut set = Set::new([Type::Ifname; 2]);
    for (first, second) in cuts {
        set.insert([first, second].map(|node| node.to_string().into()));
        set.insert([second, first].map(|node| node.to_string().into()));
    }
    let rule = Rule::new().in_set([Field::Iifname, Field::Oifname], CUTS).drop();
    let mut table = Table::new(TABLE);
    table.add_set(CUTS, set);
    table.add_chain("forward", Chain::filter(Hook::Forward, 0, [rule]));
    table
}

fn parse(first: &str, second: &str) -> Option<(Node, Node)> {
    Some(ordered(first.parse().ok()?, second.parse().ok()?))
}

fn ordered(first: Node, second: Node) -> (Node, Node) {
    (first.min(second), first.max(second))
}
