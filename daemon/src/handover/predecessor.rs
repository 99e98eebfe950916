//! The running router, as its successor sees it.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use sd_notify::NotifyState;
use weft_api::Client;
use weft_linux::system::descriptors;
use weft_peer::Handover;

use super::channel::{Channel, HANDOVER_TIMEOUT, is_gone};
use super::{FD_STORE_NAME, Message, Sessions, Sockets};
use crate::host::clock::now;

/// The age beyond which an offer is useless: neighbours have closed its connections, and other hosts have taken over
/// its gateways.
const MAX_OFFER_AGE: Duration = Duration::from_secs(10);

/// The router that is being replaced.
#[derive(Debug)]
pub(crate) struct Predecessor {
    channel: Channel,
    /// True if the predecessor has exited, and left its messages with systemd.
    is_stored: bool,
}

/// The predecessor has ended in the midst of the handover, so its keys must not be used.
#[derive(Debug, thiserror::Error)]
#[error("the router that was to be replaced has ended before it handed over")]
pub(crate) struct PredecessorGone;

impl Predecessor {
    /// Returns the predecessor that has left a handover with systemd, if any.
    pub(crate) fn of_service() -> Option<Self> {
        let socket = UnixStream::from(descriptors::take_stored(FD_STORE_NAME)?);
        // Reading uses it up, whether systemd forgets it or not.
        let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(FD_STORE_NAME)]);
        let channel = Channel::new(socket, HANDOVER_TIMEOUT).ok()?;
        Some(Self { channel, is_stored: true })
    }

    /// Asks the router at this control socket to hand over. `None` if there is none.
    pub(crate) async fn ask(socket: &Path, random: u64) -> anyhow::Result<Option<Self>> {
        let client = Client::new(socket);
        let name = format!("weft-handover-{random:016x}");
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        match client.hand_over(&name).await {
            Ok(()) => {}
            Err(error @ weft_api::CallError::Silent { .. }) => return Err(error.into()),
            Err(error) if error.is_absence() => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        // The predecessor has connected by now, but so may any other process on this host.
        listener.set_nonblocking(true)?;
        let mut callers = listener.incoming().map_while(Result::ok);
        // The predecessor may first wait for calls and the disk, so the timeout is doubled.
        let channel = callers.find_map(|socket| Channel::new(socket, 2 * HANDOVER_TIMEOUT).ok());
        let channel = channel.context("the running router is another user's: run weft as root")?;
        Ok(Some(Self { channel, is_stored: false }))
    }

    /// Returns whether the predecessor has exited, so that no router is left if this one fails.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_stored
    }

    /// Waits for the predecessor's offer: the peer's state and all open descriptors.
    pub(crate) fn offer(&mut self) -> anyhow::Result<(Handover, Sockets)> {
        let offer = match self.channel.receive() {
            Ok(Message::Offer(offer)) => offer,
            other => return Err(unexpected_message(other)),
        };
        let received = descriptors::receive(&self.channel.0, offer.descriptors.len())
            .map_err(|error| unexpected_message(Err(error)))?;
        if now().uptime.saturating_sub(offer.uptime) > MAX_OFFER_AGE {
            return Err(anyhow!("the handover is more than {} s old", MAX_OFFER_AGE.as_secs()));
        }
        Ok((offer.peer, Sockets::inherit(offer.descriptors.into_iter().zip(received))))
    }

    /// Reports that this router is ready, and waits for the sessions. From then on the predecessor sends nothing.
    pub(crate) fn sessions(&mut self) -> anyhow::Result<Sessions> {
        // If the predecessor no longer listens, its last message has the reason.
        let _ = self.channel.send(&Message::Ready);
        match self.channel.receive() {
            Ok(Message::Sessions(sessions)) => Ok(sessions),
            other => Err(unexpected_message(other)),
        }
    }

    /// Notifies the predecessor that it may exit.
    pub(crate) fn dismiss(mut self) {
        // A service ends with its main process.
        let _ = sd_notify::notify(&[NotifyState::MainPid(std::process::id())]);
        // The predecessor may have exited already.
        let _ = self.channel.send(&Message::Done);
    }
}

/// Returns the error for receiving anything but the expected message.
fn unexpected_message(received: io::Result<Message>) -> anyhow::Error {
    match received {
        Ok(Message::Refusal(why)) => anyhow!("the running router does not hand over: {why}"),
        Err(error) if is_gone(&error) => PredecessorGone.into(),
        Err(error) if error.kind() != io::ErrorKind::InvalidData => {
            anyhow::Error::from(error).context("the running router's handover has not arrived")
        }
        Ok(_) | Err(_) => anyhow!(
            "the running router's handover cannot be read, perhaps because it is of a later release: run `weft stop`, and launch this one"
        ),
    }
}
