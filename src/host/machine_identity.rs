//! Machine identity: distinguishes a host from one cloned from its disk.
//!
//! Any one of three marks (the machine id, the hardware UUID, the MACs of physical links) may change in a host's life:
//! a network card is replaced, or a machine id is regenerated. If two of the three differ from those in the state, the
//! state was copied here, and using it would give two routers the same key and addresses.
//!
//! At boot a router may start before the network drivers, so it waits for missing marks that would be decisive, and
//! checks them again while running.
//!
//! Invariants: a mark that is unreadable here, or was unreadable there, is no evidence either way. The stored marks
//! belong to one machine: while it is unclear which one this is, the earlier marks are kept.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_peer::state::{Machine, Verdict};

/// The state turned out, after startup, to be a copy of another machine's.
#[derive(Debug, thiserror::Error)]
#[error("the state is a copy of another host's")]
pub(crate) struct AnotherMachine;

/// The marks of the machine this runs on.
pub(crate) fn read() -> Machine {
    read_below(Path::new("/"))
}

fn read_below(root: &Path) -> Machine {
    let text = |path: &str| {
        let text = fs::read_to_string(root.join(path)).ok()?;
        // Device tree strings are NUL-terminated.
        let text = text.trim_end_matches('\0').trim();
        // systemd's word for a machine that has no id yet.
        (!text.is_empty() && text != "uninitialized").then(|| text.to_owned())
    };
    Machine {
        id: text("etc/machine-id"),
        hardware: text("sys/class/dmi/id/product_uuid").or_else(|| text("sys/firmware/devicetree/base/serial-number")),
        macs: physical_macs(&root.join("sys/class/net")),
    }
}

/// Returns this machine's marks and whether state written on `before` belongs to it. Waits for missing marks, and
/// rechecks a mismatch: of several cards, the previously known one may appear last.
pub(crate) async fn settled(before: &Machine) -> (Machine, Verdict) {
    let mut same = 0;
    let (mut here, mut last) = (read(), None);
    for _ in 0..MAX_LOOKS {
        let verdict = before.compare(&here);
        same = if last == Some(verdict) { same + 1 } else { 0 };
        last = Some(verdict);
        let is_sure = match verdict {
            Verdict::Same => true,
            Verdict::Another => same >= SURE,
            // Cards come late; firmware and files are there from the beginning.
            Verdict::Open => !here.macs.is_empty(),
        };
        if is_sure {
            break;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
        here = read();
    }
    let verdict = before.compare(&here);
    (here, verdict)
}

/// How many times the marks are checked before startup continues, and at what interval.
const MAX_LOOKS: u32 = 40;
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// This many consecutive checks must find that a state is another machine's.
const SURE: u32 = 8;

fn physical_macs(links: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(links).into_iter().flatten().flatten();
    let physical = entries.map(|entry| entry.path()).filter(|link| link.join("device").exists());
    let mac = |link: PathBuf| {
        // In a bond a card has the bond's MAC, which systemd derives from the machine id.
        let own = fs::read_to_string(link.join("bonding_slave/perm_hwaddr"));
        own.or_else(|_| fs::read_to_string(link.join("address"))).ok()
    };
    let macs = physical.filter_map(mac);
    macs.map(|mac| mac.trim().to_owned()).filter(|mac| !mac.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_of_three_marks_tell_a_copy_and_one_does_not() {
        let here = machine("a", "u", &["02:00:00:00:00:01", "02:00:00:00:00:02"]);
        let macs = here.macs.clone();
        let one = |id: &str, hardware: &str, macs: &BTreeSet<String>| Machine {
            macs: macs.clone(),
            ..machine(id, hardware, &[])
        };
        let others = BTreeSet::from(["02:00:00:00:00:09".to_owned()]);
        let replaced = BTreeSet::from(["02:00:00:00:00:02".to_owned(), "02:00:00:00:00:09".to_owned()]);
        for same in [
            one("a", "u", &macs),
            one("b", "u", &macs),
            one("a", "v", &macs),
            one("a", "u", &others),
            one("b", "u", &replaced),
        ] {
            assert_eq!(here.compare(&same), Verdict::Same, "{same:?}");
        }
        for copy in [one("b", "v", &macs), one("b", "u", &others), one("a", "v", &others), one("b", "v", &others)] {
            assert_eq!(here.compare(&copy), Verdict::Another, "{copy:?}");
        }
    }

    #[test]
    fn a_mark_that_cannot_be_read_says_nothing_and_is_not_forgotten() {
        let full = machine("a", "u", &["02:00:00:00:00:01"]);
        let nothing = Machine::default();
        let hidden = Machine { id: Some("b".to_owned()), ..Machine::default() };
        assert_eq!(full.compare(&nothing), Verdict::Same);
        assert_eq!(nothing.compare(&full), Verdict::Same);
        assert_eq!(full.compare(&hidden), Verdict::Open);
        let kept = nothing.or(full.clone());
        assert_eq!(kept, full);
    }

    #[test]
    fn a_copy_that_boots_before_its_card_is_there_is_not_taken_for_the_first() {
        let first = machine("a", "u", &["02:00:00:00:00:01"]);
        let early = machine("a", "v", &[]);
        assert_eq!(first.compare(&early), Verdict::Open);
        let later = machine("a", "v", &["02:00:00:00:00:09"]);
        assert_eq!(first.compare(&later), Verdict::Another);
        // The same disk in a new machine, with the card of the old one.
        let moved = machine("a", "v", &["02:00:00:00:00:01"]);
        assert_eq!(first.compare(&moved), Verdict::Same);
        // Without its card the first one has nothing that differs.
        assert_eq!(first.compare(&machine("a", "u", &[])), Verdict::Same);
    }

    #[test]
    fn marks_are_read_from_the_system_and_links_without_a_device_are_none() {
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
    fn a_copy_for_a_board_without_a_uuid_or_a_host_with_bonded_cards_is_told_from_the_first() {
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
        assert_eq!(first.compare(&copy), Verdict::Another);
        // As versions before saved it, with the MAC of the bond.
        let before = Machine { hardware: None, ..machine("a", "", &["02:00:00:00:00:aa"]) };
        assert_eq!(before.compare(&first), Verdict::Same);
    }

    fn machine(id: &str, hardware: &str, macs: &[&str]) -> Machine {
        Machine {
            id: Some(id.to_owned()),
            hardware: Some(hardware.to_owned()),
            macs: macs.iter().map(|mac| (*mac).to_owned()).collect(),
        }
    }
}
