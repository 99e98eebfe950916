//! The successor, as the running router sees it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};

use sd_notify::NotifyState;
use weft_linux::system::descriptors;
use weft_peer::{Handover, Now};

use super::channel::{Channel, MAX_MESSAGE, PATIENCE, is_gone};
use super::{Message, Offer, STORED, Sessions};

/// The router that is to take over.
#[derive(Debug)]
pub(crate) struct Successor {
    channel: Channel,
    /// The other end, if the successor is still to be started.
    stored: Option<UnixStream>,
}

impl Successor {
    /// The router that listens on the abstract socket with this name, and so in this network namespace.
    pub(crate) fn at(name: &str) -> io::Result<Self> {
        let socket = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)?;
        let channel = Channel::new(socket, PATIENCE)?;
        Ok(Self { channel, stored: None })
    }

    /// The router that systemd starts next. If it starts none, it closes all that it was given.
    pub(crate) fn of_service() -> io::Result<Self> {
        let (ours, theirs) = descriptors::buffered_pair(MAX_MESSAGE)?;
        let channel = Channel::new(ours, PATIENCE)?;
        Ok(Self { channel, stored: Some(theirs) })
    }

    /// Whether it is running already.
    pub(crate) fn is_running(&self) -> bool {
        self.stored.is_none()
    }

    /// Says that this router goes on, and why.
    pub(crate) fn refuse(mut self, why: &str) {
        // It may have ended.
        let _ = self.channel.send(&Message::Refusal(why.to_owned()));
    }

    /// Makes the offer, and waits until the successor is ready.
    pub(crate) fn offer(&mut self, peer: Handover, all: Vec<(String, BorrowedFd<'_>)>, now: Now) -> Result<(), String> {
        let (names, all): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let offer = Offer { uptime: now.uptime, peer, descriptors: names };
        let sent = self.channel.send(&Message::Offer(Box::new(offer)));
        let sent = sent.and_then(|()| descriptors::send(&self.channel.0, &all));
        match sent.and_then(|()| self.answer(Message::Ready)) {
            Ok(Message::Ready) => Ok(()),
            Ok(_) => Err("the new router has sent what was not due".to_owned()),
            Err(error) if is_gone(&error) => Err("the new router has ended".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(format!("the new router was not ready within {} s", PATIENCE.as_secs()))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends the sessions, and waits until the successor works. Returns false if it has ended instead.
    pub(crate) fn commit(mut self, sessions: Sessions) -> bool {
        let sent = self.channel.send(&Message::Sessions(sessions));
        let answer = sent.and_then(|()| self.answer(Message::Done));
        if let (Some(stored), Ok(_)) = (&self.stored, &answer) {
            // Without `FDPOLL=0` systemd would drop a socket whose other end is closed.
            let keep = [NotifyState::FdStore, NotifyState::FdName(STORED), NotifyState::Custom("FDPOLL=0")];
            // If it is not kept, the next router starts as after a crash.
            let _ = sd_notify::notify_with_fds(&keep, &[stored.as_fd()]);
        }
        // One that is merely slow holds the state's lock, so it cannot be replaced.
        !answer.is_err_and(|error| is_gone(&error))
    }

    /// Its next message; one that is yet to start is taken to send the `expected` one.
    fn answer(&mut self, expected: Message) -> io::Result<Message> {
        match self.stored {
            Some(_) => Ok(expected),
            None => self.channel.receive(),
        }
    }
}
