//! Serves the DNS sockets: every query is answered or forwarded, and no client can starve the others.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;
use weft_dns::{Answer, Client, Domain, NameTable, Transport, Verdict, View, answer, failure};
use weft_wire::NetworkKey;

use super::address_networks::AddressNetworks;
use super::outcome::{Counters, Outcome};
use super::quota::{Place, Quota};
use super::sockets::Pair;
use super::tcp::{read_message, write_message};
use super::upstream::Upstream;
use super::{DnsConfig, StartError};
use crate::handover::Sockets;

/// What all tasks share.
pub(super) struct Service {
    pub(super) table: Arc<ArcSwap<NameTable>>,
    /// In which networks the addresses of names are.
    pub(super) address_networks: ArcSwap<AddressNetworks>,
    /// The clients that are in a Compose project, or may be.
    pub(super) clients: ArcSwap<BTreeMap<IpAddr, Client>>,
    domain: Domain,
    ttl: u32,
    rng: Mutex<ChaCha20Rng>,
    pub(super) upstream: Upstream,
    /// Queries on their way to an upstream server.
    flights: Quota,
    connections: Quota,
    pub(super) counters: Counters,
    /// Whether the names of other hosts are still to arrive. A client would remember being told that there is none.
    pub(super) awaits_names: AtomicBool,
    pub(super) sockets: Sockets,
    pub(super) mode: watch::Sender<Mode>,
    /// Each task that serves a socket holds a receiver.
    pub(super) busy: watch::Sender<()>,
}

/// Whether queries are read. In a handover two routers share the sockets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The predecessor reads them.
    Waiting,
    Serving,
    /// The successor does.
    Draining,
}

/// The network whose bridge a query arrived on; `None` if it came from or through the host.
pub(super) type Origin = Option<Arc<NetworkKey>>;

impl Service {
    pub(super) fn new(config: DnsConfig, table: Arc<ArcSwap<NameTable>>, sockets: Sockets) -> Result<Self, StartError> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(StartError::Randomness)?;
        let own = [vec![config.listen.into()], config.also_listen].concat();
        Ok(Self {
            table,
            address_networks: ArcSwap::default(),
            clients: ArcSwap::default(),
            domain: config.domain,
            ttl: config.ttl,
            rng: Mutex::new(ChaCha20Rng::from_seed(seed)),
            upstream: Upstream::new(vec![config.resolv_conf, USUAL_LIST.into()], own, config.fallback_timeout),
            flights: Quota::new(MAX_FLIGHTS, MAX_FLIGHTS / SHARES),
            connections: Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS / SHARES),
            counters: Counters::default(),
            awaits_names: AtomicBool::new(false),
            mode: watch::Sender::new(if sockets.has_inherited() { Mode::Waiting } else { Mode::Serving }),
            busy: watch::Sender::new(()),
            sockets,
        })
    }

    /// Serves these sockets until the tasks end.
    pub(super) fn serve(self: &Arc<Self>, sockets: Pair, origin: Origin, tasks: &mut JoinSet<()>) -> io::Result<()> {
        let udp = Arc::new(UdpSocket::from_std(sockets.udp)?);
        let tcp = TcpListener::from_std(sockets.tcp)?;
        let (service, held) = (self.clone(), (sockets.kept, self.busy.subscribe()));
        tasks.spawn(async move {
            let _held = held;
            service.until(|mode| mode != Mode::Waiting).await;
            tokio::join!(
                serve_datagrams(service.clone(), udp, origin.clone()),
                serve_connections(service, tcp, origin)
            );
        });
        Ok(())
    }

    /// Waits for a mode.
    pub(super) async fn until(&self, is_it: fn(Mode) -> bool) {
        // The sender is ours.
        let _ = self.mode.subscribe().wait_for(|mode| is_it(*mode)).await;
    }

    /// The next query or connection, unless that is the successor's.
    async fn next<T>(&self, next: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until(|mode| mode == Mode::Draining) => None,
            next = next => Some(next),
        }
    }

    /// Decides how to handle a query. The only place that knows both the names and the client.
    fn answer(&self, query: &[u8], transport: Transport, client: IpAddr, origin: &Origin) -> Answer {
        let awaits_names = self.awaits_names.load(Ordering::SeqCst);
        let (table, clients) = (self.table.load(), self.clients.load());
        let view =
            View { table: &table, domain: &self.domain, ttl: self.ttl, client: clients.get(&client.to_canonical()) };
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        let places = self.address_networks.load();
        let is_elsewhere = |addr| {
            let asker = origin.as_deref();
            asker.is_some_and(|asker| places.is_elsewhere(asker, addr))
        };
        let answer = answer(query, transport, &view, is_elsewhere, &mut *rng);
        match &answer {
            Answer::Reply { verdict: Verdict::NoName, .. } if awaits_names => return Answer::Wait,
            Answer::Reply { verdict, .. } => self.counters.add((*verdict).into()),
            Answer::Ignore => self.counters.add(Outcome::Ignored),
            // Counted when it is known what became of it.
            Answer::Forward | Answer::Wait => {}
        }
        answer
    }

    /// The reply to a query that could not be answered at once.
    async fn answer_later(
        &self,
        query: &[u8],
        transport: Transport,
        origin: &Origin,
        mut place: Place,
    ) -> Option<Vec<u8>> {
        // The daemon lets a client wait for a few seconds at most.
        loop {
            match self.answer(query, transport, place.client(), origin) {
                Answer::Reply { bytes, .. } => return Some(bytes),
                Answer::Ignore => return None,
                Answer::Forward => return self.forward(query, transport, place).await,
                Answer::Wait => tokio::select! {
                    () = sleep(WAIT_INTERVAL) => {}
                    () = place.lost() => return self.overload(query, place.client()),
                },
            }
        }
    }

    /// The reply of the first upstream server that gives one, else that there was none.
    async fn forward(&self, query: &[u8], transport: Transport, mut place: Place) -> Option<Vec<u8>> {
        let reply = tokio::select! {
            reply = self.upstream.ask(query, transport) => reply,
            () = place.lost() => return self.overload(query, place.client()),
        };
        let outcome = match reply {
            Some(_) => Outcome::Forwarded,
            None => Outcome::Unanswered,
        };
        self.counters.add(outcome);
        reply.or_else(|| failure(query))
    }

    fn overload(&self, query: &[u8], client: IpAddr) -> Option<Vec<u8>> {
        debug!(%client, "too many queries are waiting for upstream servers: dropping one");
        self.counters.add(Outcome::Overload);
        failure(query)
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("domain", &self.domain).finish_non_exhaustive()
    }
}

async fn serve_datagrams(service: Arc<Service>, socket: Arc<UdpSocket>, origin: Origin) {
    let mut flights = JoinSet::new();
    // One byte more than a query may have, so that a longer one is known.
    let mut buffer = vec![0; MAX_DATAGRAM + 1];
    while let Some(received) = service.next(socket.recv_from(&mut buffer)).await {
        while flights.try_join_next().is_some() {}
        let (len, client) = match received {
            Ok(received) => received,
            Err(error) => {
                debug!(%error, "no query received");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        let query = buffer.get(..len).unwrap_or_default();
        if len > MAX_DATAGRAM {
            service.counters.add(Outcome::Ignored);
            continue;
        }
        let reply = match service.answer(query, Transport::Udp, client.ip(), &origin) {
            Answer::Ignore => None,
            Answer::Reply { bytes, .. } => Some(bytes),
            Answer::Forward | Answer::Wait => match service.flights.enter(client.ip(), Instant::now()) {
                None => service.overload(query, client.ip()),
                Some(place) => {
                    let (service, socket, query) = (service.clone(), socket.clone(), query.to_owned());
                    let origin = origin.clone();
                    flights.spawn(async move {
                        let reply = service.answer_later(&query, Transport::Udp, &origin, place);
                        send(&socket, reply.await, client).await;
                    });
                    None
                }
            },
        };
        send(&socket, reply, client).await;
    }
    flights.join_all().await;
}

async fn send(socket: &UdpSocket, reply: Option<Vec<u8>>, client: SocketAddr) {
    let Some(reply) = reply else { return };
    if let Err(error) = socket.send_to(&reply, client).await {
        // The client asks again when it misses the reply; more cannot be done about it here.
        debug!(%client, %error, "reply not sent");
    }
}

async fn serve_connections(service: Arc<Service>, listener: TcpListener, origin: Origin) {
    let mut connections = JoinSet::new();
    while let Some(accepted) = service.next(listener.accept()).await {
        while connections.try_join_next().is_some() {}
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "no connection accepted");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        // One too many is closed at once; its client may come again.
        if let Some(mut place) = service.connections.enter(client.ip(), Instant::now()) {
            let (service, origin) = (service.clone(), origin.clone());
            connections.spawn(async move {
                let end = tokio::select! {
                    end = serve_connection(&service, stream, client.ip(), &origin) => end,
                    () = place.lost() => Err(io::ErrorKind::QuotaExceeded.into()),
                };
                debug!(%client, ?end, "connection closed");
            });
        }
    }
    connections.join_all().await;
}

/// Answers one query after the other; a client that wants them at the same time opens another
/// connection, so no more than one query of each is under way.
async fn serve_connection(service: &Service, stream: TcpStream, client: IpAddr, origin: &Origin) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let query = timeout(IDLE, read_message(&mut stream)).await??;
        let reply = match service.answer(&query, Transport::Tcp, client, origin) {
            Answer::Ignore => return Ok(()),
            Answer::Reply { bytes, .. } => Some(bytes),
            Answer::Forward | Answer::Wait => match service.flights.enter(client, Instant::now()) {
                None => service.overload(&query, client),
                Some(place) => service.answer_later(&query, Transport::Tcp, origin, place).await,
            },
        };
        if let Some(reply) = reply {
            timeout(IDLE, write_message(&mut stream, &reply)).await??;
        }
    }
}

/// How often a query that waits for its client's project is tried again.
const WAIT_INTERVAL: Duration = Duration::from_millis(20);
/// Where the servers are listed if the list that was named is not there.
const USUAL_LIST: &str = "/etc/resolv.conf";
/// The longest query over UDP. One question needs 300 bytes, and clients that have more to say do it over TCP.
pub(super) const MAX_DATAGRAM: usize = 4096;
/// Queries under way to upstream servers; each over UDP takes a socket.
pub(super) const MAX_FLIGHTS: usize = 256;
/// Open connections of clients.
pub(super) const MAX_CONNECTIONS: usize = 64;
/// This many clients fit at once, however greedy they are.
pub(super) const SHARES: usize = 8;
/// How long a connection may rest before its next query, and how long a query or a reply may take on
/// it (RFC 7766 §6.2.3 leaves it to the server).
const IDLE: Duration = Duration::from_secs(10);
/// The pause after a socket error, so that a persistent one (no file descriptors left) does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
