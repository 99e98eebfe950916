//! Checks measurements against their bounds, and describes each violation in the same words.
//!
//! Invariant: every value that is not below its bound is reported, and so is every count of zero.

/// Describes the violations in a cluster of `peers` peers, which messages call `noun`. `bounds` has values with their
/// exclusive limits, and `counts` has values that must not be zero.
pub(crate) fn violations(noun: &str, peers: usize, bounds: &[(&str, f64, f64)], counts: &[(&str, f64)]) -> Vec<String> {
    let mut violations = Vec::new();
    for (what, value, limit) in bounds {
        if value >= limit {
            violations.push(format!("{peers} {noun}: {value:.1} {what}, not below {limit:.0}"));
        }
    }
    for (what, count) in counts {
        if *count <= 0.0 {
            violations.push(format!("{peers} {noun}: no {what}"));
        }
    }
    violations
}
