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
use weft_desired::nft::{Chain, Family, Field, Hook, Rule, Set, Table, TableId, Type, Value};
use weft_linux::firewall::nftables::{self, TableWriter};
use weft_linux::system::files::try_lock;

use super::layout::Place;
use super::running::Lab;
use super::say;
use super::spawn_place::OURSELVES;

/// Cut two hosts off from each other on the virtual LAN, or mend that
#[derive(Debug, clap::Args)]
pub(crate) struct WireArgs {
    #[command(flatten)]
    pub(crate) lab: super::NameArgs,
    /// One host
    one: Place,
    /// The other host
    other: Place,
}

/// Runs on the LAN: changes its cuts, and prints them
#[derive(Debug, clap::Args)]
pub(crate) struct RewireArgs {
    /// The hosts to cut off from each other
    #[arg(long, num_args = 2)]
    cut: Vec<Place>,
    /// The hosts to connect again
    #[arg(long, num_args = 2)]
    mend: Vec<Place>,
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
    let (one, other) = (args.one, args.other);
    if !cuts(&lab)?.contains(&ordered(one, other)) {
        bail!("the wire between {one} and {other} is not cut");
    }
    change(&lab, "--mend", args)
}

/// The pairs of hosts whose wire is cut, in order.
pub(crate) fn cuts(lab: &Lab) -> Result<Vec<(Place, Place)>> {
    let printed = lab.run(Place::Lan, &[OURSELVES, "lab", "rewire"])?;
    let pairs = printed.lines().filter_map(|line| line.split_once(' '));
    Ok(pairs.filter_map(|(one, other)| parse(one, other)).collect())
}

fn change(lab: &Lab, flag: &str, args: &WireArgs) -> Result<()> {
    check(lab, args)?;
    let (one, other) = (args.one.to_string(), args.other.to_string());
    lab.run(Place::Lan, &[OURSELVES, "lab", "rewire", flag, &one, &other]).map(drop)
}

fn check(lab: &Lab, args: &WireArgs) -> Result<()> {
    for place in [args.one, args.other] {
        if !matches!(place, Place::Host(_)) || !lab.layout().has(place) {
            bail!("{place} has no wire on the virtual LAN: give two of host1 to host{}", lab.layout().hosts);
        }
    }
    if args.one == args.other {
        bail!("a wire has two ends: give two different hosts");
    }
    Ok(())
}

/// Changes the cuts of this network namespace, and prints them.
pub(crate) fn rewire(args: &RewireArgs) -> Result<()> {
    // Of two commands at once, neither may undo the other's change.
    let namespace = File::open("/proc/self/ns/net")?;
    while !try_lock(&namespace)? {
        sleep(Duration::from_millis(10));
    }
    let elements = nftables::elements(TABLE, CUTS)?;
    let pairs = elements.iter().filter_map(|element| {
        let [Value::Ifname(one), Value::Ifname(other)] = &element.key[..] else {
            return None;
        };
        parse(one, other)
    });
    let mut cuts: BTreeSet<_> = pairs.collect();
    let is_cut = matches!(args.cut[..], [one, other] if cuts.insert(ordered(one, other)));
    let is_mended = matches!(args.mend[..], [one, other] if cuts.remove(&ordered(one, other)));
    if is_cut || is_mended {
        TableWriter::new(TABLE).sync(Some(&Arc::new(table(&cuts))))?;
    }
    let lines: Vec<_> = cuts.iter().map(|(one, other)| format!("{one} {other}")).collect();
    Ok(say::line(&lines.join("\n"))?)
}

/// Drops frames where the bridge passes them on, whatever they carry.
fn table(cuts: &BTreeSet<(Place, Place)>) -> Table {
    let mut set = Set::new([Type::Ifname; 2]);
    for (one, other) in cuts {
        set.insert([one, other].map(|place| place.to_string().into()));
        set.insert([other, one].map(|place| place.to_string().into()));
    }
    let rule = Rule::new().in_set([Field::Iifname, Field::Oifname], CUTS).drop();
    let mut table = Table::new(TABLE);
    table.add_set(CUTS, set);
    table.add_chain("forward", Chain::filter(Hook::Forward, 0, [rule]));
    table
}

fn parse(one: &str, other: &str) -> Option<(Place, Place)> {
    Some(ordered(one.parse().ok()?, other.parse().ok()?))
}

fn ordered(one: Place, other: Place) -> (Place, Place) {
    (one.min(other), one.max(other))
}
