//! The state that a peer saves, in the formats of the state files. Earlier and later releases depend on those formats.

mod known_hosts;
mod machine;
mod pool;
mod readable;
mod sections;
mod service_record;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_api::interface::InterfaceOptions;
use weft_api::project::DockerBridge;
use weft_dns::NameTable;
use weft_ipam::{SavedPool, Subnet};
use weft_router::pairing::Acquaintances;
use weft_router::{NetworkSettings, Psk};
use weft_trust::{AdminSignature, Certificate, Fingerprint, PublicKey, Role, SigningKey, Succession};
use weft_wire::NetworkKey;
use weft_wire::hex::unhex;
use zeroize::Zeroizing;

pub use self::service_record::ServiceRecord;
pub use crate::homes::SavedHomes;
pub use known_hosts::{KnownHost, KnownHosts};
pub use machine::{Machine, MachineMatch};
pub use pool::{PoolForm, PoolState, RingError};
pub use readable::{Pool, Promises, ReadablePoolError};
pub use sections::{FORMAT, Sections};

/// The saved state from which a peer starts.
#[derive(Debug, Clone, Default)]
pub struct State {
    /// Ring and allocations of each address pool.
    pub pools: Vec<SavedPool>,
    /// The DNS names of the peer's containers.
    pub names: Vec<NameState>,
    /// The other sections of the state file; see [`Sections::sections`].
    pub sections: Sections,
    /// The peer's earlier passwords, and the changes of objects that were made on this host.
    pub history: History,
    /// The other hosts that the peer has met.
    pub known_hosts: KnownHosts,
}

impl State {
    /// Moves the saved names from the domain that the network had in the last run to this one. Returns whether the
    /// domain is new.
    pub(crate) fn move_names_to(&mut self, domain: &str) -> bool {
        let Some(old) = self.sections.network_settings.get(NetworkSettings::DOMAIN).filter(|old| *old != domain) else {
            return false;
        };
        for saved in self.names.iter_mut().chain(&mut self.sections.suspended_names) {
            if let Some(head) = saved.name.strip_suffix(&format!(".{old}")) {
                saved.name = format!("{head}.{domain}");
            }
        }
        true
    }
}

/// The parts of the state that have changed since the last [`crate::Effect::Save`], whether or not that write
/// succeeded.
#[derive(Debug, Default)]
pub struct Changes {
    /// The ring and allocations of each changed pool; `None` for a pool that was removed.
    pub pools: BTreeMap<Subnet, Option<SavedPool>>,
    /// The name table, of which this host's own names are saved.
    pub names: Option<NameTable>,
    /// The other sections, for [`Sections::set_sections`].
    pub sections: Option<Arc<Sections>>,
    /// The history, which must reach the disk before the rest: it has the passwords that the state is about to lose.
    pub history: Option<Arc<History>>,
}

/// A revision of an object, such as a policy, in the form of the state file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SharedState {
    /// The time at which the object was applied or removed, in Unix seconds.
    pub since: u64,
    /// The object's manifest; `None` once the object is removed. It is shared, because the state is cloned at every
    /// change.
    #[serde(default)]
    pub manifest: Option<Arc<Value>>,
    /// An admin's signature of the revision, in a network with certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Arc<AdminSignature>>,
}

/// A host's certificate and keys in a network with certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrustState {
    /// The network's public keys, to which every valid certificate leads.
    pub network_keys: BTreeSet<PublicKey>,
    /// The certificate with which this host was admitted.
    pub certificate: Certificate,
    /// The pre-shared keys of handshakes, hex. They admit nobody, but protect recorded traffic against a quantum computer.
    pub psks: Vec<String>,
    /// The secret of a network key, hex, if this host holds one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_key: Option<String>,
    /// The certificates that this host has issued for the others, while the network is being converted.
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
    /// The maximum number of former network names that are kept: the first, and the latest ones.
    const MAX_FORMER_NAMES: usize = 64;

    /// Creates the state of a host that holds no network key, in a network that requires certificates.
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

    /// Returns whether this host is ephemeral.
    pub fn is_ephemeral(&self) -> bool {
        self.certificate.role == Role::Ephemeral
    }

    /// Returns whether the network has or had this name. Release 0.2.0 kept no former names, so the fingerprint of any
    /// single key is accepted too.
    pub fn has_name(&self, name: Fingerprint) -> bool {
        Fingerprint::of(&self.network_keys) == name
            || self.former_names.contains(&name.to_string())
            || self.network_keys.iter().any(|key| Fingerprint::of(&[*key].into()) == name)
    }

    /// Returns the network key that this host has saved, if any.
    pub fn saved_key(&self) -> Option<SigningKey> {
        let secret = unhex_key(self.network_key.as_ref()?)?;
        Some(SigningKey::derive(&secret))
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

    /// Returns the secrets in this state, so that they can be hidden before it is shown.
    pub fn secrets_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.psks.iter_mut().chain(&mut self.network_key)
    }
}

/// The generated passwords of a host that was given none, and the hosts that it admits without one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PairingState {
    /// The keys of the passwords, hex.
    pub passwords: Vec<String>,
    /// The hosts that need no password.
    pub hosts: Acquaintances,
    /// The time at which this host has closed an open network, in Unix seconds; it is kept for a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed: Option<u64>,
}

/// A password of the network, in the form of the state file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PasswordState {
    /// The key derived from the password, in hex; `None` once the password is removed.
    pub key: Option<String>,
    /// The time at which the password was added or removed, in Unix seconds.
    pub since: u64,
}

/// The saved links and users of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkState {
    /// The network's links; `None` for the default network, whose link names are settings.
    pub links: Option<Links>,
    /// The containers and Docker networks that use the network, each with the options that it joined with.
    pub users: BTreeMap<String, UserState>,
    /// The bridge of Docker's that has the network's containers, if they are not on weft's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub docker_bridge: Option<DockerBridge>,
}

/// The links of one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Links {
    /// The bridge containers are put on.
    pub bridge: String,
    /// The router's tap device on the bridge.
    pub tap: String,
}

impl Links {
    /// Returns the links of a network other than the default one, given the name of its bridge.
    pub fn of_bridge(bridge: String) -> Self {
        let tap = format!("{bridge}t");
        Self { bridge, tap }
    }
}

/// The options with which a container or Docker network joined a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserState {
    /// True if multicast is sent into the network.
    pub multicast: bool,
}

/// A saved DNS name of a local container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameState {
    /// The fully qualified name, with the trailing dot.
    pub name: String,
    /// The id of the container that has the name.
    pub container: String,
    /// The address that the name resolves to.
    pub addr: IpAddr,
}

/// The options with which a local container was attached. They are saved only if they differ from the defaults of `weft
/// attach`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachmentState {
    /// The key of the network that the container is attached to.
    pub network: String,
    /// The addresses with which the container was attached.
    pub addresses: Vec<IpAddr>,
    /// The options of the interface.
    #[serde(flatten, with = "SavedOptions")]
    pub options: InterfaceOptions,
}

/// The keys that [`InterfaceOptions`] have in the state file.
#[derive(Serialize, Deserialize)]
#[serde(remote = "InterfaceOptions")]
struct SavedOptions {
    #[serde(rename = "multicast")]
    multicast_route: bool,
    dns: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bandwidth: Option<u64>,
}

impl AttachmentState {
    /// Returns whether all options have their defaults, so that the attachment need not be saved.
    pub fn is_default(&self) -> bool {
        self.network == default_network() && self.options == InterfaceOptions::default()
    }
}

/// A saved interface of a local container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BindingState {
    /// The id of the container that has the interface.
    pub container: String,
    /// The key of the interface's network.
    #[serde(default = "default_network")]
    pub network: String,
    /// The interface's MAC.
    pub mac: String,
    /// The name of the host's end of the interface.
    pub port: String,
    /// The interface's addresses.
    pub addresses: Vec<IpAddr>,
}

fn default_network() -> String {
    NetworkKey::Default.to_string()
}

/// A saved address that the host itself has in the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExposedState {
    /// Address and prefix length.
    pub cidr: String,
    /// True if traffic between the address's subnet and the outside is masqueraded.
    pub masquerade: bool,
    /// True if containers use the address as their gateway to the outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gateway: bool,
}

/// A host's records of the past: its earlier passwords and its own changes of objects, for when it gets another password,
/// and the homes of services, which a restored backup of the state must not take back.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The passwords that this host had earlier.
    pub passwords: PasswordHistory,
    /// The last revision made on this host of each object, by kind and id.
    pub changes: BTreeMap<String, BTreeMap<String, SharedState>>,
    /// The services and gateways whose addresses this host moves to their first containers, as the allocator calls them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub awaiting_containers: BTreeSet<weft_wire::ContainerId>,
    /// The claims of all hosts to the services with data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub homes: Option<SavedHomes>,
}

/// The passwords that this host has had.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PasswordHistory {
    /// The ids of the passwords that this host had while it was connected to a peer, the latest last.
    pub used: Vec<String>,
    /// The passwords that were displaced by a launch with another password, the latest last.
    pub displaced: Vec<DisplacedPasswords>,
}

/// The passwords of a network, set aside in case the launch that displaced them was a mistake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplacedPasswords {
    /// The displaced passwords, by id.
    pub passwords: BTreeMap<String, PasswordState>,
    /// True if the host has had a peer since the passwords were displaced, which may have been of another network.
    pub had_peer: bool,
}

impl From<&weft_dns::NameRecord> for NameState {
    fn from(record: &weft_dns::NameRecord) -> Self {
        Self { name: record.name.to_string(), container: record.container.clone(), addr: record.addr }
    }
}

/// Parses the key of a password or a handshake from the hex in which it is saved and sent to peers.
pub(crate) fn key_from_hex(text: &str) -> Option<Psk> {
    unhex_key(text).map(Psk::from_bytes)
}

/// Parses a key of 32 bytes from hex; `None` if the text is anything else.
pub fn unhex_key(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let key = Zeroizing::new(unhex(text)?);
    key.as_slice().try_into().ok().map(Zeroizing::new)
}
