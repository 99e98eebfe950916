//! The socket between two routers: each message is its length and its JSON. All calls block.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use weft_linux::system::descriptors::trusted_peer;
use zeroize::Zeroizing;

use super::Message;

/// The time that each router waits for the other: less than neighbours wait for a keepalive.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest message, in bytes: all that gossip may hold, in hex, and as much again.
pub(super) const MAX_MESSAGE: usize = 512 << 20;

/// One end of the handover socket.
#[derive(Debug)]
pub(super) struct Channel(pub(super) UnixStream);

impl Channel {
    /// Wraps a connected socket, on which each read and write may take `time_limit`.
    ///
    /// # Errors
    /// The other end is neither root's nor this user's.
    pub(super) fn new(socket: UnixStream, time_limit: Duration) -> io::Result<Self> {
        trusted_peer(&socket)?;
        socket.set_read_timeout(Some(time_limit))?;
        socket.set_write_timeout(Some(time_limit))?;
        Ok(Self(socket))
    }

    pub(super) fn send(&mut self, message: &Message) -> io::Result<()> {
        let text = Zeroizing::new(serde_json::to_vec(message)?);
        let len = u32::try_from(text.len()).map_err(io::Error::other)?.to_be_bytes();
        let mut parts = &mut [IoSlice::new(&len), IoSlice::new(&text)][..];
        while !parts.is_empty() {
            match self.0.write_vectored(parts) {
                Ok(written) => IoSlice::advance_slices(&mut parts, written),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(super) fn receive(&mut self) -> io::Result<Message> {
        let mut len = [0; 4];
        self.0.read_exact(&mut len)?;
        let len = u32::from_be_bytes(len) as usize;
        if len > MAX_MESSAGE {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut text = Zeroizing::new(vec![0; len]);
        self.0.read_exact(&mut text)?;
        // The parser's error message may quote a key.
        serde_json::from_slice(&text).map_err(|_| ErrorKind::InvalidData.into())
    }
}

/// Returns whether an error means that the other process has exited, or has closed its end.
pub(super) fn is_gone(error: &io::Error) -> bool {
    [ErrorKind::UnexpectedEof, ErrorKind::BrokenPipe, ErrorKind::ConnectionReset].contains(&error.kind())
}
