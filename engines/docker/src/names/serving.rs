//! Reads one container's queries and sends the replies. Pending queries are limited per container and in total.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;
use weft_dns::Transport;
use weft_linux::sockets::udp::set_receive_buffer;
use weft_queries::QUERY_BUFFER_SIZE;
use weft_queries::tcp::{read_message, write_message};

use super::choice::ForwardedContainer;

/// Serves the sockets for ever, unless they cannot be registered.
pub(super) async fn serve(
    container: Arc<ForwardedContainer>,
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
    permits: Arc<Semaphore>,
) -> io::Error {
    if let Err(error) = set_receive_buffer(&udp, QUERY_BUFFER_SIZE) {
        return error;
    }
    let (udp, tcp) = match (UdpSocket::from_std(udp), TcpListener::from_std(tcp)) {
        (Ok(udp), Ok(tcp)) => (Arc::new(udp), tcp),
        (Err(error), _) | (_, Err(error)) => return error,
    };
    let mut tasks = JoinSet::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        // Queries beyond the limit wait in the kernel, or are dropped there.
        while tasks.len() >= MAX_TASKS {
            tasks.join_next().await;
        }
        let container = container.clone();
        let received = tokio::select! {
            Some(_) = tasks.join_next() => Ok(()),
            datagram = udp.recv_from(&mut buffer) => datagram.map(|(length, client)| {
                let query = buffer.get(..length).unwrap_or_default().to_vec();
                let socket = udp.clone();
                spawn_limited(&mut tasks, &permits, async move {
                    if let Some(reply) = container.resolve(&query, Transport::Udp).await {
                        socket.send_to(&reply, client).await?;
                    }
                    Ok(())
                });
            }),
            accepted = tcp.accept() => accepted.map(|(stream, _)| {
                spawn_limited(&mut tasks, &permits, serve_connection(container, stream));
            }),
        };
        if let Err(error) = received {
            debug!(%error, "no query received from a container");
            sleep(ERROR_PAUSE).await;
        }
    }
}

/// Runs a task once a permit is free.
fn spawn_limited(
    tasks: &mut JoinSet<()>,
    permits: &Arc<Semaphore>,
    task: impl Future<Output = io::Result<()>> + Send + 'static,
) {
    let permits = permits.clone();
    tasks.spawn(async move {
        let _permit = permits.acquire().await;
        if let Err(error) = task.await {
            debug!(%error, "an exchange with a container has ended");
        }
    });
}

async fn serve_connection(container: Arc<ForwardedContainer>, mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let query = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await??;
        let Some(reply) = container.resolve(&query, Transport::Tcp).await else {
            return Ok(());
        };
        timeout(IDLE_TIMEOUT, write_message(&mut stream, &reply)).await??;
    }
}

/// The most queries and connections of one container at a time.
const MAX_TASKS: usize = 512;
/// The longest query over UDP.
const MAX_DATAGRAM: usize = 4096;
/// The time that a TCP connection may be idle, and that one message on it may take.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a socket error, so that a lasting one causes no busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
