//! `weft setup docker-plugin`: installs this program as a Docker managed plugin, the only kind a swarm accepts.
//!
//! Docker creates it from an archive with a `config.json` and a root file system, which holds only this program and its
//! libraries. The plugin gets the host's network, the right to create interfaces there, and the router's socket through
//! a mount.
//!
//! All of `/run` is mounted read-only, because Docker does not start a plugin whose mount source is missing, and the
//! router's own directory exists only once the router has started.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};

use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};
use weft_attach::docker_client::Docker;

use crate::files::io_error_context;

/// The plugin's default name.
pub const NAME: &str = "weft2";

/// The result of installing or removing the plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PluginOutcome {
    /// The plugin was created and enabled.
    Created,
    /// The plugin already existed and was enabled.
    Unchanged,
    /// The plugin already existed and has now been enabled.
    Enabled,
    /// The plugin was removed.
    Removed,
    /// There was no plugin to remove.
    Absent,
}

/// Creates and enables the plugin from this program, for the router with this socket. An existing plugin of that name
/// is kept, whatever its origin.
pub async fn install(name: &str, router: &Path) -> anyhow::Result<PluginOutcome> {
    let docker = Docker::open().await?;
    match docker.plugin_is_enabled(name).await? {
        Some(true) => return Ok(PluginOutcome::Unchanged),
        Some(false) => {
            docker.enable_plugin(name).await?;
            return Ok(PluginOutcome::Enabled);
        }
        None => {}
    }
    docker.create_plugin(name, archive(router)?).await?;
    docker.enable_plugin(name).await?;
    Ok(PluginOutcome::Created)
}

/// Removes the plugin.
///
/// # Errors
/// Fails if Docker refuses, as it does while networks use the plugin.
pub async fn undo(name: &str) -> anyhow::Result<PluginOutcome> {
    let docker = Docker::open().await?;
    let Some(enabled) = docker.plugin_is_enabled(name).await? else {
        return Ok(PluginOutcome::Absent);
    };
    if enabled {
        docker.disable_plugin(name).await?;
    }
    docker.remove_plugin(name).await?;
    Ok(PluginOutcome::Removed)
}

/// Builds the tar archive from which Docker creates the plugin.
fn archive(router: &Path) -> anyhow::Result<Vec<u8>> {
    let own = Path::new(OWN_PROGRAM);
    let maps = read(Path::new("/proc/self/maps"))?;
    let program = fs::read_link(own).map_err(io_error_context("read", own))?;
    let libraries = libraries(&String::from_utf8_lossy(&maps), &program);

    let mut archive = Builder::new(Vec::new());
    let config = config(router, loader(&libraries).as_deref()).to_string();
    append(&mut archive, "config.json", EntryType::Regular, 0o644, config.as_bytes())?;
    for folder in ["rootfs", "rootfs/lib"] {
        append(&mut archive, folder, EntryType::Directory, 0o755, &[])?;
    }
    append(&mut archive, "rootfs/weft", EntryType::Regular, 0o755, &read(own)?)?;
    for library in &libraries {
        let name = library.file_name().unwrap_or_default().to_string_lossy();
        let name = format!("rootfs/lib/{name}");
        append(&mut archive, &name, EntryType::Regular, 0o755, &read(library)?)?;
    }
    Ok(archive.into_inner()?)
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(path).map_err(io_error_context("read", path))
}

/// Appends an entry owned by root to a tar archive.
fn append(archive: &mut Builder<Vec<u8>>, name: &str, kind: EntryType, mode: u32, data: &[u8]) -> std::io::Result<()> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(data.len() as u64);
    archive.append_data(&mut header, name, data)
}

/// Returns the shared libraries listed in a `/proc/PID/maps`. A statically linked program has none.
fn libraries(maps: &str, program: &Path) -> BTreeSet<PathBuf> {
    maps.lines()
        .filter_map(|line| {
            let mut fields = line.split_whitespace();
            let executable = fields.nth(1)?.contains('x');
            let path = PathBuf::from(fields.nth(3)?);
            (executable && path.is_absolute() && path != program).then_some(path)
        })
        .collect()
}

/// Returns the path that the dynamic loader has inside the plugin, if it is among the libraries.
fn loader(libraries: &BTreeSet<PathBuf>) -> Option<String> {
    let mut names = libraries.iter().filter_map(|path| path.file_name()?.to_str());
    names.find(|name| name.starts_with("ld-")).map(|name| format!("/lib/{name}"))
}

/// Returns the plugin's `config.json`.
fn config(router: &Path, loader: Option<&str>) -> Value {
    let (mount, socket) = mount(router);
    let mut entrypoint = Vec::new();
    if let Some(loader) = loader {
        entrypoint.extend([loader, "--library-path", "/lib"]);
    }
    let socket = socket.to_string_lossy();
    let plugin_socket = format!("/run/docker/plugins/{PLUGIN_SOCKET}");
    entrypoint.extend(["/weft", "--socket", &socket]);
    entrypoint.extend(["plugin", "--swarm", "--plugin-socket", &plugin_socket]);
    json!({
        "description": concat!("weft ", env!("CARGO_PKG_VERSION"), ": networks of a swarm on weft"),
        "documentation": "",
        "entrypoint": entrypoint,
        "workdir": "/",
        "interface": {
            "types": ["docker.networkdriver/1.0", "docker.ipamdriver/1.0"],
            "socket": PLUGIN_SOCKET,
        },
        "network": { "type": "host" },
        "pidhost": false,
        "ipchost": false,
        "propagatedMount": "",
        "linux": { "capabilities": ["CAP_NET_ADMIN"], "allowAllDevices": false, "devices": null },
        "env": null,
        "mounts": [{
            "name": "router",
            "description": "where the router's socket is",
            "source": mount,
            "destination": MOUNT_POINT,
            "type": "none",
            "options": ["rbind", "ro"],
            "settable": null,
        }],
        "args": { "name": "", "description": "", "settable": null, "value": null },
    })
}

/// Returns the host's directory to mount into the plugin, and the path of the router's socket inside the plugin.
fn mount(router: &Path) -> (PathBuf, PathBuf) {
    let rest = ["/run", "/var/run"]
        .iter()
        .find_map(|run| router.strip_prefix(run).ok())
        .filter(|rest| rest.components().all(|component| matches!(component, Component::Normal(_))));
    if let Some(rest) = rest {
        return ("/run".into(), Path::new(MOUNT_POINT).join(rest));
    }
    let folder = router.parent().unwrap_or_else(|| Path::new("/"));
    let name = router.file_name().unwrap_or_default();
    (folder.to_owned(), Path::new(MOUNT_POINT).join(name))
}

const OWN_PROGRAM: &str = "/proc/self/exe";
/// The file name of the plugin's socket, in a directory that Docker gives to this plugin alone.
const PLUGIN_SOCKET: &str = "weft.sock";
/// The path at which the host's directory is mounted inside the plugin.
const MOUNT_POINT: &str = "/host";

#[cfg(test)]
mod tests {
    use super::*;

    const MAPS: &str = "\
55d0c0000000-55d0c0400000 r--p 00000000 fe:00 1    /usr/local/bin/weft
55d0c0400000-55d0c0800000 r-xp 00400000 fe:00 1    /usr/local/bin/weft
55d0c1000000-55d0c1100000 rw-p 00000000 00:00 0    [heap]
7f0000000000-7f0000020000 r--p 00000000 fe:00 2    /usr/lib/x86_64-linux-gnu/libc.so.6
7f0000020000-7f0000100000 r-xp 00020000 fe:00 2    /usr/lib/x86_64-linux-gnu/libc.so.6
7f0000200000-7f0000210000 r--p 00000000 fe:00 3    /usr/share/some.data
7f0000300000-7f0000310000 r-xp 00000000 fe:00 4    /usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2
7fff00000000-7fff00002000 r-xp 00000000 00:00 0    [vdso]
";

    #[test]
    fn the_archive_has_the_configuration_and_an_executable_program() {
        let bytes = archive(Path::new("/run/weft/weft.sock")).unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().unwrap().take(4).map(|entry| {
            let header = entry.unwrap().header().clone();
            let path = header.path().unwrap();
            let mode = header.mode().unwrap();
            format!("{} {mode:o} {}", path.display(), header.uid().unwrap())
        });
        assert_eq!(
            entries.collect::<Vec<_>>(),
            ["config.json 644 0", "rootfs 755 0", "rootfs/lib 755 0", "rootfs/weft 755 0"]
        );
    }

    #[test]
    fn libraries_and_loader_are_found_in_the_memory_map() {
        let found = libraries(MAPS, Path::new("/usr/local/bin/weft"));
        let names: Vec<_> = found.iter().map(|path| path.display().to_string()).collect();
        let folder = "/usr/lib/x86_64-linux-gnu";
        assert_eq!(names, [format!("{folder}/ld-linux-x86-64.so.2"), format!("{folder}/libc.so.6")]);
        assert_eq!(loader(&found).unwrap(), "/lib/ld-linux-x86-64.so.2");
        let alone = MAPS.lines().take(3).collect::<Vec<_>>().join("\n");
        let found = libraries(&alone, Path::new("/usr/local/bin/weft"));
        assert_eq!((found.len(), loader(&found)), (0, None));
    }

    #[test]
    fn a_statically_linked_plugin_starts_without_a_loader() {
        let entrypoint = |loader| config(Path::new("/run/weft/weft.sock"), loader)["entrypoint"].clone();
        assert_eq!(entrypoint(None)[0], "/weft");
        assert_eq!(entrypoint(Some("/lib/ld.so"))[0], "/lib/ld.so");
        assert_eq!(entrypoint(Some("/lib/ld.so"))[3], "/weft");
    }

    #[test]
    fn the_routers_socket_is_found_through_the_mount() {
        for (router, directory, socket) in [
            ("/run/weft/weft.sock", "/run", "/host/weft/weft.sock"),
            ("/var/run/weft/w.sock", "/run", "/host/weft/w.sock"),
            ("/srv/w/w.sock", "/srv/w", "/host/w.sock"),
            ("/run/../etc/w.sock", "/run/../etc", "/host/w.sock"),
        ] {
            let (mounted, inside) = mount(Path::new(router));
            assert_eq!((mounted.to_str(), inside.to_str()), (Some(directory), Some(socket)));
        }
    }
}
