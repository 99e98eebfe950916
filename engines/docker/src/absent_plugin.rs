//! The files by which Docker fails at once where it would wait for a plugin that has been removed.
//!
//! If a driver has no socket, dockerd looks for a description in its configuration, and else keeps trying for 15 seconds
//! at each use, also at boot. A description whose address is no URL ends that with an error which quotes the address.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::json;
use weft_linux::system::files::{self, remove_if_present};

/// The folder in which dockerd looks for descriptions of plugins.
const FOLDER: &str = "/etc/docker/plugins";
/// The address in a description. It starts with a colon, so that it is no URL.
const MESSAGE: &str =
    ": weft: the program was removed from this host. Install it again, and start it or run `weft uninstall --force`";

/// Writes the description of a driver, and returns its path. A socket with the driver's name takes precedence.
///
/// # Errors
/// The file cannot be written.
pub fn describe(driver: &str) -> io::Result<PathBuf> {
    let file = file_of(driver);
    fs::create_dir_all(FOLDER)?;
    files::write(&file, 0o644, json!({ "Name": driver, "Addr": MESSAGE }).to_string().as_bytes())?;
    Ok(file)
}

/// Removes all descriptions that [`describe`] has written, so that dockerd waits for a plugin that is starting.
///
/// # Errors
/// A file cannot be removed.
pub fn remove_all() -> io::Result<()> {
    for file in fs::read_dir(FOLDER).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if fs::read_to_string(&file).is_ok_and(|text| text.contains(MESSAGE)) {
            remove_if_present(&file)?;
        }
    }
    Ok(())
}

fn file_of(driver: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("{driver}.json"))
}
