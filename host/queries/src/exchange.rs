//! Queries one server and ranks its reply.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use weft_dns::Transport;

use crate::tcp::{MAX_MESSAGE, read_message, write_message};

/// Asks a server over the same transport as the client asked us.
pub async fn exchange(query: &[u8], server: SocketAddr, transport: Transport) -> io::Result<Vec<u8>> {
    match transport {
        Transport::Udp => by_datagram(query, UdpSocket::bind((any(server.ip()), 0)).await?, server).await,
        Transport::Tcp => by_connection(query, TcpStream::connect(server).await?).await,
    }
}

/// Asks over a socket that is for this query alone: the system gives it a random port, which a forger of replies
/// would have to guess, and lets through nothing but what comes from that server.
pub async fn by_datagram(query: &[u8], socket: UdpSocket, server: SocketAddr) -> io::Result<Vec<u8>> {
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let Ok(received) = timeout(RETRANSMIT_TIMEOUT, next_datagram(&socket)).await else {
            socket.send(query).await?;
            continue;
        };
        let datagram = received?;
        if is_reply(&datagram, query) {
            return Ok(datagram);
        }
    }
}

/// Receives the next datagram. No buffer is held while waiting: hundreds of queries may wait for a silent server, and a
/// reply may have 64 KiB.
async fn next_datagram(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    socket.peek(&mut [0]).await?;
    let mut datagram = Vec::with_capacity(MAX_MESSAGE);
    socket.recv_buf(&mut datagram).await?;
    datagram.shrink_to_fit();
    Ok(datagram)
}

/// Returns the unspecified address of the same family.
pub fn any(addr: IpAddr) -> IpAddr {
    if addr.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Asks over a connection that is for this query alone.
pub async fn by_connection(query: &[u8], mut stream: TcpStream) -> io::Result<Vec<u8>> {
    stream.set_nodelay(true)?;
    write_message(&mut stream, query).await?;
    let reply = read_message(&mut stream).await?;
    if is_reply(&reply, query) { Ok(reply) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Returns whether these bytes are a response with the query's id.
fn is_reply(bytes: &[u8], query: &[u8]) -> bool {
    let response = bytes.get(2).is_some_and(|flags| flags & 0x80 != 0);
    bytes.len() >= HEADER_LEN && response && bytes.first_chunk::<2>() == query.first_chunk::<2>()
}

/// The usefulness of an upstream reply, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyRank {
    /// The server does not serve us, or not this name.
    Refusal,
    /// The server tried and failed (SERVFAIL).
    Failure,
    /// The server did not understand the query; the client may retry with a simpler one.
    Misunderstanding,
    /// The name does not exist (NXDOMAIN).
    Denial,
    /// The reply has the name's records, or says that it has none of this type.
    Answer,
}

impl ReplyRank {
    /// Ranks a reply as the C libraries do: anything but an answer is a reason to try the next server.
    pub fn of(reply: &[u8]) -> Self {
        let Some([_, _, flags, flags_low, _, _, answers @ .., _, _, _, _]) = reply.first_chunk::<HEADER_LEN>() else {
            return Self::Refusal;
        };
        match flags_low & 15 {
            // Neither authoritative nor recursive: a server for other zones.
            NO_ERROR if *answers == [0, 0] && flags & AUTHORITATIVE == 0 && flags_low & RECURSIVE == 0 => Self::Refusal,
            NO_ERROR => Self::Answer,
            NO_SUCH_NAME => Self::Denial,
            FORMAT_ERROR | NOT_IMPLEMENTED => Self::Misunderstanding,
            SERVER_FAILURE => Self::Failure,
            _ => Self::Refusal,
        }
    }
}

/// The length of a DNS header in bytes.
const HEADER_LEN: usize = 12;
/// The time after which a query over UDP is assumed lost, and sent again.
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(1500);
const AUTHORITATIVE: u8 = 4;
const RECURSIVE: u8 = 0x80;
const NO_ERROR: u8 = 0;
const FORMAT_ERROR: u8 = 1;
const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;
const NOT_IMPLEMENTED: u8 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_with_the_same_id_is_a_reply() {
        let query = [7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
        let with = |at: usize, value: u8| {
            let mut bytes = query;
            bytes[2] = 0x80;
            bytes[at] = value;
            is_reply(&bytes, &query)
        };
        assert!(with(3, 0));
        assert!(!with(0, 8) && !with(1, 8) && !with(2, 1));
        assert!(!is_reply(&[7, 7, 0x80], &query));
    }

    #[test]
    fn an_answer_ranks_above_any_error() {
        let rank = |flags, flags_low, answers| ReplyRank::of(&[0, 7, flags, flags_low, 0, 1, 0, answers, 0, 0, 0, 0]);
        assert_eq!(rank(0x81, 0x80, 1), ReplyRank::Answer);
        assert_eq!(rank(0x81, 0x80, 0), ReplyRank::Answer, "no records of that type");
        assert_eq!(rank(0x85, 0x00, 0), ReplyRank::Answer, "the same from who must know");
        assert_eq!(rank(0x81, 0x83, 0), ReplyRank::Denial, "no such name");
        assert_eq!(rank(0x81, 0x00, 0), ReplyRank::Refusal, "a referral");
        for (code, expected) in [
            (1, ReplyRank::Misunderstanding),
            (2, ReplyRank::Failure),
            (4, ReplyRank::Misunderstanding),
            (5, ReplyRank::Refusal),
            (9, ReplyRank::Refusal),
        ] {
            assert_eq!(rank(0x81, 0x80 | code, 0), expected);
        }
        let ranks = [ReplyRank::Refusal, ReplyRank::Failure, ReplyRank::Misunderstanding, ReplyRank::Denial];
        assert!(ranks.is_sorted() && ranks[3] < ReplyRank::Answer);
    }
}
