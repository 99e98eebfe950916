//! The state that survives a restart of the router: one JSON file in the state directory.
//!
//! One file, so that the ring, the allocations and everything else change in one transaction; text,
//! so that it can be read at 3 a.m. The peer defines its sections; `store` reads and writes it, and `writer` does so
//! while the router runs. A file that does not parse is never overwritten: the router refuses to start and says what
//! to do, because starting empty would hand out addresses a second time.
//!
//! ```text
//!   state.json ──store──▶ State ──editable_text──▶ text ──editor──▶ text ──editable_text, check──▶ State
//! ```
//!
//! The second half is `weft debug state`, in [`edit`].

mod check;
pub mod edit;
mod editable_text;
pub(crate) mod history;
pub(crate) mod journal;
pub(crate) mod known_hosts;
mod launched;
pub(crate) mod private_file;
pub(crate) mod recovery;
mod runtime_copy;
mod store;
mod writer;

use std::path::Path;

pub(crate) use weft_peer::state::{
    BindingState, ExposedState, History, Links, NameState, PoolState, Sections as State, SharedState, TrustState,
    UserState,
};
use weft_peer::state::{FORMAT, PoolForm, RingError};

pub use launched::Launched;
pub(crate) use runtime_copy::RuntimeCopy;
pub(crate) use store::{StateError, Store, make_directory};
pub(crate) use writer::{Outcome, Writer};

/// Reads the current state in a directory, whether or not a router has it open.
pub(crate) fn peek(dir: &Path) -> Option<State> {
    store::parse(dir, &store::read_unlocked(dir).ok()??).ok()
}

/// Checks that the state in a directory can be read, if there is one.
///
/// # Errors
/// The state file is damaged or unreadable; the message says what to do.
pub fn check_readable(dir: &Path) -> anyhow::Result<()> {
    if let Some(text) = store::read_unlocked(dir)? {
        store::parse(dir, &text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand_core::SeedableRng;
    use weft_api::interface::InterfaceOptions;
    use weft_peer::state::{AttachmentState, KnownHosts};
    use weft_router::Identity;

    use super::*;

    pub(super) fn sample() -> State {
        let mut rng = rand_chacha::ChaCha20Rng::seed_from_u64(1);
        let mut state = State::new(&Identity::generate(&mut rng));
        state.targets.push("host2:6783".to_owned());
        state.names.push(NameState {
            name: "web.weft.local.".to_owned(),
            container: "c1".to_owned(),
            addr: "10.32.0.1".parse().unwrap(),
        });
        state.bindings.push(BindingState {
            network: weft_wire::NetworkKey::Default.to_string(),
            container: "c1".to_owned(),
            mac: "02:00:00:00:00:01".to_owned(),
            port: "weftpl1".to_owned(),
            addresses: vec!["10.32.0.1".parse().unwrap()],
        });
        let attachment = AttachmentState {
            network: "name:blue".to_owned(),
            addresses: vec!["10.50.0.1".parse().unwrap()],
            options: InterfaceOptions { multicast_route: true, dns: false, bandwidth: Some(8000) },
        };
        state.attachments.insert("c2".to_owned(), vec![attachment]);
        state.suspended_names.push(NameState {
            name: "db.weft.local.".to_owned(),
            container: "c2".to_owned(),
            addr: "10.50.0.1".parse().unwrap(),
        });
        state
    }

    /// Returns a state as the first release wrote it.
    pub(super) fn released() -> State {
        serde_json::from_str(include_str!("../../../tests/released/0.1.0/state.json")).unwrap()
    }

    #[test]
    fn a_state_of_release_0_2_0_is_read_whole_and_written_the_same() {
        let recorded = include_str!("../../../tests/released/0.2.0/state.json");
        assert_read_whole(recorded, "9a:b2:9d:30:02:68");
    }

    /// The release after 0.2.0 calls itself 0.2.0 too.
    #[test]
    fn states_of_the_second_release_0_2_0_are_read_whole_and_written_the_same() {
        let recorded = include_str!("../../../tests/released/0.2.0-b/state.json");
        assert_read_whole(recorded, "52:2b:3e:8c:93:6f");
        let recorded = include_str!("../../../tests/released/0.2.0-b/state-certificates.json");
        let state = assert_read_whole(recorded, "d2:eb:93:32:62:57");
        assert!(state.trust.unwrap().network_key.is_some());
        assert_eq!(state.invitations.len(), 1);
    }

    #[test]
    fn states_of_release_0_3_0_are_read_whole_and_written_the_same() {
        assert_read_whole(include_str!("../../../tests/released/0.3.0/state.json"), "6e:1f:c7:88:a1:f4");
        let recorded = include_str!("../../../tests/released/0.3.0/state-certificates.json");
        let state = assert_read_whole(recorded, "96:fa:6a:87:3b:37");
        assert!(state.trust.unwrap().network_key.is_some());
        assert_eq!(state.invitations.len(), 1);
        assert!(state.hosts.contains_key("96:fa:6a:87:3b:37"));
    }

    #[test]
    fn states_of_release_0_4_0_are_read_whole_and_written_the_same() {
        assert_read_whole(include_str!("../../../tests/released/0.4.0/state.json"), "f6:12:5a:59:8a:af");
        let recorded = include_str!("../../../tests/released/0.4.0/state-certificates.json");
        let state = assert_read_whole(recorded, "32:52:6a:f4:ab:74");
        assert!(state.trust.unwrap().network_key.is_some());
        assert_eq!(state.invitations.len(), 1);
        assert!(state.hosts.contains_key("32:52:6a:f4:ab:74"));
    }

    #[test]
    fn states_of_release_0_5_0_are_read_whole_and_written_the_same() {
        assert_read_whole(include_str!("../../../tests/released/0.5.0/state.json"), "b2:e1:b6:6a:36:a4");
        let recorded = include_str!("../../../tests/released/0.5.0/state-certificates.json");
        let state = assert_read_whole(recorded, "8e:1d:a3:78:09:40");
        assert!(state.trust.unwrap().network_key.is_some());
        assert_eq!(state.invitations.len(), 1);
        assert!(state.hosts.contains_key("8e:1d:a3:78:09:40"));
    }

    #[test]
    fn the_directory_of_release_0_5_0_with_a_password_is_read_whole() {
        let directory = RecordedDirectory::read("password", "6e:75:49:cb:cb:c2");
        assert!(directory.launched.password && directory.state.trust.is_none());
        assert_eq!(Vec::from_iter(directory.state.passwords.keys()), ["14b20383", "4dab4c01"]);
        assert_eq!(directory.history.passwords.used, ["4dab4c01", "14b20383"]);
        assert_eq!(Vec::from_iter(directory.state.pools.keys()), ["10.32.0.0/12", "10.50.0.0/16"]);
        assert_eq!(directory.state.exposed.len(), 1);
        assert!(directory.state.gateways.contains_key("way-out"));
    }

    #[test]
    fn the_directory_of_release_0_5_0_with_certificates_is_read_whole() {
        let directory = RecordedDirectory::read("certificates", "3e:e8:1a:e0:ae:29");
        assert!(directory.launched.password && directory.state.passwords.is_empty());
        assert_eq!((directory.state.hosts.len(), directory.state.invitations.len()), (4, 4));
        assert!(directory.state.trust.unwrap().network_key.is_some());
        assert!(directory.history.changes["decree"].contains_key("revocation-e2:da:c3:27:a1:63"));
        let member = &directory.known_hosts[&"3e:59:fc:41:b6:1f".parse().unwrap()];
        assert_eq!(member.addresses, ["10.77.0.2:6783".parse().unwrap()]);
        assert!(member.had_share);
    }

    #[test]
    fn the_directory_of_release_0_5_0_of_an_open_network_is_read_whole() {
        let directory = RecordedDirectory::read("open", "aa:8f:b3:bc:72:28");
        assert!(!directory.launched.password);
        assert!(directory.state.passwords.is_empty() && directory.state.trust.is_none());
        assert_eq!(directory.state.targets, ["host1"]);
        let service = serde_json::to_value(&directory.state.services["store"]).unwrap();
        assert_eq!(service["manifest"]["publish"]["ports"][0]["port"], 8000);

        // This host has named the first host, and has only learnt of the third.
        let first = &directory.known_hosts[&"72:70:2e:66:1d:1f".parse().unwrap()];
        let third = &directory.known_hosts[&"6e:d7:ae:5e:34:84".parse().unwrap()];
        assert_eq!((first.targets.len(), third.targets.len()), (1, 0));
        assert_eq!(third.addresses, ["198.18.0.3:6783".parse().unwrap()]);
    }

    /// What a router loads from a state directory of release 0.5.0.
    struct RecordedDirectory {
        state: State,
        launched: Launched,
        history: History,
        known_hosts: KnownHosts,
    }

    impl RecordedDirectory {
        /// Loads the directory of this peer, and asserts that nothing is lost. Most loaders return an empty value for a
        /// file that they cannot read, so each result is compared with its file.
        fn read(folder: &str, peer: &str) -> Self {
            let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released/0.5.0").join(folder);
            let text = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap();
            check_readable(&dir).unwrap();
            let directory = Self {
                state: assert_written_the_same(&text("state.json"), peer),
                launched: Launched::last(&dir).unwrap(),
                history: history::load(&dir),
                known_hosts: known_hosts::load(&dir),
            };
            for (file, written) in [
                ("launched.json", serde_json::to_string(&directory.launched)),
                ("history.json", serde_json::to_string(&directory.history)),
                ("events.json", serde_json::to_string(&journal::load(&dir))),
            ] {
                assert_eq!(written.unwrap(), text(file), "{file}");
            }
            // The file has more about each host than is still needed.
            let recorded: serde_json::Value = serde_json::from_str(&text("neighbours.json")).unwrap();
            assert_eq!(directory.known_hosts.len(), recorded.as_object().unwrap().len());
            for (name, host) in &directory.known_hosts {
                for (field, value) in serde_json::to_value(host).unwrap().as_object().unwrap() {
                    assert_eq!(recorded[name.to_string()][field], *value, "{field}");
                }
            }
            assert!(directory.state.policies.contains_key("default/only-web"));
            assert!(directory.state.services.contains_key("store"));
            directory
        }
    }

    /// Reads the recorded state of this peer, which has one object of each kind, and writes it again.
    fn assert_read_whole(recorded: &str, peer: &str) -> State {
        let state = assert_written_the_same(recorded, peer);
        let kinds = [&state.policies, &state.gateways, &state.services];
        assert_eq!(kinds.map(BTreeMap::len), [1; 3]);
        assert_eq!((state.passwords.len(), state.operator_labels.len()), (2, 1));
        state
    }

    /// Reads the recorded state of this peer, and asserts that it is consistent and is written as it was recorded.
    fn assert_written_the_same(recorded: &str, peer: &str) -> State {
        let mut state: State = serde_json::from_str(recorded).unwrap();
        assert_eq!(check::problems(&state), Vec::<String>::new());
        let name = state.identity().unwrap().peer_name();
        assert_eq!(name.to_string(), peer);
        for pool in state.pools.values_mut() {
            *pool = PoolState::new(&pool.saved().unwrap());
        }
        // The record is indented less, and names no machine so that every host takes it for its own.
        let text = serde_json::to_string_pretty(&state).unwrap();
        let written: Vec<_> = text.lines().map(str::trim).filter(|line| *line != "\"machine\": null,").collect();
        assert_eq!(written, recorded.lines().map(str::trim).collect::<Vec<_>>());
        state
    }

    #[test]
    fn the_identity_is_restored_from_the_secret_unless_that_is_damaged() {
        let state = sample();
        let again = state.identity().unwrap();
        assert_eq!(State::new(&again).secret, state.secret);
        let damaged = State { secret: "xy".to_owned(), ..state };
        assert!(damaged.identity().is_none());
    }

    #[test]
    fn a_damaged_ring_or_one_of_another_format_is_refused_with_advice() {
        let packed = |text: &str| PoolState { saved: PoolForm::Packed(text.to_owned()) };
        // The start of what the allocator writes, and formats that it does not.
        for (text, found) in [("57524e4702", 2), ("57524e47ff", 0xff)] {
            let other = packed(text).saved().unwrap_err();
            assert_eq!(other, RingError::Format { found });
            assert!(other.to_string().contains("use the version that wrote it"));
        }
        for text in ["", "57", "57524e4703", "no hex"] {
            let damaged = packed(text).saved().unwrap_err().to_string();
            assert!(damaged.contains("put back a good copy"), "{damaged}");
        }
    }
}
