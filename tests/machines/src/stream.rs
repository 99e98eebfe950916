//! Measures the throughput between two machines, or between containers on them.

use super::machine::Machine;
use xtask::iperf;

/// Returns the Mbit/s of a TCP stream from the first machine to an address on the second. `prefix` is put before
/// `iperf3` on both, for example to enter a container; in it, `$N` is the machine's number.
pub(super) fn rate(machines: &[Machine], prefix: &str, to: &str) -> Result<f64, String> {
    let serve = format!("N=2; {prefix} iperf3 -s -1 -D");
    machines[1].sh(&serve)?;
    let stream = format!("N=1; sleep 1; {prefix} iperf3 -c {to} -O 2 -t 6 -f m");
    iperf::received(&machines[0].sh(&stream)?)
}
