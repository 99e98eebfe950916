//! The key space: what a peer may publish, and its text encoding.
//!
//! ```text
//!  key                              value
//!  peer                             nickname=.. uid=.. port=.. mtu=.. version=.. started=.. addresses=a,b cards=a,b
//!  link/<peer>                      established=0|1 outbound=0|1 address=..
//!  ring/<pool>                      digest=<hex>
//!  name/<fqdn>/<container>/<addr>   (empty: the key says it all)
//!  mac/<network>/<mac>              registered=0|1 addresses=a,b
//!  net/<network>                    (empty: the key says it all)
//!  password/<id>                    since=.. key=<hex>, without a key once it is removed
//!  policy/<namespace/name>          since=.. manifest=<json> after=a,b, without a manifest once it is removed
//!  gateway/<name>                   the same
//!  service/<name>                   the same
//!  container/<id>                   labels=a%3d1,b%3d2 addresses=a,b
//!  labels                           keys=a,b
//!  carrier/<gateway>                ready=0|1 carries=0|1 since=.. trouble=.., the last if it cannot carry it
//!  declared/<service>               record=<json>
//!  ingress/<addr>                   (empty: the key says it all)
//!  certificate                      certificate=..
//!  seal                             a signature, see `seal.rs`
//!  relay                            keys=<hex>,<hex> messages=0|1
//!  grant/<peer>                     certificate=..
//!  trust                            keys=a,b successions=a,b leaving=0|1
//!  decree/<id>                      as a policy, with signature=..
//!  revocation/<peer>                the same
//!  invitation/<id>                  the same
//!  host/<peer>                      the same
//!  ephemeral/<peer>-<page>          the same
//! ```
//!
//! A peer writes only keys of its own, one per entry, so that only changes are sent. Keys of newer
//! versions are skipped by older ones, and so are fields they do not know.
//!
//! Invariants: [`Entry::parse`] is total; an entry has one key only (another spelling of it is
//! refused), so two keys never stand for one thing; what [`Entry::encode`] gives, `parse` reads back.

use std::net::IpAddr;

use thiserror::Error;
use weft_trust::Certificate;
use weft_wire::{MacAddr, Network, NetworkKey, PeerName};

use crate::text::{Fields, escape, is_hex, unescape};
use crate::value::{
    Binding, CarrierEntry, ContainerEntry, Link, ParseEntryError, PasswordEntry, PeerInfo, RelayKeys, Revision,
    TrustEntry, WantedLabels, parse_certificate, parse_digest, parse_record,
};

/// The longest key, in bytes.
pub const MAX_KEY: usize = 1024;
/// The longest value, in bytes. The longest entry must fit into one message.
pub const MAX_VALUE: usize = 16 * 1024;

/// An entry that a peer publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// Who the peer is. A peer without it is not shown to others: see [`crate::Gossip::new`].
    Peer(PeerInfo),
    /// One of its connections: the neighbour, and how it is connected.
    Link(PeerName, Link),
    /// The digest of its ring for an address pool: the pool in CIDR form, 1 to 32 hex digits.
    Ring(String, String),
    /// An address by which one of its containers answers to a name.
    Name {
        /// The full name, such as `db.weft.local.`
        fqdn: String,
        /// The container's id.
        container: String,
        /// The container's address.
        addr: IpAddr,
        /// Whether a reverse lookup of that address gives this name first.
        primary: bool,
    },
    /// A MAC that is on its host, in this network, and how that is known.
    Mac(Network, MacAddr, Binding),
    /// A network its containers are in, beside the default one.
    Network(NetworkKey),
    /// A password of the cluster that it knows, by its id: eight hex digits.
    Password(String, PasswordEntry),
    /// An object that the cluster agrees on, by its name.
    Shared(Kind, String, Revision),
    /// One of its containers, by id.
    Container(String, ContainerEntry),
    /// A gateway that it may carry, by name.
    Carrier(String, CarrierEntry),
    /// What it remembers of a service that labels declare, by name, as JSON.
    Declared(String, String),
    /// An address from which it passes the connections to its published ports on.
    Ingress(IpAddr),
    /// The labels that all peers are to publish for their containers, though no object selects by them.
    WantedLabels(WantedLabels),
    /// Its certificate.
    Certificate(Box<Certificate>),
    /// The keys of the frames that others relay to and from it.
    RelayKeys(RelayKeys),
    /// The certificate that it has made for a host, while it converts a network with a password.
    Grant(Box<Certificate>),
    /// The network keys that it trusts. Releases without a roster publish none.
    Trust(TrustEntry),
}

weft_wire::labelled! {
    /// The kinds of objects shared by the cluster.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Kind {
        /// Who may talk to whom.
        Policy = "policy",
        /// An exit from the network to other networks.
        Gateway = "gateway",
        /// A name and an address that stand for several containers.
        Service = "service",
        /// What a network key says of the network or of a host.
        Decree = "decree",
        /// A member that an admin host has shut out.
        Revocation = "revocation",
        /// The right to join.
        Invitation = "invitation",
        /// A host of the roster.
        Host = "host",
        /// Some of the roster's ephemeral hosts.
        Ephemeral = "ephemeral",
    }
}

/// What an entry is about: its key. A peer has one entry for a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// Who the peer is.
    Peer,
    /// Its connection to this neighbour.
    Link(PeerName),
    /// Its ring for this address pool.
    Ring(String),
    /// A name of one of its containers.
    Name {
        /// The full name.
        fqdn: String,
        /// The container's id.
        container: String,
        /// The container's address.
        addr: IpAddr,
    },
    /// A MAC in this network.
    Mac(Network, MacAddr),
    /// A network its containers are in.
    Network(NetworkKey),
    /// A password of the cluster.
    Password(String),
    /// An object that the cluster agrees on.
    Shared(Kind, String),
    /// A container.
    Container(String),
    /// A gateway.
    Carrier(String),
    /// A declared service.
    Declared(String),
    /// An ingress address.
    Ingress(IpAddr),
    /// The labels that it asks for.
    WantedLabels,
    /// Its certificate.
    Certificate,
    /// Its keys for relayed frames.
    RelayKeys,
    /// The certificate that it has made for this host.
    Grant(PeerName),
    /// The network keys that it trusts.
    Trust,
}

/// An entry others could not read, so that it is not published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum EncodeEntryError {
    /// The key would be too long.
    #[error("the key would be {0} bytes, more than {MAX_KEY}: use a shorter name")]
    KeyTooLong(usize),
    /// The value would be too long.
    #[error("the value would be {0} bytes, more than {MAX_VALUE}: publish less at once")]
    ValueTooLong(usize),
    /// A field is out of the bounds its type states.
    #[error("others could not read it back: {0}")]
    Unreadable(#[source] ParseEntryError),
    /// A field would be read back changed.
    #[error("others would read something else: a field holds what its format cannot carry")]
    Lossy,
}

impl Entry {
    /// The key of this entry.
    pub fn topic(&self) -> Topic {
        match self {
            Self::Peer(_) => Topic::Peer,
            Self::Link(peer, _) => Topic::Link(*peer),
            Self::Ring(pool, _) => Topic::Ring(pool.clone()),
            Self::Name { fqdn, container, addr, .. } => {
                Topic::Name { fqdn: fqdn.clone(), container: container.clone(), addr: *addr }
            }
            Self::Mac(network, mac, _) => Topic::Mac(*network, *mac),
            Self::Network(network) => Topic::Network(network.clone()),
            Self::Password(id, _) => Topic::Password(id.clone()),
            Self::Shared(kind, id, _) => Topic::Shared(*kind, id.clone()),
            Self::Container(id, _) => Topic::Container(id.clone()),
            Self::Carrier(gateway, _) => Topic::Carrier(gateway.clone()),
            Self::Declared(service, _) => Topic::Declared(service.clone()),
            Self::Ingress(addr) => Topic::Ingress(*addr),
            Self::WantedLabels(_) => Topic::WantedLabels,
            Self::Certificate(_) => Topic::Certificate,
            Self::RelayKeys(_) => Topic::RelayKeys,
            Self::Grant(certificate) => Topic::Grant(certificate.subject.name),
            Self::Trust(_) => Topic::Trust,
        }
    }

    /// The encoded key and value.
    ///
    /// # Errors
    /// The entry is too long, or holds something that other peers would not read back.
    pub fn encode(&self) -> Result<(String, String), EncodeEntryError> {
        let (key, value) = (self.topic().key(), self.value());
        if key.len() > MAX_KEY {
            return Err(EncodeEntryError::KeyTooLong(key.len()));
        }
        if value.len() > MAX_VALUE {
            return Err(EncodeEntryError::ValueTooLong(value.len()));
        }
        match Self::parse(&key, &value) {
            Ok(Some(read)) if read == *self => Ok((key, value)),
            Ok(_) => Err(EncodeEntryError::Lossy),
            Err(error) => Err(EncodeEntryError::Unreadable(error)),
        }
    }

    /// Reads an entry of another peer; `None` if its key is of a kind this version does not know.
    ///
    /// # Errors
    /// The key is of a kind we know, but it or its value is not well formed.
    pub fn parse(key: &str, value: &str) -> Result<Option<Self>, ParseEntryError> {
        let len = key.len().max(value.len());
        if key.len() > MAX_KEY || value.len() > MAX_VALUE {
            return Err(ParseEntryError::TooLong(len));
        }
        let Some(topic) = Topic::parse(key)? else {
            return Ok(None);
        };
        let fields = Fields::new(value);
        let entry = match topic {
            Topic::Peer => Self::Peer(PeerInfo::parse(&fields)?),
            Topic::Link(peer) => Self::Link(peer, Link::parse(&fields)?),
            Topic::Ring(pool) => Self::Ring(pool, parse_digest(&fields)?),
            Topic::Name { fqdn, container, addr } => {
                Self::Name { fqdn, container, addr, primary: fields.find("primary") == Some("1") }
            }
            Topic::Mac(network, mac) => Self::Mac(network, mac, Binding::parse(&fields)?),
            Topic::Network(network) => Self::Network(network),
            Topic::Password(id) => Self::Password(id, PasswordEntry::parse(&fields)?),
            Topic::Shared(kind, id) => Self::Shared(kind, id, Revision::parse(&fields)?),
            Topic::Container(id) => Self::Container(id, ContainerEntry::parse(&fields)?),
            Topic::Carrier(gateway) => Self::Carrier(gateway, CarrierEntry::parse(&fields)?),
            Topic::Declared(service) => Self::Declared(service, parse_record(&fields)?),
            Topic::Ingress(addr) => Self::Ingress(addr),
            Topic::WantedLabels => Self::WantedLabels(WantedLabels::parse(&fields)?),
            Topic::Certificate => Self::Certificate(parse_certificate(&fields)?),
            Topic::RelayKeys => Self::RelayKeys(RelayKeys::parse(&fields)?),
            Topic::Trust => Self::Trust(TrustEntry::parse(&fields)?),
            Topic::Grant(host) => Some(parse_certificate(&fields)?)
                .filter(|certificate| certificate.subject.name == host)
                .map(Self::Grant)
                .ok_or(ParseEntryError::Key)?,
        };
        Ok(Some(entry))
    }

    fn value(&self) -> String {
        match self {
            Self::Peer(info) => info.to_string(),
            Self::Link(_, link) => link.to_string(),
            Self::Ring(_, digest) => format!("digest={digest}"),
            Self::Name { primary: true, .. } => "primary=1".to_owned(),
            Self::Name { .. } | Self::Network(_) | Self::Ingress(_) => String::new(),
            Self::Declared(_, record) => format!("record={}", escape(record)),
            Self::Mac(_, _, binding) => binding.to_string(),
            Self::Password(_, password) => password.to_string(),
            Self::Shared(_, _, revision) => revision.to_string(),
            Self::Container(_, container) => container.to_string(),
            Self::Carrier(_, carrier) => carrier.to_string(),
            Self::WantedLabels(wanted) => wanted.to_string(),
            Self::Certificate(it) | Self::Grant(it) => format!("certificate={it}"),
            Self::RelayKeys(keys) => keys.to_string(),
            Self::Trust(trust) => trust.to_string(),
        }
    }
}

impl Topic {
    /// The encoded key.
    pub fn key(&self) -> String {
        match self {
            Self::Peer => PEER.to_owned(),
            Self::Link(peer) => format!("link/{peer}"),
            Self::Ring(pool) => format!("ring/{}", escape(pool)),
            Self::Name { fqdn, container, addr } => {
                format!("name/{}/{}/{addr}", escape(fqdn), escape(container))
            }
            Self::Mac(network, mac) => format!("mac/{network}/{mac}"),
            Self::Network(network) => format!("net/{}", escape(&network.to_string())),
            Self::Password(id) => format!("password/{}", escape(id)),
            Self::Shared(kind, id) => format!("{}/{}", kind.label(), escape(id)),
            Self::Container(id) => format!("container/{}", escape(id)),
            Self::Carrier(gateway) => format!("carrier/{}", escape(gateway)),
            Self::Declared(service) => format!("declared/{}", escape(service)),
            Self::Ingress(addr) => format!("ingress/{addr}"),
            Self::WantedLabels => "labels".to_owned(),
            Self::Certificate => CERTIFICATE.to_owned(),
            Self::RelayKeys => "relay".to_owned(),
            Self::Grant(host) => format!("grant/{host}"),
            Self::Trust => "trust".to_owned(),
        }
    }

    /// Whether a key is that of an object.
    pub(crate) fn is_shared(key: &str) -> bool {
        let kind = key.split('/').next();
        Kind::ALL.iter().any(|known| Some(known.label()) == kind)
    }

    fn parse(key: &str) -> Result<Option<Self>, ParseEntryError> {
        let (kind, rest) = key.split_once('/').unwrap_or((key, ""));
        let topic = match kind {
            PEER => Some(Self::Peer),
            "link" => rest.parse().ok().map(Self::Link),
            "ring" => unescape(rest).map(Self::Ring),
            "name" => Self::parse_name(rest),
            "mac" => Self::parse_mac(rest),
            "net" => Self::parse_network(rest),
            "password" => Self::parse_password(rest),
            "container" => unescape(rest).map(Self::Container),
            "labels" => Some(Self::WantedLabels),
            CERTIFICATE => Some(Self::Certificate),
            "relay" => Some(Self::RelayKeys),
            "trust" => Some(Self::Trust),
            "grant" => rest.parse().ok().map(Self::Grant),
            "carrier" => unescape(rest).map(Self::Carrier),
            "declared" => unescape(rest).map(Self::Declared),
            "ingress" => rest.parse().ok().map(Self::Ingress),
            other => match Kind::ALL.into_iter().find(|kind| kind.label() == other) {
                Some(kind) => unescape(rest).map(|id| Self::Shared(kind, id)),
                None => return Ok(None),
            },
        };
        topic.filter(|topic| topic.key() == key).map(Some).ok_or(ParseEntryError::Key)
    }

    /// Every peer has the default network, so it is never published.
    fn parse_network(rest: &str) -> Option<Self> {
        let network = unescape(rest)?.parse().ok()?;
        (network != NetworkKey::Default).then_some(Self::Network(network))
    }

    fn parse_password(rest: &str) -> Option<Self> {
        let id = unescape(rest)?;
        (id.len() == 8 && is_hex(&id)).then_some(Self::Password(id))
    }

    fn parse_name(rest: &str) -> Option<Self> {
        let (fqdn, rest) = rest.split_once('/')?;
        let (container, addr) = rest.split_once('/')?;
        Some(Self::Name { fqdn: unescape(fqdn)?, container: unescape(container)?, addr: addr.parse().ok()? })
    }

    /// Group addresses are nobody's.
    fn parse_mac(rest: &str) -> Option<Self> {
        let (network, mac) = rest.split_once('/')?;
        let [0, a, b, c] = network.parse::<u32>().ok()?.to_be_bytes() else {
            return None;
        };
        let mac: MacAddr = mac.parse().ok()?;
        let topic = Self::Mac(Network::from_bytes([a, b, c]), mac);
        (!mac.is_multicast()).then_some(topic)
    }
}

/// The key of the entry that makes a peer known.
pub(crate) const PEER: &str = "peer";
/// The keys of a peer's certificate, and of its signature of all other entries.
pub(crate) const CERTIFICATE: &str = "certificate";
pub(crate) const SEAL: &str = "seal";
/// What keys of links begin with.
pub(crate) const LINKS: &str = "link/";

#[cfg(test)]
pub(crate) mod tests;
