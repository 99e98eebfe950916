//! The benchmark's cases: each is a load together with the conditions of the underlay.

use serde_json::Value;

use super::everyday;
use super::hosts::Hosts;
use xtask::iperf::median;

/// One measurement, which becomes one row of the table.
pub(super) struct Case {
    pub(super) name: &'static str,
    load: Load,
    has_offloads: bool,
    /// An nftables match for the incoming packets that the hosts drop.
    drops: Option<&'static str>,
}

/// The traffic that the containers send, and the unit of its result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// This number of TCP streams, measured in Gbit/s.
    Streams(u8),
    /// UDP datagrams of 64 bytes, in thousands that arrive each second.
    SmallPackets,
    /// Requests and replies of 64 bytes, measured as the round-trip time in microseconds.
    RoundTrip,
    /// This number of Redis clients, measured in thousands of requests a second.
    Redis(u32),
    /// Clients of nginx, in thousands of requests each second.
    Nginx,
    /// This number of pings a second, measured in percent of a processor that the daemons use.
    Pings(u32),
    /// Single pings, measured in the daemons' system calls for each.
    SystemCalls,
    /// Single pings, measured in the daemons' wake-ups for each.
    WakeUps,
    /// This number of streams on a card with this rate, measured in Mbit/s.
    Backup(u8, u16),
    /// Pings beside such a backup, measured as their median round trip in milliseconds.
    BesideBackup(u8, u16),
    /// No traffic, measured in resident megabytes of a daemon.
    Idle,
}

const fn case(name: &'static str, load: Load, has_offloads: bool, drops: Option<&'static str>) -> Case {
    Case { name, load, has_offloads, drops }
}

/// All cases, in the order of measurement. Memory comes before any load has filled buffers. Blocked UDP comes last,
/// since it leaves the contenders without UDP.
pub(super) static CASES: [Case; 23] = [
    case("a daemon at rest, resident MB", Load::Idle, true, None),
    case("1,000 pings a second, % of a processor", Load::Pings(1000), true, None),
    case("6,000 pings a second, % of a processor", Load::Pings(6000), true, None),
    case("Redis with 1 client, 1000 requests/s", Load::Redis(1), true, None),
    case("Redis with 50 clients, 1000 requests/s", Load::Redis(50), true, None),
    case("nginx with 10 kB, 1000 requests/s", Load::Nginx, true, None),
    case("1 stream, Gbit/s", Load::Streams(1), true, None),
    case("4 streams", Load::Streams(4), true, None),
    case("64-byte UDP, 1000/s", Load::SmallPackets, true, None),
    case("round trip, µs", Load::RoundTrip, true, None),
    case("system calls for a ping", Load::SystemCalls, true, None),
    case("wake-ups for a ping", Load::WakeUps, true, None),
    case("no offloads: 1 stream, Gbit/s", Load::Streams(1), false, None),
    case("no offloads: 4 streams", Load::Streams(4), false, None),
    case("no offloads: 64-byte UDP, 1000/s", Load::SmallPackets, false, None),
    case("no offloads: round trip, µs", Load::RoundTrip, false, None),
    case("card of 20 Mbit/s: 1 stream, Mbit/s", Load::Backup(1, 20), false, None),
    case("card of 20 Mbit/s: a ping beside it, ms", Load::BesideBackup(1, 20), false, None),
    case("card of 100 Mbit/s: 4 streams, Mbit/s", Load::Backup(4, 100), false, None),
    case("card of 100 Mbit/s: a ping beside them, ms", Load::BesideBackup(4, 100), false, None),
    case(
        "card of 100 Mbit/s, 1 % loss: 1 stream, Mbit/s",
        Load::Backup(1, 100),
        false,
        Some("numgen random mod 100 0"),
    ),
    case(
        "0.2 Gbit/s for each UDP flow: 8 streams",
        Load::Streams(8),
        true,
        Some("meter flows { udp sport . udp dport limit rate over 25000000 bytes/second }"),
    ),
    case("UDP blocked: 1 stream", Load::Streams(1), true, Some("meta l4proto udp")),
];

const IPERF_SECONDS: u8 = 2;

impl Case {
    /// Returns whether the chart shows this case.
    pub(super) fn is_charted(&self) -> bool {
        let is_typical = matches!(self.load, Load::Pings(_) | Load::Redis(_) | Load::Nginx | Load::Streams(1));
        is_typical && self.has_offloads && self.drops.is_none()
    }

    /// Measures this case. Returns `None` if the containers do not reach each other.
    pub(super) fn measure(&self, hosts: &mut Hosts) -> Result<Option<f64>, String> {
        let (on, off) = if self.has_offloads { ("on", "off") } else { ("off", "on") };
        hosts.run_on_both(&format!("ethtool -K u0 tso {on} gso {on} tx-udp-segmentation {on} tx-udp_tnl-segmentation {on} tx-udp_tnl-csum-segmentation {on} gro {off}"))?;
        let Some(drops) = self.drops else {
            return self.load.measure(hosts).map(Some);
        };
        let chain = "chain in { type filter hook prerouting priority -400;";
        hosts.run_on_both(&format!("nft 'table inet bench {{ {chain} iifname u0 {drops} drop; }}; }}'"))?;
        let value = if hosts.containers_are_connected(8) { self.load.measure(hosts).map(Some) } else { Ok(None) };
        hosts.run_on_both("nft delete table inet bench")?;
        value
    }
}

impl Load {
    fn measure(self, hosts: &mut Hosts) -> Result<f64, String> {
        match self {
            Self::Streams(count) => {
                // BBR paces, and so measures the cost of waking up rather than that of a byte.
                let end = iperf(hosts, &format!("-C cubic -O1 -P{count}"))?;
                Ok(number(&end["sum_received"]["bits_per_second"])? / 1e9)
            }
            Self::SmallPackets => {
                let sum = &iperf(hosts, "-u -b0 -l64")?["sum"];
                let arrived = number(&sum["packets"])? - number(&sum["lost_packets"])?;
                Ok(arrived / number(&sum["seconds"])? / 1e3)
            }
            Self::RoundTrip => {
                hosts.serve(11111, "sockperf server -p 11111")?;
                let command = format!("sockperf ping-pong -i {} -p 11111 -t 1 -m 64 --full-rtt", hosts.server);
                let report = hosts.run("c1", &command)?;
                report
                    .lines()
                    .find(|line| line.contains("percentile 50.000"))
                    .and_then(|line| line.rsplit(' ').next()?.parse().ok())
                    .ok_or_else(|| format!("sockperf reported no median:\n{report}"))
            }
            Self::Redis(clients) => everyday::redis(hosts, clients),
            Self::Nginx => everyday::nginx(hosts),
            Self::Pings(rate) => everyday::processor_use(hosts, rate),
            Self::SystemCalls => everyday::system_calls(hosts),
            Self::WakeUps => everyday::wake_ups(hosts),
            Self::Backup(streams, mbit) => Ok(backup(hosts, streams, mbit)?.0),
            Self::BesideBackup(streams, mbit) => Ok(backup(hosts, streams, mbit)?.1),
            Self::Idle => everyday::memory(hosts),
        }
    }
}

/// Runs streams through a limited card with Linux's plain queue. Returns their Mbit/s, and a ping's milliseconds.
fn backup(hosts: &mut Hosts, streams: u8, mbit: u16) -> Result<(f64, f64), String> {
    let card = format!(
        "tc qdisc add dev u0 root handle 1: htb default 1
        tc class add dev u0 parent 1: classid 1:1 htb rate {mbit}mbit burst 16k cburst 16k quantum 1514
        tc qdisc add dev u0 parent 1:1 pfifo limit 1000"
    );
    hosts.run("host1", &card)?;
    hosts.run("c1", "(sleep 2; exec ping -c 21 -i 0.09 -W 5 10.32.0.2) >pings 2>&1 &")?;
    let end = iperf(hosts, &format!("-C cubic -O2 -P{streams}"))?;
    hosts.wait("c1", "grep -q transmitted pings")?;
    hosts.run("host1", "tc qdisc del dev u0 root")?;
    let pings = hosts.run("c1", "cat pings")?;
    let times = pings.lines().filter_map(|line| everyday::number_after(line, "time=").ok());
    Ok((number(&end["sum_received"]["bits_per_second"])? / 1e6, median(times.collect()).unwrap_or(f64::INFINITY)))
}

/// Runs iperf3 once between the containers, and returns the `end` section of its JSON report.
fn iperf(hosts: &mut Hosts, options: &str) -> Result<Value, String> {
    hosts.wait("c2", "! ss -Hltn | grep -q :5201")?;
    hosts.serve(5201, "iperf3 -s -1")?;
    let report = hosts.run("c1", &format!("timeout 60 iperf3 -J -t{IPERF_SECONDS} -c {} {options}", hosts.server))?;
    let mut report: Value = serde_json::from_str(&report).map_err(|error| format!("iperf3: {error}"))?;
    match report["error"].as_str() {
        Some(error) => Err(format!("iperf3: {error}")),
        None => Ok(report["end"].take()),
    }
}

fn number(value: &Value) -> Result<f64, String> {
    value.as_f64().ok_or_else(|| format!("iperf3 reported {value} instead of a number"))
}
