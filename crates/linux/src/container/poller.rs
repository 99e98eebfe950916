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
const ATTEMPTS: u32 = 3;

/// Polls one container.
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
        let link = links.iter().find(|link| name_of(link) == bridge);
        let found = link.and_then(|link| Some((link.header.index, mac_of(link)?)));
        let (index, mac) = found.ok_or_else(|| io::Error::other(format!("{bridge} is gone")))?;
        Ok(Self {
            sender: PacketSender::new()?,
            receiver: PacketReceiver::open(index, unicast_poll::ethertype(address))?,
            index,
            mac,
            owner,
            address,
        })
    }

    /// How long the answer to a frame of `len` bytes took, if one came `within` the time of all attempts together.
    ///
    /// # Errors
    /// The frame cannot be sent.
    pub async fn poll(&self, len: usize, within: Duration) -> io::Result<Option<Duration>> {
        let frame = unicast_poll::poll(self.mac, self.owner, self.address, len);
        for _ in 0..ATTEMPTS {
            let begin = Instant::now();
            self.sender.send(self.index, &frame)?;
            if timeout(within / ATTEMPTS, self.answer()).await.is_ok() {
                return Ok(Some(begin.elapsed()));
            }
        }
        Ok(None)
    }

    async fn answer(&self) {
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
