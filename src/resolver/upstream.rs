//! The upstream DNS servers: finding and querying them.
//!
//! They are the host's own servers, reread regularly since networks change. The first gets a head start, then the next
//! is queried too, and so on. The first answer is relayed unchanged, and an error only if no server has an answer.
//! An NXDOMAIN waits for earlier servers, which may know private names. Nothing is cached.
//!
//! Invariant: none of our own addresses is among them, so queries cannot loop.

pub(crate) mod exchange;
mod flights;
mod resolv_conf;
mod silence;

use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{debug, info, warn};
use weft_dns::{Transport, over_udp};

use self::exchange::{Worth, exchange};
use self::flights::Flights;
use self::silence::Silence;

/// The upstream servers.
#[derive(Debug)]
pub(super) struct Upstream {
    /// The first that can be read lists them.
    files: Vec<PathBuf>,
    /// Where we listen ourselves.
    own: Vec<SocketAddr>,
    /// How long each server has.
    time_limit: Duration,
    list: Mutex<List>,
    silence: Arc<Mutex<Silence>>,
    /// Limits sockets, so that silent servers do not exhaust the process's file descriptors.
    sockets: Arc<Semaphore>,
}

/// What was last read.
#[derive(Debug)]
struct List {
    looked: Instant,
    servers: Arc<[SocketAddr]>,
    /// They are asked over TCP, whatever the client's query came by.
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
        }
    }

    /// The servers in the order they are asked; the file is read again every second.
    pub(super) fn servers(&self) -> Arc<[SocketAddr]> {
        self.servers_at(Instant::now()).0
    }

    /// The servers, if none of them answers.
    pub(super) fn all_failing(&self) -> Option<Arc<[SocketAddr]>> {
        let servers = self.list.lock().unwrap_or_else(PoisonError::into_inner).servers.clone();
        let now = Instant::now();
        let are_failing = self.silence(|silence| servers.iter().all(|server| silence.is_failing(*server, now)));
        (are_failing && !servers.is_empty()).then_some(servers)
    }

    /// The servers, and whether they are asked over TCP only.
    fn servers_at(&self, now: Instant) -> (Arc<[SocketAddr]>, bool) {
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(list.looked) >= RELOAD_INTERVAL {
            let before = std::mem::replace(&mut *list, read(&self.files, &self.own, now));
            if before.servers != list.servers {
                report(&self.files, &list.servers);
            }
        }
        (list.servers.clone(), list.tcp_only)
    }

    /// The first answer any server gives. If none gives one in its time, the most useful of their errors;
    /// none if there was no reply at all.
    pub(super) async fn ask(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (servers, tcp_only) = self.servers_at(Instant::now());
        if tcp_only && transport == Transport::Udp {
            let reply = self.ask_each(&servers, query, Transport::Tcp).await?;
            return Some(over_udp(reply, query));
        }
        self.ask_each(&servers, query, transport).await
    }

    async fn ask_each(&self, servers: &[SocketAddr], query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let query: Arc<[u8]> = query.into();
        let begun = Instant::now();
        let mut flights = Flights::new(self.silence.clone());
        let mut best: Option<(Worth, Vec<u8>)> = None;
        for (place, server) in servers.iter().copied().enumerate() {
            flights.add(place, server, self.ask_one(query.clone(), server, transport));
            let last = place + 1 == servers.len();
            let time = self.silence(|silence| silence.head_start(server, servers.len(), Instant::now()));
            let mut head_start = std::pin::pin!(sleep(time));
            loop {
                let (from, reply) = tokio::select! {
                    Some(done) = flights.next() => done,
                    () = &mut head_start, if !last => {
                        debug!(%server, "no reply from this upstream server yet: also querying the next");
                        self.silence(|silence| silence.note(server, Instant::now()));
                        break;
                    }
                    else => break,
                };
                if let Some(reply) = reply {
                    let worth = Worth::of(&reply);
                    match worth {
                        Worth::Answer => return Some(reply),
                        Worth::Denial => return Some(confirm(reply, from, flights, begun).await),
                        Worth::Refusal | Worth::Failure | Worth::Misunderstanding => {
                            debug!(from, ?worth, "an upstream server has no answer");
                        }
                    }
                    if best.as_ref().is_none_or(|(than, _)| worth > *than) {
                        best = Some((worth, reply));
                    }
                }
                if from == place && !last {
                    break;
                }
            }
        }
        best.map(|(_, reply)| reply)
    }

    /// A server's reply, if it comes in time.
    fn ask_one(
        &self,
        query: Arc<[u8]>,
        server: SocketAddr,
        transport: Transport,
    ) -> impl Future<Output = Option<Vec<u8>>> + use<> {
        let (time_limit, sockets) = (self.time_limit, self.sockets.clone());
        let reply = async move {
            let _room = sockets.acquire().await;
            exchange(&query, server, transport).await
        };
        async move {
            let reply = timeout(time_limit, reply).await;
            let reply = reply.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let failed = |error| debug!(%server, %error, "upstream server failed");
            reply.map_err(failed).ok()
        }
    }

    fn silence<T>(&self, of: impl FnOnce(&mut Silence) -> T) -> T {
        of(&mut self.silence.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// After an NXDOMAIN, waits for the earlier servers, which may know the name; returns their answer if in time.
async fn confirm(denial: Vec<u8>, from: usize, mut flights: Flights, begun: Instant) -> Vec<u8> {
    let mut end = std::pin::pin!(sleep_until((begun + DENIAL_DELAY).into()));
    while flights.is_waiting_before(from) {
        let reply = tokio::select! {
            Some((_, reply)) = flights.next() => reply,
            () = &mut end => break,
        };
        if let Some(reply) = reply.filter(|reply| Worth::of(reply) == Worth::Answer) {
            return reply;
        }
    }
    denial
}

/// If no file is readable, acts as if it were empty, as the C libraries do.
fn read(files: &[PathBuf], own: &[SocketAddr], now: Instant) -> List {
    let text = files.iter().find_map(|file| {
        let mut text = Vec::new();
        let read = File::open(file).and_then(|file| file.take(MAX_FILE).read_to_end(&mut text));
        let failed =
            |error: &_| debug!(file = %file.display(), %error, "the list of upstream DNS servers cannot be read");
        read.inspect_err(failed).ok().map(|_| text)
    });
    let text = text.unwrap_or_default();
    let servers = resolv_conf::servers(&text).into_iter();
    let others = servers.filter(|server| !own.iter().any(|own| is_own(*server, *own)));
    List { looked: now, servers: others.collect(), tcp_only: resolv_conf::is_tcp_only(&text) }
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

/// Whether what is sent to `server` would come back to where we listen.
fn is_own(server: SocketAddr, own: SocketAddr) -> bool {
    let everywhere = || own.ip().is_unspecified() && is_here(server.ip());
    // What is sent to no address in particular goes to this host.
    let anywhere = server.ip().is_unspecified() && (own.ip().is_loopback() || everywhere());
    server.port() == own.port() && (server.ip() == own.ip() || anywhere || everywhere())
}

/// Whether an address is local: the kernel then uses it as the source for packets sent to it.
fn is_here(addr: IpAddr) -> bool {
    let any = exchange::any(addr);
    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((addr, 1))?;
        socket.local_addr()
    });
    addr.is_loopback() || addr.is_unspecified() || source.is_ok_and(|source| source.ip() == addr)
}

/// How long after a query an NXDOMAIN waits for earlier servers: longer than a retransmission takes, and within the
/// four seconds of Docker's resolver.
const DENIAL_DELAY: Duration = Duration::from_secs(2);
/// How often the file is read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// What is read of the file; C libraries know nothing that needs as much.
const MAX_FILE: u64 = 1 << 16;
/// Sockets open to upstream servers.
const MAX_SOCKETS: usize = 384;

#[cfg(test)]
mod tests;
