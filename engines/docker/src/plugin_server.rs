//! The HTTP server behind a socket of Docker's plugin.
//!
//! Invariant: whoever has connected gets an answer, even while the plugin exits. dockerd would repeat a dropped call
//! without its body, and a container's start would fail. So each connection carries one call, and there is no graceful
//! shutdown in the usual sense, which closes the connections whose request is still on its way.

use std::io;
use std::pin::pin;
use std::time::Duration;

use axum::extract::DefaultBodyLimit;
use axum::serve::Listener;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;

/// The longest request, in bytes; real ones are a few hundred.
const MAX_BODY: usize = 1 << 20;
/// The time for which an exiting plugin waits for a caller that has connected and sent nothing.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The id of the process that calls the plugin, if it is visible. Each request has it as an extension.
#[derive(Clone)]
pub(super) struct Caller(pub(super) Option<u32>);

/// Serves a socket until `end`, and then answers all that have connected.
pub(super) async fn serve(mut listener: UnixListener, calls: Router, end: impl Future<Output = ()>) -> io::Result<()> {
    let calls = calls.layer(DefaultBodyLimit::max(MAX_BODY));
    // Each connection holds a receiver.
    let give_up = watch::Sender::new(());
    let start = |stream| drop(tokio::spawn(answer(stream, calls.clone(), give_up.subscribe())));
    let mut end = pin!(end);
    loop {
        tokio::select! {
            (stream, _) = Listener::accept(&mut listener) => start(stream),
            () = &mut end => break,
        }
    }

    for stream in listener.into_std()?.incoming().map_while(Result::ok) {
        stream.set_nonblocking(true)?;
        start(UnixStream::from_std(stream)?);
    }
    let _ = timeout(SILENCE_TIMEOUT, give_up.closed()).await;
    give_up.send_replace(());
    give_up.closed().await;
    Ok(())
}

/// Answers the call of one connection, unless that has not begun by the signal to give up.
async fn answer(stream: UnixStream, calls: Router, mut give_up: watch::Receiver<()>) {
    let pid = stream.peer_cred().ok().and_then(|caller| caller.pid()?.try_into().ok()).filter(|pid| *pid > 0);
    let mut stream = BufReader::new(stream);
    tokio::select! {
        biased;
        _ = stream.fill_buf() => {}
        _ = give_up.changed() => return,
    }
    let service = TowerToHyperService::new(calls.layer(Extension(Caller(pid))));
    // An error means that the caller has left.
    let _ = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test]
    async fn a_caller_that_has_connected_before_the_end_is_answered_and_a_silent_one_is_dismissed() {
        // With no delay, the connections are still in the listener's backlog at the end.
        for delay in [Duration::ZERO, Duration::from_millis(20)] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("weft.sock");
            let listener = UnixListener::bind(&path).unwrap();
            let [caller, _silent] = [(); 2].map(|()| std::os::unix::net::UnixStream::connect(&path).unwrap());
            let (ended, has_ended) = tokio::sync::oneshot::channel();
            let end = async move {
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                ended.send(()).unwrap();
            };
            let call = async {
                has_ended.await.unwrap();
                sleep(Duration::from_millis(20)).await;
                caller.set_nonblocking(true).unwrap();
                let mut caller = UnixStream::from_std(caller).unwrap();
                caller.write_all(b"POST / HTTP/1.1\r\nHost: weft\r\nContent-Length: 4\r\n\r\npool").await.unwrap();
                let mut response = String::new();
                caller.read_to_string(&mut response).await.unwrap();
                response
            };

            let echo = Router::new().fallback(async |body: String| body);
            let (served, response) = tokio::join!(timeout(10 * SILENCE_TIMEOUT, serve(listener, echo, end)), call);
            served.unwrap().unwrap();
            assert!(response.contains("connection: close") && response.ends_with("pool"), "{response}");
        }
    }
}
