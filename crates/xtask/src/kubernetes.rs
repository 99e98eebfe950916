//! `cargo xtask kubernetes`: a real Kubernetes with weft as its network, see `tests/kubernetes/main.rs`.
//!
//! Kubernetes is built from Debian's source package, once, in a folder below the user's cache. The scripts for that and for
//! the cluster are not part of the project: [`BED`] names their folder.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::docker::needs_docker;
use crate::step::cargo;
use crate::{debian, engines, failed_at};

/// The variable that names the folder of `get.sh`, which builds Kubernetes, and `kube.sh`, which runs a cluster.
const BED: &str = "WEFT_KUBERNETES_BED";

/// Takes the steps with `name` in theirs, with an optimised program.
pub(crate) fn test(name: &str) -> Result<(), String> {
    let folder = bed()?;
    needs_docker()?;
    build(&folder)?;
    let podman = engines::podman()?;
    let args = format!("test --workspace --release --locked --test kubernetes -- {name}");
    cargo("kubernetes", &args)
        .env("WEFT_TEST_KUBERNETES", folder)
        .env("WEFT_TEST_PODMAN", podman)
        .run()
}

/// The folder in the cache that has the test bed's scripts, which are copied there the first time.
pub(crate) fn bed() -> Result<PathBuf, String> {
    let folder = debian::cache("kubernetes")?;
    if folder.join("kube.sh").exists() {
        return Ok(folder);
    }
    let scripts = env::var_os(BED).map(PathBuf::from).filter(|scripts| scripts.join("kube.sh").exists()).ok_or(format!(
        "the scripts that build and run a Kubernetes cluster are not part of this repository: set {BED} to the folder of get.sh and kube.sh"
    ))?;
    for entry in fs::read_dir(&scripts)
        .map_err(failed_at(&scripts))?
        .flatten()
    {
        let to = folder.join(entry.file_name());
        fs::copy(entry.path(), &to).map_err(failed_at(&to))?;
    }
    Ok(folder)
}

/// Builds all that a cluster needs, unless it is there.
fn build(folder: &Path) -> Result<(), String> {
    // The last that is made.
    if !folder.join("img/agnhost.tar").exists() {
        println!(
            "== Kubernetes is built, which takes a quarter of an hour, in {}",
            folder.display()
        );
        debian::finish(&mut Command::new(folder.join("get.sh")))?;
    }
    Ok(())
}
