//! The limits of the kernel's neighbour tables, which all network namespaces of a machine share.
//!
//! Each container has an entry for every other one that it talks to, so a few dozen exceed the default of 1,024. The
//! kernel then drops packets to further neighbours, the host's own included.

use std::fs;
use std::path::Path;

/// The limit that weft sets at least: enough for 250 containers with 250 neighbours each. Only entries in use take
/// memory.
const MIN_LIMIT: u64 = 65_536;
/// Each IP version's folder of settings, and its file of statistics.
const TABLES: [(&str, &str); 2] = [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")];

/// Raises the limits where it may, and returns a warning for each table that is three quarters full all the same. Only
/// a machine's first network namespace has these files below `proc`.
pub(crate) fn raise(proc: &Path) -> Vec<String> {
    TABLES.into_iter().filter_map(|(ip, statistics)| raise_table(proc, ip, statistics)).collect()
}

fn raise_table(proc: &Path, ip: &str, statistics: &str) -> Option<String> {
    let settings = proc.join(format!("sys/net/{ip}/neigh/default"));
    let limit = at_least(&settings.join("gc_thresh3"), MIN_LIMIT)?;
    at_least(&settings.join("gc_thresh2"), MIN_LIMIT / 2);
    let statistics = fs::read_to_string(proc.join("thread-self/net/stat").join(statistics)).ok()?;
    let entries = u64::from_str_radix(statistics.lines().nth(1)?.split_whitespace().next()?, 16).ok()?;
    let advised = MIN_LIMIT.max(limit * 2);
    (entries >= limit / 4 * 3).then(|| format!(
"this host and its containers use three quarters of the {limit} neighbour entries that the kernel allows, and lose packets at that limit: run `sysctl -w net.{ip}.neigh.default.gc_thresh3={advised}` on the host"
))
}

/// Raises a setting if it is lower and can be written. Returns its value afterwards.
fn at_least(setting: &Path, wanted: u64) -> Option<u64> {
    let value: u64 = fs::read_to_string(setting).ok()?.trim().parse().ok()?;
    Some(if value < wanted && fs::write(setting, wanted.to_string()).is_ok() { wanted } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_raised_and_never_lowered_and_a_table_that_fills_is_reported() {
        for (before, entries, after, warnings) in [(1024, 1000, 65_536, 0), (100_000, 75_000, 100_000, 1)] {
            let proc = tempfile::tempdir().unwrap();
            let limit = proc.path().join("sys/net/ipv6/neigh/default/gc_thresh3");
            let statistics = proc.path().join("thread-self/net/stat/ndisc_cache");
            for (file, text) in
                [(&limit, before.to_string()), (&statistics, format!("entries allocs\n{entries:08x} 0"))]
            {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, text).unwrap();
            }
            assert_eq!(raise(proc.path()).len(), warnings);
            assert_eq!(fs::read_to_string(limit).unwrap(), after.to_string());
        }
    }
}
