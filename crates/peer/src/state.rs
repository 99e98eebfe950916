//! What a peer saves, in the forms that the state files have. Those forms are a promise to earlier and later releases.

mod machine;
mod pool;
mod readable;
mod sections;
mod service_record;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_dns::NameTable;
use weft_ipam::{Saved, Subnet};
use weft_router::Psk;
use weft_trust::{AdminSignature, Certificate, Fingerprint, PublicKey, Role, SigningKey, Succession};
use weft_wire::hex::unhex;
use weft_wire::{NetworkKey, PeerName};
use zeroize::Zeroizing;

pub use self::service_record::ServiceRecord;
pub use machine::{Machine, Verdict};
pub use pool::{Form, PoolState, RingError};
pub use readable::{Misfit, Pool, Promises};
pub use sections::{FORMAT, Sections};

/// All that a peer starts from.
#[derive(Debug, Clone, Default)]
pub struct State {
    /// Ring and allocations of each address pool.
    pub pools: Vec<Saved>,
    /// The names of its containers.
    pub names: Vec<NameState>,
    /// Everything else of the state file, see [`Sections::sections`].
    pub sections: Sections,
    /// Earlier passwords and its own changes.
    pub history: History,
    /// Where its neighbours were.
    pub neighbours: Neighbours,
}

/// Some neighbours and their addresses.
pub type Neighbours = BTreeMap<PeerName, SocketAddr>;

/// What has changed since the last [`crate::Effect::Save`], whether or not that succeeded.
#[derive(Debug, Default)]
pub struct Changes {
    /// Ring and allocations of address pools; none of one that is gone.
    pub pools: BTreeMap<Subnet, Option<Saved>>,
    /// The table that our own names are in.
    pub names: Option<NameTable>,
    /// The other sections, for [`Sections::set_sections`].
    pub sections: Option<Arc<Sections>>,
    /// The history, which must reach the disk before the rest: it has the passwords that the state is about to lose.
    pub history: Option<Arc<History>>,
}

/// A policy, or something else that the cluster agrees on, as the state file has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedState {
    /// When it was applied or removed, Unix seconds.
    pub since: u64,
    /// The manifest; none once it is removed. The state is copied at every change, and this is not.
    #[serde(default)]
    pub manifest: Option<Arc<Value>>,
    /// An admin's, in a network with certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Arc<AdminSignature>>,
}

/// A host's place in a network with certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrustState {
    /// The public keys that all trust begins with.
    pub network_keys: BTreeSet<PublicKey>,
    /// Its certificate, as it was admitted with.
    pub certificate: Certificate,
    /// The pre-shared keys of handshakes, hex. They admit nobody, but protect recorded traffic against a quantum computer.
    pub psks: Vec<String>,
    /// The secret of a network key, hex, if this host holds one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_key: Option<String>,
    /// While the network is being converted: the certificates that this host has made for the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub converting: Option<Vec<Certificate>>,
    /// The last rotations of the network key, the oldest first, for hosts that have missed them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub successions: Vec<Succession>,
    /// The names that the network had under earlier keys. The line in a boot script may have one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_names: Vec<String>,
}

impl TrustState {
    /// How many former names are kept: the first, and the latest ones.
    const MAX_FORMER_NAMES: usize = 64;

    /// The place of a host that holds no network key, in a network that requires certificates.
    pub fn new(network_keys: BTreeSet<PublicKey>, certificate: Certificate, psks: Vec<String>) -> Self {
        Self {
            network_keys,
            certificate,
            psks,
            network_key: None,
            converting: None,
            successions: Vec::new(),
            former_names: Vec::new(),
        }
    }

    /// Whether this host is ephemeral.
    pub fn is_ephemeral(&self) -> bool {
        self.certificate.role == Role::Ephemeral
    }

    /// Whether the network has or had this name. Release 0.2.0 kept no former names, but each key alone gives one.
    pub fn has_name(&self, name: Fingerprint) -> bool {
        Fingerprint::of(&self.network_keys) == name
            || self.former_names.contains(&name.to_string())
            || self.network_keys.iter().any(|key| Fingerprint::of(&[*key].into()) == name)
    }

    /// The network key that this host has saved.
    pub fn saved_key(&self) -> Option<SigningKey> {
        Some(SigningKey::derive(&*unhex_key(self.network_key.as_ref()?)?))
    }

    /// Trusts exactly these keys from now on, and forgets the secret of any other.
    pub fn set_keys(&mut self, keys: BTreeSet<PublicKey>) {
        if keys == self.network_keys {
            return;
        }
        if self.former_names.len() >= Self::MAX_FORMER_NAMES {
            self.former_names.remove(1);
        }
        self.former_names.push(Fingerprint::of(&self.network_keys).to_string());
        if self.saved_key().is_some_and(|saved| !keys.contains(&saved.public())) {
            self.network_key = None;
        }
        self.network_keys = keys;
    }

    /// All that must not be shown.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.psks.iter_mut().chain(&mut self.network_key)
    }
}

/// One password, as the state file has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PasswordState {
    /// The key made from it, hex; none once it is removed.
    pub key: Option<String>,
    /// When it was added or removed, Unix seconds.
    pub since: u64,
}

/// What a network is on this host, and who uses it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkState {
    /// Its links; none for the default network, whose names are arguments.
    pub links: Option<Links>,
    /// Containers, and networks of Docker's; what each said when it joined.
    pub users: BTreeMap<String, UserState>,
}

/// The links of one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Links {
    /// The bridge containers are put on.
    pub bridge: String,
    /// The router's port on it.
    pub tap: String,
}

impl Links {
    /// Those of a network other than the default one, whose bridge has this name.
    pub fn of_bridge(bridge: String) -> Self {
        let tap = format!("{bridge}t");
        Self { bridge, tap }
    }
}

/// What the user of a network said.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserState {
    /// Whether multicast is sent into the network.
    pub multicast: bool,
}

/// One name of one of our containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameState {
    /// Fully qualified, with the trailing dot.
    pub name: String,
    /// The container it belongs to.
    pub container: String,
    /// Its address.
    pub addr: IpAddr,
}

/// How one of our containers was attached, where that is not as `weft attach` does it without options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachmentState {
    /// The network it is on, by key.
    pub network: String,
    /// The addresses it was attached with.
    pub addresses: Vec<IpAddr>,
    /// Whether multicast leaves by it.
    pub multicast: bool,
    /// Whether the container has names and a way to the resolver.
    pub dns: bool,
    /// Rate limit in bits per second, for each direction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
}

impl AttachmentState {
    /// Whether nothing would be lost if it were not kept.
    pub fn is_default(&self) -> bool {
        self.network == default_network() && self.multicast && self.dns && self.bandwidth.is_none()
    }
}

/// One interface of one of our containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BindingState {
    /// The container it belongs to.
    pub container: String,
    /// The network it is on, by key.
    #[serde(default = "default_network")]
    pub network: String,
    /// Its MAC.
    pub mac: String,
    /// The host's end of it.
    pub port: String,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
}

fn default_network() -> String {
    NetworkKey::Default.to_string()
}

/// One address of the host in the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExposedState {
    /// Address and prefix length.
    pub cidr: String,
    /// Whether traffic between it and the outside is masqueraded.
    pub masquerade: bool,
    /// Whether containers have it as their way to the outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gateway: bool,
}

/// What a host remembers of earlier passwords and of its own changes, for when it gets another password.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Earlier passwords.
    pub passwords: PasswordHistory,
    /// The last revision made on this host of each object, by kind and id.
    pub changes: BTreeMap<String, BTreeMap<String, SharedState>>,
}

/// The passwords that this host has had.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PasswordHistory {
    /// The ids of those that it knew while it had a peer, the latest last.
    pub used: Vec<String>,
    /// Those that a launch with another password displaced, the latest last.
    pub displaced: Vec<Displaced>,
}

/// The passwords of a network, set aside in case the launch that displaced them was a mistake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Displaced {
    /// By id.
    pub passwords: BTreeMap<String, PasswordState>,
    /// Whether the host has had a peer since, which may have been of another network.
    pub had_peer: bool,
}

impl From<&weft_dns::Record> for NameState {
    fn from(record: &weft_dns::Record) -> Self {
        Self { name: record.name.to_string(), container: record.container.clone(), addr: record.addr }
    }
}

/// The key of a password or a handshake, as the state and other peers have it.
pub(crate) fn key_from_hex(text: &str) -> Option<Psk> {
    unhex_key(text).map(Psk::from_bytes)
}

/// A key of 32 bytes; `None` if the text is anything else.
pub fn unhex_key(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let key = Zeroizing::new(unhex(text)?);
    key.as_slice().try_into().ok().map(Zeroizing::new)
}
