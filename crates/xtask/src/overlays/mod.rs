//! `cargo xtask bench --overlays`: weft beside other overlays, between two hosts on this machine.
//!
//! The contenders take turns in each round, so that a machine whose speed drifts treats all alike.

mod cases;
mod contenders;
mod everyday;
mod hosts;
mod report;

use self::cases::CASES;
use self::contenders::{CONTENDERS, Programs};
use self::hosts::Hosts;
use crate::iperf::median;
use crate::{built, install_packages, prepare_for_namespaces, write_file};

/// A contender's name, and its median in each case; `None` where no traffic gets through.
type Row = (&'static str, Vec<Option<f64>>);

/// Measures the available contenders that have `filter` in their names, and writes a table and a chart.
pub(crate) fn measure(rounds: &str, filter: &str) -> Result<(), String> {
    let rounds: usize = rounds.parse().map_err(|_| format!("{rounds} is not a number of rounds"))?;
    prepare_for_namespaces()?;
    install_packages(&[
        ("iperf3", "iperf3"),
        ("sockperf", "sockperf"),
        ("redis-benchmark", "redis-tools"),
        ("wrk", "wrk"),
        ("ethtool", "ethtool"),
        ("ping", "iputils-ping"),
    ])?;

    let programs = Programs::get()?;
    let chosen =
        CONTENDERS.iter().filter(|contender| contender.name.contains(filter) && (contender.is_available)(&programs));
    let mut results: Vec<_> = chosen.map(|contender| (contender, vec![Vec::new(); CASES.len()])).collect();
    for round in 1..=rounds {
        for (contender, by_case) in &mut results {
            let mut hosts = Hosts::new()?;
            (contender.set_up)(&mut hosts, &programs)?;
            if !hosts.containers_are_connected(30) {
                return Err(format!("{}: no ping is answered", contender.name));
            }
            print!("round {round}, {}:", contender.name);
            for (case, values) in CASES.iter().zip(by_case) {
                let value = case.measure(&mut hosts)?;
                print!(" {}", report::figure(value));
                values.extend(value);
            }
            println!();
        }
    }

    let rows: Vec<Row> = results
        .into_iter()
        .map(|(contender, by_case)| (contender.name, by_case.into_iter().map(median).collect()))
        .collect();
    let folder = built("bench")?;
    let table = report::table(&rows);
    write_file(&folder.join("performance.md"), &table)?;
    write_file(&folder.join("performance.svg"), report::chart(&rows))?;
    println!("\n{table}\nThe table and a chart are in {}", folder.display());
    Ok(())
}
