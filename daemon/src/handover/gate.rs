//! Brings the HTTP servers to rest before a handover: calls under way are finished, and new ones wait in the listeners'
//! backlogs for whichever router goes on.
//!
//! A connection counts as busy from when it is accepted, or a request arrives, until a response is written. A graceful
//! shutdown would close one whose first request is still on its way.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::serve::Listener;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// A switch that stops all HTTP servers from accepting connections, and tracks their pending calls.
#[derive(Debug, Clone, Default)]
pub(crate) struct Gate {
    /// Each busy connection holds a receiver.
    busy: Arc<watch::Sender<()>>,
    is_closed: Arc<watch::Sender<bool>>,
}

/// A listener or a connection behind the gate.
#[derive(Debug)]
pub(crate) struct Gated<T> {
    inner: T,
    gate: Gate,
    busy: Option<watch::Receiver<()>>,
}

impl Gate {
    /// Puts a listener behind the gate.
    pub(crate) fn guard<L: Listener>(&self, listener: L) -> Gated<L> {
        Gated { inner: listener, gate: self.clone(), busy: None }
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.send_replace(is_closed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }

    /// Returns whether no call is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.busy.is_closed()
    }
}

impl<L: Listener> Listener for Gated<L> {
    type Io = Gated<L::Io>;
    type Addr = L::Addr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let mut is_closed = self.gate.is_closed.subscribe();
        loop {
            let is_open = !*is_closed.borrow_and_update();
            tokio::select! {
                biased;
                _ = is_closed.changed() => {}
                (inner, from) = self.inner.accept(), if is_open => {
                    let gate = self.gate.clone(); let busy = Some(gate.busy.subscribe());
                    return (Gated { inner, gate, busy }, from);
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.inner.local_addr()
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gated<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buf));
        self.busy = Some(self.gate.busy.subscribe());
        Poll::Ready(read)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gated<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        let is_whole = matches!(written, Poll::Ready(Ok(len)) if len == buf.len());
        self.busy = if is_whole { None } else { Some(self.gate.busy.subscribe()) };
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
