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

use crate::codec::{Reader, Writer, truncate_text};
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
/// The length of a preamble, in bytes.
pub const PREAMBLE_LEN: usize = 16;

const MAGIC: [u8; 4] = *b"weft";
/// The flags of a preamble. A reader ignores those that it does not know.
const IS_APPLICANT: u8 = 1;
const PAIRS: u8 = 2;
/// The longest refusal text or version string, in bytes.
const MAX_TEXT: usize = 512;
/// The most address pools in a [`Hello`].
const MAX_POOLS: u16 = 64;
/// The most settings in an [`Introduction`].
const MAX_SETTINGS: usize = 32;
/// The longest certificate, setting name or setting value in an [`Introduction`], in bytes.
const MAX_INTRODUCTION_FIELD: usize = 4096;

/// The first bytes that each side of a control connection sends, in clear.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preamble {
    /// The oldest protocol version that the sender supports.
    pub oldest: u8,
    /// The newest protocol version that the sender supports.
    pub newest: u8,
    /// True if the sender was given a password, or has a certificate.
    pub password: bool,
    /// True if the sender's passwords are generated, and it admits the hosts that it has named without one.
    pub pairs: bool,
    /// True if the sender is a new host that wants to redeem an invitation, and nothing else.
    pub is_applicant: bool,
    /// The first 8 bytes of a hash of the cluster's name. An applicant instead sends 4 bytes that identify the network
    /// and 4 that identify its invitation.
    pub cluster: [u8; 8],
}

impl Preamble {
    /// Encodes the preamble.
    pub fn emit(self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(&MAGIC).u8(self.oldest).u8(self.newest);
        let flags = if self.is_applicant { IS_APPLICANT } else { 0 } | if self.pairs { PAIRS } else { 0 };
        writer.bool(self.password).u8(flags).raw(&self.cluster);
        writer.into_bytes()
    }

    /// Reads a preamble.
    ///
    /// # Errors
    /// The other side does not speak weft at all.
    pub fn parse(bytes: &[u8; PREAMBLE_LEN]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let magic: [u8; 4] = reader.array("magic")?;
        if magic != MAGIC {
            let value = u32::from_be_bytes(magic);
            return Err(Malformed::unknown("magic", value));
        }
        let oldest = reader.u8("oldest protocol")?;
        let newest = reader.u8("newest protocol")?;
        let password = reader.bool("password flag")?;
        let flags = reader.u8("flags")?;
        let cluster = reader.array("cluster tag")?;
        Ok(Self {
            oldest,
            newest,
            password,
            pairs: flags & PAIRS != 0,
            is_applicant: flags & IS_APPLICANT != 0,
            cluster,
        })
    }
}

crate::labelled! {
    /// The reason why a peer refuses or closes a connection, which is shown to users on both ends. The order of the
    /// variants determines their codes on the wire.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum RefusalReason {
        /// The passwords differ.
        WrongPassword = "wrong_password",
        /// One side has a password and the other has none.
        PasswordOnOneSide = "password_on_one_side",
        /// The cluster names differ.
        OtherCluster = "other_cluster",
        /// The peers have no protocol version in common.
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
        /// Both peers dialled; the other connection was kept. Not a fault.
        Duplicate = "duplicate",
        /// Too many handshakes with a wrong password came from this address.
        Throttled = "throttled",
        /// The control connection works, but no heartbeat comes back over UDP.
        NoHeartbeat = "no_heartbeat",
        /// The sender is being stopped. Not a fault.
        Stopping = "stopping",
        /// The other side sent a message that violates the protocol.
        Protocol = "protocol",
        /// There are too many peers to be connected with all, and this connection carries nothing. Not a fault.
        Unneeded = "unneeded",
        /// The network has certificates, and one side has no valid one.
        Certificate = "certificate",
        /// An invitation cannot be redeemed.
        Invitation = "invitation",
        /// The two sides have no password in common, and the sender has not named the other. The accepting side's text
        /// is the address at which it could name the other.
        NotNamed = "not_named",
    }
}

impl RefusalReason {
    /// Returns a short description of the refusal reason, for users.
    pub const fn description(self) -> &'static str {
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
            Self::NotNamed => "not named",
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
        let text = truncate_text(&text.into(), MAX_TEXT).to_owned();
        Self { reason, text }
    }

    /// Appends the refusal's fields.
    pub fn write(&self, writer: &mut Writer) {
        writer.u8(self.reason.code()).text(&self.text);
    }

    /// Reads the refusal's fields; control characters in the text are removed.
    ///
    /// # Errors
    /// A field is cut short, too long or unknown.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let reason = RefusalReason::parse(reader.u8("refusal reason")?)?;
        let text = reader.text(MAX_TEXT, "refusal text")?.chars().filter(|c| !c.is_control()).collect();
        Ok(Self { reason, text })
    }
}

/// A peer's identity and capabilities; the first message in each direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The sender's persistent peer name.
    pub name: PeerName,
    /// The sender's human-readable name.
    pub nickname: Nickname,
    /// The ID of the sender's current run.
    pub uid: PeerUid,
    /// The start time of the sender's run, in Unix seconds. It is used only to decide between two live clones.
    pub started: u64,
    /// The TCP and UDP port that the sender listens on.
    pub port: u16,
    /// True if the sender supports AES-256-GCM. Nobody acts on this field, since the handshake lists all ciphers.
    pub aes: bool,
    /// True if the sender trusts the subnet that the connection runs over.
    pub trusts: bool,
    /// The MTU of the sender's default network, in bytes.
    pub mtu: u16,
    /// The sender's address pools in CIDR form. Another peer's pools must be identical where they overlap.
    pub pools: Vec<String>,
    /// The sender's version of weft. A release that is too old is refused by it.
    pub version: String,
}

crate::labelled! {
    /// The cipher that seals a session. The order of the variants determines their codes on the wire.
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
    /// Returns the cipher's code on the wire.
    pub const fn code(self) -> u8 {
        self as u8 + 1
    }

    /// Returns the cipher with this code, if there is one.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|suite| suite.code() == code)
    }
}

/// A session key that a peer has chosen for the datagrams that its neighbour sends to it.
///
/// The key is sent over the control connection, whose own key is replaced right after it (Noise `REKEY`),
/// so a key read out later does not open what was sent before.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionKey {
    /// The index that identifies the session in each datagram's header.
    pub receiver: ReceiverIndex,
    /// The cipher that the key is used with.
    pub suite: Suite,
    /// The secret 256-bit key.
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
    /// The peer that sent the message.
    pub source: PeerName,
    /// The peer that the message is for.
    pub destination: PeerName,
    /// The remaining hop count.
    pub hops: u8,
    /// The encoded message, which forwarding peers do not interpret.
    pub body: Vec<u8>,
}

/// A peer's certificate and settings. They are sent before its [`Hello`], and only to a peer that has announced support
/// in the handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The sender's encoded certificate; empty in a network without certificates.
    pub certificate: Vec<u8>,
    /// The settings that all hosts of the sender's network share, by the names of their flags.
    pub settings: Vec<(String, String)>,
}

/// The operator's settings for a host's paths. Sending them also announces that the sender keeps a list of paths, and
/// understands trial heartbeats and [segments](crate::message::SegmentHeader).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PathOptions {
    /// True if traffic costs the host money, so that idle links send as little as they can.
    pub is_metered: bool,
    /// True if frames must be sent over TCP, even where UDP works.
    pub is_tcp_only: bool,
}

/// A message of the key exchange that renews the keys of a control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exchange {
    /// The first message of a Noise `NN` handshake.
    Offer(Vec<u8>),
    /// The second message of the handshake, and the last one under its sender's old key.
    Answer(Vec<u8>),
    /// The last message under the old key of the side that made the offer.
    Done,
}

/// One message on a control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// The sender's identity and capabilities, sent once at the start of the connection.
    Hello(Hello),
    /// The reason why the sender is closing the connection.
    Refusal(Refusal),
    /// A keepalive, which shows that the sender is still running.
    Heartbeat,
    /// The key that the receiver must use from now on when sealing for the sender.
    Key(SessionKey),
    /// The sender lets frames flow over the link (`true`), or no longer does (`false`).
    Ready(bool),
    /// A gossip envelope for the receiver.
    Gossip(Vec<u8>),
    /// A message for the receiver or another peer, which is forwarded hop by hop.
    Routed(Routed),
    /// A message that sets up or checks the fast datapath.
    FastDatapath(FastDatapathMessage),
    /// A piece of a control connection between two other peers, or between one and the receiver.
    Relayed(Relayed),
    /// The sender's certificate and settings, sent before its hello.
    Introduction(Introduction),
    /// A new host's application to join, or the reply to it. No other message is exchanged with an applicant.
    Join(Vec<u8>),
    /// The sender wants a [data stream](crate::data_stream) beside this connection.
    StreamRequest,
    /// A ticket with which the receiver may open a data stream to the sender.
    StreamTicket(Ticket),
    /// The sender's settings for paths.
    PathOptions(PathOptions),
    /// A step of a key exchange.
    Exchange(Exchange),
}

const HELLO: u8 = 1;
const REFUSAL: u8 = 2;
const HEARTBEAT: u8 = 3;
const KEY: u8 = 4;
const READY: u8 = 5;
const GOSSIP: u8 = 6;
const ROUTED: u8 = 7;
const FAST_DATAPATH: u8 = 8;
const RELAYED: u8 = 9;
const INTRODUCTION: u8 = 10;
const JOIN: u8 = 11;
const STREAM_REQUEST: u8 = 12;
const STREAM_TICKET: u8 = 13;
const PATH_OPTIONS: u8 = 14;
const EXCHANGE_OFFER: u8 = 15;
const EXCHANGE_ANSWER: u8 = 16;
const EXCHANGE_DONE: u8 = 17;

impl Control {
    /// Encodes the control message.
    pub fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        match self {
            Self::Hello(hello) => hello.write(writer.u8(HELLO)),
            Self::Refusal(refusal) => refusal.write(writer.u8(REFUSAL)),
            Self::Heartbeat => {
                writer.u8(HEARTBEAT);
            }
            Self::Key(key) => {
                writer.u8(KEY).u32(key.receiver.0).u8(key.suite.code()).raw(&key.key);
            }
            Self::Ready(ready) => {
                writer.u8(READY).bool(*ready);
            }
            Self::Gossip(bytes) => {
                writer.u8(GOSSIP).raw(bytes);
            }
            Self::Routed(routed) => {
                writer.u8(ROUTED).u8(routed.hops);
                writer.peer(routed.source).peer(routed.destination);
                writer.raw(&routed.body);
            }
            Self::FastDatapath(message) => message.write(writer.u8(FAST_DATAPATH)),
            Self::Relayed(relayed) => relayed.write(writer.u8(RELAYED)),
            Self::Introduction(introduction) => introduction.write(writer.u8(INTRODUCTION)),
            Self::Join(bytes) => {
                writer.u8(JOIN).raw(bytes);
            }
            Self::StreamRequest => {
                writer.u8(STREAM_REQUEST);
            }
            Self::StreamTicket(ticket) => {
                writer.u8(STREAM_TICKET).u64(ticket.0);
            }
            Self::Exchange(Exchange::Offer(bytes)) => {
                writer.u8(EXCHANGE_OFFER).raw(bytes);
            }
            Self::Exchange(Exchange::Answer(bytes)) => {
                writer.u8(EXCHANGE_ANSWER).raw(bytes);
            }
            Self::Exchange(Exchange::Done) => {
                writer.u8(EXCHANGE_DONE);
            }
            Self::PathOptions(options) => {
                writer.u8(PATH_OPTIONS).bool(options.is_metered).bool(options.is_tcp_only);
            }
        }
        writer.into_bytes()
    }

    /// Parses a control message.
    ///
    /// # Errors
    /// A field is truncated, too long, not valid text, or unknown.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let message = match reader.u8("control message kind")? {
            HELLO => Self::Hello(Hello::read(&mut reader)?),
            REFUSAL => Self::Refusal(Refusal::read(&mut reader)?),
            HEARTBEAT => Self::Heartbeat,
            KEY => Self::Key(SessionKey::read(&mut reader)?),
            READY => Self::Ready(reader.bool("ready flag")?),
            GOSSIP => Self::Gossip(reader.rest().to_vec()),
            ROUTED => Self::Routed(Routed {
                hops: reader.u8("hop limit")?,
                source: reader.peer("source peer")?,
                destination: reader.peer("destination peer")?,
                body: reader.rest().to_vec(),
            }),
            FAST_DATAPATH => Self::FastDatapath(FastDatapathMessage::read(&mut reader)?),
            RELAYED => Self::Relayed(Relayed::read(&mut reader)?),
            INTRODUCTION => Self::Introduction(Introduction::read(&mut reader)?),
            JOIN => Self::Join(reader.rest().to_vec()),
            STREAM_REQUEST => Self::StreamRequest,
            STREAM_TICKET => Self::StreamTicket(Ticket(reader.u64("ticket")?)),
            EXCHANGE_OFFER => Self::Exchange(Exchange::Offer(reader.rest().to_vec())),
            EXCHANGE_ANSWER => Self::Exchange(Exchange::Answer(reader.rest().to_vec())),
            EXCHANGE_DONE => Self::Exchange(Exchange::Done),
            PATH_OPTIONS => Self::PathOptions(PathOptions {
                is_metered: reader.bool("metered flag")?,
                is_tcp_only: reader.bool("TCP flag")?,
            }),
            value => return Err(Malformed::unknown("control message kind", value)),
        };
        reader.finish("control message")?;
        Ok(message)
    }
}

impl SessionKey {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let receiver = ReceiverIndex(reader.u32("receiver index")?);
        let code = reader.u8("suite")?;
        let suite = Suite::from_code(code).ok_or_else(|| Malformed::unknown("suite", code))?;
        let key = reader.array("session key")?;
        Ok(Self { receiver, suite, key })
    }
}

impl Introduction {
    fn write(&self, writer: &mut Writer) {
        writer.bytes16(&self.certificate);
        for (name, value) in &self.settings {
            writer.text(name).text(value);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let certificate = reader.bytes16(MAX_INTRODUCTION_FIELD, "certificate")?.to_vec();
        let mut settings = Vec::new();
        while reader.remaining() > 0 {
            let name = reader.text(MAX_INTRODUCTION_FIELD, "setting")?;
            let value = reader.text(MAX_INTRODUCTION_FIELD, "setting")?;
            settings.push((name.to_owned(), value.to_owned()));
            Malformed::check_len("list of settings", settings.len(), MAX_SETTINGS)?;
        }
        Ok(Self { certificate, settings })
    }
}

impl Hello {
    fn write(&self, writer: &mut Writer) {
        writer.peer(self.name).text(self.nickname.as_str());
        writer.u64(self.uid.0).u64(self.started).u16(self.port);
        writer.bool(self.aes).bool(self.trusts).u16(self.mtu);
        let pools = self.pools.iter().take(MAX_POOLS.into());
        writer.u16(u16::try_from(pools.len()).unwrap_or(MAX_POOLS));
        for pool in pools {
            writer.text(pool);
        }
        writer.text(&self.version);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            name: reader.peer("peer name")?,
            nickname: Nickname::new(reader.text(Nickname::MAX, "nickname")?),
            uid: PeerUid(reader.u64("peer uid")?),
            started: reader.u64("start time")?,
            port: reader.u16("port")?,
            aes: reader.bool("aes flag")?,
            trusts: reader.bool("trust flag")?,
            mtu: reader.u16("mtu")?,
            pools: Self::read_pools(reader)?,
            version: reader.text(MAX_TEXT, "version")?.to_owned(),
        })
    }

    fn read_pools(reader: &mut Reader<'_>) -> Result<Vec<String>, Malformed> {
        let count = reader.u16("pool count")?;
        Malformed::check_len("pool list", count.into(), MAX_POOLS.into())?;
        (0..count).map(|_| reader.text(64, "pool").map(str::to_owned)).collect()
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
    fn an_oversized_relayed_piece_is_rejected() {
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
    fn a_truncated_or_overlong_hello_is_rejected() {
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
    fn an_overlong_refusal_text_is_truncated_and_still_parses() {
        let refusal = Refusal::new(RefusalReason::Range, "é".repeat(400));
        let message = Control::Refusal(refusal);
        assert_eq!(Control::parse(&message.emit()), Ok(message));
    }

    proptest! {
        #[test]
        fn preamble_is_read_back(oldest: u8, newest: u8, password: bool, cluster: [u8; 8]) {
            let preamble = Preamble { oldest, newest, password, pairs: oldest < newest, is_applicant: !password, cluster };
            let bytes: [u8; PREAMBLE_LEN] = preamble.emit().try_into().unwrap();
            prop_assert_eq!(Preamble::parse(&bytes), Ok(preamble));
        }

        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = Control::parse(&bytes);
        }
    }
}
