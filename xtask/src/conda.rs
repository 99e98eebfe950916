//! Programs from conda-forge, where Debian has none or only old ones.

use std::path::PathBuf;
use std::process::Command;

use crate::capture::stdout_of;
use crate::{debian, is_installed, lock, write_file};

/// Returns the folder with the programs of these packages, which are downloaded once into the user's cache.
pub(crate) fn programs(name: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let cache = debian::cache("conda")?;
    let root = cache.join(name);
    let wanted = packages.join(" ");
    let _lock = lock(&cache.join("lock"))?;
    let marker = root.join("complete");
    if !std::fs::read_to_string(&marker).is_ok_and(|installed| installed == wanted) {
        if !is_installed("micromamba") {
            return Err(format!("{wanted} come from conda-forge: install micromamba"));
        }
        let mut create = Command::new("micromamba");
        create.args(["create", "-qy", "-c", "conda-forge", "-p"]);
        stdout_of(create.arg(&root).args(packages))?;
        write_file(&marker, wanted)?;
    }
    Ok(root.join("bin"))
}
