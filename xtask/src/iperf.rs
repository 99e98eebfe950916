//! Reads the throughput from the output of iperf3.

/// Returns the received Mbit/s from the report of a client that ran one stream with `-f m`.
pub fn received(report: &str) -> Result<f64, String> {
    // [  5]   0.00-4.00   sec  57.2 MBytes   120 Mbits/sec   receiver
    let line = report.lines().find(|line| line.ends_with("receiver"));
    let words: Vec<&str> = line.unwrap_or_default().split_whitespace().collect();
    let unit_index = words.iter().position(|word| *word == "Mbits/sec");
    unit_index
        .and_then(|index| words.get(index.checked_sub(1)?)?.parse().ok())
        .ok_or_else(|| format!("iperf3 reported no rate:\n{report}"))
}

/// Returns the median of several measurements, or `None` if there are none.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
