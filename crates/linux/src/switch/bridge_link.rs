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

use rtnetlink::packet_route::link::InfoKind;
use thiserror::Error;

use crate::net::links::{is_kind, mtu_of};
use crate::switch::ownership;
use crate::system::files::{self, Durability};
use crate::{Netlink, NetlinkError};

/// Why two bridges are not joined.
#[derive(Debug, Error)]
pub enum JointError {
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The other link is something else.
    #[error("{0} is not a bridge: `ip link show type bridge` lists those of this host")]
    NotABridge(String),
    /// The list cannot be written, so the router would not know of the join.
    #[error("cannot write {}: {source}", list.display())]
    List {
        /// The file.
        list: PathBuf,
        /// How it failed.
        source: io::Error,
    },
    /// Joining would create a loop, or connect two networks.
    #[error("the bridge {0} is weft's own: name another one, such as docker0")]
    Ours(String),
}

/// The name prefix of the near end; the tail of the other bridge's name follows.
pub const NEAR: &str = "weftjn";
/// The same for the far end.
const FAR: &str = "weftjf";
/// How many bytes of that name fit.
const ROOM: usize = 9;

/// What the file is called.
pub const LIST: &str = "joined";

/// The path of the list for the router with this socket.
pub fn list_beside(socket: &Path) -> PathBuf {
    socket.with_file_name(LIST)
}

/// Links `way` to the list in a state directory. A file that an older version left at `way` is moved there.
///
/// # Errors
/// If one of the two directories cannot be written to; then nothing is lost.
pub fn lead(way: &Path, state_dir: &Path) -> io::Result<()> {
    let list = std::path::absolute(state_dir)?.join(LIST);
    let folder = |file: &Path| fs::canonicalize(file.parent()?).ok();
    let beside = folder(&std::path::absolute(way)?);
    if beside.is_some() && beside == folder(&list) {
        // A link would lead to itself.
        return match way.is_symlink() {
            true => fs::remove_file(way),
            false => Ok(()),
        };
    }
    match fs::symlink_metadata(way) {
        Ok(there) if there.is_symlink() && fs::read_link(way)? == list => return Ok(()),
        Ok(there) => {
            if there.is_file() {
                replace(&list, &fs::read(way)?)?;
            }
            fs::remove_file(way)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(list, way)
}

/// The bridges in such a file; none if there is none.
pub(crate) fn listed(list: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(list).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

fn write(list: &Path, bridges: &BTreeSet<String>) -> Result<(), JointError> {
    let lines: String = bridges.iter().map(|bridge| format!("{bridge}\n")).collect();
    // Keep the symlink next to the router's socket intact.
    let file = fs::read_link(list).unwrap_or_else(|_| list.to_owned());
    replace(&file, lines.as_bytes()).map_err(|source| JointError::List { list: list.to_owned(), source })
}

/// Replaces a file atomically, even on a full disk or a power cut.
fn replace(file: &Path, text: &[u8]) -> io::Result<()> {
    files::replace(file, &file.with_extension("new"), 0o666, Durability::Synced, |file| file.write_all(text))
}

/// Joins a bridge to weft's bridge. Succeeds if it is already joined.
///
/// # Errors
/// See [`JointError`].
pub async fn join(links: &Netlink, list: &Path, (ours, other): (&str, &str)) -> Result<(), JointError> {
    if !is_kind(&links.link(other).await?, &InfoKind::Bridge) {
        return Err(JointError::NotABridge(other.to_owned()));
    }
    if ours == other || ownership::is_ours(links, other).await? == Some(true) {
        return Err(JointError::Ours(other.to_owned()));
    }
    plug(links, ours, other).await?;
    let mut bridges = listed(list);
    match bridges.insert(other.to_owned()) {
        true => write(list, &bridges),
        false => Ok(()),
    }
}

/// Makes the pair, in the place of one that may be there.
pub(crate) async fn plug(links: &Netlink, ours: &str, other: &str) -> Result<(), NetlinkError> {
    let [near, far] = ends(other);
    // An existing pair is disconnected if the other bridge was recreated.
    links.del_link(&near).await?;
    let mtus = (links.link(ours).await?, links.link(other).await?);
    links.add_veth(&near, &far).await?;
    let done = async {
        for (end, bridge, link) in [(&near, ours, &mtus.0), (&far, other, &mtus.1)] {
            // A bridge has the smallest MTU among its ports' unless somebody chose one.
            if let Some(mtu) = mtu_of(link) {
                links.set_mtu(end, mtu).await?;
            }
            links.set_no_own_addresses(end).await?;
            links.set_master(end, bridge).await?;
            links.set_up(end).await?;
        }
        Ok(())
    };
    let done = done.await;
    if done.is_err() {
        // The original error is more useful than a cleanup error.
        let _ = links.del_link(&near).await;
    }
    done
}

/// Disconnects the bridges; returns whether they were joined.
///
/// # Errors
/// If the kernel refuses, or the file cannot be written.
pub async fn part(links: &Netlink, list: &Path, other: &str) -> Result<bool, JointError> {
    let mut bridges = listed(list);
    // First, or the router would join them again.
    if bridges.remove(other) {
        write(list, &bridges)?;
    }
    let [near, _] = ends(other);
    let joined = links.exists(&near).await?;
    links.del_link(&near).await?;
    Ok(joined)
}

/// What both ends of the pair to a bridge are called: that on ours, and that on the other.
pub fn ends(other: &str) -> [String; 2] {
    // Bridges that Docker makes differ at the end of their names.
    let begin = other.len().saturating_sub(ROOM);
    let end = other.get(begin..).unwrap_or(other);
    [format!("{NEAR}{end}"), format!("{FAR}{end}")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn two_bridges_are_joined_once_and_parted() {
        testing::in_namespace(async |links, _| {
            let dir = tempfile::tempdir().unwrap();
            let list = dir.path().join(LIST);
            let join = async |other| join(&links, &list, ("weft", other)).await;
            for bridge in ["weft", "br-0123456789ab"] {
                links.add_bridge(bridge).await.unwrap();
            }
            for _ in 0..2 {
                join("br-0123456789ab").await.unwrap();
            }
            let ports = |bridge| links.list_ports(bridge);
            assert!(ports("weft").await.unwrap().contains("weftjn3456789ab"));
            assert_eq!(ports("br-0123456789ab").await.unwrap().len(), 1);
            assert_eq!(listed(&list), BTreeSet::from(["br-0123456789ab".to_owned()]));
            assert!(part(&links, &list, "br-0123456789ab").await.unwrap());
            assert!(!part(&links, &list, "br-0123456789ab").await.unwrap());
            for (other, said) in [("none", "no link"), ("lo", "not a bridge"), ("weft", "own")] {
                let error = join(other).await.unwrap_err().to_string();
                assert!(error.contains(said), "{other}: {error}");
            }
            // That of another network of weft's.
            links.add_bridge("weft-1").await.unwrap();
            let note = crate::switch::bridge::note_of("weft") + "name:blue";
            links.set_note("weft-1", &note).await.unwrap();
            assert!(join("weft-1").await.is_err());
            assert!(ports("weft").await.unwrap().is_empty());
        });
    }

    #[test]
    fn the_list_outlives_the_directory_of_the_socket() {
        let (run, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let way = list_beside(&run.path().join("weft.sock"));
        // As routers before left it.
        fs::write(&way, "docker0\n").unwrap();
        let docker = BTreeSet::from(["docker0".to_owned()]);
        for _ in 0..2 {
            lead(&way, state.path()).unwrap();
            assert_eq!(listed(&way), docker);
        }
        fs::remove_file(&way).unwrap();
        lead(&way, state.path()).unwrap();
        assert_eq!(listed(&way), docker);
        write(&way, &BTreeSet::new()).unwrap();
        assert_eq!(listed(&state.path().join(LIST)), BTreeSet::new());
        let elsewhere = tempfile::tempdir().unwrap();
        lead(&way, elsewhere.path()).unwrap();
        write(&way, &docker).unwrap();
        let list = elsewhere.path().join(LIST);
        assert_eq!(listed(&list), docker);
        // What is there is not written over: a power cut would leave half of it.
        let before = elsewhere.path().join("before");
        fs::hard_link(&list, &before).unwrap();
        write(&way, &BTreeSet::new()).unwrap();
        assert_eq!((listed(&before), listed(&list)), (docker, BTreeSet::new()));
        assert!(way.is_symlink());
    }

    #[test]
    fn beside_the_socket_the_list_is_no_link() {
        let dir = tempfile::tempdir().unwrap();
        let (run, state) = (dir.path().join("run"), dir.path().join("state"));
        fs::create_dir(&run).unwrap();
        symlink(&run, &state).unwrap();
        let way = list_beside(&run.join("weft.sock"));
        symlink(&way, &way).unwrap();
        let docker = BTreeSet::from(["docker0".to_owned()]);
        for state_dir in [&run, &state] {
            lead(&way, state_dir).unwrap();
            write(&way, &docker).unwrap();
            lead(&way, state_dir).unwrap();
            assert_eq!(listed(&way), docker);
        }
    }
}
