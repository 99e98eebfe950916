//! Installs the plugin for this host's container engines: the program and a weft network configuration.
//!
//! A configuration that the user wrote or changed is neither replaced nor deleted.

use std::env;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use weft_linux::system::files;

use super::NAME;
use super::portmap::{self, DEBIAN_BIN_DIR};

/// Where container engines look for plugins.
pub const BIN_DIR: &str = "/opt/cni/bin";
/// Where they look for networks; of several the first by name is Kubernetes' own.
pub const CONF_DIR: &str = "/etc/cni/net.d";
/// Where Nomad looks for them.
pub const NOMAD_CONF_DIR: &str = "/opt/cni/config";
pub(super) const CONF: &str = "10-weft.conflist";
/// The key under which a list offers further versions, and the version that has `STATUS`.
pub(super) const VERSIONS_KEY: &str = "cniVersions";
pub(super) const STATUS_VERSION: &str = "1.1.0";

/// Installs the plugin and the network configuration; returns the paths written.
///
/// # Errors
/// A directory or file cannot be made.
pub fn install(bin: &Path, conf: &Path) -> io::Result<[PathBuf; 2]> {
    let program = link(bin, NAME)?;
    Ok([program, describe(conf, false, Kind::Host)?])
}

/// The same for a Kubernetes node. The directories are the node's and we may be in a container, so the program is
/// copied. The network configuration comes last, because pods start as soon as it exists.
///
/// # Errors
/// A directory or file cannot be made.
pub fn install_on_node(bin: &Path, conf: &Path) -> io::Result<[PathBuf; 2]> {
    let program = bin.join(NAME);
    fs::create_dir_all(bin)?;
    files::write(&program, 0o755, File::open(env::current_exe()?)?)?;
    // It stays whole if an earlier release replaces the program.
    let fresh = bin.join(format!(".{}-{}", portmap::NAME, std::process::id()));
    files::replace_entry(&bin.join(portmap::NAME), &fresh, |fresh| fs::hard_link(&program, fresh))?;
    // A rename leaves both names if they are links to the same file.
    files::remove_if_present(&fresh)?;
    Ok([program, describe(conf, has_portmap(bin), Kind::Node)?])
}

/// Writes a node's network configuration anew, unless it has settings of the user's.
pub(super) fn restore_on_node(bin: &Path, conf: &Path) -> io::Result<()> {
    describe(conf, has_portmap(bin), Kind::Node).map(drop)
}

/// Whether the files that [`install_on_node`] writes are there.
pub fn is_on_node(bin: &Path, conf: &Path) -> bool {
    [bin.join(NAME), bin.join(portmap::NAME), conf.join(CONF)].iter().all(|file| file.exists())
}

/// Whether the `portmap` plugin, which provides host ports, is installed.
fn has_portmap(bin: &Path) -> bool {
    [bin, Path::new(DEBIAN_BIN_DIR)].into_iter().any(|dir| dir.join("portmap").exists())
}

/// Takes the network away from a node. The plugin stays: engines call it for each pod that ends.
///
/// # Errors
/// The file cannot be removed.
pub fn leave_node(conf: &Path) -> io::Result<()> {
    let network = conf.join(CONF);
    if is_users(&network) {
        // Under this name no engine reads it.
        return fs::rename(&network, network.with_extension("removed"));
    }
    files::remove_if_present(&network)
}

/// Whether there is a network configuration at this path that setup would not have written.
fn is_users(network: &Path) -> bool {
    let text = match files::read(network, files::MAX_SETTINGS) {
        Ok(text) => text,
        Err(error) => return error.kind() == io::ErrorKind::FileTooLarge,
    };
    let found = serde_json::from_slice::<Value>(&text).unwrap_or_default();
    let is_it = |kind| [false, true].into_iter().any(|has_portmap| found == configuration(has_portmap, kind));
    ![Kind::Host, Kind::HostWithPortmap, Kind::Node, Kind::NodeAfterChaining, Kind::NodeWithoutStatus]
        .into_iter()
        .any(is_it)
}

/// What the user should know of a directory of networks after setup, or after undoing it.
pub fn notes(conf: &Path) -> Vec<String> {
    let network = conf.join(CONF);
    let mut notes = Vec::new();
    if is_users(&network) {
        notes.push(format!(
            "{} has settings of yours, and stays as it is: delete it if you do not want them",
            network.display()
        ));
    }
    let files = fs::read_dir(conf).into_iter().flatten().flatten();
    let is_network =
        |path: &PathBuf| path.extension().is_some_and(|end| end == "conf" || end == "conflist" || end == "json");
    let mut networks: Vec<PathBuf> = files.map(|file| file.path()).filter(is_network).collect();
    networks.sort();
    match networks.as_slice() {
        [first, second, ..] if *first == network && conf != Path::new(NOMAD_CONF_DIR) => notes.push(format!(
            "containerd and CRI-O use the first network by name, which is weft's and no longer {}",
            second.display()
        )),
        _ => {}
    }
    notes
}

fn describe(conf: &Path, has_portmap: bool, kind: Kind) -> io::Result<PathBuf> {
    fs::create_dir_all(conf)?;
    let network = conf.join(CONF);
    if !is_users(&network) {
        let text = format!("{:#}\n", configuration(has_portmap, kind));
        files::write(&network, 0o644, text.as_bytes())?;
    }
    Ok(network)
}

/// Links this program into a directory under another name, replacing an earlier link to weft; returns the link's path.
///
/// # Errors
/// There is something else, or the directory or the link cannot be made.
pub fn link(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let link = dir.join(name);
    fs::create_dir_all(dir)?;
    unlink(dir, name)?;
    // A link follows when the program is upgraded.
    symlink(env::current_exe()?, &link)?;
    Ok(link)
}

/// Removes that link.
///
/// # Errors
/// There is no link but something else, such as the program itself, or it cannot be removed.
pub fn unlink(dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(name);
    if is_foreign(&path) {
        let why = format!(
            "{} exists, and is not a link that weft created: choose another directory, or delete it if nothing uses it",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::AlreadyExists, why));
    }
    files::remove_if_present(&path)
}

/// Whether something is at this path that setup did not put there.
fn is_foreign(path: &Path) -> bool {
    // A link that leads nowhere was left by a program that is gone.
    let Ok(real) = fs::canonicalize(path) else {
        return false;
    };
    if let Ok(target) = fs::read_link(path) {
        let is_us = env::current_exe().is_ok_and(|own| own == real);
        return !is_us && !target.ends_with("weft");
    }
    // The plugin may be the copy that a node has, unlike a script around it.
    let mut magic = [0; 4];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut magic));
    !(path.ends_with(NAME) && read.is_ok() && magic == *b"\x7fELF")
}

/// Removes the network configuration, and the plugin unless Nomad and another engine share it.
///
/// # Errors
/// A file cannot be removed.
pub fn remove(bin: &Path, conf: &Path) -> io::Result<()> {
    let usual = [CONF_DIR, NOMAD_CONF_DIR].map(Path::new);
    let is_other = |dir: &&Path| *dir != conf && dir.join(CONF).exists() && !is_users(&dir.join(CONF));
    if bin != Path::new(BIN_DIR) || !usual.iter().any(is_other) {
        unlink(bin, NAME)?;
        files::remove_if_present(&bin.join(portmap::NAME))?;
    }
    let network = conf.join(CONF);
    if is_users(&network) {
        return Ok(());
    }
    files::remove_if_present(&network)
}

/// Whom a configuration is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Host,
    /// A host of release 0.2.0.
    HostWithPortmap,
    Node,
    /// A node from whose list an older plugin was removed again, see [`super::chain`].
    NodeAfterChaining,
    /// A node of release 0.2.0.
    NodeWithoutStatus,
}

fn configuration(has_portmap: bool, kind: Kind) -> Value {
    let mut weft = json!({
        "type": NAME,
        "isDefaultGateway": true,
        "ipMasq": true,
        "capabilities": { "ips": true, "mac": true, "aliases": true },
    });
    match kind {
        Kind::Host => weft["capabilities"]["portMappings"] = json!(true),
        Kind::HostWithPortmap => {}
        Kind::Node | Kind::NodeAfterChaining => {
            weft["services"] = json!(true);
            weft["capabilities"]["bandwidth"] = json!(true);
            // `portmap` keeps them where it is, since only it removes its rules for the pods that are running.
            weft["capabilities"]["portMappings"] = json!(!has_portmap);
        }
        Kind::NodeWithoutStatus => weft["services"] = json!(true),
    }
    let portmap = json!({
        "type": if matches!(kind, Kind::Node | Kind::NodeAfterChaining) { portmap::NAME } else { "portmap" },
        "capabilities": { "portMappings": true },
        "snat": true,
    });
    let plugins: Vec<_> = [weft].into_iter().chain((has_portmap && kind != Kind::Host).then_some(portmap)).collect();
    let mut list = json!({ "cniVersion": "1.0.0", "name": "weft", "plugins": plugins });
    // Engines that know `STATUS` choose from these; the others do not know the key.
    if let (Kind::Node, Some(list)) = (kind, list.as_object_mut()) {
        list.insert(VERSIONS_KEY.to_owned(), json!(["1.0.0", STATUS_VERSION]));
    }
    list
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::podman::DRIVER;

    #[test]
    fn a_node_gets_a_copy_that_is_replaced_as_a_whole() {
        let dir = tempfile::TempDir::new().unwrap();
        let (bin, conf) = (dir.path().join("bin"), dir.path().join("net.d"));
        fs::create_dir(&bin).unwrap();
        // A program that runs cannot be written to, and a link would lead out of the container.
        symlink("/nonexistent", bin.join(NAME)).unwrap();
        fs::write(bin.join("portmap"), "").unwrap();
        describe(&conf, true, Kind::NodeWithoutStatus).unwrap();
        for _ in 0..2 {
            let [program, network] = install_on_node(&bin, &conf).unwrap();
            assert!(fs::symlink_metadata(&program).unwrap().is_file());
            let own = fs::metadata(env::current_exe().unwrap()).unwrap();
            let copy = fs::metadata(&program).unwrap();
            assert_eq!((copy.len(), copy.mode() & 0o777), (own.len(), 0o755));
            let list: serde_json::Value = serde_json::from_str(&fs::read_to_string(network).unwrap()).unwrap();
            assert_eq!(list["plugins"][0]["services"], true);
            assert_eq!(list["plugins"][1]["type"], portmap::NAME);
            let names = |dir: &Path| fs::read_dir(dir).unwrap().count();
            assert_eq!((names(&bin), names(&conf)), (3, 1), "nothing else is left");
        }
        leave_node(&conf).unwrap();
        assert!(bin.join(NAME).exists() && fs::read_dir(&conf).unwrap().next().is_none());
    }

    #[test]
    fn what_is_installed_twice_is_there_once_and_goes_again() {
        let dir = tempfile::TempDir::new().unwrap();
        let (bin, conf) = (dir.path().join("bin"), dir.path().join("net.d"));
        for _ in 0..2 {
            let [program, network] = install(&bin, &conf).unwrap();
            assert_eq!(fs::read_link(program).unwrap(), env::current_exe().unwrap());
            let list: serde_json::Value = serde_json::from_str(&fs::read_to_string(network).unwrap()).unwrap();
            assert_eq!(list["plugins"][0]["type"], NAME);
        }
        for _ in 0..2 {
            remove(&bin, &conf).unwrap();
            assert_eq!(fs::read_dir(&conf).unwrap().count(), 0);
        }
    }
    #[test]
    fn a_program_in_the_place_of_the_link_stays() {
        let dir = tempfile::TempDir::new().unwrap();
        let program = dir.path().join(DRIVER);
        fs::write(&program, "the program").unwrap();
        for done in [link(dir.path(), DRIVER).map(drop), unlink(dir.path(), DRIVER)] {
            let error = done.unwrap_err().to_string();
            assert!(error.contains("choose another directory"), "{error}");
            assert_eq!(fs::read(&program).unwrap(), b"the program");
        }
        fs::remove_file(&program).unwrap();
        for _ in 0..2 {
            assert_eq!(link(dir.path(), DRIVER).unwrap(), program);
        }
        unlink(dir.path(), DRIVER).unwrap();
        assert!(fs::symlink_metadata(&program).is_err());
    }

    #[test]
    fn a_users_network_and_link_outlast_setup_and_undo() {
        let dir = tempfile::TempDir::new().unwrap();
        let (bin, conf) = (dir.path().join("bin"), dir.path());
        fs::write(conf.join("20-other.conf"), "{}").unwrap();
        let [_, network] = install(&bin, conf).unwrap();
        assert!(notes(conf).concat().contains("no longer"));
        let edited = fs::read_to_string(&network).unwrap().replace("true", "false");
        fs::write(&network, &edited).unwrap();
        install(&bin, conf).unwrap();
        remove(&bin, conf).unwrap();
        assert_eq!(fs::read_to_string(&network).unwrap(), edited);
        assert!(notes(conf).concat().contains("settings of yours"));
        leave_node(conf).unwrap();
        assert!(notes(conf).is_empty() && conf.join("10-weft.removed").exists());

        symlink(conf.join("20-other.conf"), bin.join(DRIVER)).unwrap();
        assert!(link(&bin, DRIVER).is_err() && unlink(&bin, DRIVER).is_err());
    }
}
