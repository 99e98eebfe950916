//! The runtime's replacement after weft is removed: a script that just runs runc.
//!
//! Docker starts a container with the runtime it was created with, and cannot start it if that is missing.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use weft_linux::system::files;

use super::RUNTIMES_KEY;
use super::file::File;
use crate::files::io_error_context;
use crate::proxy::RUNTIME;
use crate::runtime::NAME;

/// Returns the path at which dockerd runs weft's runtime: the one in its configuration, or else beside the program.
pub fn runtime_path(config: &Path, program: &Path) -> PathBuf {
    let json = File::open(config).ok().and_then(|file| file.json);
    json.and_then(|json| {
        let path = json.get(RUNTIMES_KEY)?.get(RUNTIME)?.get("path")?.as_str()?;
        Some(PathBuf::from(path))
    })
    .filter(|path| path.is_absolute())
    .unwrap_or_else(|| program.with_file_name(NAME))
}

/// Replaces the runtime at `place` with the stand-in script, if it is this program or a dangling link.
///
/// # Errors
/// Fails if the script cannot be written.
pub fn install_script(place: &Path, program: &Path) -> anyhow::Result<()> {
    // If setup never ran, there is no link, and no script is needed.
    let is_dangling = fs::metadata(place).is_err() && fs::symlink_metadata(place).is_ok();
    if !is_same_file(place, program) && !is_dangling {
        return Ok(());
    }
    files::write(place, 0o755, SCRIPT.as_bytes()).map_err(io_error_context("write", place))
}

/// Deletes the runtime's link at `place` if it points to this program, which is about to be removed.
///
/// # Errors
/// Fails if the link cannot be deleted.
pub fn unlink(place: &Path, program: &Path) -> anyhow::Result<()> {
    let is_link = fs::symlink_metadata(place).is_ok_and(|found| found.is_symlink());
    if is_link && is_same_file(place, program) {
        fs::remove_file(place).map_err(io_error_context("delete", place))
    } else {
        Ok(())
    }
}

/// Returns whether a file is the stand-in script, with which containers start without this program.
pub fn is_script(path: &Path) -> bool {
    let Ok(file) = fs::File::open(path) else {
        return false;
    };
    let mut text = String::new();
    file.take(SCRIPT_HEADER.len() as u64).read_to_string(&mut text).is_ok() && text == SCRIPT_HEADER
}

fn is_same_file(link: &Path, program: &Path) -> bool {
    let (Ok(link), Ok(program)) = (fs::metadata(link), fs::metadata(program)) else {
        return false;
    };
    (link.dev(), link.ino()) == (program.dev(), program.ino())
}

/// The first lines of the stand-in script, by which it is recognised.
const SCRIPT_HEADER: &str = "#!/bin/sh\n# Left by weft when it was removed.\n";
/// The stand-in script, which runs plain runc.
///
/// It retries a failed `delete`: a container that ran when weft was removed has a hook which calls weft. Without weft,
/// `runc delete` of some releases fails, though it has deleted everything. The second attempt reports that the
/// container does not exist, which containerd accepts.
const SCRIPT: &str = r#"#!/bin/sh
# Left by weft when it was removed.
#
# Docker starts a container with the runtime that it was made with, and some were made with weft's. For them this is
# runc alone. When they are gone, delete this file, and "weft" among the "runtimes" in /etc/docker/daemon.json.
PATH=${PATH:+$PATH:}/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin
export PATH
runc=${WEFT_RUNC:-runc}
case " $* " in
*" delete "*) "$runc" "$@" && exit ;;
esac
exec "$runc" "$@"
"#;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use serde_json::json;

    use super::*;

    #[test]
    fn the_script_replaces_the_removed_program_until_it_is_linked_again() {
        let dir = tempfile::TempDir::new().unwrap();
        let [program, config] = ["weft", "daemon.json"].map(|name| dir.path().join(name));
        fs::write(&program, "").unwrap();
        assert_eq!(runtime_path(&config, &program), dir.path().join(NAME));
        install_script(&dir.path().join(NAME), &program).unwrap();
        let link = super::super::link(&program).unwrap();
        assert!(!is_script(&link));
        install_script(&link, &program).unwrap();
        fs::remove_file(&program).unwrap();
        assert_eq!(fs::metadata(&link).unwrap().mode() & 0o777, 0o755);
        let call = |runc: &str, words: &[&str]| {
            let mut command = Command::new("sh");
            command.arg(&link).args(words).env("WEFT_RUNC", runc);
            let done = command.output().unwrap();
            let message = [done.stdout, done.stderr].concat();
            (done.status.success(), String::from_utf8(message).unwrap())
        };
        let create = call("echo", &["create", "--bundle", "/a b", "c1"]);
        assert_eq!(create, (true, "create --bundle /a b c1\n".to_owned()));
        // `sh delete` fails because no such file exists, so the script runs it twice.
        let (deleted, message) = call("sh", &["delete", "c1"]);
        assert!(!deleted && message.lines().count() == 2, "{message}");

        fs::write(&program, "").unwrap();
        assert!(is_script(&link));
        assert_eq!(super::super::link(&program).unwrap(), link);
        assert!(!is_script(&link));
        unlink(&link, &program).unwrap();
        assert!(fs::symlink_metadata(&link).is_err());
    }

    #[test]
    fn the_script_is_where_dockerd_looks_and_another_program_stays() {
        let dir = tempfile::TempDir::new().unwrap();
        let [program, config, other] = ["weft", "daemon.json", "other-runc"].map(|name| dir.path().join(name));
        fs::write(&program, "").unwrap();
        let named = json!({ "runtimes": { "weft": { "path": other } } });
        fs::write(&config, named.to_string()).unwrap();
        fs::write(&other, "another").unwrap();
        assert_eq!(runtime_path(&config, &program), other);
        install_script(&other, &program).unwrap();
        unlink(&other, &program).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"another");
        fs::remove_file(&other).unwrap();
        symlink("/nonexistent", &other).unwrap();
        install_script(&other, &program).unwrap();
        assert!(is_script(&other));
    }
}
