//! Joins another bridge of this host to ours with a veth pair, so that both are one Ethernet.
//!
//! ```text
//!   our bridge ── weftjn… ══ weftjf… ── the other bridge
//! ```
//! The router's state directory has a file of joined bridges, one per line, so that it can rejoin them after a reboot
//! or if the pair or the other bridge is deleted. Callers find it through a symlink next to the router's socket.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use rtnetlink::packet_route::link::InfoKind;
use thiserror::Error;

use crate::net::links::{is_kind, mtu_of};
use crate::switch::ownership;
use crate::system::files::{self, Durability};
use crate::{Netlink, NetlinkError};

/// An error from joining another bridge to weft's, or from disconnecting it.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The link to join is not a bridge.
    #[error("{0} is not a bridge: `ip link show type bridge` lists those of this host")]
    NotABridge(String),
    /// The list cannot be written, so the router would not know of the join.
    #[error("cannot write {}: {source}", list.display())]
    List {
        /// The path of the list.
        list: PathBuf,
        /// The error from writing the list.
        source: io::Error,
    },
    /// Joining would create a loop, or connect two networks.
    #[error("the bridge {0} is weft's own: name another one, such as docker0")]
    Ours(String),
}

/// The name prefix of the veth end on weft's bridge; the tail of the other bridge's name follows.
pub const NEAR_PREFIX: &str = "weftjn";
/// The name prefix of the veth end on the other bridge.
const FAR_PREFIX: &str = "weftjf";
/// The number of bytes of the other bridge's name that fit after a prefix: a link name has at most 15.
const MAX_SUFFIX_LEN: usize = 9;

/// The file name of the list of joined bridges.
pub const LIST_FILE: &str = "joined";

/// Returns the path of the list of joined bridges for the router with this socket.
pub fn list_beside(socket: &Path) -> PathBuf {
    socket.with_file_name(LIST_FILE)
}

/// Creates a symlink at `link_path` to the list of joined bridges in a state directory. A list that is at
/// `link_path` itself, because that was in the state directory before, is moved there.
///
/// # Errors
/// If one of the two directories cannot be written to; then nothing is lost.
pub fn symlink_list(link_path: &Path, state_dir: &Path) -> io::Result<()> {
    let list = std::path::absolute(state_dir)?.join(LIST_FILE);
    let link_dir = canonical_parent(&std::path::absolute(link_path)?);
    if link_dir.is_some() && link_dir == canonical_parent(&list) {
        // A symlink would point to itself.
        if link_path.is_symlink() {
            fs::remove_file(link_path)?;
        }
        return Ok(());
    }

    match fs::symlink_metadata(link_path) {
        Ok(metadata) if metadata.is_symlink() && fs::read_link(link_path)? == list => return Ok(()),
        Ok(metadata) => {
            if metadata.is_file() {
                replace_file(&list, &fs::read(link_path)?)?;
            }
            fs::remove_file(link_path)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(list, link_path)
}

fn canonical_parent(file: &Path) -> Option<PathBuf> {
    fs::canonicalize(file.parent()?).ok()
}

/// Reads the list of joined bridges. A missing or unreadable file counts as empty.
pub(crate) fn read_list(list: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(list).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn write_list(list: &Path, bridges: &BTreeSet<String>) -> Result<(), JoinError> {
    let lines: String = bridges.iter().map(|bridge| format!("{bridge}\n")).collect();
    // Keep the symlink next to the router's socket intact.
    let file = fs::read_link(list).unwrap_or_else(|_| list.to_owned());
    replace_file(&file, lines.as_bytes()).map_err(|source| JoinError::List { list: list.to_owned(), source })
}

/// Replaces a file atomically, even on a full disk or a power cut.
fn replace_file(file: &Path, text: &[u8]) -> io::Result<()> {
    files::replace(file, &file.with_extension("new"), 0o666, Durability::Synced, |file| file.write_all(text))
}

/// Joins a bridge to weft's bridge. Returns false if it was joined already.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(netlink: &Netlink, list: &Path, (ours, other): (&str, &str)) -> Result<bool, JoinError> {
    if !is_kind(&netlink.link(other).await?, &InfoKind::Bridge) {
        return Err(JoinError::NotABridge(other.to_owned()));
    }
    if ours == other || ownership::is_ours(netlink, other).await? == Some(true) {
        return Err(JoinError::Ours(other.to_owned()));
    }
    connect(netlink, ours, other).await?;
    let mut bridges = read_list(list);
    let is_new = bridges.insert(other.to_owned());
    if is_new {
        write_list(list, &bridges)?;
    }
    Ok(is_new)
}

/// Creates the veth pair between two bridges, or completes an existing one.
///
/// A command and the router's repair may do this at the same moment, so neither deletes a pair that is whole.
pub(crate) async fn connect(netlink: &Netlink, ours: &str, other: &str) -> Result<(), NetlinkError> {
    let [near, far] = veth_names(other);
    if netlink.exists(&near).await? && !netlink.exists(&far).await? {
        netlink.del_link(&near).await?;
    }
    let our_bridge = netlink.link(ours).await?;
    let other_bridge = netlink.link(other).await?;
    let is_new = match netlink.add_veth(&near, &far).await {
        Ok(()) => true,
        Err(error) if error.errno() == Some(Errno::EEXIST) && netlink.exists(&near).await? => false,
        Err(error) => return Err(error),
    };

    let configure_ends = async {
        for (end, bridge, link) in [(&near, ours, &our_bridge), (&far, other, &other_bridge)] {
            // A bridge has the smallest MTU among its ports' unless somebody chose one.
            if let Some(mtu) = mtu_of(link) {
                netlink.set_mtu(end, mtu).await?;
            }
            netlink.disable_ipv6_address_generation(end).await?;
            netlink.set_master(end, bridge).await?;
            netlink.set_up(end).await?;
        }
        Ok(())
    };
    let result = configure_ends.await;
    if is_new && result.is_err() {
        // The original error is more useful than a cleanup error.
        let _ = netlink.del_link(&near).await;
    }
    result
}

/// Disconnects the bridge `other` from weft's bridge; returns whether they were joined.
///
/// # Errors
/// If the kernel refuses, or the file cannot be written.
pub async fn disconnect(netlink: &Netlink, list: &Path, other: &str) -> Result<bool, JoinError> {
    let mut bridges = read_list(list);
    // Update the list first, or the router would join the bridges again.
    if bridges.remove(other) {
        write_list(list, &bridges)?;
    }
    let [near, _] = veth_names(other);
    let joined = netlink.exists(&near).await?;
    netlink.del_link(&near).await?;
    Ok(joined)
}

/// Returns the names of the veth pair that joins the bridge `other`: the end on weft's bridge, then the end on `other`.
pub fn veth_names(other: &str) -> [String; 2] {
    // Bridges that Docker creates differ at the end of their names.
    let start = other.len().saturating_sub(MAX_SUFFIX_LEN);
    let suffix = other.get(start..).unwrap_or(other);
    [format!("{NEAR_PREFIX}{suffix}"), format!("{FAR_PREFIX}{suffix}")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn joining_a_bridge_is_idempotent_and_can_be_undone() {
        testing::in_namespace(async |netlink, _| {
            let dir = tempfile::tempdir().unwrap();
            let list = dir.path().join(LIST_FILE);
            let join = async |other| join(&netlink, &list, ("weft", other)).await;
            for bridge in ["weft", "br-0123456789ab"] {
                netlink.add_bridge(bridge).await.unwrap();
            }
            for _ in 0..2 {
                join("br-0123456789ab").await.unwrap();
            }
            let ports = |bridge| netlink.list_ports(bridge);
            assert!(ports("weft").await.unwrap().contains("weftjn3456789ab"));
            assert_eq!(ports("br-0123456789ab").await.unwrap().len(), 1);
            assert_eq!(read_list(&list), BTreeSet::from(["br-0123456789ab".to_owned()]));
            assert!(disconnect(&netlink, &list, "br-0123456789ab").await.unwrap());
            assert!(!disconnect(&netlink, &list, "br-0123456789ab").await.unwrap());
            for (other, expected) in [("none", "no link"), ("lo", "not a bridge"), ("weft", "own")] {
                let error = join(other).await.unwrap_err().to_string();
                assert!(error.contains(expected), "{other}: {error}");
            }
            // The bridge of another weft network is refused too.
            netlink.add_bridge("weft-1").await.unwrap();
            let note = crate::switch::bridge::network_alias_prefix("weft") + "name:blue";
            netlink.set_alias("weft-1", &note).await.unwrap();
            assert!(join("weft-1").await.is_err());
            assert!(ports("weft").await.unwrap().is_empty());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn two_callers_that_connect_at_the_same_moment_share_one_pair() {
        testing::in_namespace(async |netlink, _| {
            for bridge in ["weft", "docker0"] {
                netlink.add_bridge(bridge).await.unwrap();
            }
            let connect = || connect(&netlink, "weft", "docker0");
            tokio::try_join!(connect(), connect()).unwrap();
            let index = netlink.link_index("weftjndocker0").await.unwrap();
            connect().await.unwrap();
            assert_eq!(netlink.link_index("weftjndocker0").await.unwrap(), index);
            assert!(netlink.list_ports("weft").await.unwrap().contains("weftjndocker0"));
            assert!(netlink.list_ports("docker0").await.unwrap().contains("weftjfdocker0"));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_failed_connect_deletes_only_a_pair_that_it_added() {
        testing::in_namespace(async |netlink, _| {
            for bridge in ["weft", "docker0"] {
                netlink.add_bridge(bridge).await.unwrap();
            }
            // The loopback link takes no ports.
            connect(&netlink, "lo", "docker0").await.unwrap_err();
            assert!(!netlink.exists("weftjndocker0").await.unwrap());
            connect(&netlink, "weft", "docker0").await.unwrap();
            connect(&netlink, "lo", "docker0").await.unwrap_err();
            assert!(netlink.exists("weftjndocker0").await.unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_pair_whose_far_end_is_missing_is_replaced() {
        testing::in_namespace(async |netlink, _| {
            for bridge in ["weft", "docker0"] {
                netlink.add_bridge(bridge).await.unwrap();
            }
            netlink.add_veth("weftjndocker0", "renamed").await.unwrap();
            connect(&netlink, "weft", "docker0").await.unwrap();
            assert!(netlink.list_ports("docker0").await.unwrap().contains("weftjfdocker0"));
            assert!(!netlink.exists("renamed").await.unwrap());
        });
    }

    #[test]
    fn the_list_of_joined_bridges_outlives_the_socket_directory() {
        let run = tempfile::tempdir().unwrap();
        let state = tempfile::tempdir().unwrap();
        let link_path = list_beside(&run.path().join("weft.sock"));
        // The socket's directory was the state directory before.
        fs::write(&link_path, "docker0\n").unwrap();
        let docker = BTreeSet::from(["docker0".to_owned()]);
        for _ in 0..2 {
            symlink_list(&link_path, state.path()).unwrap();
            assert_eq!(read_list(&link_path), docker);
        }
        fs::remove_file(&link_path).unwrap();
        symlink_list(&link_path, state.path()).unwrap();
        assert_eq!(read_list(&link_path), docker);
        write_list(&link_path, &BTreeSet::new()).unwrap();
        assert_eq!(read_list(&state.path().join(LIST_FILE)), BTreeSet::new());
        let elsewhere = tempfile::tempdir().unwrap();
        symlink_list(&link_path, elsewhere.path()).unwrap();
        write_list(&link_path, &docker).unwrap();
        let list = elsewhere.path().join(LIST_FILE);
        assert_eq!(read_list(&list), docker);
        // The file is replaced, not overwritten: a power cut would leave half of it.
        let before = elsewhere.path().join("before");
        fs::hard_link(&list, &before).unwrap();
        write_list(&link_path, &BTreeSet::new()).unwrap();
        assert_eq!((read_list(&before), read_list(&list)), (docker, BTreeSet::new()));
        assert!(link_path.is_symlink());
    }

    #[test]
    fn no_symlink_is_created_if_the_state_directory_holds_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let run = dir.path().join("run");
        let state = dir.path().join("state");
        fs::create_dir(&run).unwrap();
        symlink(&run, &state).unwrap();
        let link_path = list_beside(&run.join("weft.sock"));
        symlink(&link_path, &link_path).unwrap();
        let docker = BTreeSet::from(["docker0".to_owned()]);
        for state_dir in [&run, &state] {
            symlink_list(&link_path, state_dir).unwrap();
            write_list(&link_path, &docker).unwrap();
            symlink_list(&link_path, state_dir).unwrap();
            assert_eq!(read_list(&link_path), docker);
        }
    }
}
