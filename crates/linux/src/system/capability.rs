//! This process's capabilities: checks them before an operation fails for lack of one, and gives up those not needed.

use std::{fs, io};

use rustix::thread::{CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities};

/// What the router, its Docker plugin and its proxy use. `dist/weft.service` has the same list.
const NEEDED: CapabilitySet = CapabilitySet::empty()
    // Links, routes and nftables; packet sockets; the resolver's port.
    .union(CapabilitySet::NET_ADMIN)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::NET_BIND_SERVICE)
    // To enter the network namespaces of containers, also of those that run as other users.
    .union(CapabilitySet::SYS_ADMIN)
    .union(CapabilitySet::SYS_PTRACE)
    // Their `resolv.conf` and `hosts`, and the group of the proxy's socket.
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::CHOWN)
    // The priority of the threads that carry frames.
    .union(CapabilitySet::SYS_NICE);

/// Gives up all other capabilities, in this thread and in all threads and programs that it starts.
///
/// # Errors
/// The kernel refuses.
pub fn keep_only_needed() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    // Without this one the bounding set cannot be changed, and whoever has started us has chosen it.
    if sets.effective.contains(CapabilitySet::SETPCAP) {
        for capability in sets.permitted.difference(NEEDED).iter() {
            remove_capability_from_bounding_set(capability)?;
        }
    }
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        *set &= NEEDED;
    }
    Ok(set_capabilities(None, sets)?)
}

/// Whether we may change links, addresses and routes of our network namespace.
pub fn has_net_admin() -> bool {
    holds(NET_ADMIN)
}

/// Whether this thread holds a capability, by its number in linux/capability.h.
pub(crate) fn holds(capability: u32) -> bool {
    let status = fs::read_to_string("/proc/thread-self/status");
    status.is_ok_and(|status| effective(&status) >> capability & 1 == 1)
}

fn effective(status: &str) -> u64 {
    let mut lines = status.lines();
    let hex = lines.find_map(|line| line.strip_prefix("CapEff:"));
    hex.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0)
}

/// `CAP_NET_ADMIN` in linux/capability.h.
const NET_ADMIN: u32 = 12;
/// `CAP_SYS_ADMIN` there.
pub(crate) const SYS_ADMIN: u32 = 21;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_are_read_from_status() {
        let status = "Name:\tx\nCapEff:\t0000000000001000\n";
        assert_eq!(effective(status) >> NET_ADMIN & 1, 1);
        assert_eq!(effective("nothing"), 0);
    }

    #[test]
    #[ignore = "needs root"]
    fn root_in_a_full_system_may_administer_the_network() {
        assert!(has_net_admin());
    }
}
