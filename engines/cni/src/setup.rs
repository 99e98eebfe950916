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

use super::portmap::{self, DEBIAN_BIN_DIR};
use super::{NAME, loopback};

/// The directory in which container engines look for CNI plugins.
pub const BIN_DIR: &str = "/opt/cni/bin";
/// The directory in which container engines look for CNI networks. Kubernetes uses the first one by name.
pub const CONF_DIR: &str = "/etc/cni/net.d";
/// The directory in which Nomad looks for CNI networks.
pub const NOMAD_CONF_DIR: &str = "/opt/cni/config";
pub(super) const CONF: &str = "10-weft.conflist";
/// The key under which a configuration list offers further CNI versions.
pub(super) const VERSIONS_KEY: &str = "cniVersions";
/// The first CNI version that has the command `STATUS`.
pub(super) const STATUS_VERSION: &str = "1.1.0";

/// The files that setup has put in place.
#[derive(Debug)]
pub struct Installed {
    /// The path of the plugin.
    pub program: PathBuf,
    /// The path of the network configuration.
    pub network: PathBuf,
    /// False if both were as they should be.
    pub is_changed: bool,
}

/// Installs the plugin and the network configuration.
///
/// # Errors
/// A directory or file cannot be created.
pub fn install(bin: &Path, conf: &Path) -> io::Result<Installed> {
    let mut is_changed = link(bin, NAME)?;
    is_changed |= write_configuration(conf, false, ConfigVariant::Host)?;
    Ok(Installed { program: bin.join(NAME), network: conf.join(CONF), is_changed })
}

/// Installs the plugin and the network configuration on a Kubernetes node. The directories are the node's and this
/// process may be in a container, so the program is copied. The configuration comes last, because pods start as soon as
/// it exists.
///
/// # Errors
/// A directory or file cannot be created.
pub fn install_on_node(bin: &Path, conf: &Path) -> io::Result<Installed> {
    let program = bin.join(NAME);
    let own = File::open(env::current_exe()?)?;
    let mut is_changed = !is_on_node(bin, conf) || program.metadata()?.len() != own.metadata()?.len();
    fs::create_dir_all(bin)?;
    files::write(&program, 0o755, own)?;
    // A hard link keeps working if an earlier release replaces the program.
    let fresh = bin.join(format!(".{}-{}", portmap::NAME, std::process::id()));
    files::replace_entry(&bin.join(portmap::NAME), &fresh, |fresh| fs::hard_link(&program, fresh))?;
    // A rename leaves both names if they are links to the same file.
    files::remove_if_present(&fresh)?;
    // This one is a copy, since another network's installer may write into it. It stays when weft goes.
    if !bin.join(loopback::NAME).exists() {
        files::replace_entry(&bin.join(loopback::NAME), &fresh, |fresh| fs::copy(&program, fresh).map(drop))?;
    }
    is_changed |= write_configuration(conf, has_portmap(bin), ConfigVariant::Node)?;
    Ok(Installed { program, network: conf.join(CONF), is_changed })
}

/// Writes a node's network configuration anew, unless it has settings of the user's.
pub(super) fn restore_on_node(bin: &Path, conf: &Path) -> io::Result<()> {
    write_configuration(conf, has_portmap(bin), ConfigVariant::Node).map(drop)
}

/// Returns whether all files that [`install_on_node`] writes exist.
pub fn is_on_node(bin: &Path, conf: &Path) -> bool {
    [bin.join(NAME), bin.join(portmap::NAME), bin.join(loopback::NAME), conf.join(CONF)]
        .iter()
        .all(|file| file.exists())
}

/// Returns whether the `portmap` plugin, which provides host ports, is installed.
fn has_portmap(bin: &Path) -> bool {
    [bin, Path::new(DEBIAN_BIN_DIR)].into_iter().any(|dir| dir.join("portmap").exists())
}

/// Removes the network configuration from a node. The plugin stays, because engines call it for each pod that stops.
///
/// # Errors
/// The file cannot be removed.
pub fn leave_node(conf: &Path) -> io::Result<()> {
    let network = conf.join(CONF);
    if is_user_edited(&network) {
        // Under this name no engine reads it.
        return fs::rename(&network, network.with_extension("removed"));
    }
    files::remove_if_present(&network)
}

/// Returns whether the path holds a network configuration that setup would not have written.
fn is_user_edited(network: &Path) -> bool {
    let text = match files::read(network, files::MAX_SETTINGS_FILE_SIZE) {
        Ok(text) => text,
        Err(error) => return error.kind() == io::ErrorKind::FileTooLarge,
    };
    let found = serde_json::from_slice::<Value>(&text).unwrap_or_default();
    let variants = [
        ConfigVariant::Host,
        ConfigVariant::HostWithPortmap,
        ConfigVariant::Node,
        ConfigVariant::NodeAfterChaining,
        ConfigVariant::NodeWithoutStatus,
    ];
    !variants.into_iter().any(|variant| found == configuration(false, variant) || found == configuration(true, variant))
}

/// Returns notes for the user about a directory of CNI networks, after setup or after undoing it.
pub fn notes(conf: &Path) -> Vec<String> {
    let network = conf.join(CONF);
    let mut notes = Vec::new();
    if is_user_edited(&network) {
        notes.push(format!(
            "{} has settings of yours, and stays as it is: delete it if you do not want them",
            network.display()
        ));
    }

    let files = fs::read_dir(conf).into_iter().flatten().flatten();
    let mut networks: Vec<PathBuf> = files
        .map(|file| file.path())
        .filter(|path| path.extension().is_some_and(|end| end == "conf" || end == "conflist" || end == "json"))
        .collect();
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

/// Writes the network configuration, unless it has settings of the user's. Returns whether that changes it.
fn write_configuration(conf: &Path, has_portmap: bool, variant: ConfigVariant) -> io::Result<bool> {
    fs::create_dir_all(conf)?;
    let network = conf.join(CONF);
    if is_user_edited(&network) {
        return Ok(false);
    }
    let text = format!("{:#}\n", configuration(has_portmap, variant));
    let is_current = files::read(&network, files::MAX_SETTINGS_FILE_SIZE).is_ok_and(|old| old == text.as_bytes());
    files::write(&network, 0o644, text.as_bytes())?;
    Ok(!is_current)
}

/// Links this program into a directory under another name, replacing an earlier link to weft. Returns false if the link
/// is there already.
///
/// # Errors
/// Another file has that name, or the directory or the link cannot be created.
pub fn link(dir: &Path, name: &str) -> io::Result<bool> {
    let link = dir.join(name);
    let program = env::current_exe()?;
    if fs::read_link(&link).is_ok_and(|target| target == program) {
        return Ok(false);
    }
    fs::create_dir_all(dir)?;
    unlink(dir, name)?;
    // A link follows when the program is upgraded.
    symlink(program, &link)?;
    Ok(true)
}

/// Removes the link that [`link`] created. Returns whether there was one.
///
/// # Errors
/// There is no link but something else, such as the program itself, or it cannot be removed.
pub fn unlink(dir: &Path, name: &str) -> io::Result<bool> {
    let path = dir.join(name);
    if is_foreign(&path) {
        let why = format!(
            "{} exists, and is not a link that weft created: choose another directory, or delete it if nothing uses it",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::AlreadyExists, why));
    }
    delete(&path)
}

/// Deletes a file. Returns whether there was one.
fn delete(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

/// Returns whether the path holds a file or link that setup did not put there.
fn is_foreign(path: &Path) -> bool {
    // A link that leads nowhere was left by a program that is gone.
    let Ok(real) = fs::canonicalize(path) else {
        return false;
    };
    if let Ok(target) = fs::read_link(path) {
        let is_us = env::current_exe().is_ok_and(|own| own == real);
        return !is_us && !target.ends_with("weft");
    }
    // An ELF file with the plugin's name is the copy that a node gets. A wrapper script is the user's.
    let mut magic = [0; 4];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut magic));
    !(path.ends_with(NAME) && read.is_ok() && magic == *b"\x7fELF")
}

/// Removes the network configuration, and the plugin unless Nomad and another engine share it. Returns whether
/// there was anything to remove.
///
/// # Errors
/// A file cannot be removed.
pub fn remove(bin: &Path, conf: &Path) -> io::Result<bool> {
    let usual = [CONF_DIR, NOMAD_CONF_DIR].map(Path::new);
    let is_shared = bin == Path::new(BIN_DIR)
        && usual.iter().any(|dir| *dir != conf && dir.join(CONF).exists() && !is_user_edited(&dir.join(CONF)));
    let mut is_changed = false;
    if !is_shared {
        is_changed |= unlink(bin, NAME)?;
        is_changed |= delete(&bin.join(portmap::NAME))?;
    }
    let network = conf.join(CONF);
    if !is_user_edited(&network) {
        is_changed |= delete(&network)?;
    }
    Ok(is_changed)
}

/// The variants of the network configuration that setup writes, or that earlier releases wrote.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfigVariant {
    Host,
    /// The configuration that release 0.2.0 wrote on a host.
    HostWithPortmap,
    Node,
    /// The configuration of a node after a chained plugin without CNI 1.1 was removed again, see [`super::chain`].
    NodeAfterChaining,
    /// The configuration that release 0.2.0 wrote on a node.
    NodeWithoutStatus,
}

fn configuration(has_portmap: bool, variant: ConfigVariant) -> Value {
    let mut weft = json!({
        "type": NAME,
        "isDefaultGateway": true,
        "ipMasq": true,
        "capabilities": { "ips": true, "mac": true, "aliases": true },
    });
    match variant {
        ConfigVariant::Host => weft["capabilities"]["portMappings"] = json!(true),
        ConfigVariant::HostWithPortmap => {}
        ConfigVariant::Node | ConfigVariant::NodeAfterChaining => {
            weft["services"] = json!(true);
            weft["capabilities"]["bandwidth"] = json!(true);
            // Where `portmap` is installed it keeps handling host ports, since only it removes its rules for running
            // pods.
            weft["capabilities"]["portMappings"] = json!(!has_portmap);
        }
        ConfigVariant::NodeWithoutStatus => weft["services"] = json!(true),
    }
    let portmap = json!({
        "type": if matches!(variant, ConfigVariant::Node | ConfigVariant::NodeAfterChaining) { portmap::NAME } else { "portmap" },
        "capabilities": { "portMappings": true },
        "snat": true,
    });
    let mut plugins = vec![weft];
    if has_portmap && variant != ConfigVariant::Host {
        plugins.push(portmap);
    }

    let mut list = json!({ "cniVersion": "1.0.0", "name": "weft", "plugins": plugins });
    // Engines that know `STATUS` choose from these; the others do not know the key.
    if variant == ConfigVariant::Node {
        list[VERSIONS_KEY] = json!(["1.0.0", STATUS_VERSION]);
    }
    list
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::podman::DRIVER;

    #[test]
    fn installing_on_a_node_replaces_the_plugin_with_a_complete_copy() {
        let dir = tempfile::TempDir::new().unwrap();
        let bin = dir.path().join("bin");
        let conf = dir.path().join("net.d");
        fs::create_dir(&bin).unwrap();
        // A program that runs cannot be written to, and a link would lead out of the container.
        symlink("/nonexistent", bin.join(NAME)).unwrap();
        fs::write(bin.join("portmap"), "").unwrap();
        write_configuration(&conf, true, ConfigVariant::NodeWithoutStatus).unwrap();
        for _ in 0..2 {
            let Installed { program, network, .. } = install_on_node(&bin, &conf).unwrap();
            assert!(fs::symlink_metadata(&program).unwrap().is_file());
            let own = fs::metadata(env::current_exe().unwrap()).unwrap();
            let copy = fs::metadata(&program).unwrap();
            assert_eq!((copy.len(), copy.mode() & 0o777), (own.len(), 0o755));
            let list: serde_json::Value = serde_json::from_str(&fs::read_to_string(network).unwrap()).unwrap();
            assert_eq!(list["plugins"][0]["services"], true);
            assert_eq!(list["plugins"][1]["type"], portmap::NAME);
            let names = |dir: &Path| fs::read_dir(dir).unwrap().count();
            assert_eq!((names(&bin), names(&conf)), (4, 1), "nothing else is left");
        }
        leave_node(&conf).unwrap();
        assert!(bin.join(NAME).exists() && fs::read_dir(&conf).unwrap().next().is_none());
    }

    #[test]
    fn install_and_remove_are_idempotent() {
        let dir = tempfile::TempDir::new().unwrap();
        let bin = dir.path().join("bin");
        let conf = dir.path().join("net.d");
        for _ in 0..2 {
            let Installed { program, network, .. } = install(&bin, &conf).unwrap();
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
    fn a_foreign_program_at_the_links_path_is_neither_replaced_nor_removed() {
        let dir = tempfile::TempDir::new().unwrap();
        let program = dir.path().join(DRIVER);
        fs::write(&program, "the program").unwrap();
        for done in [link(dir.path(), DRIVER), unlink(dir.path(), DRIVER)] {
            let error = done.unwrap_err().to_string();
            assert!(error.contains("choose another directory"), "{error}");
            assert_eq!(fs::read(&program).unwrap(), b"the program");
        }
        fs::remove_file(&program).unwrap();
        for _ in 0..2 {
            link(dir.path(), DRIVER).unwrap();
            assert_eq!(fs::read_link(&program).unwrap(), env::current_exe().unwrap());
        }
        unlink(dir.path(), DRIVER).unwrap();
        assert!(fs::symlink_metadata(&program).is_err());
    }

    #[test]
    fn a_users_network_and_link_outlast_setup_and_undo() {
        let dir = tempfile::TempDir::new().unwrap();
        let bin = dir.path().join("bin");
        let conf = dir.path();
        fs::write(conf.join("20-other.conf"), "{}").unwrap();
        let network = install(&bin, conf).unwrap().network;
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
