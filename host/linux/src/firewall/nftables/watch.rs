//! Detects from the kernel's notifications whether another program has changed a table.
#![expect(unsafe_code, reason = "waiting for a descriptor")]

use std::future::pending;
use std::mem;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc;
use tokio::io::unix::AsyncFd;
use weft_rules::nft::TableId;

use super::batch::TABLE;
use super::message::{family_number, nft};
use super::socket::Socket;
use crate::net::message::Message;

/// The bit of `NFNLGRP_NFTABLES`, which is group 7.
const NFTABLES_GROUP: u32 = 1 << 6;

/// The tables that a [`Watch`] is about.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Watched {
    Only(TableId),
    AllBut(&'static [TableId]),
}

/// A subscription to the changes of tables.
#[derive(Debug)]
pub(crate) struct Watch {
    socket: Socket,
    tables: Watched,
    is_touched: bool,
}

impl Watch {
    pub(crate) fn new(tables: Watched) -> Result<Self, Errno> {
        Ok(Self { socket: Socket::subscribed(NFTABLES_GROUP)?, tables, is_touched: false })
    }

    /// Returns whether the table may have changed since the last call.
    pub(crate) fn take(&mut self) -> bool {
        self.read_all();
        mem::take(&mut self.is_touched)
    }

    /// Discards the notifications of what `writer` has just committed. A large transaction overflows the socket; that
    /// counts as a change unless `was_alone` confirms that no other transaction took place.
    pub(super) fn skip_own(&mut self, writer: &Socket, was_alone: impl FnOnce() -> bool) {
        if self.read(writer.port()).is_err() && !was_alone() {
            self.is_touched = true;
        }
    }

    /// Waits until [`Self::take`] would return true.
    pub(crate) async fn touched(&mut self) {
        // SAFETY: the socket is borrowed, and so open, for as long as it is registered.
        let Ok(registered) = (unsafe { AsyncFd::register(self.socket.as_fd().as_raw_fd()) }) else {
            return pending().await;
        };
        while !self.is_touched {
            let Ok(mut ready) = registered.readable().await else {
                return pending().await;
            };
            ready.clear_ready();
            self.read_all();
        }
    }

    fn read_all(&mut self) {
        if self.read(None).is_err() {
            self.is_touched = true;
        }
    }

    /// Reads the pending notifications, ignoring those caused by `own_port`. Fails if some were lost.
    fn read(&mut self, own_port: Option<u32>) -> Result<(), Errno> {
        self.socket.receive(|datagram| {
            self.is_touched |= Message::all(datagram).any(|notification| {
                notification.kind != nft(libc::NFT_MSG_NEWGEN)
                    && Some(notification.port) != own_port
                    && match self.tables {
                        Watched::Only(table) => is_about(notification, table),
                        Watched::AllBut(tables) => !tables.iter().any(|table| is_about(notification, *table)),
                    }
            });
        })
    }
}

fn is_about(notification: Message<'_>, table: TableId) -> bool {
    notification.family() == family_number(table.family) && notification.attributes().text(TABLE) == table.name
}
