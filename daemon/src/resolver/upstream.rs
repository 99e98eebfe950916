//! The upstream DNS servers: finding and querying them.
//!
//! The servers are the host's own, reread regularly since networks change. The first gets a head start, then the next
//! is queried too, and so on. The first answer is relayed unchanged, and an error only if no server has an answer. An
//! NXDOMAIN waits for earlier servers, which may know private names. Nothing is cached.
//!
//! Invariant: none of our own addresses is among them, so queries cannot loop.

mod flights;
mod silence;

use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{debug, info, warn};
use weft_dns::{Transport, truncate_for_udp};
use weft_linux::net::resolv_conf;
use weft_queries::exchange::{ReplyRank, exchange};

use self::flights::PendingReplies;
use self::silence::SilentServers;

/// A query for the name servers of the root zone, which reveals nothing. Any reply to it will do.
const PROBE: &[u8] = b"wf\x01\0\0\x01\0\0\0\0\0\0\0\0\x02\0\x01";
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The upstream servers.
#[derive(Debug)]
pub(super) struct Upstream {
    /// The `resolv.conf` files. The first one that can be read is used.
    files: Vec<PathBuf>,
    /// The resolver's own addresses, which are never queried.
    own: Vec<SocketAddr>,
    /// The time that each server has to reply.
    time_limit: Duration,
    list: Mutex<ServerList>,
    silence: Arc<Mutex<SilentServers>>,
    /// Limits sockets, so that silent servers do not exhaust the process's file descriptors.
    sockets: Arc<Semaphore>,
    /// Lets one [`Self::probe`] run at a time.
    probes: Semaphore,
}

/// The list of servers as it was last read.
#[derive(Debug)]
struct ServerList {
    read_at: Instant,
    servers: Arc<[SocketAddr]>,
    /// True if the servers are queried over TCP, whatever transport the client used.
    tcp_only: bool,
}

impl Upstream {
    /// Reads the servers from the first of these files that can be read, leaving out those among `own`.
    pub(super) fn new(files: Vec<PathBuf>, own: Vec<SocketAddr>, time_limit: Duration) -> Self {
        let list = read(&files, &own, Instant::now());
        report(&files, &list.servers);
        Self {
            files,
            own,
            time_limit,
            list: Mutex::new(list),
            silence: Arc::default(),
            sockets: Arc::new(Semaphore::new(MAX_SOCKETS)),
            probes: Semaphore::new(1),
        }
    }

    /// Returns the servers in the order they are queried. The file is read again every second.
    pub(super) fn servers(&self) -> Arc<[SocketAddr]> {
        self.servers_at(Instant::now()).0
    }

    /// Returns the servers if none of them answers.
    pub(super) fn all_failing(&self) -> Option<Arc<[SocketAddr]>> {
        let servers = self.list.lock().unwrap_or_else(PoisonError::into_inner).servers.clone();
        let now = Instant::now();
        let are_failing = self.silence(|silence| servers.iter().all(|server| silence.is_failing(*server, now)));
        (are_failing && !servers.is_empty()).then_some(servers)
    }

    /// Returns the servers, and whether they are queried over TCP only.
    fn servers_at(&self, now: Instant) -> (Arc<[SocketAddr]>, bool) {
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(list.read_at) >= RESOLV_CONF_RELOAD_INTERVAL {
            let before = std::mem::replace(&mut *list, read(&self.files, &self.own, now));
            if before.servers != list.servers {
                report(&self.files, &list.servers);
            }
        }
        (list.servers.clone(), list.tcp_only)
    }

    /// Returns the first answer that any server gives. If none gives one in time, returns the most useful of their
    /// errors, or `None` if there was no reply at all.
    pub(super) async fn ask(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (servers, tcp_only) = self.servers_at(Instant::now());
        if tcp_only && transport == Transport::Udp {
            let reply = self.ask_each(&servers, query, Transport::Tcp).await?;
            return Some(truncate_for_udp(reply, query));
        }
        self.ask_each(&servers, query, transport).await
    }

    /// Asks the servers until one replies. Docker asks them by itself, so their failure would go unnoticed otherwise.
    pub(super) async fn probe(&self) {
        let Ok(_only) = self.probes.try_acquire() else {
            return;
        };
        let mut is_answered = false;
        while !is_answered && !self.servers().is_empty() {
            // One lost datagram is no failure.
            is_answered = tokio::select! {
                Some(_) = self.ask(PROBE, Transport::Udp) => true,
                Some(_) = async {
                    sleep(self.time_limit / 2).await;
                    self.ask(PROBE, Transport::Udp).await
                } => true,
                else => false,
            };
            sleep(PROBE_INTERVAL).await;
        }
    }

    async fn ask_each(&self, servers: &[SocketAddr], query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let query: Arc<[u8]> = query.into();
        let started = Instant::now();
        let mut flights = PendingReplies::new(self.silence.clone());
        let mut best: Option<(ReplyRank, Vec<u8>)> = None;
        for (index, server) in servers.iter().copied().enumerate() {
            flights.add(index, server, self.ask_one(query.clone(), server, transport));
            let is_last = index + 1 == servers.len();
            let time = self.silence(|silence| silence.head_start(server, servers.len(), Instant::now()));
            let mut head_start = std::pin::pin!(sleep(time));
            loop {
                let (from, reply) = tokio::select! {
                    Some(done) = flights.next() => done,
                    () = &mut head_start, if !is_last => {
                        debug!(%server, "no reply from this upstream server yet: also querying the next");
                        self.silence(|silence| silence.record_silence(server, Instant::now()));
                        break;
                    }
                    else => break,
                };
                if let Some(reply) = reply {
                    let worth = ReplyRank::of(&reply);
                    match worth {
                        ReplyRank::Answer => return Some(reply),
                        ReplyRank::Denial => return Some(confirm_nxdomain(reply, from, flights, started).await),
                        ReplyRank::Refusal | ReplyRank::Failure | ReplyRank::Misunderstanding => {
                            debug!(from, ?worth, "an upstream server has no answer");
                        }
                    }
                    if best.as_ref().is_none_or(|(best_rank, _)| worth > *best_rank) {
                        best = Some((worth, reply));
                    }
                }
                if from == index && !is_last {
                    break;
                }
            }
        }
        best.map(|(_, reply)| reply)
    }

    /// Queries one server, and returns its reply if it comes in time.
    fn ask_one(
        &self,
        query: Arc<[u8]>,
        server: SocketAddr,
        transport: Transport,
    ) -> impl Future<Output = Option<Vec<u8>>> + use<> {
        let time_limit = self.time_limit;
        let sockets = self.sockets.clone();
        let reply = async move {
            let _permit = sockets.acquire().await;
            exchange(&query, server, transport).await
        };
        async move {
            timeout(time_limit, reply)
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
                .inspect_err(|error| debug!(%server, %error, "upstream server failed"))
                .ok()
        }
    }

    fn silence<T>(&self, access: impl FnOnce(&mut SilentServers) -> T) -> T {
        access(&mut self.silence.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// After an NXDOMAIN, waits for the earlier servers, which may know the name; returns their answer if in time.
async fn confirm_nxdomain(denial: Vec<u8>, from: usize, mut flights: PendingReplies, started: Instant) -> Vec<u8> {
    let mut end = std::pin::pin!(sleep_until((started + NXDOMAIN_DELAY).into()));
    while flights.is_waiting_before(from) {
        let reply = tokio::select! {
            Some((_, reply)) = flights.next() => reply,
            () = &mut end => break,
        };
        if let Some(reply) = reply.filter(|reply| ReplyRank::of(reply) == ReplyRank::Answer) {
            return reply;
        }
    }
    denial
}

/// Reads the servers from the first readable file. If there is none, acts as if it were empty, as the C libraries do.
fn read(files: &[PathBuf], own: &[SocketAddr], now: Instant) -> ServerList {
    let text = files.iter().find_map(|file| read_file(file)).unwrap_or_default();
    let servers = resolv_conf::servers(&text).into_iter();
    let others = servers.filter(|server| !own.iter().any(|own| is_own(*server, *own)));
    ServerList { read_at: now, servers: others.collect(), tcp_only: resolv_conf::parse(&text).use_vc }
}

fn read_file(file: &Path) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    if let Err(error) = File::open(file).and_then(|opened| opened.take(MAX_RESOLV_CONF_SIZE).read_to_end(&mut text)) {
        debug!(file = %file.display(), %error, "the list of upstream DNS servers cannot be read");
        return None;
    }
    Some(text)
}

fn report(files: &[PathBuf], servers: &[SocketAddr]) {
    if servers.is_empty() {
        warn!(
            ?files,
            "no upstream DNS server but this one: names outside the domain are not found; name another there"
        );
    } else {
        info!(?servers, "upstream DNS servers");
    }
}

/// Returns whether a query sent to `server` would arrive at the resolver's own address `own`.
fn is_own(server: SocketAddr, own: SocketAddr) -> bool {
    if server.port() != own.port() {
        return false;
    }
    if server.ip() == own.ip() {
        return true;
    }
    if own.ip().is_unspecified() {
        return is_local_address(server.ip());
    }
    // A packet sent to the unspecified address goes to this host.
    server.ip().is_unspecified() && own.ip().is_loopback()
}

/// Returns whether an address is local: the kernel then uses it as the source for packets sent to it.
fn is_local_address(addr: IpAddr) -> bool {
    let any = weft_queries::exchange::any(addr);
    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((addr, 1))?;
        socket.local_addr()
    });
    addr.is_loopback() || addr.is_unspecified() || source.is_ok_and(|source| source.ip() == addr)
}

/// The time after a query until which an NXDOMAIN waits for earlier servers: longer than a retransmission takes, and
/// within the four seconds of Docker's resolver.
const NXDOMAIN_DELAY: Duration = Duration::from_secs(2);
/// The interval at which `resolv.conf` is read again.
const RESOLV_CONF_RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The most bytes that are read of `resolv.conf`, far more than any setting of the C libraries needs.
const MAX_RESOLV_CONF_SIZE: u64 = 1 << 16;
/// The most sockets that may be open to upstream servers: three for each query that may wait, so that those which
/// wait for three silent servers hold up no other.
const MAX_SOCKETS: usize = 6144;

#[cfg(test)]
mod tests;
