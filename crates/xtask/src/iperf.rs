//! What iperf3 reports.

/// Mbit/s that arrived, by the report of a client with one stream that was run with `-f m`.
pub(crate) fn received(report: &str) -> Result<f64, String> {
    // [  5]   0.00-4.00   sec  57.2 MBytes   120 Mbits/sec   receiver
    let line = report.lines().find(|line| line.ends_with("receiver"));
    let words: Vec<&str> = line.unwrap_or_default().split_whitespace().collect();
    let at = words.iter().position(|word| *word == "Mbits/sec");
    at.and_then(|at| words.get(at.checked_sub(1)?)?.parse().ok())
        .ok_or_else(|| format!("iperf3 says no rate:\n{report}"))
}

/// The middle one of several measurements.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
