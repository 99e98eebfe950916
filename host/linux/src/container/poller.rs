//! Polls a container from this host's bridge with a unicast ARP request or neighbour solicitation, which takes the same
//! path as traffic between containers and passes every policy.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::time::timeout;
use weft_wire::{Frame, MacAddr, unicast_poll};

use crate::Netlink;
use crate::net::links::{mac_of, name_of};
use crate::sockets::packet::{PacketReceiver, PacketSender};

/// The number of polls before a container counts as unresponsive.
const POLL_ATTEMPTS: u32 = 3;

/// Checks that one container answers on the bridge, and measures how long it takes.
#[derive(Debug)]
pub struct Poller {
    sender: PacketSender,
    receiver: PacketReceiver,
    index: u32,
    mac: MacAddr,
    owner: MacAddr,
    address: IpAddr,
}

impl Poller {
    /// Prepares to poll the container with this MAC and address.
    ///
    /// # Errors
    /// There is no such bridge, or packet sockets are not allowed.
    pub async fn open(bridge: &str, owner: MacAddr, address: IpAddr) -> io::Result<Self> {
        let netlink = Netlink::new().map_err(io::Error::other)?;
        let links = netlink.all_links().await.map_err(io::Error::other)?;
        let (index, mac) = links
            .iter()
            .find(|link| name_of(link) == bridge)
            .and_then(|link| Some((link.header.index, mac_of(link)?)))
            .ok_or_else(|| io::Error::other(format!("{bridge} is gone")))?;
        Ok(Self {
            sender: PacketSender::new()?,
            receiver: PacketReceiver::open(index, unicast_poll::ethertype(address))?,
            index,
            mac,
            owner,
            address,
        })
    }

    /// Sends a poll of `len` bytes and returns the round-trip time; `None` if no reply arrives. All attempts together
    /// take at most `within`.
    ///
    /// # Errors
    /// The frame cannot be sent.
    pub async fn poll(&self, len: usize, within: Duration) -> io::Result<Option<Duration>> {
        let frame = unicast_poll::poll(self.mac, self.owner, self.address, len);
        for _ in 0..POLL_ATTEMPTS {
            let sent_at = Instant::now();
            self.sender.send(self.index, &frame)?;
            if timeout(within / POLL_ATTEMPTS, self.wait_for_reply()).await.is_ok() {
                return Ok(Some(sent_at.elapsed()));
            }
        }
        Ok(None)
    }

    async fn wait_for_reply(&self) {
        let mut buf = [0; 2048];
        while let Ok(len) = self.receiver.next(&mut buf).await {
            let frame = buf.get(..len).and_then(|bytes| Frame::new_checked(bytes).ok());
            if frame.is_some_and(|frame| unicast_poll::is_reply(&frame, self.address)) {
                return;
            }
        }
        std::future::pending().await
    }
}
