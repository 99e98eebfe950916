//! Serves the DNS sockets: every query is answered or forwarded, and no client can starve the others.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{fmt, io};

use arc_swap::ArcSwap;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;
use weft_dns::{
    Clients, Domain, NameTable, Outside, QueryAction, Transport, Verdict, View, answer, docker, servfail_reply,
};
use weft_linux::sockets::udp::set_receive_buffer;
use weft_queries::exchange::ReplyRank;
use weft_queries::tcp::{read_message, write_message};
use weft_queries::{QUERY_BUFFER_SIZE, plugin};
use weft_wire::NetworkKey;

use super::address_networks::AddressNetworks;
use super::outcome::{Counters, Outcome};
use super::quota::{Quota, Slot};
use super::sockets::SocketPair;
use super::upstream::Upstream;
use super::{DnsConfig, StartError};
use crate::handover::Sockets;

/// The resolver's state, which all of its tasks share.
pub(super) struct Service {
    pub(super) table: Arc<ArcSwap<NameTable>>,
    /// The networks that the addresses of names are in.
    pub(super) address_networks: ArcSwap<AddressNetworks>,
    pub(super) clients: ArcSwap<Clients>,
    domain: Domain,
    ttl: u32,
    rng: Mutex<ChaCha20Rng>,
    pub(super) upstream: Upstream,
    /// The quota of queries that wait for an upstream server or for names.
    flights: Quota,
    connections: Quota,
    pub(super) counters: Counters,
    /// True while the names of other hosts are still to arrive. Unknown names wait then, since a client would cache an
    /// NXDOMAIN.
    pub(super) awaits_names: AtomicBool,
    pub(super) sockets: Sockets,
    pub(super) mode: watch::Sender<Mode>,
    /// Each task that serves a socket holds a receiver.
    pub(super) busy: watch::Sender<()>,
}

/// The router that reads the queries. In a handover two routers share the sockets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The predecessor still reads the queries.
    Waiting,
    Serving,
    /// The successor reads the queries, and this router only finishes those it has.
    Draining,
}

/// The network whose bridge a query arrived on; `None` if it came from or through the host.
pub(super) type ArrivalNetwork = Option<Arc<NetworkKey>>;

/// The way by which a query has come.
#[derive(Clone, Copy)]
enum Arrival<'a> {
    Direct(Transport, &'a ArrivalNetwork),
    Plugin(&'a docker::Origin),
}

impl Arrival<'_> {
    fn transport(self) -> Transport {
        match self {
            Self::Direct(transport, _) => transport,
            Self::Plugin(origin) => origin.transport,
        }
    }
}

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
            upstream: Upstream::new(vec![config.resolv_conf, DEFAULT_RESOLV_CONF.into()], own, config.fallback_timeout),
            flights: Quota::new(MAX_FORWARDED_QUERIES, MAX_QUERIES_PER_CLIENT),
            connections: Quota::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT),
            counters: Counters::default(),
            awaits_names: AtomicBool::new(false),
            mode: watch::Sender::new(if sockets.has_inherited() { Mode::Waiting } else { Mode::Serving }),
            busy: watch::Sender::new(()),
            sockets,
        })
    }

    /// Serves these sockets until the tasks end.
    pub(super) fn serve(
        self: &Arc<Self>,
        sockets: SocketPair,
        origin: ArrivalNetwork,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        set_receive_buffer(&sockets.udp, QUERY_BUFFER_SIZE)?;
        let udp = Arc::new(UdpSocket::from_std(sockets.udp)?);
        let tcp = TcpListener::from_std(sockets.tcp)?;
        let service = self.clone();
        let held = (sockets.kept, self.busy.subscribe());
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

    /// Serves Docker's plugin until the tasks end.
    pub(super) fn serve_plugin(self: &Arc<Self>, address: Ipv4Addr, tasks: &mut JoinSet<()>) -> io::Result<()> {
        let (listener, kept) = self.sockets.open(plugin::name(address), || plugin::listen(address))?;
        let listener = UnixListener::from_std(listener)?;
        let service = self.clone();
        let held = (kept, self.busy.subscribe());
        tasks.spawn(async move {
            let _held = held;
            serve_plugin_connections(service, listener).await;
        });
        Ok(())
    }

    /// Waits until the mode satisfies a condition.
    pub(super) async fn until(&self, is_wanted: fn(Mode) -> bool) {
        // This cannot fail, since the service owns the sender.
        let _ = self.mode.subscribe().wait_for(|mode| is_wanted(*mode)).await;
    }

    /// Waits for the next query or connection. Returns `None` once the successor has taken over.
    async fn next<T>(&self, next: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until(|mode| mode == Mode::Draining) => None,
            next = next => Some(next),
        }
    }

    /// Decides how to handle a query. The only place that knows both the names and the client.
    fn answer(&self, query: &[u8], client: IpAddr, arrival: Arrival<'_>) -> QueryAction {
        let awaits_names = self.awaits_names.load(Ordering::SeqCst);
        let table = self.table.load();
        let clients = self.clients.load();
        let client = client.to_canonical();
        let view = View { table: &table, domain: &self.domain, ttl: self.ttl, client: clients.projects.get(&client) };
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        let networks = self.address_networks.load();
        let answer = match arrival {
            Arrival::Direct(transport, network) => answer(
                query,
                transport,
                &view,
                |addr| network.as_deref().is_some_and(|network| networks.is_elsewhere(network, addr)),
                &mut *rng,
            ),
            Arrival::Plugin(origin) => docker::answer(query, origin, &view, |addr| networks.of(addr), &mut *rng),
        };
        let answer = match (answer, clients.outside.get(&client)) {
            (QueryAction::Forward, Some(Outside::Unknown)) => QueryAction::Wait,
            (QueryAction::Forward, Some(Outside::Closed)) => servfail_reply(query)
                .map_or(QueryAction::Ignore, |bytes| QueryAction::Reply { bytes, verdict: Verdict::Refused }),
            (answer, _) => answer,
        };
        match &answer {
            QueryAction::Reply { verdict: Verdict::NoName, .. } if awaits_names => return QueryAction::Wait,
            QueryAction::Reply { verdict, .. } => self.counters.add((*verdict).into()),
            QueryAction::Ignore => self.counters.add(Outcome::Ignored),
            // These are counted once their outcome is known.
            QueryAction::Forward | QueryAction::Wait => {}
        }
        answer
    }

    /// Returns the reply to a query, however long it takes; `None` if the bytes are not a query.
    async fn reply(&self, query: &[u8], client: IpAddr, arrival: Arrival<'_>) -> Option<Vec<u8>> {
        match self.answer(query, client, arrival) {
            QueryAction::Ignore => None,
            QueryAction::Reply { bytes, .. } => Some(bytes),
            QueryAction::Forward | QueryAction::Wait => match self.flights.enter(client, Instant::now()) {
                None => self.overload(query, client),
                Some(slot) => self.answer_later(query, arrival, slot).await,
            },
        }
    }

    /// Returns the reply to a query that could not be answered at once.
    async fn answer_later(&self, query: &[u8], arrival: Arrival<'_>, mut slot: Slot) -> Option<Vec<u8>> {
        // The daemon lets a client wait for a few seconds at most.
        loop {
            match self.answer(query, slot.client(), arrival) {
                QueryAction::Reply { bytes, .. } => return Some(bytes),
                QueryAction::Ignore => return None,
                QueryAction::Forward => return self.forward(query, arrival.transport(), slot).await,
                QueryAction::Wait => tokio::select! {
                    () = sleep(WAITING_QUERY_POLL_INTERVAL) => {}
                    () = slot.evicted() => return self.overload(query, slot.client()),
                },
            }
        }
    }

    /// Forwards a query, and returns the upstream reply, or SERVFAIL if there is none.
    async fn forward(&self, query: &[u8], transport: Transport, mut slot: Slot) -> Option<Vec<u8>> {
        let reply = tokio::select! {
            reply = self.upstream.ask(query, transport) => reply,
            () = slot.evicted() => return self.overload(query, slot.client()),
        };
        let outcome = match reply {
            Some(_) => Outcome::Forwarded,
            None => Outcome::JoinError,
        };
        self.counters.add(outcome);
        reply.or_else(|| servfail_reply(query))
    }

    fn overload(&self, query: &[u8], client: IpAddr) -> Option<Vec<u8>> {
        debug!(%client, "too many queries are waiting for upstream servers: dropping one");
        self.counters.add(Outcome::Overload);
        servfail_reply(query)
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("domain", &self.domain).finish_non_exhaustive()
    }
}

async fn serve_datagrams(service: Arc<Service>, socket: Arc<UdpSocket>, origin: ArrivalNetwork) {
    let mut flights = JoinSet::new();
    // The buffer is one byte longer than the longest query, so that an oversized one is detected.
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
        let reply = match service.answer(query, client.ip(), Arrival::Direct(Transport::Udp, &origin)) {
            QueryAction::Ignore => None,
            QueryAction::Reply { bytes, .. } => Some(bytes),
            QueryAction::Forward | QueryAction::Wait => match service.flights.enter(client.ip(), Instant::now()) {
                None => service.overload(query, client.ip()),
                Some(slot) => {
                    let service = service.clone();
                    let socket = socket.clone();
                    let query = query.to_owned();
                    let origin = origin.clone();
                    flights.spawn(async move {
                        let reply = service.answer_later(&query, Arrival::Direct(Transport::Udp, &origin), slot);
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

async fn serve_connections(service: Arc<Service>, listener: TcpListener, origin: ArrivalNetwork) {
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
        // A connection beyond the quota is closed at once; its client may retry.
        if let Some(mut slot) = service.connections.enter(client.ip(), Instant::now()) {
            let service = service.clone();
            let origin = origin.clone();
            connections.spawn(async move {
                let end = tokio::select! {
                    end = serve_connection(&service, stream, client.ip(), &origin) => end,
                    () = slot.evicted() => Err(io::ErrorKind::QuotaExceeded.into()),
                };
                debug!(%client, ?end, "connection closed");
            });
        }
    }
    connections.join_all().await;
}

/// Answers one query after the other; a client that wants them at the same time opens another
/// connection, so no more than one query of each is under way.
async fn serve_connection(
    service: &Service,
    stream: TcpStream,
    client: IpAddr,
    origin: &ArrivalNetwork,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let query = timeout(TCP_IDLE_TIMEOUT, read_message(&mut stream)).await??;
        let Some(reply) = service.reply(&query, client, Arrival::Direct(Transport::Tcp, origin)).await else {
            return Ok(());
        };
        timeout(TCP_IDLE_TIMEOUT, write_message(&mut stream, &reply)).await??;
    }
}

/// Answers the plugin, which itself limits the connections that it has open.
async fn serve_plugin_connections(service: Arc<Service>, listener: UnixListener) {
    let mut connections = JoinSet::new();
    while let Some(accepted) = service.next(listener.accept()).await {
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) => drop(connections.spawn(answer_plugin(service.clone(), stream))),
            Err(error) => {
                debug!(%error, "no connection of the plugin accepted");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
    connections.join_all().await;
}

async fn answer_plugin(service: Arc<Service>, mut stream: UnixStream) -> io::Result<()> {
    let (origin, query) = timeout(TCP_IDLE_TIMEOUT, plugin::read_query(&mut stream)).await??;
    // A gateway on any of the container's networks gives it a way to the outside.
    let addresses = origin.endpoints.iter().map(|endpoint| endpoint.address);
    let client = addresses.min_by_key(|addr| service.clients.load().outside.contains_key(addr));
    let client = client.ok_or(io::ErrorKind::InvalidData)?;
    let reply = service.reply(&query, client, Arrival::Plugin(&origin)).await.ok_or(io::ErrorKind::InvalidData)?;
    let is_left_to_docker = ReplyRank::of(&reply) == ReplyRank::Refusal && docker::asks_for_dotted_name(&query);
    if is_left_to_docker && !service.clients.load().outside.contains_key(&client) {
        tokio::spawn(async move { service.upstream.probe().await });
    }
    write_message(&mut stream, &reply).await
}

/// The interval at which a query is tried again while it waits for names or for its client's project.
const WAITING_QUERY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The list of upstream servers that is used if the configured one cannot be read.
const DEFAULT_RESOLV_CONF: &str = "/etc/resolv.conf";
/// The longest query over UDP. One question needs 300 bytes, and clients that have more to say do it over TCP.
pub(super) const MAX_DATAGRAM: usize = 4096;
/// The most queries that may wait for upstream servers. Each one over UDP takes a socket.
const MAX_FORWARDED_QUERIES: usize = 2048;
/// The most such queries of one client: 512 lookups, each for both address families.
pub(super) const MAX_QUERIES_PER_CLIENT: usize = 1024;
/// The most TCP connections that clients may have open.
const MAX_CONNECTIONS: usize = 64;
/// The most TCP connections of one client.
pub(super) const MAX_CONNECTIONS_PER_CLIENT: usize = 8;
/// The time that a TCP connection may be idle, and that a query or a reply on it may take (RFC 7766 §6.2.3 leaves it to
/// the server).
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a socket error, so that a persistent one (no file descriptors left) does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
