//! Exempts traffic between containers and their resolver from the host's NAT.
//!
//! With `bridge-nf-call-iptables` on, as it is on Docker hosts, bridged frames traverse the forwarding rules. A rule
//! that masquerades traffic leaving the containers' subnet, as on an exposed host, would treat the resolver as
//! external, and its replies would go to the host. So the table `ip weft_names` disables connection tracking for this
//! traffic.
//!
//! Invariant: the rules are in place while bridged frames are filtered, even if another program flushes them.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;

use crate::ruleset::OptionalTable;

/// Keeps the rules in place until dropped.
#[derive(Debug)]
pub struct Untracked {
    addr: Ipv4Addr,
    table: OptionalTable,
}

impl Untracked {
    /// Begins, for a resolver with this address that is at no bridge yet. To be called on a tokio runtime.
    pub fn start(addr: Ipv4Addr) -> Self {
        let harm = "containers whose addresses this host translates may get no DNS answers";
        Self {
            addr,
            table: OptionalTable::start(TABLE, LIST, harm),
        }
    }

    /// Sets the bridges that the resolver is on. Call this periodically, since bridge filtering may be enabled later.
    pub fn set(&mut self, bridges: &BTreeSet<String>) {
        let is_needed = is_filtered() && !bridges.is_empty();
        let script = is_needed.then(|| script(self.addr, bridges));
        self.table.set(script.unwrap_or_default());
    }
}

/// Whether the kernel shows bridged frames to the packet filter.
fn is_filtered() -> bool {
    let setting = fs::read("/proc/sys/net/bridge/bridge-nf-call-iptables");
    setting.is_ok_and(|value| value.trim_ascii() != b"0")
}

fn script(addr: Ipv4Addr, bridges: &BTreeSet<String>) -> String {
    let names: Vec<String> = bridges.iter().map(|name| format!("\"{name}\"")).collect();
    let names = names.join(", ");
    // -300 is before connections are followed (`raw`).
    format!(
        "\
add table ip weft_names
add chain ip weft_names bridged {{ type filter hook prerouting priority -300; policy accept; }}
add rule ip weft_names bridged iifname {{ {names} }} ip daddr {addr} notrack
add rule ip weft_names bridged iifname {{ {names} }} ip saddr {addr} notrack
"
    )
}

pub(super) const TABLE: &str = "ip weft_names";
const LIST: &[&str] = &["list", "table", "ip", "weft_names"];
