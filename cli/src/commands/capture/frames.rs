//! Captures frames as they enter this host's bridges, from containers and from other hosts. Each frame is seen once,
//! whichever path it takes, and the capture is outside the router's data path.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use weft_api::Report;
use weft_linux::Netlink;
use weft_linux::sockets::packet::PacketReceiver;

/// How much to capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Only the headers of frames that show who talks to whom.
    WhoTalks,
    /// Every frame in full.
    Everything,
}

/// A frame and its ingress port.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) port: Arc<str>,
    pub(crate) bytes: Vec<u8>,
}

/// The ports of weft's bridges on this host, each with a reader task.
pub(crate) struct Frames {
    links: Netlink,
    detail: Detail,
    known: BTreeSet<String>,
    readers: JoinSet<()>,
    frames: (mpsc::Sender<Frame>, mpsc::Receiver<Frame>),
    lost: Arc<AtomicU64>,
}

impl Frames {
    /// Starts capturing on all ports.
    pub(crate) async fn open(detail: Detail, report: &Report) -> anyhow::Result<Self> {
        let mut frames = Self {
            links: Netlink::new().context(NO_BRIDGES)?,
            detail,
            known: BTreeSet::new(),
            readers: JoinSet::new(),
            frames: mpsc::channel(MOST_FRAMES),
            lost: Arc::default(),
        };
        frames.follow(report).await?;
        Ok(frames)
    }

    /// The next frame; the capture runs until this value is dropped.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        self.frames.1.recv().await
    }

    /// How many frames were lost because they arrived too fast.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Starts capturing on new ports; the readers of removed ports stop by themselves.
    pub(crate) async fn follow(&mut self, report: &Report) -> anyhow::Result<()> {
        let mut there = BTreeSet::new();
        for bridge in bridges(report) {
            let ports = self.links.list_ports(&bridge).await;
            there.extend(ports.context(NO_BRIDGES)?);
        }
        for port in there.difference(&self.known) {
            let Ok(index) = self.links.link_index(port).await else {
                continue;
            };
            let (receiver, room) = match self.detail {
                Detail::WhoTalks => (PacketReceiver::watch(index), 256),
                Detail::Everything => (PacketReceiver::capture(index), LONGEST_FRAME),
            };
            let receiver =
                receiver.with_context(|| format!("cannot listen at {port}, which takes root, or CAP_NET_RAW"))?;
            let (frames, lost) = (self.frames.0.clone(), Arc::clone(&self.lost));
            let port: Arc<str> = port.as_str().into();
            self.readers.spawn(async move {
                let mut frame = vec![0; room];
                while let Ok(len) = receiver.next(&mut frame).await {
                    let bytes = frame.get(..len).unwrap_or_default().to_vec();
                    let port = Arc::clone(&port);
                    if frames.try_send(Frame { port, bytes }).is_err() {
                        lost.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        self.known = there;
        Ok(())
    }
}

/// All of weft's bridges on this host.
fn bridges(report: &Report) -> BTreeSet<String> {
    report.networks.iter().filter_map(|net| net.bridge.clone()).chain([report.network.bridge.clone()]).collect()
}

const NO_BRIDGES: &str = "cannot look at this host's bridges";
/// Capacity of the frame queue.
const MOST_FRAMES: usize = 4096;
/// Large enough for frames that were coalesced.
const LONGEST_FRAME: usize = weft_linux::container::big_tcp::LIMIT as usize;
