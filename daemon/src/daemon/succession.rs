//! The event loop's two parts in a [handover](crate::handover): giving up its work, and taking that of another.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use tracing::{debug, info, warn};
use weft_linux::sockets::tap::Tap;
use weft_linux::system::executor::block_on;
use weft_peer::Input;
use weft_router::ConnId;
use weft_wire::NetworkKey;

use super::Daemon;
use crate::handover::{Sessions, Sockets, Successor};
use crate::host::clock::now;

/// The time that calls and writes to neighbours have to finish before a handover. Later ones are cut off: the caller
/// repeats its call, and the connection is established again.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest wait for the peer to come to rest. A router that is still busy then declines the handover.
const REST_TIMEOUT: Duration = Duration::from_secs(5);
const REST_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The outcome of an attempt to hand over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Succession {
    /// This router goes on as before.
    Declined,
    /// The successor has taken over.
    Done,
    /// The successor has ended after this router gave up its sessions.
    Failed,
}

impl Daemon {
    /// Runs the loop until no calls, writes or commands are pending, or until the wait times out.
    pub(crate) async fn come_to_rest(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        self.io.gate.set_closed(true);
        loop {
            self.peer.flush_gossip(now());
            self.execute();
            let is_finished = self.io.gate.is_idle() && self.io.streams.are_flushed();
            let is_done = self.is_at_rest() && (is_finished || started.elapsed() > FINISH_TIMEOUT);
            if is_done || started.elapsed() > REST_TIMEOUT {
                return Ok(());
            }
            timeout(REST_POLL_INTERVAL, self.turn()).await.unwrap_or(Ok(()))?;
        }
    }

    fn is_at_rest(&self) -> bool {
        self.peer.is_at_rest() && self.sources.mailbox.is_empty()
    }

    /// Hands over, right after [`Self::come_to_rest`]. The loop's runtime must stand still from then on, unless this is
    /// declined: its tasks would read what is the successor's.
    pub(crate) fn hand_over(&mut self, mut successor: Successor) -> Succession {
        if let Err(why) = self.offer(&mut successor) {
            warn!("this router is not replaced: {why}");
            successor.refuse(&why);
            self.io.gate.set_closed(false);
            return Succession::Declined;
        }
        let is_running = successor.is_running();
        self.sources.kernel.close();
        // Without a runtime the reconciler ends with the process.
        let _ = block_on(self.io.kernel.stop());
        if !successor.commit(self.io.forwarder.hand_over(&self.peer)) {
            return Succession::Failed;
        }
        if is_running {
            info!("handed over to the next router");
        } else {
            info!("stopped; the service manager keeps the connections for the next start");
        }
        if let Some(resolver) = self.io.resolver.take() {
            let _ = block_on(resolver.hand_over(is_running));
        }
        Succession::Done
    }

    fn offer(&mut self, successor: &mut Successor) -> Result<(), String> {
        if self.ending.is_some() {
            return Err("it is being stopped or replaced already".to_owned());
        } else if !self.is_at_rest() {
            return Err("it is too busy; try again".to_owned());
        }
        let now = now();
        let peer = self.peer.handover(now).map_err(|failure| failure.error)?;
        let kept = self.io.sockets.kept();
        let mut taps = self.io.kernel.taps();
        taps.insert(NetworkKey::Default, self.io.forwarder.tap());
        let mut all: Vec<_> = kept.iter().map(|(name, fd)| (name.clone(), fd.as_fd())).collect();
        for (network, tap) in &taps {
            let queues = tap.descriptors().enumerate();
            all.extend(queues.map(|(queue, fd)| (format!("tap {queue:03} {network}"), fd)));
        }
        let streams = peer.streams().filter_map(|conn| {
            let socket = self.io.streams.flushed(conn).or(self.io.forwarder.stream(conn))?;
            Some((format!("stream {conn}"), socket))
        });
        all.extend(streams);
        successor.offer(peer, all, now)
    }

    /// Continues with a predecessor's sessions and `streams`. A stream whose socket was not handed over is reported as
    /// closed.
    pub(crate) fn take_over(&mut self, sessions: Sessions, mut streams: Vec<ConnId>) {
        self.io.forwarder.start(sessions, &self.io.sockets, &self.peer, &self.io.kernel);
        streams.retain(|conn| self.io.forwarder.stream(*conn).is_none());
        for conn in streams {
            let stream = self.io.sockets.take::<std::net::TcpStream>(&format!("stream {conn}"));
            match stream.map(tokio::net::TcpStream::from_std) {
                Some(Ok(stream)) => self.io.streams.open(conn, stream),
                lost => {
                    debug!(%conn, ?lost, "a connection does not go on");
                    let why = "it could not be handed over to this router".to_owned();
                    self.peer.handle(Input::Closed(conn, why), now());
                }
            }
        }
    }
}

/// Takes the predecessor's TAPs from the inherited descriptors.
pub(crate) fn inherited_taps(sockets: &Sockets) -> BTreeMap<NetworkKey, Tap> {
    let mut all = BTreeMap::<NetworkKey, Vec<_>>::new();
    for (name, fd) in sockets.take_all("tap ") {
        if let Some(network) = name.split_once(' ').and_then(|(_, key)| key.parse().ok()) {
            all.entry(network).or_default().push(fd);
        }
    }
    all.into_iter().filter_map(|(network, fds)| Some((network, Tap::inherit(fds)?))).collect()
}
