//! Programs from conda-forge, where Debian has none or only old ones.

use std::path::PathBuf;
use std::process::Command;

use crate::{debian, has, lock, write_file};

/// The folder with the programs of these packages, which are fetched once into the user's cache.
pub(crate) fn programs(name: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let cache = debian::cache("conda")?;
    let (root, wanted) = (cache.join(name), packages.join(" "));
    let _lock = lock(&cache.join("lock"))?;
    let done = root.join("complete");
    if !std::fs::read_to_string(&done).is_ok_and(|has| has == wanted) {
        if !has("micromamba") {
            return Err(format!("{wanted} come from conda-forge: install micromamba"));
        }
        let mut create = Command::new("micromamba");
        create.args(["create", "-qy", "-c", "conda-forge", "-p"]);
        debian::finish(create.arg(&root).args(packages))?;
        write_file(&done, wanted)?;
    }
    Ok(root.join("bin"))
}
