//! The key space: what a peer may publish, and its text encoding.
//!
//! ```text
//!  key                              value
//!  peer                             nickname=.. uid=.. port=.. mtu=.. version=.. started=.. addresses=a,b cards=a,b can=a,b
//!  link/<peer>                      established=0|1 outbound=0|1 address=..
//!  ring/<pool>                      digest=<hex>
//!  name/<fqdn>/<container>/<addr>   primary=1, or empty
//!  mac/<network>/<mac>              registered=0|1 addresses=a,b
//!  groups                           macs=a,b
//!  net/<network>                    (empty)
//!  fastdp/<network>                 (empty)
//!  password/<id>                    since=.. key=<hex>, without a key once it is removed
//!  policy/<namespace/name>          since=.. manifest=<json> after=a,b, without a manifest once it is removed
//!  gateway/<name>                   the same
//!  service/<name>                   the same
//!  container/<id>                   labels=a%3d1,b%3d2 addresses=a,b
//!  labels                           keys=a,b
//!  carrier/<gateway>                ready=0|1 carries=0|1 since=.. trouble=.., the last only if it cannot be active
//!  declared/<service>               record=<json>
//!  project/<Docker network>         the same
//!  compose/<project/service>        the same
//!  claim/<service and host>         the same
//!  ingress/<addr>                   (empty)
//!  reused/<addr>                    number=..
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
    Binding, ContainerEntry, GatewayEntry, Groups, Link, ParseEntryError, PasswordEntry, PeerInfo, RelayKeys, Revision,
    TrustEntry, WantedLabels, parse_certificate, parse_digest, parse_record, parsed,
};

/// The longest key, in bytes.
pub const MAX_KEY: usize = 1024;
/// The longest value, in bytes. The longest entry must fit into one message.
pub const MAX_VALUE: usize = 16 * 1024;

/// An entry that a peer publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// The peer's description of itself. A peer without this entry is not shown to others: see [`crate::Gossip::new`].
    Peer(PeerInfo),
    /// One of the peer's links: the neighbour, and the state of the connection.
    Link(PeerName, Link),
    /// The digest of the peer's ring for an address pool: the pool in CIDR form, and 1 to 32 hex digits.
    Ring(String, String),
    /// A DNS record that maps a name to an address of one of the peer's containers.
    Name {
        /// The full name, such as `db.weft.local.`
        fqdn: String,
        /// The container's id.
        container: String,
        /// The container's address.
        addr: IpAddr,
        /// True if a reverse lookup of the address gives this name first.
        primary: bool,
    },
    /// A MAC on the peer's host: its network, the MAC, and its registration and IP addresses.
    Mac(Network, MacAddr, Binding),
    /// The multicast groups that have listeners on the peer's host. A peer without this entry needs all groups.
    Groups(Groups),
    /// A non-default network that the peer's containers are in.
    Network(NetworkKey),
    /// A non-default network whose frames the peer's kernel accepts on the fast datapath.
    FastNetwork(NetworkKey),
    /// A cluster password that the peer knows, with its id of eight hex digits.
    Password(String, PasswordEntry),
    /// The peer's revision of a cluster-wide object, with the object's kind and name.
    Shared(Kind, String, Revision),
    /// The labels and addresses of one of the peer's containers, with the container's id.
    Container(String, ContainerEntry),
    /// The peer's status for a gateway for which it may be the active host, with the gateway's name.
    Gateway(String, GatewayEntry),
    /// A record that only its readers understand: its kind, its name, and its content as JSON.
    Record(RecordKind, String, String),
    /// An address from which the peer forwards connections to its published ports.
    Ingress(IpAddr),
    /// An address that has passed to a new container of the peer, with the number of the peer's request to confirm that
    /// no policy gives it the former holder's labels any more.
    Reused(IpAddr, u64),
    /// The labels that all peers are asked to publish for their containers, even if no object selects by them.
    WantedLabels(WantedLabels),
    /// The peer's own certificate.
    Certificate(Box<Certificate>),
    /// The peer's public keys for the frames that others relay to and from it.
    RelayKeys(RelayKeys),
    /// A certificate that the peer has issued for another host, while it converts a network from a password.
    Grant(Box<Certificate>),
    /// The network keys that the peer trusts.
    Trust(TrustEntry),
}

weft_wire::labelled! {
    /// The kinds of objects shared by the cluster.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Kind {
        /// A network policy, which limits the traffic between containers.
        Policy = "policy",
        /// An exit from the network to other networks.
        Gateway = "gateway",
        /// A name and an address that stand for several containers.
        Service = "service",
        /// A statement about the network or a host that only a network key can sign.
        Decree = "decree",
        /// An admin's revocation of a member.
        Revocation = "revocation",
        /// An invitation, which lets new hosts join the network.
        Invitation = "invitation",
        /// The roster's record of one host.
        Host = "host",
        /// One page of the roster's ephemeral hosts.
        Ephemeral = "ephemeral",
        /// A DNS name for an address outside the network.
        OutsideName = "outside-name",
    }
}

weft_wire::labelled! {
    /// The kinds of records. A kind's label is the prefix of its keys.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum RecordKind {
        /// A service that container labels declare, by its name.
        Declared = "declared",
        /// A network of a Compose project on the peer's host, by its name in Docker.
        ProjectNetwork = "project",
        /// A Compose service on the peer's host, by `PROJECT/SERVICE`.
        ComposeService = "compose",
        /// A host's claim to a Compose service with data, by `NAMESPACE/PROJECT/SERVICE/HOST`.
        Claim = "claim",
    }
}

/// The key of an entry, in parsed form. A peer has at most one entry for each topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The peer's description of itself.
    Peer,
    /// The peer's link to this neighbour.
    Link(PeerName),
    /// The peer's ring for this address pool.
    Ring(String),
    /// A DNS record of one of the peer's containers.
    Name {
        /// The fully qualified domain name.
        fqdn: String,
        /// The container's id.
        container: String,
        /// The container's address.
        addr: IpAddr,
    },
    /// A MAC on the peer's host, with its network.
    Mac(Network, MacAddr),
    /// The multicast groups that have listeners on the peer's host.
    Groups,
    /// A non-default network that the peer's containers are in.
    Network(NetworkKey),
    /// A non-default network that the peer has on the fast datapath.
    FastNetwork(NetworkKey),
    /// The cluster password with this id.
    Password(String),
    /// The cluster-wide object of this kind and name.
    Shared(Kind, String),
    /// The peer's container with this id.
    Container(String),
    /// The peer's status for the gateway with this name.
    Gateway(String),
    /// The peer's record of this kind and name.
    Record(RecordKind, String),
    /// One of the peer's ingress addresses.
    Ingress(IpAddr),
    /// An address that has passed to a new container of the peer.
    Reused(IpAddr),
    /// The labels that the peer asks all others to publish.
    WantedLabels,
    /// The peer's own certificate.
    Certificate,
    /// The peer's public keys for relayed frames.
    RelayKeys,
    /// The certificate that the peer has issued for this host.
    Grant(PeerName),
    /// The network keys that the peer trusts.
    Trust,
}

/// The reason why an entry cannot be encoded in a form that other peers can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum EncodeEntryError {
    /// The key would be too long.
    #[error("the key would be {0} bytes, more than {MAX_KEY}: use a shorter name")]
    KeyTooLong(usize),
    /// The value would be too long.
    #[error("the value would be {0} bytes, more than {MAX_VALUE}: publish less at once")]
    ValueTooLong(usize),
    /// A field is out of the bounds its type states.
    #[error("other peers could not parse the entry: {0}")]
    Unreadable(#[source] ParseEntryError),
    /// A field would be read back changed.
    #[error("other peers would read a different entry: a field has a value that its format cannot represent")]
    Lossy,
}

impl Entry {
    /// Returns the topic that identifies this entry among its peer's entries.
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
            Self::FastNetwork(network) => Topic::FastNetwork(network.clone()),
            Self::Password(id, _) => Topic::Password(id.clone()),
            Self::Shared(kind, id, _) => Topic::Shared(*kind, id.clone()),
            Self::Container(id, _) => Topic::Container(id.clone()),
            Self::Gateway(gateway, _) => Topic::Gateway(gateway.clone()),
            Self::Record(kind, name, _) => Topic::Record(*kind, name.clone()),
            Self::Ingress(addr) => Topic::Ingress(*addr),
            Self::Reused(addr, _) => Topic::Reused(*addr),
            Self::WantedLabels(_) => Topic::WantedLabels,
            Self::Certificate(_) => Topic::Certificate,
            Self::RelayKeys(_) => Topic::RelayKeys,
            Self::Grant(certificate) => Topic::Grant(certificate.subject.name),
            Self::Groups(_) => Topic::Groups,
            Self::Trust(_) => Topic::Trust,
        }
    }

    /// Encodes the entry as a key and a value.
    ///
    /// # Errors
    /// The entry is too long, or holds something that other peers would not read back.
    pub fn encode(&self) -> Result<(String, String), EncodeEntryError> {
        let key = self.topic().key();
        let value = self.value();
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
            Topic::FastNetwork(network) => Self::FastNetwork(network),
            Topic::Password(id) => Self::Password(id, PasswordEntry::parse(&fields)?),
            Topic::Shared(kind, id) => Self::Shared(kind, id, Revision::parse(&fields)?),
            Topic::Container(id) => Self::Container(id, ContainerEntry::parse(&fields)?),
            Topic::Gateway(gateway) => Self::Gateway(gateway, GatewayEntry::parse(&fields)?),
            Topic::Record(kind, name) => Self::Record(kind, name, parse_record(&fields)?),
            Topic::Ingress(addr) => Self::Ingress(addr),
            Topic::Reused(addr) => Self::Reused(addr, parsed(&fields, "number")?),
            Topic::WantedLabels => Self::WantedLabels(WantedLabels::parse(&fields)?),
            Topic::Certificate => Self::Certificate(parse_certificate(&fields)?),
            Topic::RelayKeys => Self::RelayKeys(RelayKeys::parse(&fields)?),
            Topic::Groups => Self::Groups(Groups::parse(&fields)?),
            Topic::Trust => Self::Trust(TrustEntry::parse(&fields)?),
            Topic::Grant(host) => {
                let certificate = parse_certificate(&fields)?;
                if certificate.subject.name != host {
                    return Err(ParseEntryError::Key);
                }
                Self::Grant(certificate)
            }
        };
        Ok(Some(entry))
    }

    fn value(&self) -> String {
        match self {
            Self::Peer(info) => info.to_string(),
            Self::Link(_, link) => link.to_string(),
            Self::Ring(_, digest) => format!("digest={digest}"),
            Self::Name { primary: true, .. } => "primary=1".to_owned(),
            Self::Name { .. } | Self::Network(_) | Self::FastNetwork(_) | Self::Ingress(_) => String::new(),
            Self::Record(_, _, record) => format!("record={}", escape(record)),
            Self::Mac(_, _, binding) => binding.to_string(),
            Self::Password(_, password) => password.to_string(),
            Self::Shared(_, _, revision) => revision.to_string(),
            Self::Container(_, container) => container.to_string(),
            Self::Gateway(_, status) => status.to_string(),
            Self::Reused(_, number) => format!("number={number}"),
            Self::WantedLabels(wanted) => wanted.to_string(),
            Self::Certificate(certificate) | Self::Grant(certificate) => format!("certificate={certificate}"),
            Self::RelayKeys(keys) => keys.to_string(),
            Self::Groups(groups) => groups.to_string(),
            Self::Trust(trust) => trust.to_string(),
        }
    }
}

impl Topic {
    /// Encodes the topic as the key under which its entry is stored and sent.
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
            Self::FastNetwork(network) => format!("fastdp/{}", escape(&network.to_string())),
            Self::Password(id) => format!("password/{}", escape(id)),
            Self::Shared(kind, id) => format!("{}/{}", kind.label(), escape(id)),
            Self::Container(id) => format!("container/{}", escape(id)),
            Self::Gateway(gateway) => format!("carrier/{}", escape(gateway)),
            Self::Record(kind, name) => format!("{kind}/{}", escape(name)),
            Self::Ingress(addr) => format!("ingress/{addr}"),
            Self::Reused(addr) => format!("reused/{addr}"),
            Self::WantedLabels => "labels".to_owned(),
            Self::Certificate => CERTIFICATE.to_owned(),
            Self::RelayKeys => "relay".to_owned(),
            Self::Grant(host) => format!("grant/{host}"),
            Self::Groups => "groups".to_owned(),
            Self::Trust => "trust".to_owned(),
        }
    }

    /// Returns whether a key belongs to a cluster-wide object.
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
            "net" => Self::parse_network(rest).map(Self::Network),
            "fastdp" => Self::parse_network(rest).map(Self::FastNetwork),
            "password" => Self::parse_password(rest),
            "container" => unescape(rest).map(Self::Container),
            "labels" => Some(Self::WantedLabels),
            CERTIFICATE => Some(Self::Certificate),
            "relay" => Some(Self::RelayKeys),
            "groups" => Some(Self::Groups),
            "trust" => Some(Self::Trust),
            "grant" => rest.parse().ok().map(Self::Grant),
            "carrier" => unescape(rest).map(Self::Gateway),
            "ingress" => rest.parse().ok().map(Self::Ingress),
            "reused" => rest.parse().ok().map(Self::Reused),
            other if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.label() == other) => {
                unescape(rest).map(|id| Self::Shared(kind, id))
            }
            other if let Some(kind) = RecordKind::ALL.into_iter().find(|kind| kind.label() == other) => {
                unescape(rest).map(|name| Self::Record(kind, name))
            }
            _ => return Ok(None),
        };

        // Only the canonical spelling is accepted, so that one topic never has two keys.
        match topic {
            Some(topic) if topic.key() == key => Ok(Some(topic)),
            _ => Err(ParseEntryError::Key),
        }
    }

    /// Parses the network in a key. The default network is rejected: every peer has it, so it is never published.
    fn parse_network(rest: &str) -> Option<NetworkKey> {
        unescape(rest)?.parse().ok().filter(|network| *network != NetworkKey::Default)
    }

    fn parse_password(rest: &str) -> Option<Self> {
        let id = unescape(rest)?;
        if id.len() == 8 && is_hex(&id) { Some(Self::Password(id)) } else { None }
    }

    fn parse_name(rest: &str) -> Option<Self> {
        let (fqdn, rest) = rest.split_once('/')?;
        let (container, addr) = rest.split_once('/')?;
        Some(Self::Name { fqdn: unescape(fqdn)?, container: unescape(container)?, addr: addr.parse().ok()? })
    }

    /// Parses the rest of a `mac/` key. Multicast MACs are rejected, because they belong to no host.
    fn parse_mac(rest: &str) -> Option<Self> {
        let (network, mac) = rest.split_once('/')?;
        let [0, a, b, c] = network.parse::<u32>().ok()?.to_be_bytes() else {
            return None;
        };
        let mac: MacAddr = mac.parse().ok()?;
        if mac.is_multicast() {
            return None;
        }
        Some(Self::Mac(Network::from_bytes([a, b, c]), mac))
    }
}

/// The key of the entry that makes a peer known.
pub(crate) const PEER: &str = "peer";
/// The key of a peer's certificate.
pub(crate) const CERTIFICATE: &str = "certificate";
/// The key of a peer's signature over all its other entries.
pub(crate) const SEAL: &str = "seal";
/// The prefix of all link keys.
pub(crate) const LINK_PREFIX: &str = "link/";

#[cfg(test)]
pub(crate) mod tests;
