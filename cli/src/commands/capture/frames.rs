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

/// The amount of traffic to capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Only the headers of frames that show who talks to whom.
    FlowHeaders,
    /// Every frame in full.
    WholeFrames,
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
    known_ports: BTreeSet<String>,
    readers: JoinSet<()>,
    sender: mpsc::Sender<Frame>,
    queue: mpsc::Receiver<Frame>,
    lost: Arc<AtomicU64>,
}

impl Frames {
    /// Starts capturing on all ports.
    pub(crate) async fn open(detail: Detail, report: &Report) -> anyhow::Result<Self> {
        let (sender, queue) = mpsc::channel(FRAME_QUEUE_CAPACITY);
        let mut frames = Self {
            links: Netlink::new().context(NO_BRIDGES)?,
            detail,
            known_ports: BTreeSet::new(),
            readers: JoinSet::new(),
            sender,
            queue,
            lost: Arc::default(),
        };
        frames.update_ports(report).await?;
        Ok(frames)
    }

    /// Waits for the next frame. The capture runs until this value is dropped.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        self.queue.recv().await
    }

    /// Returns the number of frames that were lost because they arrived too fast.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Starts capturing on new ports; the readers of removed ports stop by themselves.
    pub(crate) async fn update_ports(&mut self, report: &Report) -> anyhow::Result<()> {
        let mut ports_now = BTreeSet::new();
        for bridge in bridges(report) {
            ports_now.extend(self.links.list_ports(&bridge).await.context(NO_BRIDGES)?);
        }
        for port in ports_now.difference(&self.known_ports) {
            let Ok(index) = self.links.link_index(port).await else {
                continue;
            };
            let (receiver, buffer_len) = match self.detail {
                Detail::FlowHeaders => (PacketReceiver::flow_headers(index), 256),
                Detail::WholeFrames => (PacketReceiver::capture(index), MAX_FRAME_LEN),
            };
            let receiver =
                receiver.with_context(|| format!("cannot capture on {port}, which needs root or CAP_NET_RAW"))?;
            let frames = self.sender.clone();
            let lost = Arc::clone(&self.lost);
            let port: Arc<str> = port.as_str().into();
            self.readers.spawn(async move {
                let mut frame = vec![0; buffer_len];
                while let Ok(len) = receiver.next(&mut frame).await {
                    let bytes = frame.get(..len).unwrap_or_default().to_vec();
                    let port = Arc::clone(&port);
                    if frames.try_send(Frame { port, bytes }).is_err() {
                        lost.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        self.known_ports = ports_now;
        Ok(())
    }
}

/// Returns the names of all of weft's bridges on this host.
fn bridges(report: &Report) -> BTreeSet<String> {
    report.networks.iter().filter_map(|net| net.bridge.clone()).chain([report.network.bridge.clone()]).collect()
}

const NO_BRIDGES: &str = "cannot list the ports of this host's bridges";
/// Capacity of the frame queue.
const FRAME_QUEUE_CAPACITY: usize = 4096;
/// The size of the buffer for a whole frame, large enough for frames that were coalesced.
const MAX_FRAME_LEN: usize = weft_linux::container::big_tcp::BIG_TCP_LIMIT as usize;
