//! `cargo xtask bench --overlays`: weft beside other overlays, between two hosts on this machine.
//!
//! All contenders are up at once. Each round of a case measures them back to back in a new order, and only ratios
//! within a round are compared, so the machine's drifting speed cancels out.

mod cases;
mod contenders;
mod everyday;
mod hosts;
pub(crate) mod report;

use std::hash::{BuildHasher, RandomState};

use self::cases::{CASES, Case};
use self::contenders::{CONTENDERS, Programs};
use self::hosts::Hosts;
use xtask::{built, install_packages, prepare_for_namespaces, write_file};

/// A case, and each contender's value in each round; `None` where no traffic gets through.
type Row = (&'static Case, Vec<Vec<Option<f64>>>);

/// Measures the chosen cases with the chosen contenders, and writes tables and a chart.
pub(crate) fn measure(args: &[String]) -> Result<(), String> {
    let rounds = args.first().map_or("5", String::as_str);
    let rounds: usize = rounds.parse().map_err(|_| format!("{rounds} is not a number of rounds"))?;
    prepare_for_namespaces()?;
    install_packages(&[
        ("iperf3", "iperf3"),
        ("sockperf", "sockperf"),
        ("redis-benchmark", "redis-tools"),
        ("wrk", "wrk"),
        ("curl", "curl"),
        ("strace", "strace"),
        ("ethtool", "ethtool"),
        ("ping", "iputils-ping"),
    ])?;

    let programs = Programs::get()?;
    let chosen = CONTENDERS
        .iter()
        .filter(|contender| is_chosen(contender.name, args.get(2)) && (contender.is_available)(&programs));
    let mut names = Vec::new();
    let mut beds = Vec::new();
    for contender in chosen {
        let mut hosts = Hosts::new(beds.len())?;
        (contender.set_up)(&mut hosts, &programs)?;
        if !hosts.containers_are_connected(30) {
            return Err(format!("{}: no ping is answered", contender.name));
        }
        names.push(contender.name);
        beds.push(hosts);
    }

    let mut rows = Vec::new();
    for case in CASES.iter().filter(|case| is_chosen(case.name, args.get(1))) {
        let mut values = vec![Vec::new(); beds.len()];
        for _ in 0..rounds {
            for turn in shuffled(beds.len()) {
                values[turn].push(case.measure(&mut beds[turn])?);
            }
        }
        println!(
            "{}: {}",
            case.name,
            values.iter().map(|rounds| report::figure(report::middle(rounds))).collect::<Vec<_>>().join(" ")
        );
        rows.push((case, values));
    }

    let folder = built("bench")?;
    let table = report::tables(&names, &rows);
    write_file(&folder.join("performance.md"), &table)?;
    write_file(&folder.join("performance.svg"), report::chart(&names, &rows))?;
    println!("\n{table}\nThe table and a chart are in {}", folder.display());
    Ok(())
}

/// Returns whether a name starts with one of the comma-separated words. Without any, all names are chosen.
fn is_chosen(name: &str, words: Option<&String>) -> bool {
    words.is_none_or(|words| words.split(',').any(|word| name.starts_with(word)))
}

/// Returns the numbers below `count` in a random order.
pub(crate) fn shuffled(count: usize) -> Vec<usize> {
    let random = RandomState::new();
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by_key(|turn| random.hash_one(turn));
    order
}
