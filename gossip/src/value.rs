//! The values of entries: `field=value` pairs, each parsed by the type that writes it.
//!
//! Fields that are not known are skipped, so that a newer version may add some.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;
use weft_trust::{AdminSignature, Certificate, PublicKey, Subject, Succession};
use weft_wire::hex::{hex, unhex};
use weft_wire::{MacAddr, Nickname, PeerUid};

use crate::capability::{BASELINE, Capability};
use crate::text::{Fields, escape, is_hex, unescape};

/// A peer's description of itself: its identity, its settings and the addresses at which it can be dialled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's human-readable name.
    pub nickname: Nickname,
    /// The identifier of the peer's current run.
    pub uid: PeerUid,
    /// The TCP and UDP port that the peer listens on.
    pub port: u16,
    /// The underlay addresses at which the peer may be dialled, at most [`PeerInfo::MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
    /// The addresses of the peer's network interfaces, at most [`PeerInfo::MAX_INTERFACE_ADDRESSES`].
    pub interface_addresses: Vec<IpAddr>,
    /// The MTU of the peer's default network, in bytes.
    pub mtu: u16,
    /// The peer's version of weft, for display; at most [`PeerInfo::MAX_VERSION`] bytes.
    pub version: String,
    /// The known ones of the capabilities that the peer announces; `None` if it [is too old](PeerInfo::is_too_old).
    pub capabilities: Option<Vec<Capability>>,
    /// The start time of the peer's current run, in Unix seconds.
    pub started: u64,
    /// The Kubernetes cluster and node that the peer runs on, as `CLUSTER/NODE`; at most [`PeerInfo::MAX_NODE`] bytes.
    pub node: Option<String>,
    /// The peer's default range of each address family; empty if it has no range or does not publish it.
    pub ranges: Vec<DefaultRange>,
    /// The name and keys that a certificate for the peer would contain, while it has none.
    pub subject: Option<Box<Subject>>,
}

/// The range from which a peer's containers get addresses by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRange {
    /// The first address of the range.
    pub first: IpAddr,
    /// The prefix length of the range. Parsing does not validate it, so the caller must.
    pub prefix: u8,
}

/// The state of a link, as one of its two ends publishes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// True if this end lets frames flow over the link.
    pub established: bool,
    /// True if this end dialled the connection.
    pub outbound: bool,
    /// The other end's address.
    pub address: SocketAddr,
    /// The source address of the other end's datagrams, if it differs from `address`.
    pub datagrams: Option<SocketAddr>,
    /// True if the link's control connection is tunnelled through other peers.
    pub relayed: bool,
    /// The link's routing cost: how much worse it is than a perfect link, in milliseconds.
    pub cost: u16,
}

/// The registration and IP addresses that a peer publishes for a MAC on its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// True if the MAC belongs to a container that weft attached on that host, and false if it was only learned.
    pub registered: bool,
    /// The known IP addresses of the MAC, at most [`Binding::MAX_ADDRESSES`].
    pub addresses: Vec<IpAddr>,
}

/// The MACs of the multicast groups that have listeners on a host, at most [`Groups::MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Groups(pub BTreeSet<MacAddr>);

/// A cluster password as a peer publishes it. Only peers that already have a password receive this entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordEntry {
    /// The key derived from the password; `None` once the password is removed.
    pub key: Option<SecretKey>,
    /// The time at which the password was added or removed, in Unix seconds.
    pub since: u64,
}

/// A revision of an object, as stored and published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revision {
    /// The time at which the object was applied or removed, in Unix seconds; later than the previous revision's.
    pub since: u64,
    /// The object as JSON; `None` once the object is removed.
    pub manifest: Option<Arc<str>>,
    /// The times of the preceding revisions, the latest first, and 0 for the time before the object existed. At most
    /// [`Revision::MAX_AFTER`]; empty if they are not known.
    pub after: Vec<u64>,
    /// An admin's signature, in a network with certificates.
    pub signature: Option<Arc<AdminSignature>>,
}

impl Revision {
    /// The most earlier revisions that [`Revision::after`] lists.
    pub const MAX_AFTER: usize = 8;

    /// Returns the key by which the revisions of one object are ordered; the greatest wins.
    ///
    /// The state file drops [`Revision::after`], so that field is not part of the key. Among revisions
    /// with the same time, one signed by a network key wins. A network key can therefore sign a revision again without
    /// giving it a new time, which could overrule a change that its host has not yet received.
    pub fn version(&self) -> (u64, Option<Reverse<PublicKey>>, Option<&str>) {
        let key = self.signature.as_ref().and_then(|signature| signature.signer.network_key());
        (self.since, key.map(Reverse), self.manifest.as_deref())
    }

    /// Returns whether this revision was certainly created without knowledge of the revision with the time `since`.
    pub fn is_unaware_of(&self, since: u64) -> bool {
        !self.after.contains(&since) && self.after.last().is_some_and(|oldest| *oldest < since)
    }
}

/// The keys that a peer publishes for the frames and messages that others relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayKeys {
    /// The peer's public X25519 keys: the one that it sends with, and the next one.
    pub keys: [[u8; 32]; 2],
}

/// The trust state that a peer publishes in a network with certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustEntry {
    /// The network keys that the peer trusts, at most [`TrustEntry::MAX_KEYS`].
    pub keys: BTreeSet<PublicKey>,
    /// The key rotations that led to `keys`, the oldest first. They are published only while another peer has other
    /// keys.
    pub successions: Vec<Succession>,
    /// True if the peer is being reset, and asks the admins to revoke its certificate.
    pub is_leaving: bool,
}

/// The keys of the container labels that a peer asks all others to publish.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WantedLabels(pub BTreeSet<String>);

/// The labels and addresses that a peer publishes for one of its containers, if policies need them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEntry {
    /// The labels that policies ask for. No key holds a `=`.
    pub labels: BTreeMap<String, String>,
    /// The container's addresses, at most [`Binding::MAX_ADDRESSES`].
    pub addresses: Vec<IpAddr>,
}

/// The status that a peer publishes for a gateway for which it may be the active host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayEntry {
    /// True if the peer could take over the gateway now. A peer that is not ready and has no error will be ready soon.
    pub ready: bool,
    /// True if the peer is the gateway's active host.
    pub is_active: bool,
    /// The time at which the peer last became, or ceased to be, the active host, in Unix seconds.
    pub since: u64,
    /// The error that keeps the peer from being the active host, if any.
    pub error: Option<String>,
}

/// A key of 256 bits in hex, which does not show in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(String);

impl SecretKey {
    /// Parses a key of 64 lowercase hex digits.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() == 64 && is_hex(text) { Some(Self(text.to_owned())) } else { None }
    }

    /// Returns the key as hex digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(..)")
    }
}

/// The reason why a key and value are not a valid entry. Such entries are skipped and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ParseEntryError {
    /// The key is of a known kind, but is malformed or not in its canonical spelling.
    #[error("the key is not one this version writes")]
    Key,
    /// A required field is missing.
    #[error("the field {0} is missing")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("the field {0} cannot be read")]
    Field(&'static str),
    /// The key or value is longer than `MAX_KEY` or `MAX_VALUE`.
    #[error("the entry is {0} bytes long, more than allowed")]
    TooLong(usize),
}

impl fmt::Display for PeerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "nickname={} uid={} port={} mtu={} version={} started={} addresses=",
            escape(self.nickname.as_str()),
            self.uid,
            self.port,
            self.mtu,
            escape(&self.version),
            self.started,
        )?;
        write_list(f, &self.addresses)?;
        f.write_str(" cards=")?;
        write_list(f, &self.interface_addresses)?;
        if let Some(capabilities) = &self.capabilities {
            write!(f, " can={BASELINE}")?;
            for capability in capabilities {
                write!(f, ",{capability}")?;
            }
        }
        if !self.ranges.is_empty() {
            f.write_str(" ranges=")?;
            write_list(f, &self.ranges)?;
        }
        if let Some(subject) = &self.subject {
            write!(f, " subject={subject}")?;
        }
        match &self.node {
            Some(node) => write!(f, " node={}", escape(node)),
            None => Ok(()),
        }
    }
}

impl PeerInfo {
    /// The most addresses that a peer publishes for itself.
    pub const MAX_ADDRESSES: usize = 64;
    /// The most network interface addresses that a peer publishes.
    pub const MAX_INTERFACE_ADDRESSES: usize = 8;
    /// The longest version text, in bytes.
    pub const MAX_VERSION: usize = 64;
    /// The longest name of a node with its cluster, in bytes.
    pub const MAX_NODE: usize = 320;
    /// The most default ranges: one of each family.
    pub const MAX_RANGES: usize = 2;

    /// Returns whether the peer's router has a capability.
    pub fn can(&self, capability: Capability) -> bool {
        self.capabilities.as_ref().is_some_and(|announced| announced.contains(&capability))
    }

    /// Returns whether the peer runs a release before 0.5.0. No such peer is admitted as a neighbour, but a host of 0.5.0
    /// passes its gossip on.
    pub fn is_too_old(&self) -> bool {
        self.capabilities.is_none()
    }

    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let nickname = text(fields, "nickname")?;
        let version = text(fields, "version")?;
        let uid = u64::from_str_radix(required(fields, "uid")?, 16);
        if version.len() > Self::MAX_VERSION || version.chars().any(char::is_control) {
            return Err(ParseEntryError::Field("version"));
        }
        let node = optional(fields, "node", text)?;
        if node.as_ref().map_or(0, String::len) > Self::MAX_NODE {
            return Err(ParseEntryError::Field("node"));
        }
        let ranges = match fields.find("ranges") {
            Some(_) => parse_list(fields, "ranges", Self::MAX_RANGES)?,
            None => Vec::new(),
        };
        Ok(Self {
            nickname: Nickname::new(&nickname),
            uid: PeerUid(uid.map_err(|_| ParseEntryError::Field("uid"))?),
            port: parsed(fields, "port")?,
            addresses: parse_list(fields, "addresses", Self::MAX_ADDRESSES)?,
            interface_addresses: optional(fields, "cards", |fields, name| {
                parse_list(fields, name, Self::MAX_INTERFACE_ADDRESSES)
            })?
            .unwrap_or_default(),
            mtu: parsed(fields, "mtu")?,
            version,
            capabilities: fields.find("can").map(|names| {
                Capability::ALL.into_iter().filter(|known| names.split(',').any(|name| name == known.label())).collect()
            }),
            started: parsed(fields, "started")?,
            node,
            ranges,
            subject: optional(fields, "subject", parsed)?.map(Box::new),
        })
    }
}

impl fmt::Display for DefaultRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

impl FromStr for DefaultRange {
    type Err = ParseEntryError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, prefix) = text.split_once('/').ok_or(ParseEntryError::Field("ranges"))?;
        match (first.parse(), prefix.parse()) {
            (Ok(first), Ok(prefix)) => Ok(Self { first, prefix }),
            _ => Err(ParseEntryError::Field("ranges")),
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let established = u8::from(self.established);
        let outbound = u8::from(self.outbound);
        let address = self.address;
        write!(f, "established={established} outbound={outbound} address={address} cost={}", self.cost)?;
        // Most connections have neither of these fields, and every peer stores every link.
        if let Some(datagrams) = self.datagrams {
            write!(f, " datagrams={datagrams}")?;
        }
        if self.relayed {
            write!(f, " relayed=1")?;
        }
        Ok(())
    }
}

impl Link {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            established: flag(fields, "established")?,
            outbound: flag(fields, "outbound")?,
            address: parsed(fields, "address")?,
            datagrams: optional(fields, "datagrams", parsed)?,
            relayed: optional(fields, "relayed", flag)?.unwrap_or(false),
            cost: optional(fields, "cost", parsed)?.unwrap_or(0),
        })
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "registered={} addresses=", u8::from(self.registered))?;
        write_list(f, &self.addresses)
    }
}

impl Binding {
    /// The most IP addresses of one MAC.
    pub const MAX_ADDRESSES: usize = 64;

    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            registered: flag(fields, "registered")?,
            addresses: parse_list(fields, "addresses", Self::MAX_ADDRESSES)?,
        })
    }
}

impl fmt::Display for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("macs=")?;
        write_list(f, &Vec::from_iter(&self.0))
    }
}

impl Groups {
    /// The most groups that a host lists. One with more asks for all.
    pub const MAX: usize = 256;

    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self(parse_list(fields, "macs", Self::MAX)?.into_iter().collect()))
    }
}

impl fmt::Display for PasswordEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "since={}", self.since)?;
        match &self.key {
            Some(key) => write!(f, " key={}", key.as_str()),
            None => Ok(()),
        }
    }
}

impl PasswordEntry {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let key = match fields.find("key") {
            Some(digits) => Some(SecretKey::parse(digits).ok_or(ParseEntryError::Field("key"))?),
            None => None,
        };
        Ok(Self { key, since: parsed(fields, "since")? })
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "since={}", self.since)?;
        if let Some(manifest) = &self.manifest {
            write!(f, " manifest={}", escape(manifest))?;
        }
        if let Some(signature) = &self.signature {
            write!(f, " signature={signature}")?;
        }
        if !self.after.is_empty() {
            f.write_str(" after=")?;
        }
        write_list(f, &self.after)
    }
}

impl Revision {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            manifest: optional(fields, "manifest", text)?.map(Arc::from),
            since: parsed(fields, "since")?,
            after: parse_list(fields, "after", Self::MAX_AFTER).unwrap_or_default(),
            signature: optional(fields, "signature", parsed)?.map(Arc::new),
        })
    }
}

impl fmt::Display for WantedLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys=")?;
        write_list(f, &self.0.iter().map(|key| escape(key)).collect::<Vec<_>>())
    }
}

impl WantedLabels {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let keys: Option<_> =
            required(fields, "keys")?.split(',').filter(|key| !key.is_empty()).map(unescape).collect();
        keys.map(Self).ok_or(ParseEntryError::Field("keys"))
    }
}

impl fmt::Display for ContainerEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: Vec<_> = self.labels.iter().map(|(key, value)| escape(&format!("{key}={value}"))).collect();
        f.write_str("labels=")?;
        write_list(f, &labels)?;
        f.write_str(" addresses=")?;
        write_list(f, &self.addresses)
    }
}

impl ContainerEntry {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let mut labels = BTreeMap::new();
        for escaped in required(fields, "labels")?.split(',').filter(|label| !label.is_empty()) {
            let label = unescape(escaped).ok_or(ParseEntryError::Field("labels"))?;
            let (key, value) = label.split_once('=').ok_or(ParseEntryError::Field("labels"))?;
            labels.insert(key.to_owned(), value.to_owned());
        }
        Ok(Self { labels, addresses: parse_list(fields, "addresses", Binding::MAX_ADDRESSES)? })
    }
}

impl fmt::Display for GatewayEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ready={} carries={} since={}", u8::from(self.ready), u8::from(self.is_active), self.since)?;
        match &self.error {
            Some(error) => write!(f, " trouble={}", escape(error)),
            None => Ok(()),
        }
    }
}

impl GatewayEntry {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            ready: flag(fields, "ready")?,
            is_active: flag(fields, "carries")?,
            since: parsed(fields, "since")?,
            error: optional(fields, "trouble", text)?,
        })
    }
}

impl fmt::Display for RelayKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys=")?;
        write_list(f, &self.keys.map(|key| hex(&key)))?;
        // Without this field, release 0.5.0 would sign its messages to this peer instead of sealing them.
        f.write_str(" messages=1")
    }
}

impl RelayKeys {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self { keys: Self::parse_key_pair(required(fields, "keys")?).ok_or(ParseEntryError::Field("keys"))? })
    }

    fn parse_key_pair(text: &str) -> Option<[[u8; 32]; 2]> {
        let (current, next) = text.split_once(',')?;
        Some([unhex(current)?.try_into().ok()?, unhex(next)?.try_into().ok()?])
    }
}

impl fmt::Display for TrustEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys=")?;
        write_list(f, &Vec::from_iter(&self.keys))?;
        f.write_str(" successions=")?;
        write_list(f, &self.successions)?;
        write!(f, " leaving={}", u8::from(self.is_leaving))
    }
}

impl TrustEntry {
    /// The most network keys of one peer.
    pub const MAX_KEYS: usize = 64;

    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            keys: parse_list(fields, "keys", Self::MAX_KEYS)?.into_iter().collect(),
            successions: parse_list(fields, "successions", Succession::MAX)?,
            is_leaving: flag(fields, "leaving")?,
        })
    }
}

pub(crate) fn parse_certificate(fields: &Fields<'_>) -> Result<Box<Certificate>, ParseEntryError> {
    parsed(fields, "certificate").map(Box::new)
}

pub(crate) fn parse_record(fields: &Fields<'_>) -> Result<String, ParseEntryError> {
    text(fields, "record")
}

pub(crate) fn parse_digest(fields: &Fields<'_>) -> Result<String, ParseEntryError> {
    let digest = required(fields, "digest")?;
    if (1..=MAX_DIGEST).contains(&digest.len()) && is_hex(digest) {
        Ok(digest.to_owned())
    } else {
        Err(ParseEntryError::Field("digest"))
    }
}

fn required<'a>(fields: &Fields<'a>, name: &'static str) -> Result<&'a str, ParseEntryError> {
    fields.find(name).ok_or(ParseEntryError::Missing(name))
}

/// Reads a field that may be absent.
fn optional<T>(
    fields: &Fields<'_>,
    name: &'static str,
    read: fn(&Fields<'_>, &'static str) -> Result<T, ParseEntryError>,
) -> Result<Option<T>, ParseEntryError> {
    fields.find(name).map(|_| read(fields, name)).transpose()
}

fn text(fields: &Fields<'_>, name: &'static str) -> Result<String, ParseEntryError> {
    unescape(required(fields, name)?).ok_or(ParseEntryError::Field(name))
}

pub(crate) fn parsed<T: FromStr>(fields: &Fields<'_>, name: &'static str) -> Result<T, ParseEntryError> {
    let value = required(fields, name)?;
    value.parse().map_err(|_| ParseEntryError::Field(name))
}

/// Writes the items, separated by commas.
fn write_list<T: fmt::Display>(f: &mut fmt::Formatter<'_>, items: &[T]) -> fmt::Result {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            f.write_str(",")?;
        }
        write!(f, "{item}")?;
    }
    Ok(())
}

/// Parses a field that holds at most `max_items` items, separated by commas.
fn parse_list<T: FromStr>(
    fields: &Fields<'_>,
    name: &'static str,
    max_items: usize,
) -> Result<Vec<T>, ParseEntryError> {
    let mut items = Vec::with_capacity(1);
    for item in required(fields, name)?.split(',').filter(|item| !item.is_empty()) {
        if items.len() == max_items {
            return Err(ParseEntryError::Field(name));
        }
        items.push(item.parse().map_err(|_| ParseEntryError::Field(name))?);
    }
    Ok(items)
}

fn flag(fields: &Fields<'_>, name: &'static str) -> Result<bool, ParseEntryError> {
    match required(fields, name)? {
        "0" => Ok(false),
        "1" => Ok(true),
        _ => Err(ParseEntryError::Field(name)),
    }
}

/// The longest ring digest: 128 bits as hex digits.
const MAX_DIGEST: usize = 32;
