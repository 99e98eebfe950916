//! Inspects a container of any engine: its network namespace, its listening sockets and its files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use procfs::net::{TcpNetEntries, TcpState, UdpNetEntries, UdpState};
use procfs::{FromBufReadSI, ProcResult, current_system_info};
use weft_api::service::Protocol;

use crate::Netlink;
use crate::container::netns_lookup;
use crate::net::links::{name_of, peer_namespace_of};
use crate::net::netns::{NetNs, run_in};
use crate::net::sock_diag;
use crate::system::process::{has_name, pids};

/// The maximum number of sockets that are read for each address family: a container can open any number.
const MAX_SOCKETS: usize = 1024;
/// The maximum number of bytes that are read from a container's file.
const MAX_FILE_LEN: u64 = 1 << 20;

/// Opens the network namespace at the other end of one of the host's links, if it can be found.
pub async fn namespace_behind(port: &str) -> Option<NetNs> {
    Some(namespaces_behind(&[port.to_owned()].into()).await?.pop()?.1)
}

/// Opens the network namespaces behind some of the host's links, each with the links that lead to it.
pub async fn namespaces_behind(ports: &BTreeSet<String>) -> Option<Vec<(Vec<String>, NetNs)>> {
    let namespaces = netns_lookup::behind(&Netlink::new().ok()?, ports).await.ok()?;
    Some(namespaces.into_iter().filter_map(|(ports, location)| Some((ports, location.open()?))).collect())
}

/// Groups the host's ends of veth pairs by the namespace that they lead to.
pub async fn ports_by_namespace() -> Option<Vec<Vec<String>>> {
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for link in Netlink::new().ok()?.all_links().await.ok()? {
        if let Some(namespace) = peer_namespace_of(&link) {
            groups.entry(namespace).or_default().push(name_of(&link).to_owned());
        }
    }
    Some(groups.into_values().collect())
}

/// Returns the addresses on which the sockets of a namespace listen.
///
/// # Errors
/// The namespace cannot be entered, or `/proc` is not mounted.
pub fn listeners(ns: &NetNs, protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    run_in(ns, || own_listeners(protocol))?
}

/// Returns the addresses on which the sockets of this thread's namespace listen.
pub(crate) fn own_listeners(protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    match protocol {
        Protocol::Tcp => sock_diag::tcp_listeners(MAX_SOCKETS).or_else(|_| read_socket_tables(protocol)),
        Protocol::Udp => read_socket_tables(protocol),
    }
}

fn read_socket_tables(protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    let mut listeners = read_socket_table(protocol, "").map_err(io::Error::other)?;
    // A kernel without IPv6 has no such table.
    listeners.extend(read_socket_table(protocol, "6").unwrap_or_default());
    Ok(listeners)
}

fn read_socket_table(protocol: Protocol, family_suffix: &str) -> ProcResult<Vec<SocketAddr>> {
    let file = File::open(format!("/proc/thread-self/net/{protocol}{family_suffix}"))?;
    // The kernel lists a heading, and then the TCP sockets that listen before all others.
    let table = BufReader::new(file).lines().take(1 + MAX_SOCKETS).collect::<io::Result<Vec<_>>>()?.join("\n");
    let listeners: Vec<SocketAddr> = match protocol {
        Protocol::Tcp => {
            let TcpNetEntries(all) = TcpNetEntries::from_buf_read(table.as_bytes(), current_system_info())?;
            all.iter().filter(|socket| socket.state == TcpState::Listen).map(|socket| socket.local_address).collect()
        }
        // A UDP socket that is not connected counts as closed.
        Protocol::Udp => {
            let UdpNetEntries(all) = UdpNetEntries::from_buf_read(table.as_bytes(), current_system_info())?;
            all.iter().filter(|socket| socket.state == UdpState::Close).map(|socket| socket.local_address).collect()
        }
    };
    Ok(listeners.iter().map(|address| SocketAddr::new(address.ip().to_canonical(), address.port())).collect())
}

/// The root directory of a process in a container.
#[derive(Debug)]
pub struct ContainerRoot(File);

impl ContainerRoot {
    /// Opens the root directory of a process in this network namespace. A pod's `pause` process resolves no names, so
    /// it is chosen only if there is no other.
    pub fn of(ns: &NetNs) -> Option<Self> {
        let inode = ns.inode().ok()?;
        let pid = pids()
            .filter(|pid| fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|ns| ns.ino() == inode))
            .min_by_key(|pid| has_name(*pid, "pause"))?;
        File::open(format!("/proc/{pid}/root")).ok().map(Self)
    }

    /// Reads a text file of the container. Symlinks cannot lead out of the container, and no device or pipe is opened.
    ///
    /// # Errors
    /// The file is missing, unreadable, or not a regular file.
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
        file.take(MAX_FILE_LEN).read_to_end(&mut bytes)?;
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
    fn sock_diag_lists_the_same_listeners_as_proc() {
        crate::testing::in_namespace(async |_, _| {
            // So many sockets take several datagrams.
            let addresses = ["0.0.0.0:0", "127.0.0.2:0", "[::]:0", "[::1]:0", "[::ffff:127.0.0.3]:0"].repeat(40);
            let servers = Vec::from_iter(addresses.iter().map(|address| TcpListener::bind(address).unwrap()));
            let _client = TcpStream::connect(servers[1].local_addr().unwrap()).unwrap();
            let mut listed = sock_diag::tcp_listeners(MAX_SOCKETS).unwrap();
            let mut read = read_socket_tables(Protocol::Tcp).unwrap();
            listed.sort();
            read.sort();
            assert_eq!((listed.len(), listed), (servers.len(), read));
            assert_eq!(sock_diag::tcp_listeners(3).unwrap().len(), 6);
        });
    }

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
    fn symlinks_stay_in_the_container_and_only_regular_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("own"), "text").unwrap();
        symlink("/own", dir.path().join("inside")).unwrap();
        symlink("/etc/passwd", dir.path().join("outside")).unwrap();
        nix::unistd::mkfifo(&dir.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let root = ContainerRoot(File::open(dir.path()).unwrap());
        assert_eq!(root.read("/inside").unwrap(), "text");
        assert!(root.read("/outside").is_err() && root.read("/pipe").is_err());
    }
}
