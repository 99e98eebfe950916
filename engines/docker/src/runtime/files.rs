//! Rewrites the copies of `resolv.conf` and `hosts` that Docker mounts into a container.
//!
//! Only these copies are changed, never a file that the user mounted, which may be the host's own. They are rewritten
//! in place, because the container has that very file mounted.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use weft_api::values::decoded_lossy;
use weft_linux::system::files;

use super::bundle::Bundle;

/// The path of a container's resolver configuration.
pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The path of a container's static table of host names, which includes its own name.
pub(super) const HOSTS: &str = "/etc/hosts";

/// Rewrites Docker's copy of `file` if `change` returns a new text. Does nothing if the mounted file is outside
/// `container_dir`, dockerd's directory for the container.
pub(super) fn change(
    bundle: &Bundle,
    container_dir: &Path,
    file: &str,
    change: impl FnOnce(&str) -> Option<String>,
) -> io::Result<()> {
    let Some(path) = bundle.mounted_from(file) else {
        return Ok(());
    };
    if path.parent() != Some(container_dir) || path.file_name() != Path::new(file).file_name() {
        return Ok(());
    }
    rewrite(path, change)
}

/// The size limit of a container's `hosts` or `resolv.conf`, in bytes. A `hosts` file that blocks advertisers has
/// several MiB.
pub(crate) const MAX_FILE_SIZE: u64 = 16 << 20;

/// Rewrites a mounted file in place if `change` returns a new text. Refuses symbolic and hard links.
pub(crate) fn rewrite(path: &Path, change: impl FnOnce(&str) -> Option<String>) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).custom_flags(OFlag::O_NOFOLLOW.bits()).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(io::Error::other("it is not a file of its own"));
    }

    // The size is limited because the container can write to the file.
    let text = files::read_from(&mut file, MAX_FILE_SIZE)?;
    if let Some(new_text) = change(&decoded_lossy(&text)) {
        // Truncate last, so that a running container never sees an empty file.
        file.rewind()?;
        file.write_all(new_text.as_bytes())?;
        file.set_len(new_text.len() as u64)?;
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
        let [container_dir, other] = ["docker", "etc"].map(|name| dir.path().join(name));
        let [copy, host] = [&container_dir, &other].map(|dir| {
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
            change(&bundle, &container_dir, RESOLV_CONF, |_| Some("short\n".to_owned()))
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
