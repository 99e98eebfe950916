//! `weft ps --traffic`: the containers of this host, the busiest first.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use serde::Serialize;
use weft_api::monitoring::ContainerTraffic;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::joined;
use weft_terminal::table::Table;

const MEASURING_TIME: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Measured {
    #[serde(flatten)]
    totals: ContainerTraffic,
    sent_bits_per_second: u64,
    received_bits_per_second: u64,
}

pub(super) async fn run(caller: &mut Caller) -> CommandResult {
    let earlier = caller.client.traffic().await?;
    let started = Instant::now();
    tokio::time::sleep(MEASURING_TIME).await;
    let latest = caller.client.traffic().await?;
    let elapsed = started.elapsed();

    let mut all = Vec::new();
    for totals in latest {
        let before = earlier
            .iter()
            .find(|other| other.name == totals.name && other.addresses == totals.addresses)
            .unwrap_or(&totals);
        all.push(Measured {
            sent_bits_per_second: rate(before.sent_bytes, totals.sent_bytes, elapsed),
            received_bits_per_second: rate(before.received_bytes, totals.received_bytes, elapsed),
            totals,
        });
    }
    all.sort_by_key(|one| Reverse((one.sent_bits_per_second + one.received_bits_per_second, one.totals.sent_bytes)));
    caller
        .list(&all, &Table::new(&["NAME", "ADDRESS", "SENDING", "RECEIVING", "SENT", "RECEIVED"], all.iter().map(row)))
}

fn rate(before: u64, after: u64, elapsed: Duration) -> u64 {
    (after.saturating_sub(before) as f64 * 8.0 / elapsed.as_secs_f64()) as u64
}

fn row(one: &Measured) -> Vec<String> {
    vec![
        one.totals.name.clone(),
        joined(&one.totals.addresses, ","),
        scaled(one.sent_bits_per_second, "bit/s"),
        scaled(one.received_bits_per_second, "bit/s"),
        scaled(one.totals.sent_bytes, "B"),
        scaled(one.totals.received_bytes, "B"),
    ]
}

/// Formats a number with a decimal prefix, as in `1.5MB`.
fn scaled(number: u64, unit: &str) -> String {
    match [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")].into_iter().find(|(size, _)| number as f64 >= *size) {
        Some((size, prefix)) => format!("{:.1}{prefix}{unit}", number as f64 / size),
        None => format!("{number}{unit}"),
    }
}
