//! The socket on which Docker's plugin passes the queries of containers to the resolver.
//!
//! It is a Unix socket, so no firewall or route of a container or of the host is in the way, and a query fails at once
//! while the router is stopped. Its name is abstract, and so as private to the host's network namespace as the
//! resolver's address. A connection carries the query's [`Origin`] as JSON, the query, and the reply.
//!
//! Invariant: each end talks only to a process of its own user, since the plugin speaks for any container.

use std::io;
use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use tokio::net::UnixStream;
use weft_dns::docker::Origin;
use weft_linux::system::process::effective_user;

use super::tcp::{read_message, write_message};

/// Opens the socket of the resolver with this address.
pub fn listen(resolver: Ipv4Addr) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name(resolver))?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Passes a container's query to the resolver with this address, and returns the reply.
pub async fn ask(resolver: Ipv4Addr, origin: &Origin, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(format!("\0{}", name(resolver))).await?;
    ensure_same_user(&stream)?;
    write_message(&mut stream, &serde_json::to_vec(origin)?).await?;
    write_message(&mut stream, query).await?;
    read_message(&mut stream).await
}

/// Reads what [`ask`] has sent.
pub async fn read_query(stream: &mut UnixStream) -> io::Result<(Origin, Vec<u8>)> {
    ensure_same_user(stream)?;
    let origin = serde_json::from_slice(&read_message(stream).await?)?;
    Ok((origin, read_message(stream).await?))
}

/// Returns the abstract name of the socket.
pub fn name(resolver: Ipv4Addr) -> String {
    format!("weft-resolver-{resolver}")
}

fn ensure_same_user(stream: &UnixStream) -> io::Result<()> {
    if stream.peer_cred()?.uid() == effective_user() { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}
