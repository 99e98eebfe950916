//! The container engines beside Docker that the scenarios run against, fetched once into the user's cache.

use std::path::PathBuf;
use std::process::Command;

use crate::{debian, has};

/// A folder with podman, of a release that has network drivers, and all that it needs.
pub(crate) fn podman() -> Result<PathBuf, String> {
    let root = debian::cache("podman-5")?;
    if !root.join("complete").exists() {
        debian::unpack_whole("trixie", &["podman", "runc", "catatonit"], &root)?;
        for program in [
            "usr/bin/podman",
            "usr/bin/conmon",
            "usr/lib/podman/netavark",
            "usr/libexec/podman/quadlet",
            "usr/sbin/runc",
        ] {
            debian::take_own_libraries(&root, program)?;
        }
    }
    Ok(root)
}

/// A folder with `nomad` and `docker-compose`. Debian has no Nomad, and only an old Compose.
pub(crate) fn nomad_and_compose() -> Result<PathBuf, String> {
    let root = debian::cache("conda")?.join("engines");
    let programs = root.join("bin");
    if ["nomad", "docker-compose"]
        .iter()
        .any(|program| !programs.join(program).exists())
    {
        if !has("micromamba") {
            return Err("Nomad and Compose come from conda-forge: install micromamba".to_owned());
        }
        let mut create = Command::new("micromamba");
        create
            .args(["create", "-qy", "-c", "conda-forge", "-p"])
            .arg(&root);
        debian::finish(create.args(["nomad=1.11", "docker-compose=5"]))?;
    }
    Ok(programs)
}
