//! Looks into a container of any engine: its network namespace, its listening sockets and its files.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use weft_api::service::Protocol;

use crate::Netlink;
use crate::container::netns_lookup;
use crate::net::netns::{NetNs, run_in};
use crate::system::process::pids;

/// How many sockets of each family are read, and how much of a file: the container decides how much there is.
const MAX_SOCKETS: usize = 1024;
const MAX_FILE: u64 = 1 << 20;
/// The states of `/proc/net/tcp` and `/proc/net/udp` in which a socket waits for anybody.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// The network namespace at the other end of one of the host's links, if it is found.
pub async fn namespace_behind(port: &str) -> Option<NetNs> {
    let ports = [port.to_owned()].into();
    let found = netns_lookup::behind(&Netlink::new().ok()?, &ports).await;
    found.ok()?.first()?.1.open()
}

/// The addresses at which sockets of a namespace listen.
///
/// # Errors
/// The namespace cannot be entered, or `/proc` is not there.
pub fn listeners(ns: &NetNs, protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    run_in(ns, || own_listeners(protocol))?
}

/// As [`listeners`], in this thread's namespace.
pub(crate) fn own_listeners(protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    let table = |family: &str| {
        let file = File::open(format!("/proc/thread-self/net/{protocol}{family}"))?;
        // The kernel lists the TCP sockets that listen before all others.
        let lines = BufReader::new(file).lines().map_while(Result::ok).skip(1);
        let sockets = lines.take(MAX_SOCKETS);
        io::Result::Ok(Vec::from_iter(sockets.filter_map(|line| listener(&line, protocol))))
    };
    // A kernel without IPv6 has no such table.
    Ok([table("")?, table("6").unwrap_or_default()].concat())
}

/// Reads `0: 0100007F:1F90 00000000:0000 0A …`, where each word of the address is in the host's byte order.
fn listener(line: &str, protocol: Protocol) -> Option<SocketAddr> {
    let mut fields = line.split_ascii_whitespace();
    let (local, state) = (fields.nth(1)?, fields.nth(1)?);
    let wanted = match protocol {
        Protocol::Tcp => TCP_LISTEN,
        Protocol::Udp => UDP_UNCONNECTED,
    };
    let (address, port) = local.split_once(':').filter(|_| state == wanted)?;
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = <[u8; 4]>::try_from(bytes.as_slice())
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from));
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(address.ok()?.to_canonical(), port))
}

/// The root directory of a process in a container.
#[derive(Debug)]
pub struct Root(File);

impl Root {
    /// That of a process in this network namespace; a pod's `pause`, which resolves no names, comes last.
    pub fn of(ns: &NetNs) -> Option<Self> {
        let inode = ns.inode().ok()?;
        let is_inside = |pid: &u32| fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|ns| ns.ino() == inode);
        let is_pause =
            |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "pause");
        let pid = pids().filter(is_inside).min_by_key(is_pause)?;
        File::open(format!("/proc/{pid}/root")).ok().map(Self)
    }

    /// The text of a file. Links do not lead out of the container, and no device or pipe is opened.
    ///
    /// # Errors
    /// It is missing, unreadable, or not a regular file.
    pub fn read(&self, path: &str) -> io::Result<String> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        let found = File::from(openat2(&self.0, path, how)?);
        if !found.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let mut bytes = Vec::new();
        let file = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
        file.take(MAX_FILE).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn sockets_that_listen_are_listed_and_connected_ones_are_not() {
        let ns = NetNs::current().unwrap();
        let server = TcpListener::bind("127.0.0.2:0").unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let tcp = listeners(&ns, Protocol::Tcp).unwrap();
        assert!(tcp.contains(&server.local_addr().unwrap()), "{tcp:?}");
        assert!(!tcp.contains(&client.local_addr().unwrap()), "{tcp:?}");
        let socket = UdpSocket::bind("127.0.0.2:0").unwrap();
        let udp = listeners(&ns, Protocol::Udp).unwrap();
        assert!(udp.contains(&socket.local_addr().unwrap()), "{udp:?}");
    }

    #[test]
    fn links_stay_in_the_container_and_only_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("own"), "text").unwrap();
        symlink("/own", dir.path().join("inside")).unwrap();
        symlink("/etc/passwd", dir.path().join("outside")).unwrap();
        nix::unistd::mkfifo(&dir.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let root = Root(File::open(dir.path()).unwrap());
        assert_eq!(root.read("/inside").unwrap(), "text");
        assert!(root.read("/outside").is_err() && root.read("/pipe").is_err());
    }
}
