//! What survives a restart of the router: one JSON file in the state directory.
//!
//! One file, so that the ring, the allocations and everything else change in one transaction; text,
//! so that it can be read at 3 a.m. `store` reads and writes it, `writer` does so while the router runs. A
//! file that does not parse is never overwritten: the router refuses to start and says what to do,
//! because starting empty would hand out addresses a second time.
//!
//! ```text
//!   state.json ──store──▶ State ──draft, readable──▶ text ──editor──▶ text ──draft, check──▶ State
//! ```
//!
//! The second half is `weft state`, in [`edit`].

mod check;
pub mod edit;
mod editable_text;
pub(crate) mod history;
mod launched;
pub(crate) mod neighbours;
pub(crate) mod private_file;
mod readable;
pub(crate) mod recovery;
mod runtime_copy;
mod store;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;
use weft_api::Cidr;
use weft_gossip::Kind;
use weft_ipam::Saved;
use weft_peer::state::Sections;
pub(crate) use weft_peer::state::{
    AttachmentState, BindingState, ExposedState, History, Links, NameState, NetworkState, PasswordState, SharedState,
    TrustState, UserState, unhex_key,
};
use weft_router::Identity;
use weft_wire::Malformed;
use weft_wire::hex::{hex, unhex};

use crate::host::machine_identity::Machine;
pub use launched::Launched;
use readable::{Misfit, Pool};
pub(crate) use runtime_copy::RuntimeCopy;
pub(crate) use store::{StateError, Store, make as make_directory};
pub(crate) use writer::{Outcome, Writer};

/// Version of the file's format; a file of another version is not read.
const FORMAT: u32 = 1;

/// The complete persistent state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct State {
    /// Version of this format.
    pub format: u32,
    /// The machine it was written on; none if this weft is the first to ask.
    #[serde(default)]
    pub machine: Option<Machine>,
    /// The secret half of the static key, hex.
    pub secret: String,
    /// Counts the starts, and is never below the Unix time of the last one in seconds.
    pub generation: u64,
    /// The last run ended by `stop`, not by a crash.
    pub stopped_cleanly: bool,
    /// Addresses we were told to connect to.
    pub targets: Vec<String>,
    /// Ring and allocations of each address pool, by its CIDR.
    pub pools: BTreeMap<String, PoolState>,
    /// Names of our own containers.
    pub names: Vec<NameState>,
    /// Addresses the host itself has in the network.
    pub exposed: Vec<ExposedState>,
    /// Interfaces of our own containers.
    #[serde(default)]
    pub bindings: Vec<BindingState>,
    /// The networks of this host, by key.
    #[serde(default)]
    pub networks: BTreeMap<String, NetworkState>,
    /// The passwords of the network, if there ever was more than one. Left out otherwise, so that the release before
    /// can read the file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub passwords: BTreeMap<String, PasswordState>,
    /// This host's place in a network with certificates. Left out otherwise, like the next three; so a release that
    /// would admit any host with the password does not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustState>,
    /// What a network key has said of hosts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub decrees: BTreeMap<String, SharedState>,
    /// The members that admin hosts have shut out, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocations: BTreeMap<String, SharedState>,
    /// The invitations of the network, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub invitations: BTreeMap<String, SharedState>,
    /// The policies of the network, by `NAMESPACE/NAME`. Left out without any, like the next.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, SharedState>,
    /// The gateways of the network, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gateways: BTreeMap<String, SharedState>,
    /// The services of the network, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, SharedState>,
    /// Labels that operators gave our own containers, by their ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operator_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// Labels from container engines. Docker reports its own again, so those are kept only while there are policies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub engine_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// How our own containers were attached, by their ids, for those that start again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attachments: BTreeMap<String, Vec<AttachmentState>>,
    /// Names of those of them that have stopped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspended_names: Vec<NameState>,
    /// The node of the Kubernetes cluster that each peer runs on, or ran on last, by the peer's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kubernetes_nodes: BTreeMap<String, String>,
    /// The addresses of the services that our own containers declare, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_services: BTreeMap<String, Vec<weft_api::Cidr>>,
}

/// Ring and allocations of one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PoolState {
    /// What the `ipam` crate keeps; see its `Saved`.
    pub saved: Form,
}

/// The two forms of a saved pool. Both are read; the router writes the first, the only one older releases know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum Form {
    /// The bytes that the `ipam` crate writes and reads itself, hex.
    Packed(String),
    /// For people.
    Readable(Box<Pool>),
}

impl<'de> Deserialize<'de> for Form {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = Form;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("what is saved of an address pool")
            }

            fn visit_str<E>(self, text: &str) -> Result<Form, E> {
                Ok(Form::Packed(text.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Form, A::Error> {
                let pool = Pool::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Form::Readable(Box::new(pool)))
            }
        }

        from.deserialize_any(Either)
    }
}

impl State {
    /// The state of a peer that never ran before.
    pub(crate) fn new(identity: &Identity) -> Self {
        Self { format: FORMAT, secret: hex(identity.secret().as_slice()), stopped_cleanly: true, ..Self::default() }
    }

    /// The state in a directory as it is now, whether or not a router has it open.
    pub(crate) fn peek(dir: &std::path::Path) -> Option<Self> {
        store::parse(dir, &store::look(dir).ok()??).ok()
    }

    /// The static key pair; `None` if the stored key is invalid.
    pub(crate) fn identity(&self) -> Option<Identity> {
        unhex_key(&self.secret).map(Identity::from_secret)
    }

    /// The addresses of the host in the network.
    pub(crate) fn exposed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let cidrs = self.exposed.iter().map(|exposed| exposed.cidr.parse());
        cidrs.flatten().map(Cidr::addr)
    }

    /// The sections that the peer replaces together.
    pub(crate) fn sections(&self) -> Sections {
        let state = self.clone();
        Sections {
            generation: state.generation,
            stopped_cleanly: state.stopped_cleanly,
            targets: state.targets,
            exposed: state.exposed,
            bindings: state.bindings,
            networks: state.networks,
            passwords: state.passwords,
            trust: state.trust,
            objects: [
                (Kind::Policy, state.policies),
                (Kind::Gateway, state.gateways),
                (Kind::Service, state.services),
                (Kind::Decree, state.decrees),
                (Kind::Revocation, state.revocations),
                (Kind::Invitation, state.invitations),
            ]
            .into_iter()
            .filter(|(_, saved)| !saved.is_empty())
            .collect(),
            operator_labels: state.operator_labels,
            engine_labels: state.engine_labels,
            attachments: state.attachments,
            suspended_names: state.suspended_names,
            kubernetes_nodes: state.kubernetes_nodes,
            declared_services: state.declared_services,
        }
    }

    /// Replaces those sections.
    fn set_sections(&mut self, sections: Sections) {
        let mut objects;
        Sections {
            generation: self.generation,
            stopped_cleanly: self.stopped_cleanly,
            targets: self.targets,
            exposed: self.exposed,
            bindings: self.bindings,
            networks: self.networks,
            passwords: self.passwords,
            trust: self.trust,
            objects,
            operator_labels: self.operator_labels,
            engine_labels: self.engine_labels,
            attachments: self.attachments,
            suspended_names: self.suspended_names,
            kubernetes_nodes: self.kubernetes_nodes,
            declared_services: self.declared_services,
        } = sections;
        for kind in Kind::ALL {
            let saved = objects.remove(&kind).unwrap_or_default();
            match kind {
                Kind::Policy => self.policies = saved,
                Kind::Gateway => self.gateways = saved,
                Kind::Service => self.services = saved,
                Kind::Decree => self.decrees = saved,
                Kind::Revocation => self.revocations = saved,
                Kind::Invitation => self.invitations = saved,
            }
        }
    }

    /// Puts all pools into the form that the router writes.
    ///
    /// # Errors
    /// A pool in readable form is invalid; the error says which and why.
    fn pack(&mut self) -> Result<(), String> {
        for (range, pool) in &mut self.pools {
            if let Form::Readable(readable) = &pool.saved {
                let saved = readable.saved();
                *pool = PoolState::new(&saved.map_err(|why| format!("pools: {range}: {why}"))?);
            }
        }
        Ok(())
    }
}

impl PoolState {
    /// In the form it is kept.
    pub(crate) fn new(saved: &Saved) -> Self {
        Self { saved: Form::Packed(hex(&saved.emit())) }
    }

    /// As the allocator takes it.
    ///
    /// # Errors
    /// What is kept is damaged, or of another format.
    pub(crate) fn saved(&self) -> Result<Saved, RingError> {
        let text = match &self.saved {
            Form::Packed(text) => text,
            Form::Readable(pool) => return Ok(pool.saved()?),
        };
        let bytes = unhex(text).unwrap_or_default();
        match Saved::unknown_format(&bytes) {
            Some(found) => Err(RingError::Format { found }),
            None => Ok(Saved::parse(&bytes)?),
        }
    }
}

/// Why a ring in the state file cannot be used.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum RingError {
    /// It is not what we wrote.
    #[error(
        "an address ring in the state file is damaged ({0}): put back a good copy of the file, or give this peer's \
         addresses up with `weft reset --force` (then run `weft host remove` for its old name on another peer)"
    )]
    Damaged(#[from] Malformed),
    /// It is not what people may write.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// It was written by another version of weft.
    #[error(
        "an address ring in the state file has format {found}, which this weft does not know: use the version that wrote it"
    )]
    Format {
        /// The format found.
        found: u8,
    },
}

#[cfg(test)]
mod tests {
    use rand_core::SeedableRng;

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
            multicast: true,
            dns: false,
            bandwidth: Some(8000),
        };
        state.attachments.insert("c2".to_owned(), vec![attachment]);
        state.suspended_names.push(NameState {
            name: "db.weft.local.".to_owned(),
            container: "c2".to_owned(),
            addr: "10.50.0.1".parse().unwrap(),
        });
        state
    }

    /// As the first release wrote it.
    pub(super) fn released() -> State {
        serde_json::from_str(include_str!("released.json")).unwrap()
    }

    #[test]
    fn a_state_of_release_0_2_0_is_read_whole_and_written_the_same() {
        let recorded = include_str!("released-0.2.0.json");
        assert_read_whole(recorded, "9a:b2:9d:30:02:68");
    }

    /// The release after 0.2.0 calls itself 0.2.0 too.
    #[test]
    fn states_of_the_second_release_0_2_0_are_read_whole_and_written_the_same() {
        let recorded = include_str!("released-0.2.0-b.json");
        assert_read_whole(recorded, "52:2b:3e:8c:93:6f");
        let recorded = include_str!("released-0.2.0-b-certificates.json");
        let state = assert_read_whole(recorded, "d2:eb:93:32:62:57");
        assert!(state.trust.unwrap().network_key.is_some());
        assert_eq!(state.invitations.len(), 1);
    }

    /// Reads the recorded state of this peer, which has one object of each kind, and writes it again.
    fn assert_read_whole(recorded: &str, peer: &str) -> State {
        let mut state: State = serde_json::from_str(recorded).unwrap();
        assert_eq!(check::problems(&state), Vec::<String>::new());
        let name = state.identity().unwrap().peer_name();
        assert_eq!(name.to_string(), peer);
        let kinds = [&state.policies, &state.gateways, &state.services];
        assert_eq!(kinds.map(BTreeMap::len), [1; 3]);
        assert_eq!((state.passwords.len(), state.operator_labels.len()), (2, 1));
        for pool in state.pools.values_mut() {
            *pool = PoolState::new(&pool.saved().unwrap());
        }
        // The record is indented less, and names no machine so that every host takes it for its own.
        let written = serde_json::to_string_pretty(&state).unwrap();
        let written = written.lines().map(str::trim);
        let written: Vec<_> = written.filter(|l| *l != "\"machine\": null,").collect();
        assert_eq!(written, recorded.lines().map(str::trim).collect::<Vec<_>>());
        state
    }

    #[test]
    fn the_key_is_found_again() {
        let state = sample();
        let again = state.identity().unwrap();
        assert_eq!(State::new(&again).secret, state.secret);
        let damaged = State { secret: "xy".to_owned(), ..state };
        assert!(damaged.identity().is_none());
    }

    #[test]
    fn a_ring_of_another_format_or_damaged_is_refused_with_what_to_do() {
        let kept = |text: &str| PoolState { saved: Form::Packed(text.to_owned()) };
        // The start of what the allocator writes, and formats that it does not.
        for (text, found) in [("57524e4702", 2), ("57524e47ff", 0xff)] {
            let other = kept(text).saved().unwrap_err();
            assert_eq!(other, RingError::Format { found });
            assert!(other.to_string().contains("use the version that wrote it"));
        }
        for text in ["", "57", "57524e4703", "no hex"] {
            let damaged = kept(text).saved().unwrap_err().to_string();
            assert!(damaged.contains("put back a good copy"), "{damaged}");
        }
    }
}
