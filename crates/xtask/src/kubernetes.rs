//! `cargo xtask kubernetes`: a real Kubernetes with weft as its network, see `tests/kubernetes/main.rs`.
//!
//! Kubernetes is built from Debian's source package, once, in a folder below the user's cache. The scripts for that and for
//! the cluster lie beside the project.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::docker::needs_docker;
use crate::step::cargo;
use crate::{debian, failed_at, project};

/// Takes the steps with `name` in theirs, with an optimised program.
pub(crate) fn test(name: &str) -> Result<(), String> {
    needs_docker()?;
    let folder = built()?;
    let podman = podman()?;
    let args = format!("test --workspace --release --locked --test kubernetes -- {name}");
    cargo("kubernetes", &args)
        .env("WEFT_TEST_KUBERNETES", folder)
        .env("WEFT_TEST_PODMAN", podman)
        .run()
}

/// The folder that has all that a cluster needs.
fn built() -> Result<PathBuf, String> {
    let folder = debian::cache("kubernetes")?;
    let scripts = project().join("../shared/testbed/kubernetes");
    if !folder.join("kube.sh").exists() {
        let entries = fs::read_dir(&scripts).map_err(failed_at(&scripts))?;
        for entry in entries.flatten() {
            let to = folder.join(entry.file_name());
            fs::copy(entry.path(), &to).map_err(failed_at(&to))?;
        }
    }
    // The last that is made.
    if !folder.join("img/agnhost.tar").exists() {
        println!(
            "== Kubernetes is built, which takes a quarter of an hour, in {}",
            folder.display()
        );
        debian::finish(&mut Command::new(folder.join("get.sh")))?;
    }
    Ok(folder)
}

/// A folder with podman, of a release that has network drivers, and all that it needs.
fn podman() -> Result<PathBuf, String> {
    let root = debian::cache("podman")?;
    if !root.join("complete").exists() {
        debian::unpack_whole("trixie", &["podman", "runc"], &root)?;
        for program in [
            "usr/bin/podman",
            "usr/bin/conmon",
            "usr/lib/podman/netavark",
            "usr/sbin/runc",
        ] {
            debian::take_own_libraries(&root, program)?;
        }
    }
    Ok(root)
}
