//! Machine identity: distinguishes a host from one cloned from its disk.
//!
//! Any one of three marks (the machine id, the hardware UUID, the MACs of physical links) may change in a host's life:
//! a network interface is replaced, or a machine id is regenerated. If two of the three differ from those in the state,
//! the state was copied here, and using it would give two routers the same key and addresses.
//!
//! At boot a router may start before the network drivers, so it waits for missing marks that would be decisive, and
//! checks them again while running.
//!
//! Invariants: a mark that is unreadable here, or was unreadable there, is no evidence either way. The stored marks
//! belong to one machine: while it is unclear which one this is, the earlier marks are kept.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use weft_peer::state::{Machine, MachineMatch};

/// The state turned out, after startup, to be a copy of another machine's.
#[derive(Debug, thiserror::Error)]
#[error("the state is a copy of another host's")]
pub(crate) struct AnotherMachine;

/// Reads the marks of this machine.
pub(crate) fn read() -> Machine {
    read_below(Path::new("/"))
}

fn read_below(root: &Path) -> Machine {
    Machine {
        id: read_mark(&root.join("etc/machine-id")),
        hardware: read_mark(&root.join("sys/class/dmi/id/product_uuid"))
            .or_else(|| read_mark(&root.join("sys/firmware/devicetree/base/serial-number"))),
        macs: physical_macs(&root.join("sys/class/net")),
    }
}

fn read_mark(path: &Path) -> Option<String> {
    let contents = fs::read_to_string(path).ok()?;
    // Device tree strings are NUL-terminated.
    let mark = contents.trim_end_matches('\0').trim();
    // systemd writes "uninitialized" on a machine that has no id yet.
    if mark.is_empty() || mark == "uninitialized" {
        return None;
    }
    Some(mark.to_owned())
}

/// Returns this machine's marks and whether state written on `before` belongs to it. Waits for missing marks, and
/// rechecks a mismatch: of several network interfaces, the previously known one may appear last.
pub(crate) async fn settled(before: &Machine) -> (Machine, MachineMatch) {
    let mut repeats = 0;
    let mut here = read();
    let mut last = None;
    for _ in 0..MAX_IDENTITY_CHECKS {
        let verdict = before.compare(&here);
        repeats = if last == Some(verdict) { repeats + 1 } else { 0 };
        last = Some(verdict);
        let is_sure = match verdict {
            MachineMatch::Same => true,
            MachineMatch::Another => repeats >= CLONE_CONFIRMATIONS,
            // Network interfaces appear late; firmware and files are there from the beginning.
            MachineMatch::Undecided => !here.macs.is_empty(),
        };
        if is_sure {
            break;
        }
        tokio::time::sleep(IDENTITY_CHECK_INTERVAL).await;
        here = read();
    }
    let verdict = before.compare(&here);
    (here, verdict)
}

/// The most times that the marks are checked before startup continues: ten seconds in all.
const MAX_IDENTITY_CHECKS: u32 = 40;
const IDENTITY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of consecutive checks that must confirm that a state is another machine's.
const CLONE_CONFIRMATIONS: u32 = 8;

fn physical_macs(links: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(links).into_iter().flatten().flatten();
    let physical = entries.map(|entry| entry.path()).filter(|link| link.join("device").exists());
    physical.filter_map(|link| permanent_mac(&link)).filter(|mac| !mac.is_empty()).collect()
}

fn permanent_mac(link: &Path) -> Option<String> {
    // In a bond an interface has the bond's MAC, which systemd derives from the machine id.
    let mac = fs::read_to_string(link.join("bonding_slave/perm_hwaddr"))
        .or_else(|_| fs::read_to_string(link.join("address")))
        .ok()?;
    Some(mac.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_differing_marks_of_three_identify_a_clone_and_one_does_not() {
        let here = machine("a", "u", &["02:00:00:00:00:01", "02:00:00:00:00:02"]);
        let macs = here.macs.clone();
        let with_macs = |id: &str, hardware: &str, macs: &BTreeSet<String>| Machine {
            macs: macs.clone(),
            ..machine(id, hardware, &[])
        };
        let others = BTreeSet::from(["02:00:00:00:00:09".to_owned()]);
        let replaced = BTreeSet::from(["02:00:00:00:00:02".to_owned(), "02:00:00:00:00:09".to_owned()]);
        for same in [
            with_macs("a", "u", &macs),
            with_macs("b", "u", &macs),
            with_macs("a", "v", &macs),
            with_macs("a", "u", &others),
            with_macs("b", "u", &replaced),
        ] {
            assert_eq!(here.compare(&same), MachineMatch::Same, "{same:?}");
        }
        for copy in [
            with_macs("b", "v", &macs),
            with_macs("b", "u", &others),
            with_macs("a", "v", &others),
            with_macs("b", "v", &others),
        ] {
            assert_eq!(here.compare(&copy), MachineMatch::Another, "{copy:?}");
        }
    }

    #[test]
    fn an_unreadable_mark_is_no_evidence_and_its_saved_value_is_kept() {
        let full = machine("a", "u", &["02:00:00:00:00:01"]);
        let nothing = Machine::default();
        let hidden = Machine { id: Some("b".to_owned()), ..Machine::default() };
        assert_eq!(full.compare(&nothing), MachineMatch::Same);
        assert_eq!(nothing.compare(&full), MachineMatch::Same);
        assert_eq!(full.compare(&hidden), MachineMatch::Undecided);
        let kept = nothing.or(full.clone());
        assert_eq!(kept, full);
    }

    #[test]
    fn a_clone_is_undecided_until_its_network_interface_appears() {
        let first = machine("a", "u", &["02:00:00:00:00:01"]);
        let early = machine("a", "v", &[]);
        assert_eq!(first.compare(&early), MachineMatch::Undecided);
        let later = machine("a", "v", &["02:00:00:00:00:09"]);
        assert_eq!(first.compare(&later), MachineMatch::Another);
        // The same disk in a new machine, with the network interface of the old one.
        let moved = machine("a", "v", &["02:00:00:00:00:01"]);
        assert_eq!(first.compare(&moved), MachineMatch::Same);
        // Without its network interface, no mark of the original machine differs.
        assert_eq!(first.compare(&machine("a", "u", &[])), MachineMatch::Same);
    }

    #[test]
    fn marks_are_read_from_the_system_and_virtual_links_are_ignored() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        assert_eq!(read_below(root.path()), Machine::default());
        write("etc/machine-id", "uninitialized\n");
        write("sys/class/dmi/id/product_uuid", "u\n");
        write("sys/class/net/eth0/address", "02:00:00:00:00:01\n");
        write("sys/class/net/eth0/device/vendor", "");
        write("sys/class/net/weft/address", "02:00:00:00:00:02\n");
        let found = read_below(root.path());
        let expected = Machine { id: None, ..machine("", "u", &["02:00:00:00:00:01"]) };
        assert_eq!(found, expected);
        write("etc/machine-id", "a\n");
        assert_eq!(read_below(root.path()).id.as_deref(), Some("a"));
    }

    #[test]
    fn a_clone_is_detected_without_a_uuid_and_with_bonded_interfaces() {
        let read = |hardware: &str, own: &str| {
            let root = tempfile::tempdir().unwrap();
            for (path, text) in [
                ("etc/machine-id", "a\n"),
                ("sys/firmware/devicetree/base/serial-number", hardware),
                ("sys/class/net/eth0/device/vendor", ""),
                ("sys/class/net/eth0/address", "02:00:00:00:00:aa\n"),
                ("sys/class/net/eth0/bonding_slave/perm_hwaddr", own),
            ] {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            read_below(root.path())
        };
        let first = read("10000000aaaaaaaa\0", "02:00:00:00:00:01\n");
        assert_eq!(first, machine("a", "10000000aaaaaaaa", &["02:00:00:00:00:01"]));
        let copy = read("10000000bbbbbbbb\0", "02:00:00:00:00:02\n");
        assert_eq!(first.compare(&copy), MachineMatch::Another);
        // As versions before saved it, with the MAC of the bond.
        let before = Machine { hardware: None, ..machine("a", "", &["02:00:00:00:00:aa"]) };
        assert_eq!(before.compare(&first), MachineMatch::Same);
    }

    fn machine(id: &str, hardware: &str, macs: &[&str]) -> Machine {
        Machine {
            id: Some(id.to_owned()),
            hardware: Some(hardware.to_owned()),
            macs: macs.iter().map(|mac| (*mac).to_owned()).collect(),
        }
    }
}
