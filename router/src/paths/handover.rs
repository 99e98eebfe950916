//! Paths in a handover. The successor keeps the path in use, the preferred one and the open streams, and finds
//! the others anew.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::handover::Moment;

use super::path::{Path, Source, Transport};
use super::stream::Stream;
use super::{InitialPaths, Paths};
use crate::ConnId;
use crate::probes::liveness::{Liveness, State};
use crate::probes::quality::Quality;

/// The state of one path, as it is handed to a successor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedPath {
    source: Source,
    transport: HandedTransport,
    liveness: HandedLiveness,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum HandedTransport {
    /// A UDP path, with the size of the longest datagram that passes.
    Udp(u16),
    /// A TCP path, with its data stream if that is open.
    Tcp(Option<ConnId>),
}

/// The address and the heartbeats of a path.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct HandedLiveness {
    remote: SocketAddr,
    state: State,
    replied_at: Option<Moment>,
    rtt: Option<Duration>,
    /// The verdicts on delay and loss.
    verdicts: Quality,
    /// The stamp of the neighbour's newest request, on whichever path.
    newest_request: Option<u64>,
}

impl HandedPath {
    /// Returns the path's data stream, if it has one.
    pub(crate) fn stream(&self) -> Option<ConnId> {
        match self.transport {
            HandedTransport::Udp(_) => None,
            HandedTransport::Tcp(id) => id,
        }
    }
}

impl Paths {
    /// Returns the paths that a successor keeps, the one in use first.
    pub(crate) fn hand_over(&self, now: Instant) -> Vec<HandedPath> {
        let others = self.others.iter().filter(|path| path.is_preferred() || (path.is_tcp() && path.via().is_some()));
        let paths = std::iter::once(&self.in_use).chain(others).map(|path| HandedPath {
            source: path.source,
            transport: match &path.transport {
                Transport::Udp(mtu) => HandedTransport::Udp(mtu.limit()),
                Transport::Tcp(stream) => HandedTransport::Tcp(stream.ready_id()),
            },
            liveness: self.hand_over_liveness(path, now),
        });
        paths.collect()
    }

    /// Restores the paths that the previous process has handed over. Returns `None` if there are none.
    pub(crate) fn resume(start: InitialPaths, handed: Vec<HandedPath>, now: Instant) -> Option<Self> {
        let mut paths = Self::new(start, now);
        let resumed: Vec<Path> = handed.into_iter().map(|path| paths.resume_path(path, now)).collect();
        if resumed.iter().any(|path| path.source == Source::First && path.is_tcp()) {
            paths.others.clear();
        }
        paths.replied_at = resumed.iter().filter_map(|path| path.liveness.replied_at()).max().unwrap_or(now);
        let mut resumed = resumed.into_iter();
        paths.in_use = resumed.next()?;
        paths.others.extend(resumed);
        paths.plan(now);
        Some(paths)
    }

    fn resume_path(&mut self, handed: HandedPath, now: Instant) -> Path {
        let HandedLiveness { remote, state, replied_at, rtt, verdicts, newest_request } = handed.liveness;
        self.newest_request = self.newest_request.max(newest_request);
        let mut path = match handed.transport {
            HandedTransport::Udp(_) => self.new_udp_path(remote, handed.source, now),
            HandedTransport::Tcp(id) => {
                let stream = match id {
                    Some(id) => Stream::open(id, now),
                    None => Stream::closed(now),
                };
                Path::new(remote, handed.source, Transport::Tcp(stream), now)
            }
        };
        if let (HandedTransport::Udp(limit), Some(mtu)) = (handed.transport, path.mtu_mut()) {
            mtu.resume(limit, now);
        }
        let replied_at = replied_at.map(|moment| moment.at(now));
        path.liveness = Liveness::resume(state, rtt, replied_at, verdicts);
        path
    }

    fn hand_over_liveness(&self, path: &Path, now: Instant) -> HandedLiveness {
        HandedLiveness {
            remote: path.address,
            state: path.liveness.state(),
            replied_at: path.liveness.replied_at().map(|at| Moment::of(at, now)),
            rtt: path.liveness.rtt(),
            verdicts: path.liveness.quality.clone(),
            newest_request: self.newest_request,
        }
    }
}
