//! The faults that a chaos run injects, and how each is repaired.

use std::fmt;

use rand_chacha::ChaCha20Rng;
use rand_core::Rng;
use support::lab::Lab;
use support::run;

/// A fault, with the numbers of the hosts that it affects.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// A router is killed with SIGKILL, and later launched again.
    Killed(u16),
    /// A router is stopped cleanly, and later resumed.
    Stopped(u16),
    /// Two hosts do not reach each other.
    Cut(u16, u16),
    /// A host's network interface is down.
    Unplugged(u16),
    /// A host drops the UDP datagrams for its router, while TCP connections stay up.
    UdpBlocked(u16),
    /// A host drops all TCP and UDP traffic for its router.
    PortBlocked(u16),
    /// A host's nftables ruleset is flushed, including weft's tables.
    Flushed(u16),
}

impl Fault {
    pub(crate) fn draw(rng: &mut ChaCha20Rng, hosts: u16) -> Self {
        let a = 1 + below(rng, hosts);
        let b = 1 + (a + below(rng, hosts - 1)) % hosts;
        match below(rng, 10) {
            0..3 => Self::Killed(a),
            3 => Self::Stopped(a),
            4 | 5 => Self::Cut(a, b),
            6 => Self::Unplugged(a),
            7 => Self::UdpBlocked(a),
            8 => Self::PortBlocked(a),
            _ => Self::Flushed(a),
        }
    }

    pub(crate) fn inject(&self, lab: &Lab) {
        match self {
            Self::Killed(n) => lab.crash(&host(*n)),
            Self::Stopped(n) => drop(lab.ok(&host(*n), &["weft", "stop"])),
            Self::Cut(a, b) => change_wiring(lab, "cut", *a, *b),
            Self::Unplugged(n) => set_link_state(lab, *n, "down"),
            Self::UdpBlocked(n) => add_drop_rule(lab, *n, "udp dport 6783 drop"),
            Self::PortBlocked(n) => add_drop_rule(lab, *n, "meta l4proto { tcp, udp } th dport 6783 drop"),
            Self::Flushed(n) => drop(lab.ok(&host(*n), &["nft", "flush", "ruleset"])),
        }
    }

    pub(crate) fn repair(&self, lab: &Lab) {
        match self {
            Self::Killed(n) => drop(lab.ok(&host(*n), &["weft", "launch"])),
            Self::Stopped(n) => drop(lab.ok(&host(*n), &["weft", "launch", "--resume"])),
            Self::Cut(a, b) => change_wiring(lab, "mend", *a, *b),
            Self::Unplugged(n) => set_link_state(lab, *n, "up"),
            Self::UdpBlocked(n) | Self::PortBlocked(n) => {
                drop(lab.ok(&host(*n), &["nft", "delete", "table", "inet", "chaos"]));
            }
            // The router must restore its own rules.
            Self::Flushed(_) => {}
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed(n) => write!(f, "the router of host{n} killed"),
            Self::Stopped(n) => write!(f, "the router of host{n} stopped"),
            Self::Cut(a, b) => write!(f, "host{a} and host{b} cut off from each other"),
            Self::Unplugged(n) => write!(f, "host{n} cut off from all"),
            Self::UdpBlocked(n) => write!(f, "datagrams to host{n} dropped"),
            Self::PortBlocked(n) => write!(f, "all traffic to the router of host{n} dropped"),
            Self::Flushed(n) => write!(f, "the firewall of host{n} emptied"),
        }
    }
}

/// Draws a random number below `limit`.
fn below(rng: &mut ChaCha20Rng, limit: u16) -> u16 {
    u16::try_from(rng.next_u64() % u64::from(limit)).unwrap()
}

fn host(n: u16) -> String {
    format!("host{n}")
}

fn change_wiring(lab: &Lab, subcommand: &str, a: u16, b: u16) {
    run(&mut lab.lab(subcommand, &[&host(a), &host(b)])).success();
}

fn set_link_state(lab: &Lab, n: u16, state: &str) {
    lab.ok(&host(n), &["ip", "link", "set", "eth0", state]);
}

fn add_drop_rule(lab: &Lab, n: u16, rule: &str) {
    let rules = format!("table inet chaos {{ chain input {{ type filter hook input priority -300; {rule}; }}; }}");
    lab.ok(&host(n), &["nft", &rules]);
}
