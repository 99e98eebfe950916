//! The running router, as its successor sees it.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use sd_notify::NotifyState;
use tracing::info;
use weft_api::Client;
use weft_linux::system::descriptors;
use weft_peer::Handover;

use super::channel::{Channel, PATIENCE, is_gone};
use super::{Message, STORED, Sessions, Sockets};
use crate::host::clock::now;
use crate::process::stop::wait_until_stopped;

/// An older offer is of no use: neighbours have given its connections up, and other hosts have taken its gateways.
const MAX_AGE: Duration = Duration::from_secs(10);

/// The router that is being replaced.
#[derive(Debug)]
pub(crate) struct Predecessor {
    channel: Channel,
    /// Whether it has ended, and left its messages with systemd.
    is_stored: bool,
}

/// The predecessor has ended in the midst of the handover, so its keys must not be used.
#[derive(Debug, thiserror::Error)]
#[error("the router that was to be replaced has ended before it handed over")]
pub(crate) struct PredecessorGone;

impl Predecessor {
    /// The one that has left a handover with systemd.
    pub(crate) fn of_service() -> Option<Self> {
        let socket = UnixStream::from(descriptors::take_stored(STORED)?);
        // Reading uses it up, whether systemd forgets it or not.
        let _ = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(STORED)]);
        let channel = Channel::new(socket, PATIENCE).ok()?;
        Some(Self { channel, is_stored: true })
    }

    /// Asks the router at this control socket to hand over. `None` if there is none, or it was stopped because it cannot.
    pub(crate) async fn ask(socket: &Path, random: u64) -> anyhow::Result<Option<Self>> {
        let (client, name) = (Client::new(socket), format!("weft-handover-{random:016x}"));
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        match client.hand_over(&name).await {
            Ok(()) => {}
            Err(error) if error.is_of_another_release() => {
                info!("the running router is of a release without handovers: it is stopped");
                client.stop().await?;
                wait_until_stopped(&client).await?;
                return Ok(None);
            }
            Err(error @ weft_api::CallError::Silent { .. }) => return Err(error.into()),
            Err(error) if error.is_absence() => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        // It has connected by now. So may anybody on this host have.
        listener.set_nonblocking(true)?;
        let mut callers = listener.incoming().map_while(Result::ok);
        // It may wait as long for calls and the disk before it makes its offer.
        let channel = callers.find_map(|socket| Channel::new(socket, 2 * PATIENCE).ok());
        let channel = channel.context("the running router is another user's: run weft as root")?;
        Ok(Some(Self { channel, is_stored: false }))
    }

    /// Whether it has ended, so that nothing goes on if this router fails.
    pub(crate) fn has_ended(&self) -> bool {
        self.is_stored
    }

    /// Waits for its offer: the peer, and all that is open.
    pub(crate) fn offer(&mut self) -> anyhow::Result<(Handover, Sockets)> {
        let offer = match self.channel.receive() {
            Ok(Message::Offer(offer)) => offer,
            other => return Err(failure(other)),
        };
        let all =
            descriptors::receive(&self.channel.0, offer.descriptors.len()).map_err(|error| failure(Err(error)))?;
        if now().uptime.saturating_sub(offer.uptime) > MAX_AGE {
            return Err(anyhow!("the handover is more than {} s old", MAX_AGE.as_secs()));
        }
        Ok((offer.peer, Sockets::inherit(offer.descriptors.into_iter().zip(all))))
    }

    /// Says that this router is ready, and waits for the sessions. From then on the predecessor sends nothing.
    pub(crate) fn sessions(&mut self) -> anyhow::Result<Sessions> {
        // If it does not listen any more, what it has sent says why.
        let _ = self.channel.send(&Message::Ready);
        match self.channel.receive() {
            Ok(Message::Sessions(sessions)) => Ok(sessions),
            other => Err(failure(other)),
        }
    }

    /// Lets it end.
    pub(crate) fn dismiss(mut self) {
        // A service ends with its main process.
        let _ = sd_notify::notify(&[NotifyState::MainPid(std::process::id())]);
        // It may have ended already.
        let _ = self.channel.send(&Message::Done);
    }
}

/// The error for anything but the message that was due.
fn failure(received: io::Result<Message>) -> anyhow::Error {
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
