//! Docker's copies of `resolv.conf` and `hosts` for one container, which it has mounted.
//!
//! Only these copies are changed, never a file that the user mounted, which may be the host's own. They are rewritten
//! in place, because the container has that very file mounted.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use weft_api::values::decoded;
use weft_linux::system::files;

use super::bundle::Bundle;

/// Where a container finds its resolvers.
pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Where it finds names that need none, its own among them.
pub(super) const HOSTS: &str = "/etc/hosts";

/// Gives Docker's copy of a file another text, if `change` has one. `docker` is the container's folder at dockerd's.
pub(super) fn change(
    bundle: &Bundle,
    docker: &Path,
    file: &str,
    change: impl FnOnce(&str) -> Option<String>,
) -> io::Result<()> {
    let Some(path) = bundle.mounted_from(file) else {
        return Ok(());
    };
    if path.parent() != Some(docker) || path.file_name() != Path::new(file).file_name() {
        return Ok(());
    }
    rewrite(path, change)
}

/// The size limit of such a file, in bytes. A `hosts` file that blocks advertisers has several MiB.
const MAX_FILE: u64 = 16 << 20;

/// Gives a file that a container has mounted another text, if `change` has one.
pub(crate) fn rewrite(path: &Path, change: impl FnOnce(&str) -> Option<String>) -> io::Result<()> {
    let mut options = File::options();
    options.read(true).write(true);
    let mut open = options.custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)?;
    let found = open.metadata()?;
    if !found.is_file() || found.nlink() != 1 {
        return Err(io::Error::other("it is not a file of its own"));
    }
    // The container can write to it.
    let text = files::read_from(&mut open, MAX_FILE)?;
    if let Some(fresh) = change(&decoded(&text)) {
        // Never empty: the container may run.
        open.rewind()?;
        open.write_all(fresh.as_bytes())?;
        open.set_len(fresh.len() as u64)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    #[test]
    fn only_dockers_copy_is_changed() {
        let dir = tempfile::TempDir::new().unwrap();
        let [docker, other] = ["docker", "etc"].map(|name| dir.path().join(name));
        let [copy, host] = [&docker, &other].map(|dir| {
            fs::create_dir(dir).unwrap();
            let file = dir.join("resolv.conf");
            fs::write(&file, b"a long text of B\xfcro\n").unwrap();
            file
        });
        let shorten = |source: &Path| {
            let mount = json!({ "destination": RESOLV_CONF, "source": source });
            let config = json!({ "mounts": [mount] }).to_string();
            fs::write(dir.path().join("config.json"), config).unwrap();
            let bundle = Bundle::open(dir.path()).unwrap();
            change(&bundle, &docker, RESOLV_CONF, |_| Some("short\n".to_owned()))
        };
        shorten(&host).unwrap();
        assert_eq!(fs::read(&host).unwrap(), b"a long text of B\xfcro\n");
        shorten(&copy).unwrap();
        assert_eq!(fs::read_to_string(&copy).unwrap(), "short\n");
        fs::remove_file(&copy).unwrap();
        symlink(&host, &copy).unwrap();
        shorten(&copy).unwrap_err();
        fs::remove_file(&copy).unwrap();
        fs::hard_link(&host, &copy).unwrap();
        shorten(&copy).unwrap_err();
        assert_eq!(fs::read(&host).unwrap(), b"a long text of B\xfcro\n");
    }
}
