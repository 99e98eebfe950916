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
use weft_wire::{Nickname, PeerUid};

use crate::text::{Fields, escape, is_hex, unescape};

/// Who a peer is and where it can be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its human-readable name.
    pub nickname: Nickname,
    /// The number of this run of it.
    pub uid: PeerUid,
    /// The port it listens on, TCP and UDP.
    pub port: u16,
    /// Underlay addresses it may be dialled at, at most [`PeerInfo::MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
    /// The addresses of its network cards, at most [`PeerInfo::MAX_CARDS`]. Release 0.2.0 does not say, and keeps no list
    /// of paths.
    pub cards: Option<Vec<IpAddr>>,
    /// MTU of its default network, in bytes.
    pub mtu: u16,
    /// The program's version, for people; at most [`PeerInfo::MAX_VERSION`] bytes.
    pub version: String,
    /// When this run started, Unix seconds.
    pub started: u64,
    /// Which node of which Kubernetes cluster it runs on, as `CLUSTER/NODE`; at most [`PeerInfo::MAX_NODE`] bytes.
    pub node: Option<String>,
    /// Its default range of each family; none if it has no range or does not publish it.
    pub ranges: Vec<DefaultRange>,
    /// What a certificate for it would name, while it has none. Release 0.2.0 does not say.
    pub subject: Option<Box<Subject>>,
}

/// The range from which a peer's containers get addresses by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRange {
    /// Its first address.
    pub first: IpAddr,
    /// Its prefix length, which the reader has to check.
    pub prefix: u8,
}

/// One connection as one of its ends sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// Whether frames may flow as far as this end is concerned.
    pub established: bool,
    /// Whether this end dialled.
    pub outbound: bool,
    /// The other end's address.
    pub address: SocketAddr,
    /// Where the other end's datagrams come from, if that is another address.
    pub datagrams: Option<SocketAddr>,
    /// Whether its control messages go over other peers.
    pub relayed: bool,
    /// How much worse than a perfect link it is, in milliseconds. Release 0.2.0 does not say.
    pub cost: Option<u16>,
}

/// What a peer publishes about a MAC on its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// Whether it belongs to a container that was attached there, rather than being merely seen.
    pub registered: bool,
    /// The IP addresses it has as far as is known, at most [`Binding::MAX_ADDRESSES`].
    pub addresses: Vec<IpAddr>,
}

/// What a peer publishes about a password. Every peer has one already, or it would not receive another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordEntry {
    /// The key made from it; none once it is removed.
    pub key: Option<SecretKey>,
    /// When it was added or removed, Unix seconds.
    pub since: u64,
}

/// A revision of an object, as stored and published.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revision {
    /// When it was applied or removed, Unix seconds; later than the revision before.
    pub since: u64,
    /// The object; none once it is removed.
    pub manifest: Option<Arc<str>>,
    /// The times of the revisions that it follows, the latest first, and 0 for the time before the object existed. At most
    /// [`Revision::MAX_AFTER`]; none if they are not known.
    pub after: Vec<u64>,
    /// An admin's signature, in a network with certificates.
    pub signature: Option<Arc<AdminSignature>>,
}

impl Revision {
    /// How many earlier revisions one names.
    pub const MAX_AFTER: usize = 8;

    /// What revisions of one object are ordered by. Release 0.2.0 and the state file drop [`Revision::after`], so it has no
    /// part in that. Of one time, a network key's comes last: so the key signs a revision anew without a new time, by
    /// which it could overrule a change that it has not heard of.
    pub fn version(&self) -> (u64, Option<Reverse<PublicKey>>, Option<&str>) {
        let key = self.signature.as_ref().and_then(|it| it.signer.network_key());
        (self.since, key.map(Reverse), self.manifest.as_deref())
    }

    /// Whether it is certain that this revision was made without knowing the one of that time.
    pub fn overlooks(&self, since: u64) -> bool {
        !self.after.contains(&since) && self.after.last().is_some_and(|first| *first < since)
    }
}

/// What a peer publishes for the frames and messages that others relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayKeys {
    /// Its public X25519 keys: the one that it sends with, and the next one.
    pub keys: [[u8; 32]; 2],
    /// Whether it seals its messages with them too. Release 0.2.0 signs those.
    pub seals_messages: bool,
}

/// What a peer of a network with certificates says of its trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustEntry {
    /// The network keys that it trusts, at most [`TrustEntry::MAX_KEYS`].
    pub keys: BTreeSet<PublicKey>,
    /// The rotations that have led to them, the oldest first, while another peer has other keys.
    pub successions: Vec<Succession>,
    /// Whether it is being reset, and asks admins to end its certificate.
    pub is_leaving: bool,
}

/// The keys of labels that a peer asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WantedLabels(pub BTreeSet<String>);

/// What a peer publishes about one of its containers, if policies need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEntry {
    /// The labels that policies ask for. No key holds a `=`.
    pub labels: BTreeMap<String, String>,
    /// The container's addresses, at most [`Binding::MAX_ADDRESSES`].
    pub addresses: Vec<IpAddr>,
}

/// What a peer publishes about a gateway that it may carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CarrierEntry {
    /// Whether it could take over now; without trouble it will soon.
    pub ready: bool,
    /// Whether it carries it.
    pub carries: bool,
    /// When it last began or ceased to, Unix seconds.
    pub since: u64,
    /// Why it cannot carry it, if so.
    pub trouble: Option<String>,
}

/// A key of 256 bits in hex, which does not show in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(String);

impl SecretKey {
    /// Reads one.
    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == 64 && is_hex(text)).then(|| Self(text.to_owned()))
    }

    /// Its digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(..)")
    }
}

/// Why a text is not a valid entry. Such entries are skipped and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ParseEntryError {
    /// The key starts like one of ours, but its parts are wrong or spelt another way.
    #[error("the key is not one this version writes")]
    Key,
    /// A field is not there.
    #[error("the field {0} is missing")]
    Missing(&'static str),
    /// A field does not hold what it should.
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
        if let Some(cards) = &self.cards {
            f.write_str(" cards=")?;
            write_list(f, cards)?;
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
    /// The most addresses of cards.
    pub const MAX_CARDS: usize = 8;
    /// The longest version text, in bytes.
    pub const MAX_VERSION: usize = 64;
    /// The longest name of a node with its cluster, in bytes.
    pub const MAX_NODE: usize = 320;
    /// The most default ranges: one of each family.
    pub const MAX_RANGES: usize = 2;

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
            cards: optional(fields, "cards", |fields, name| parse_list(fields, name, Self::MAX_CARDS))?,
            mtu: parsed(fields, "mtu")?,
            version,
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
        let range = text.split_once('/').and_then(|(first, prefix)| {
            let (first, prefix) = (first.parse().ok()?, prefix.parse().ok()?);
            Some(Self { first, prefix })
        });
        range.ok_or(ParseEntryError::Field("ranges"))
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (established, outbound) = (u8::from(self.established), u8::from(self.outbound));
        let address = self.address;
        write!(f, "established={established} outbound={outbound} address={address}")?;
        if let Some(cost) = self.cost {
            write!(f, " cost={cost}")?;
        }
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
            cost: optional(fields, "cost", parsed)?,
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
        let secret = |key| SecretKey::parse(key).ok_or(ParseEntryError::Field("key"));
        Ok(Self { key: fields.find("key").map(secret).transpose()?, since: parsed(fields, "since")? })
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
        let keys = required(fields, "keys")?.split(',').filter(|key| !key.is_empty());
        let keys: Option<_> = keys.map(unescape).collect();
        keys.map(Self).ok_or(ParseEntryError::Field("keys"))
    }
}

impl fmt::Display for ContainerEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = self.labels.iter();
        let labels: Vec<_> = labels.map(|(k, v)| escape(&format!("{k}={v}"))).collect();
        f.write_str("labels=")?;
        write_list(f, &labels)?;
        f.write_str(" addresses=")?;
        write_list(f, &self.addresses)
    }
}

impl ContainerEntry {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let labels = required(fields, "labels")?.split(',');
        let labels = labels.filter(|label| !label.is_empty()).map(|label| {
            let label = unescape(label)?;
            let (key, value) = label.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        });
        let labels: Option<_> = labels.collect();
        Ok(Self {
            labels: labels.ok_or(ParseEntryError::Field("labels"))?,
            addresses: parse_list(fields, "addresses", Binding::MAX_ADDRESSES)?,
        })
    }
}

impl fmt::Display for CarrierEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ready, carries) = (u8::from(self.ready), u8::from(self.carries));
        write!(f, "ready={ready} carries={carries} since={}", self.since)?;
        match &self.trouble {
            Some(trouble) => write!(f, " trouble={}", escape(trouble)),
            None => Ok(()),
        }
    }
}

impl CarrierEntry {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        Ok(Self {
            ready: flag(fields, "ready")?,
            carries: flag(fields, "carries")?,
            since: parsed(fields, "since")?,
            trouble: optional(fields, "trouble", text)?,
        })
    }
}

impl fmt::Display for RelayKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys=")?;
        write_list(f, &self.keys.map(|key| hex(&key)))?;
        write!(f, " messages={}", u8::from(self.seals_messages))
    }
}

impl RelayKeys {
    pub(crate) fn parse(fields: &Fields<'_>) -> Result<Self, ParseEntryError> {
        let key = |text| unhex(text)?.try_into().ok();
        let both = required(fields, "keys")?.split_once(',');
        Ok(Self {
            keys: both
                .and_then(|(first, next)| Some([key(first)?, key(next)?]))
                .ok_or(ParseEntryError::Field("keys"))?,
            seals_messages: optional(fields, "messages", flag)?.unwrap_or(false),
        })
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

fn parsed<T: FromStr>(fields: &Fields<'_>, name: &'static str) -> Result<T, ParseEntryError> {
    let value = required(fields, name)?;
    value.parse().map_err(|_| ParseEntryError::Field(name))
}

/// Items with commas between.
fn write_list<T: fmt::Display>(f: &mut fmt::Formatter<'_>, items: &[T]) -> fmt::Result {
    for (at, item) in items.iter().enumerate() {
        write!(f, "{}{item}", if at == 0 { "" } else { "," })?;
    }
    Ok(())
}

/// At most `most` items with commas between.
fn parse_list<T: FromStr>(fields: &Fields<'_>, name: &'static str, most: usize) -> Result<Vec<T>, ParseEntryError> {
    let items = required(fields, name)?.split(',');
    let items = items.filter(|item| !item.is_empty()).take(most + 1);
    let items: Option<Vec<T>> = items.map(|item| item.parse().ok()).collect();
    let items = items.filter(|items| items.len() <= most);
    items.ok_or(ParseEntryError::Field(name))
}

fn flag(fields: &Fields<'_>, name: &'static str) -> Result<bool, ParseEntryError> {
    match required(fields, name)? {
        "0" => Ok(false),
        "1" => Ok(true),
        _ => Err(ParseEntryError::Field(name)),
    }
}

/// 128 bits in hex.
const MAX_DIGEST: usize = 32;
