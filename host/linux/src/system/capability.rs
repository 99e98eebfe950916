//! This process's capabilities: checks them before an operation fails for lack of one, and gives up those not needed.

use std::io;

use rustix::thread::{CapabilitySet, capabilities, remove_capability_from_bounding_set, set_capabilities};

/// The capabilities that the router, its Docker plugin and its proxy use. `dist/weft.service` has the same list.
const NEEDED: CapabilitySet = CapabilitySet::empty()
    // For links, routes and nftables, for packet sockets, and for the resolver's port.
    .union(CapabilitySet::NET_ADMIN)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::NET_BIND_SERVICE)
    // To enter the network namespaces of containers, also of those that run as other users.
    .union(CapabilitySet::SYS_ADMIN)
    .union(CapabilitySet::SYS_PTRACE)
    // To write containers' `resolv.conf` and `hosts`, and to set the group of the proxy's socket.
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::CHOWN)
    // To raise the priority of the threads that forward frames.
    .union(CapabilitySet::SYS_NICE);

/// Drops all capabilities that weft does not need, in this thread and in all threads and programs that it starts.
///
/// A process that may enter namespaces but lacks `CAP_SYS_PTRACE` keeps all, because the kernel then shows it the
/// namespace of another process only if it has every capability of that process.
///
/// # Errors
/// The kernel refuses.
pub fn keep_only_needed() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    if sets.effective.contains(CapabilitySet::SYS_ADMIN) && !sets.effective.contains(CapabilitySet::SYS_PTRACE) {
        return Ok(());
    }
    // Without `CAP_SETPCAP` the bounding set cannot be changed; the parent process has then chosen it.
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

/// Returns whether this thread has `CAP_NET_ADMIN`, which it needs to change links, addresses and routes.
pub fn has_net_admin() -> bool {
    has_capability(CapabilitySet::NET_ADMIN)
}

/// Returns whether this thread has a capability.
pub(crate) fn has_capability(capability: CapabilitySet) -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(capability))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn root_has_the_net_admin_capability() {
        assert!(has_net_admin());
    }
}
