//! How fast a stream is between two machines, or between containers on them.

use super::machine::Machine;
use crate::iperf;

/// Mbit/s of a TCP stream from the first machine to an address of the second one, where this command leads
/// on machine number `$N`.
pub(super) fn rate(machines: &[Machine], inside: &str, to: &str) -> Result<f64, String> {
    let serve = format!("N=2; {inside} iperf3 -s -1 -D");
    machines[1].sh(&serve)?;
    let stream = format!("N=1; sleep 1; {inside} iperf3 -c {to} -O 2 -t 6 -f m");
    iperf::received(&machines[0].sh(&stream)?)
}
