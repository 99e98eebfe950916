//! The reasons why a connection is not established, has ended, or is slower than it could be.
//!
//! Each [`Reason`] has one text and at most one remedy. Code matches on the variants, never on the text.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use thiserror::Error;
use weft_wire::control::{Refusal, RefusalReason};
use weft_wire::{Nickname, PeerName};

use crate::Target;

/// The reason for the state of a connection or a target.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Reason {
    /// The target's name could not be resolved.
    #[error("cannot resolve {host}: {error}")]
    Unresolved {
        /// The host name that was looked up.
        host: String,
        /// The resolver's error.
        error: String,
    },
    /// The target's name resolves to no address.
    #[error("{0} has no address")]
    NoAddress(String),
    /// Nothing listens at the address. The text is the operating system's error.
    #[error("cannot connect to {0}: {1}")]
    PortClosed(SocketAddr, String),
    /// The connection attempt failed with another error of the operating system.
    #[error("cannot connect to {0}: {1}")]
    ConnectFailed(SocketAddr, String),
    /// One address did not answer within its share of the dial's time.
    #[error("no answer from {0} within {1:?}")]
    NoAnswer(SocketAddr, Duration),
    /// The whole dial has timed out.
    #[error("no answer from {host} port {port} within {} s", waited.as_secs())]
    DialTimeout {
        /// The name or address that was dialled.
        host: String,
        /// The TCP port that was dialled.
        port: u16,
        /// The time that the dial was allowed.
        waited: Duration,
    },
    /// An address that gossip gave for one peer leads to this other one.
    #[error("another peer is there, {0}")]
    OtherPeer(PeerName),
    /// This host does not dial, because it would refuse the connection itself.
    #[error("{}", .0.description())]
    Postponed(RefusalReason),
    /// This host has refused the connection.
    #[error("{}: {}", .0.reason.description(), .0.text)]
    RefusedByUs(Refusal),
    /// The other host has refused the connection.
    #[error("{} (peer says: {})", .0.reason.description(), .0.text)]
    RefusedByPeer(Refusal),
    /// A target has not named this host.
    #[error("waiting to be named: on {host}, run `weft connect {us}`, or `weft invite` if a NAT hides this host")]
    AwaitingName {
        /// The target.
        host: Target,
        /// The address at which the target sees this host.
        us: Target,
    },
    /// A host that we have not named asks to join.
    #[error("{nickname:?} at {address} is waiting to join: if that host is yours, run `weft connect {address}`")]
    Waiting {
        /// The nickname that the host claims.
        nickname: String,
        /// The address at which the host could be named.
        address: Target,
    },
    /// This target has led to another host before, and a name admits only one.
    #[error("{0} is not the host that this name was given for: if the new one is yours, run `weft connect {0}`")]
    NameUsed(Target),

    /// The handshake is running.
    #[error("handshake")]
    Handshake,
    /// The peer has another connection, which may be dead.
    #[error("checking whether another connection of this peer is alive")]
    Contest,
    /// Both ends have dialled, and the peer decides which connection stays.
    #[error("the peer chooses between two connections")]
    Standby,
    /// The peer has not sent its key for frames yet.
    #[error("waiting for the peer's key")]
    AwaitingKey,
    /// No heartbeat has come from this UDP port yet.
    #[error("waiting for a UDP heartbeat from port {0}")]
    AwaitingHeartbeat(u16),
    /// The two hosts have not exchanged their state yet.
    #[error("waiting for equal address rings and policies")]
    AwaitingSync,
    /// The peer has not said that it is ready.
    #[error("waiting for the peer to be ready")]
    AwaitingPeer,
    /// Heartbeats from this UDP port have stopped.
    #[error("UDP heartbeat lost: is UDP port {0} open?")]
    HeartbeatLost(u16),

    /// Frames take TCP, because this UDP port is not reached.
    #[error("UDP does not pass, so frames take TCP or a detour, which is slower: open UDP port {0} both ways")]
    UdpBlocked(u16),
    /// Many heartbeats are lost.
    #[error("UDP loses packets, so frames take TCP or a detour if that is better: check the network between the hosts")]
    Lossy,
    /// Short datagrams pass, and those of the size that every path has to carry do not.
    #[error(
        "UDP packets of 576 bytes are dropped, so frames take TCP or a detour: check the network between the hosts"
    )]
    LongDatagramsDropped,
    /// This address has stopped answering, and another address of the peer has taken over.
    #[error("{0} does not answer any more, so frames take another address: check that link")]
    OnBackup(IpAddr),
    /// The control connection has fallen silent while UDP works, and no data stream to this port has answered since.
    #[error("TCP no longer passes; frames flow, but may not after a reboot. Open TCP port {0} between them")]
    TcpBlocked(u16),
    /// Control messages go over this neighbour, because neither end can dial the other.
    #[error("control over {0}")]
    Relayed(Nickname),
    /// No neighbour passes on the control messages of a relayed connection.
    #[error("no way for control")]
    NoRelay,
    /// The fast datapath was asked for, and the text says why it is not used.
    #[error("no fastdp: {0}")]
    NoFastDatapath(String),

    /// The stream has ended. The text is the error of the socket or of the channel.
    #[error("{0}")]
    Closed(String),
    /// The peer has ended a relayed connection.
    #[error("the other side closed the connection")]
    RelayClosed,
    /// The handshake did not finish in this time.
    #[error("no handshake within {} s", .0.as_secs())]
    HandshakeTimeout(Duration),
    /// The peer was silent for this long.
    #[error("nothing was received over TCP for {} s", .0.as_secs())]
    KeepaliveTimeout(Duration),
    /// The peer does not acknowledge the bytes of the control connection.
    #[error("the peer does not acknowledge what is sent to it")]
    NotAcknowledged,
    /// The peer has made a new connection, and the old one did not answer.
    #[error("it did not respond when its peer reconnected")]
    Superseded,
    /// Too many handshakes were running.
    #[error("it was closed to make room for other connections")]
    Evicted,
    /// The target was forgotten during the handshake.
    #[error("it is no longer needed")]
    Abandoned,
    /// A data stream belongs to no connection.
    #[error("its ticket for a data stream is not known")]
    UnknownTicket,
    /// The connection has to agree on its datapath again.
    #[error("recreated: the trusted subnets have changed")]
    TrustedSubnetsChanged,
    /// The connection was interrupted while there was news that must arrive before any frame.
    #[error("recreated: frames must wait until the peer has caught up")]
    BehindOnNews,
    /// The control channel cannot encrypt any more messages.
    #[error("its encryption key has reached its usage limit")]
    KeyExhausted,

    /// The dialled host ended the connection for this reason without having sent a byte.
    #[error("{0}; it may be busy, or not answering after wrong passwords")]
    Mute(Box<Self>),
    /// Two reasons apply, of which the first matters more.
    #[error("{0}; {1}")]
    Both(Box<Self>, Box<Self>),
}

/// The settings of this host that a remedy depends on.
#[derive(Debug, Clone, Copy)]
pub struct RemedyContext {
    /// This host's port, if it was dialled because the target names none.
    pub implied_port: Option<u16>,
    /// True if this host was given a password.
    pub has_password: bool,
    /// True if this host has a certificate, so that no password is of any use.
    pub has_certificate: bool,
}

impl Reason {
    /// Combines this reason with one that matters less.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self::Both(Box::new(self), Box::new(other))
    }

    /// Returns the text for the user: the reason, with its remedy.
    pub fn explain(&self, context: RemedyContext) -> String {
        let Some(remedy) = self.remedy(context) else {
            return self.to_string();
        };
        match self.refusal() {
            // The remedy says more than the refusal's own text, which cannot know who reads it.
            Some(refusal @ RefusalReason::PasswordOnOneSide) => format!("{}: {remedy}", refusal.description()),
            Some(RefusalReason::WrongPassword) if context.has_certificate => remedy,
            Some(_) | None => format!("{self}: {remedy}"),
        }
    }

    /// Returns the refusal reason, if either end has refused the connection.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other reasons are no refusals")]
    pub fn refusal(&self) -> Option<RefusalReason> {
        match self {
            Self::RefusedByUs(refusal) | Self::RefusedByPeer(refusal) => Some(refusal.reason),
            Self::Postponed(reason) => Some(*reason),
            Self::AwaitingName { .. } | Self::Waiting { .. } | Self::NameUsed(_) => Some(RefusalReason::NotNamed),
            Self::Both(first, second) => first.refusal().or(second.refusal()),
            _ => None,
        }
    }

    /// Returns the first of several reasons, or the only one.
    pub fn primary(&self) -> &Self {
        if let Self::Both(first, _) = self { first.primary() } else { self }
    }

    /// Returns whether the passwords may differ. Silence suggests that too, because a host stops answering after too
    /// many wrong passwords.
    pub fn suggests_wrong_password(&self) -> bool {
        matches!(self.refusal(), Some(RefusalReason::WrongPassword | RefusalReason::Throttled))
            || matches!(self.primary(), Self::Mute(_))
    }

    /// Returns advice for the user, unless the reason's text already has it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other reasons have their remedy in their text, or none")]
    fn remedy(&self, context: RemedyContext) -> Option<String> {
        if self.refusal() == Some(RefusalReason::PasswordOnOneSide) {
            let remedy = if context.has_certificate {
                "this network admits only invited hosts: run `weft invite`, and its line on the other host"
            } else if context.has_password {
                "this host has one and the other has none"
            } else {
                "this host has none and the other has one, or wants a line from `weft invite`"
            };
            return Some(remedy.to_owned());
        }
        if self.refusal() == Some(RefusalReason::WrongPassword) && context.has_certificate {
            let remedy = "the other host is not of this network, which admits only invited hosts: to move it here, run `weft reset` there, and then the line that `weft invite` prints";
            return Some(remedy.to_owned());
        }
        match self.primary() {
            Self::NoAnswer(address, _) => Some(format!("is TCP port {} open?", address.port())),
            Self::DialTimeout { port, .. } => Some(format!("is TCP port {port} open?")),
            Self::PortClosed(..) => context.implied_port.map(|port| {
                format!("no weft listens there, or at another port than ours, {port}: then name it as HOST:PORT")
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_explained_with_its_remedy() {
        let address = "192.0.2.1:6783".parse().unwrap();
        let waited = Duration::from_secs(5);
        let one_side = Reason::RefusedByPeer(Refusal::new(RefusalReason::PasswordOnOneSide, "details"));
        let closed = Reason::PortClosed(address, "Connection refused".to_owned());
        for (has_password, reason, text) in [
            (true, one_side.clone(), "password on one side only: this host has one and the other has none"),
            (
                false,
                one_side,
                "password on one side only: this host has none and the other has one, or wants a line from `weft invite`",
            ),
            (
                true,
                Reason::NoAnswer(address, waited),
                "no answer from 192.0.2.1:6783 within 5s: is TCP port 6783 open?",
            ),
            (
                true,
                Reason::DialTimeout { host: "h1".to_owned(), port: 6783, waited }.and(Reason::NoRelay),
                "no answer from h1 port 6783 within 5 s; no way for control: is TCP port 6783 open?",
            ),
            (
                true,
                closed.clone(),
                "cannot connect to 192.0.2.1:6783: Connection refused: no weft listens there, or at another port than ours, 7000: then name it as HOST:PORT",
            ),
        ] {
            assert_eq!(
                reason.explain(RemedyContext { implied_port: Some(7000), has_password, has_certificate: false }),
                text
            );
        }
        assert_eq!(
            closed.explain(RemedyContext { implied_port: None, has_password: true, has_certificate: false }),
            closed.to_string()
        );
    }

    #[test]
    fn a_wrong_password_is_suspected_by_the_kind_of_reason_and_not_by_its_text() {
        assert!(refused(RefusalReason::WrongPassword, "").suggests_wrong_password());
        assert!(refused(RefusalReason::Throttled, "").suggests_wrong_password());
        assert!(Reason::Mute(Box::new(Reason::RelayClosed)).suggests_wrong_password());
        assert!(!refused(RefusalReason::OtherCluster, "wrong password").suggests_wrong_password());
    }

    fn refused(reason: RefusalReason, text: &str) -> Reason {
        Reason::RefusedByPeer(Refusal::new(reason, text))
    }
}
