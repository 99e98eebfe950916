//! The messages that neighbours exchange over a control connection (TCP).
//!
//! A connection opens with a cleartext [`Preamble`] in both directions, so that a peer of another
//! version or cluster can be refused with a reason instead of silently. Then each chunk on the stream
//! is a 16-bit length and that many bytes:
//!
//! ```text
//!  handshake   | 0 | Noise handshake message ...        |
//!  refusal     | 1 | reason (1) | text (16-bit length)  |   in clear, only before the handshake ends
//!  transport   | 2 | Noise transport message ...        |
//! ```
//!
//! A transport message holds one piece of a [`Control`] message: a byte that is 1 if more pieces
//! follow, then the piece. The first `Control` each way is [`Control::Hello`].

use std::fmt;

use thiserror::Error;

use crate::codec::{Reader, Writer, cut};
use crate::data_stream::Ticket;
use crate::fast_datapath::FastDatapathMessage;
use crate::packet::ReceiverIndex;
use crate::relayed::Relayed;
use crate::{Malformed, Nickname, PeerName, PeerUid};

/// Version of the control protocol this code speaks.
pub const PROTOCOL: u8 = 2;
/// The longest [`Control`] message, in bytes; a longer one is refused before it is buffered.
///
/// A gossip envelope is at most 65,507 bytes and a ring of a thousand peers about 100 KiB.
pub const MAX_CONTROL: usize = 1 << 20;
/// Bytes of a preamble.
pub const PREAMBLE_LEN: usize = 16;

const MAGIC: [u8; 4] = *b"weft";
const MAX_TEXT: usize = 512;
const MAX_POOLS: u16 = 64;
const MAX_SETTINGS: usize = 32;
const MAX_FIELD: usize = 4096;

/// The first bytes each side sends, in clear.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preamble {
    /// Oldest protocol the sender speaks.
    pub oldest: u8,
    /// Newest protocol the sender speaks.
    pub newest: u8,
    /// Whether the sender was given a password.
    pub password: bool,
    /// Whether the sender is a new host that wants to redeem an invitation, and nothing else.
    pub is_applicant: bool,
    /// First 8 bytes of a hash of the cluster's name; from an applicant, 4 bytes each that name network and invitation.
    pub cluster: [u8; 8],
}

impl Preamble {
    /// The preamble's bytes.
    pub fn emit(self) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(&MAGIC).u8(self.oldest).u8(self.newest);
        w.bool(self.password).bool(self.is_applicant).raw(&self.cluster);
        w.into_bytes()
    }

    /// Reads a preamble.
    ///
    /// # Errors
    /// The other side does not speak weft at all.
    pub fn parse(bytes: &[u8; PREAMBLE_LEN]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let magic: [u8; 4] = r.array("magic")?;
        if magic != MAGIC {
            let value = u32::from_be_bytes(magic);
            return Err(Malformed::unknown("magic", value));
        }
        let oldest = r.u8("oldest protocol")?;
        let newest = r.u8("newest protocol")?;
        let password = r.bool("password flag")?;
        let is_applicant = r.u8("flags")? & 1 == 1;
        let cluster = r.array("cluster tag")?;
        Ok(Self { oldest, newest, password, is_applicant, cluster })
    }
}

crate::labelled! {
    /// Why a peer does not want a connection; shown to people on both ends. In wire order.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum RefusalReason {
        /// The passwords differ.
        WrongPassword = "wrong_password",
        /// One side has a password and the other has none.
        PasswordOnOneSide = "password_on_one_side",
        /// The cluster names differ.
        OtherCluster = "other_cluster",
        /// No protocol version in common.
        Version = "version",
        /// Another live peer has this name with another key.
        NameClash = "name_clash",
        /// Another live peer has the same name and the same key: a cloned disk image.
        Clone = "clone",
        /// The address dialled leads back to the dialler.
        OwnAddress = "own_address",
        /// The connection limit is reached.
        Limit = "limit",
        /// Address pools overlap and are not the same.
        Range = "range",
        /// Both dialled; the other connection was kept. Not a fault.
        Duplicate = "duplicate",
        /// Too many handshakes with a wrong password came from this address.
        Throttled = "throttled",
        /// The control connection works, but no heartbeat comes back over UDP.
        NoHeartbeat = "no_heartbeat",
        /// The sender is being stopped. Not a fault.
        Stopping = "stopping",
        /// What the other side sent makes no sense here.
        Protocol = "protocol",
        /// There are too many peers to be connected with all, and this connection carries nothing. Not a fault.
        Unneeded = "unneeded",
        /// The network has certificates, and one side has none that counts.
        Certificate = "certificate",
        /// An invitation cannot be redeemed.
        Invitation = "invitation",
    }
}

impl RefusalReason {
    /// The reason in a few words for people.
    pub const fn words(self) -> &'static str {
        match self {
            Self::WrongPassword => "wrong password",
            Self::PasswordOnOneSide => "password on one side only",
            Self::OtherCluster => "other cluster",
            Self::Version => "no protocol version in common",
            Self::NameClash | Self::Clone => "name clash",
            Self::OwnAddress => "cannot connect to ourselves",
            Self::Limit => "connection limit reached",
            Self::Range => "address ranges differ",
            Self::Duplicate => "duplicate connection",
            Self::Throttled => "too many wrong passwords",
            Self::NoHeartbeat => "no UDP heartbeat",
            Self::Stopping => "stopping",
            Self::Protocol => "protocol error",
            Self::Unneeded => "not needed any more",
            Self::Certificate => "no valid certificate",
            Self::Invitation => "invitation refused",
        }
    }

    const fn code(self) -> u8 {
        self as u8 + 1
    }

    fn parse(code: u8) -> Result<Self, Malformed> {
        Self::ALL
            .into_iter()
            .find(|reason| reason.code() == code)
            .ok_or_else(|| Malformed::unknown("refusal reason", code))
    }
}

/// A refusal on the wire: the reason, and a message with the details.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{text}")]
pub struct Refusal {
    /// The kind of refusal.
    pub reason: RefusalReason,
    /// One human-readable sentence, at most 512 bytes.
    pub text: String,
}

impl Refusal {
    /// Creates a refusal, truncating the text to the maximum length.
    pub fn new(reason: RefusalReason, text: impl Into<String>) -> Self {
        let text = cut(&text.into(), MAX_TEXT).to_owned();
        Self { reason, text }
    }

    /// Appends the refusal's fields.
    pub fn write(&self, w: &mut Writer) {
        w.u8(self.reason.code()).text(&self.text);
    }

    /// Reads the refusal's fields; control characters in the text are left out.
    ///
    /// # Errors
    /// A field is cut short, too long or unknown.
    pub fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let reason = RefusalReason::parse(r.u8("refusal reason")?)?;
        let text = r.text(MAX_TEXT, "refusal text")?;
        let text = text.chars().filter(|c| !c.is_control()).collect();
        Ok(Self { reason, text })
    }
}

/// A peer's identity and capabilities; the first message in each direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// Its persistent name.
    pub name: PeerName,
    /// Its human-readable name.
    pub nickname: Nickname,
    /// The ID of its current run.
    pub uid: PeerUid,
    /// When this run started, Unix seconds; decides between two live clones, nothing else.
    pub started: u64,
    /// The port it listens on, TCP and UDP.
    pub port: u16,
    /// Whether it supports AES-256-GCM. Newer releases list all their ciphers in the handshake.
    pub aes: bool,
    /// Whether it trusts the subnet the connection runs over.
    pub trusts: bool,
    /// MTU of its default network, in bytes.
    pub mtu: u16,
    /// Its configured address pools in CIDR form; another peer's pools must be identical where they overlap.
    pub pools: Vec<String>,
    /// The program's version, for people.
    pub version: String,
}

crate::labelled! {
    /// Which cipher seals a session. In wire order.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
    pub enum Suite {
        /// AES-256-GCM (NIST SP 800-38D).
        Aes256Gcm = "aes-256-gcm",
        /// ChaCha20-Poly1305 (RFC 8439).
        ChaCha20Poly1305 = "chacha20-poly1305",
        /// AEGIS-256 (RFC 10032).
        Aegis256 = "aegis-256",
        /// AEGIS-256X2 (RFC 10032), which works on two blocks at once.
        Aegis256X2 = "aegis-256x2",
    }
}

impl Suite {
    /// Its number on the wire.
    pub const fn code(self) -> u8 {
        self as u8 + 1
    }

    /// The cipher with this number, if there is one.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|suite| suite.code() == code)
    }
}

/// A key for sealing towards the sender of this message, chosen by it.
///
/// It goes over the control connection, whose own key is replaced right after it (Noise `REKEY`),
/// so a key read out later does not open what was sent before.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionKey {
    /// The number the sender knows the session by.
    pub receiver: ReceiverIndex,
    /// The cipher to use.
    pub suite: Suite,
    /// The key.
    pub key: [u8; 32],
}

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionKey")
            .field("receiver", &self.receiver)
            .field("suite", &self.suite)
            .finish_non_exhaustive()
    }
}

/// A message from a state machine to its counterpart on another peer, forwarded by intermediate peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routed {
    /// Who sent it.
    pub source: PeerName,
    /// Whom it is for.
    pub destination: PeerName,
    /// The remaining hop count.
    pub hops: u8,
    /// The machine's own message.
    pub body: Vec<u8>,
}

/// What a peer says before its [`Hello`], to one that has announced in the handshake that it reads this.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Introduction {
    /// Its certificate; empty in a network without any.
    pub certificate: Vec<u8>,
    /// The settings that all hosts of its network share, by the names of their flags.
    pub settings: Vec<(String, String)>,
}

/// What a host's operator has said about its paths. The message also tells that its sender keeps a list of paths, and
/// reads trial heartbeats and [segments](crate::message::SegmentHeader).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PathOptions {
    /// Every byte costs the host money, so idle links send as few as they can.
    pub is_metered: bool,
    /// Frames take TCP, whatever UDP offers.
    pub is_tcp_only: bool,
}

/// One message on a control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// Who the sender is; first and only once.
    Hello(Hello),
    /// The sender ends the connection, and why.
    Refusal(Refusal),
    /// A keepalive.
    Heartbeat,
    /// The key that the receiver must use from now on when sealing for the sender.
    Key(SessionKey),
    /// Frames may flow as far as the sender is concerned (`true`), or must not any more.
    Ready(bool),
    /// A gossip envelope for the receiver.
    Gossip(Vec<u8>),
    /// A message for some peer.
    Routed(Routed),
    /// About the fast datapath.
    FastDatapath(FastDatapathMessage),
    /// A piece of a control connection between two other peers, or between one and the receiver.
    Relayed(Relayed),
    /// The sender's certificate and settings; before its hello.
    Introduction(Introduction),
    /// An applicant's only message, and the only answer that it gets.
    Join(Vec<u8>),
    /// The sender wants a [data stream](crate::data_stream) beside this connection.
    StreamRequest,
    /// Admits a data stream to the sender. Release 0.2.0 also asks for one by it.
    StreamTicket(Ticket),
    /// The sender's settings for paths; only for a peer that is known to read them.
    PathOptions(PathOptions),
}

const HELLO: u8 = 1;
const REFUSAL: u8 = 2;
const HEARTBEAT: u8 = 3;
const KEY: u8 = 4;
const READY: u8 = 5;
const GOSSIP: u8 = 6;
const ROUTED: u8 = 7;
const FAST: u8 = 8;
const RELAYED: u8 = 9;
const INTRODUCTION: u8 = 10;
const JOIN: u8 = 11;
const STREAM_REQUEST: u8 = 12;
const STREAM_TICKET: u8 = 13;
const PATH_OPTIONS: u8 = 14;

impl Control {
    /// The message's bytes.
    pub fn emit(&self) -> Vec<u8> {
        let mut w = Writer::new();
        match self {
            Self::Hello(hello) => hello.write(w.u8(HELLO)),
            Self::Refusal(refusal) => refusal.write(w.u8(REFUSAL)),
            Self::Heartbeat => {
                w.u8(HEARTBEAT);
            }
            Self::Key(key) => {
                w.u8(KEY).u32(key.receiver.0).u8(key.suite.code()).raw(&key.key);
            }
            Self::Ready(ready) => {
                w.u8(READY).bool(*ready);
            }
            Self::Gossip(bytes) => {
                w.u8(GOSSIP).raw(bytes);
            }
            Self::Routed(routed) => {
                w.u8(ROUTED).u8(routed.hops);
                w.peer(routed.source).peer(routed.destination);
                w.raw(&routed.body);
            }
            Self::FastDatapath(message) => message.write(w.u8(FAST)),
            Self::Relayed(relayed) => relayed.write(w.u8(RELAYED)),
            Self::Introduction(introduction) => introduction.write(w.u8(INTRODUCTION)),
            Self::Join(bytes) => {
                w.u8(JOIN).raw(bytes);
            }
            Self::StreamRequest => {
                w.u8(STREAM_REQUEST);
            }
            Self::StreamTicket(ticket) => {
                w.u8(STREAM_TICKET).u64(ticket.0);
            }
            Self::PathOptions(options) => {
                w.u8(PATH_OPTIONS).bool(options.is_metered).bool(options.is_tcp_only);
            }
        }
        w.into_bytes()
    }

    /// Reads a message.
    ///
    /// # Errors
    /// A field is truncated, too long, not valid text, or unknown.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let message = match r.u8("control message kind")? {
            HELLO => Self::Hello(Hello::read(&mut r)?),
            REFUSAL => Self::Refusal(Refusal::read(&mut r)?),
            HEARTBEAT => Self::Heartbeat,
            KEY => Self::Key(SessionKey {
                receiver: ReceiverIndex(r.u32("receiver index")?),
                suite: {
                    let code = r.u8("suite")?;
                    Suite::from_code(code).ok_or_else(|| Malformed::unknown("suite", code))?
                },
                key: r.array("session key")?,
            }),
            READY => Self::Ready(r.bool("ready flag")?),
            GOSSIP => Self::Gossip(r.rest().to_vec()),
            ROUTED => Self::Routed(Routed {
                hops: r.u8("hop limit")?,
                source: r.peer("source peer")?,
                destination: r.peer("destination peer")?,
                body: r.rest().to_vec(),
            }),
            FAST => Self::FastDatapath(FastDatapathMessage::read(&mut r)?),
            RELAYED => Self::Relayed(Relayed::read(&mut r)?),
            INTRODUCTION => Self::Introduction(Introduction::read(&mut r)?),
            JOIN => Self::Join(r.rest().to_vec()),
            STREAM_REQUEST => Self::StreamRequest,
            STREAM_TICKET => Self::StreamTicket(Ticket(r.u64("ticket")?)),
            PATH_OPTIONS => {
                Self::PathOptions(PathOptions { is_metered: r.bool("metered flag")?, is_tcp_only: r.bool("TCP flag")? })
            }
            value => return Err(Malformed::unknown("control message kind", value)),
        };
        r.finish("control message")?;
        Ok(message)
    }
}

impl Introduction {
    fn write(&self, w: &mut Writer) {
        w.bytes16(&self.certificate);
        for (name, value) in &self.settings {
            w.text(name).text(value);
        }
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let certificate = r.bytes16(MAX_FIELD, "certificate")?.to_vec();
        let mut settings = Vec::new();
        while r.remaining() > 0 {
            let mut text = || r.text(MAX_FIELD, "setting").map(str::to_owned);
            settings.push((text()?, text()?));
            Malformed::check_len("list of settings", settings.len(), MAX_SETTINGS)?;
        }
        Ok(Self { certificate, settings })
    }
}

impl Hello {
    fn write(&self, w: &mut Writer) {
        w.peer(self.name).text(self.nickname.as_str());
        w.u64(self.uid.0).u64(self.started).u16(self.port);
        w.bool(self.aes).bool(self.trusts).u16(self.mtu);
        let pools = self.pools.iter().take(MAX_POOLS.into());
        w.u16(u16::try_from(pools.len()).unwrap_or(MAX_POOLS));
        for pool in pools {
            w.text(pool);
        }
        w.text(&self.version);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            name: r.peer("peer name")?,
            nickname: Nickname::new(r.text(Nickname::MAX, "nickname")?),
            uid: PeerUid(r.u64("peer uid")?),
            started: r.u64("start time")?,
            port: r.u16("port")?,
            aes: r.bool("aes flag")?,
            trusts: r.bool("trust flag")?,
            mtu: r.u16("mtu")?,
            pools: {
                let count = r.u16("pool count")?;
                Malformed::check_len("pool list", count.into(), MAX_POOLS.into())?;
                (0..count).map(|_| r.text(64, "pool").map(str::to_owned)).collect::<Result<_, _>>()?
            },
            version: r.text(MAX_TEXT, "version")?.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::relayed::{MAX_RELAYED, Part};

    fn hello() -> Hello {
        Hello {
            name: PeerName::from_bytes([2, 0, 0, 0, 0, 1]),
            nickname: Nickname::new("host1"),
            uid: PeerUid(7),
            started: 1_800_000_000,
            port: 6783,
            aes: true,
            trusts: false,
            mtu: 1376,
            pools: vec!["10.32.0.0/12".to_owned()],
            version: "0.1.0".to_owned(),
        }
    }

    #[test]
    fn every_message_is_read_back() {
        let name = PeerName::from_bytes([1; 6]);
        let key = SessionKey { receiver: ReceiverIndex(9), suite: Suite::ChaCha20Poly1305, key: [3; 32] };
        let refusals = RefusalReason::ALL.map(|reason| {
            let text = format!("because of {}", reason.label());
            Control::Refusal(Refusal { reason, text })
        });
        let others = [
            Control::Hello(hello()),
            Control::Heartbeat,
            Control::Key(key),
            Control::Ready(true),
            Control::Gossip(vec![1, 2, 3]),
            Control::Routed(Routed { source: name, destination: name, hops: 16, body: vec![4] }),
            Control::FastDatapath(FastDatapathMessage::Open { port: 6784, key: [5; 32] }),
            Control::FastDatapath(FastDatapathMessage::Closed("no nft".to_owned())),
            Control::FastDatapath(FastDatapathMessage::ProbeAck(u64::MAX)),
        ]
        .into_iter()
        .chain([Part::Open(vec![1, 2]), Part::Bytes(vec![3]), Part::End].map(relayed));
        for message in refusals.into_iter().chain(others) {
            assert_eq!(Control::parse(&message.emit()), Ok(message));
        }
    }

    #[test]
    fn a_relayed_piece_is_bounded() {
        let fits = relayed(Part::Bytes(vec![0; MAX_RELAYED])).emit();
        assert!(Control::parse(&fits).is_ok());
        let long = relayed(Part::Bytes(vec![0; MAX_RELAYED + 1])).emit();
        assert!(Control::parse(&long).is_err());
    }

    fn relayed(part: Part) -> Control {
        Control::Relayed(Relayed {
            source: PeerName::from_bytes([1; 6]),
            destination: PeerName::from_bytes([2; 6]),
            hops: 16,
            stream: u64::MAX,
            by_dialler: true,
            part,
        })
    }

    #[test]
    fn every_cut_of_a_message_is_refused() {
        let whole = Control::Hello(hello()).emit();
        for len in 0..whole.len() {
            assert!(Control::parse(&whole[..len]).is_err(), "cut at {len}");
        }
        let longer = [&whole[..], &[0]].concat();
        assert!(Control::parse(&longer).is_err());
    }

    #[test]
    fn keys_do_not_show_in_debug_output() {
        let key = SessionKey { receiver: ReceiverIndex(9), suite: Suite::Aes256Gcm, key: [0xab; 32] };
        assert!(!format!("{key:?}").contains("171"));
    }

    #[test]
    fn overlong_words_of_a_refusal_are_cut_and_read_back() {
        let refusal = Refusal::new(RefusalReason::Range, "é".repeat(400));
        let message = Control::Refusal(refusal);
        assert_eq!(Control::parse(&message.emit()), Ok(message));
    }

    proptest! {
        #[test]
        fn preamble_is_read_back(oldest: u8, newest: u8, password: bool, cluster: [u8; 8]) {
            let preamble = Preamble { oldest, newest, password, is_applicant: !password, cluster };
            let bytes: [u8; PREAMBLE_LEN] = preamble.emit().try_into().unwrap();
            prop_assert_eq!(Preamble::parse(&bytes), Ok(preamble));
        }

        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = Control::parse(&bytes);
        }
    }
}
