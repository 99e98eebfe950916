//! The state file: its sections, in the order in which they are written.
//!
//! A new section is a field here, with `default` and `skip_serializing_if`: earlier releases refuse a key that they do
//! not know. The part that owns it fills it in its `save`, and nothing else has to copy it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::swap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_gossip::Kind;
use weft_router::Identity;
use weft_wire::hex::hex;

use super::machine::Machine;
use super::pool::{PoolForm, PoolState};
use super::{
    AttachmentState, BindingState, ExposedState, NameState, NetworkState, PairingState, PasswordState, SharedState,
    TrustState, unhex_key,
};

/// Version of the file's format; a file of another version is not read.
pub const FORMAT: u32 = 1;

/// All sections of the state file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sections {
    /// Version of this format.
    pub format: u32,
    /// The machine on which the file was written; `None` if the release that wrote it did not record that.
    #[serde(default)]
    pub machine: Option<Machine>,
    /// The secret half of the static key, hex.
    pub secret: String,
    /// The number of the last run, which grows with each start; see [`crate::run_number`].
    pub generation: u64,
    /// True if the last run ended by `stop`, not by a crash.
    pub stopped_cleanly: bool,
    /// The targets that this host dials.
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
    /// The generated passwords and the named hosts, on a host with neither a given password nor a certificate. It is
    /// written even if empty, so that a release which would admit anybody does not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pairing: Option<PairingState>,
    /// This host's certificate and keys, in a network with certificates. Left out otherwise, like the next six
    /// sections; so a release that would admit any host with the password does not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustState>,
    /// The decrees that a network key has signed, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub decrees: BTreeMap<String, SharedState>,
    /// The members that admin hosts have revoked, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocations: BTreeMap<String, SharedState>,
    /// The invitations of the network, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub invitations: BTreeMap<String, SharedState>,
    /// The permanent hosts of the roster, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<String, SharedState>,
    /// The roster's pages of ephemeral hosts, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ephemeral_hosts: BTreeMap<String, SharedState>,
    /// The settings that all hosts share, by the names of their flags, so that this file is enough as a backup.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub network_settings: BTreeMap<String, String>,
    /// The policies of the network, by `NAMESPACE/NAME`. Left out if empty, like all later sections.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, SharedState>,
    /// The gateways of the network, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gateways: BTreeMap<String, SharedState>,
    /// The services of the network, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, SharedState>,
    /// The network's names for outside addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outside_names: BTreeMap<String, SharedState>,
    /// Labels that operators gave our own containers, by their ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub operator_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// Labels from container engines. Docker reports its own again, so those are kept only while there are policies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub engine_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// The attach options of local containers, by container id, for when the containers restart.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attachments: BTreeMap<String, Vec<AttachmentState>>,
    /// The names of local containers that have stopped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspended_names: Vec<NameState>,
    /// The node of the Kubernetes cluster that each peer runs on, or ran on last, by the peer's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kubernetes_nodes: BTreeMap<String, String>,
    /// The addresses of the services that our own containers declare, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declared_services: BTreeMap<String, Vec<Cidr>>,
    /// The records of the services that containers of any host declare, or did, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_records: BTreeMap<String, super::ServiceRecord>,
    /// The declared services of which Docker has containers on this host, running or not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub docker_services: BTreeSet<String>,
}

impl Sections {
    /// Creates the state of a peer that never ran before.
    pub fn new(identity: &Identity) -> Self {
        Self { format: FORMAT, secret: hex(identity.secret().as_slice()), stopped_cleanly: true, ..Self::default() }
    }

    /// Returns the static key pair; `None` if the stored key is invalid.
    pub fn identity(&self) -> Option<Identity> {
        unhex_key(&self.secret).map(Identity::from_secret)
    }

    /// Returns the host's own addresses in the network.
    pub fn exposed_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.exposed.iter().filter_map(|exposed| exposed.cidr.parse().ok()).map(Cidr::addr)
    }

    /// Returns the saved objects of a kind, by id.
    pub fn objects(&self, kind: Kind) -> &BTreeMap<String, SharedState> {
        match kind {
            Kind::Policy => &self.policies,
            Kind::Gateway => &self.gateways,
            Kind::Service => &self.services,
            Kind::Decree => &self.decrees,
            Kind::Revocation => &self.revocations,
            Kind::Invitation => &self.invitations,
            Kind::Host => &self.hosts,
            Kind::Ephemeral => &self.ephemeral_hosts,
            Kind::OutsideName => &self.outside_names,
        }
    }

    /// Returns the saved objects of a kind mutably, by id.
    pub fn objects_mut(&mut self, kind: Kind) -> &mut BTreeMap<String, SharedState> {
        match kind {
            Kind::Policy => &mut self.policies,
            Kind::Gateway => &mut self.gateways,
            Kind::Service => &mut self.services,
            Kind::Decree => &mut self.decrees,
            Kind::Revocation => &mut self.revocations,
            Kind::Invitation => &mut self.invitations,
            Kind::Host => &mut self.hosts,
            Kind::Ephemeral => &mut self.ephemeral_hosts,
            Kind::OutsideName => &mut self.outside_names,
        }
    }

    /// Returns a copy of the sections that a peer replaces together. The other sections are empty in the copy.
    #[must_use]
    pub fn sections(&self) -> Self {
        let mut sections = self.clone();
        sections.swap_others(&mut Self::default());
        sections
    }

    /// Replaces the sections that a peer replaces together, and keeps the others.
    pub fn set_sections(&mut self, mut sections: Self) {
        sections.swap_others(self);
        *self = sections;
    }

    /// Swaps the sections that a peer does not derive with the rest: three that the shell sets, and two large ones that
    /// have their own fields in [`Changes`](super::Changes).
    fn swap_others(&mut self, other: &mut Self) {
        swap(&mut self.format, &mut other.format);
        swap(&mut self.machine, &mut other.machine);
        swap(&mut self.secret, &mut other.secret);
        swap(&mut self.pools, &mut other.pools);
        swap(&mut self.names, &mut other.names);
    }

    /// Puts all pools into the form that the router writes.
    ///
    /// # Errors
    /// Fails if a pool in readable form is invalid; the error says which and why.
    pub fn pack(&mut self) -> Result<(), String> {
        for (range, pool) in &mut self.pools {
            if let PoolForm::Readable(readable) = &pool.saved {
                let saved = readable.saved().map_err(|why| format!("pools: {range}: {why}"))?;
                *pool = PoolState::new(&saved);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_sections_keeps_format_machine_secret_pools_and_names() {
        let mut file = Sections::new(&Identity::from_secret(unhex_key(&"07".repeat(32)).unwrap()));
        file.machine = Some(Machine::default());
        file.pools.insert("10.32.0.0/12".to_owned(), PoolState { saved: PoolForm::Packed("57".to_owned()) });
        let addr = "10.32.0.1".parse().unwrap();
        file.names.push(NameState { name: "web.weft.local.".to_owned(), container: "c1".to_owned(), addr });
        assert_eq!(file.sections(), Sections { stopped_cleanly: true, ..Sections::default() });

        let expected = Sections { generation: 7, stopped_cleanly: false, ..file.clone() };
        file.set_sections(Sections { generation: 7, ..Sections::default() });
        assert_eq!(file, expected);
    }
}
