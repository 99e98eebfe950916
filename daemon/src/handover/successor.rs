//! The successor, as the running router sees it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};

use sd_notify::NotifyState;
use weft_linux::system::descriptors;
use weft_peer::{Handover, Now};

use super::channel::{Channel, HANDOVER_TIMEOUT, MAX_MESSAGE, is_gone};
use super::{FD_STORE_NAME, Message, Offer, Sessions};

/// The router that is to take over.
#[derive(Debug)]
pub(crate) struct Successor {
    channel: Channel,
    /// The successor's end of the socket, if systemd has yet to start it.
    stored: Option<UnixStream>,
}

impl Successor {
    /// Connects to the router that listens on the abstract socket with this name, and so in this network namespace.
    pub(crate) fn at(name: &str) -> io::Result<Self> {
        let socket = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
        let channel = Channel::new(socket, HANDOVER_TIMEOUT)?;
        Ok(Self { channel, stored: None })
    }

    /// Returns a stand-in for the router that systemd starts next. If systemd starts none, it closes the stored
    /// descriptors.
    pub(crate) fn of_service() -> io::Result<Self> {
        let (ours, theirs) = descriptors::buffered_pair(MAX_MESSAGE)?;
        let channel = Channel::new(ours, HANDOVER_TIMEOUT)?;
        Ok(Self { channel, stored: Some(theirs) })
    }

    /// Returns whether the successor is running already.
    pub(crate) fn is_running(&self) -> bool {
        self.stored.is_none()
    }

    /// Notifies the successor that this router keeps running, and why.
    pub(crate) fn refuse(mut self, why: &str) {
        // The successor may have exited.
        let _ = self.channel.send(&Message::Refusal(why.to_owned()));
    }

    /// Makes the offer, and waits until the successor is ready.
    pub(crate) fn offer(&mut self, peer: Handover, all: Vec<(String, BorrowedFd<'_>)>, now: Now) -> Result<(), String> {
        let (names, all): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let offer = Offer { uptime: now.uptime, peer, descriptors: names };
        let sent =
            self.channel.send(&Message::Offer(Box::new(offer))).and_then(|()| descriptors::send(&self.channel.0, &all));
        match sent.and_then(|()| self.reply(Message::Ready)) {
            Ok(Message::Ready) => Ok(()),
            Ok(_) => Err("the new router has sent what was not due".to_owned()),
            Err(error) if is_gone(&error) => Err("the new router has ended".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(format!("the new router was not ready within {} s", HANDOVER_TIMEOUT.as_secs()))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends the sessions, and waits until the successor works. Returns false if it has ended instead.
    pub(crate) fn commit(mut self, sessions: Sessions) -> bool {
        let sent = self.channel.send(&Message::Sessions(sessions));
        let reply = sent.and_then(|()| self.reply(Message::Done));
        if let (Some(stored), Ok(_)) = (&self.stored, &reply) {
            // Without `FDPOLL=0` systemd would drop a socket whose other end is closed.
            let keep = [NotifyState::FdStore, NotifyState::FdName(FD_STORE_NAME), NotifyState::Custom("FDPOLL=0")];
            // If it is not kept, the next router starts as after a crash.
            let _ = sd_notify::notify_with_fds(&keep, &[stored.as_fd()]);
        }
        // A successor that is merely slow holds the state's lock, so it cannot be replaced.
        !reply.is_err_and(|error| is_gone(&error))
    }

    /// Receives the successor's next message. A successor that is yet to start is assumed to send the `expected` one.
    fn reply(&mut self, expected: Message) -> io::Result<Message> {
        match self.stored {
            Some(_) => Ok(expected),
            None => self.channel.receive(),
        }
    }
}
