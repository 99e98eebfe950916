//! The container engines beside Docker that the scenarios run against, fetched once into the user's cache.

use std::path::PathBuf;

use crate::{conda, debian};

/// Returns a folder with podman and its dependencies, of a release that supports network driver plugins.
pub fn podman() -> Result<PathBuf, String> {
    let root = debian::cache("podman-5")?;
    if !root.join("complete").exists() {
        debian::unpack_with_dependencies("trixie", &["podman", "runc", "catatonit"], &root)?;
        for program in [
            "usr/bin/podman",
            "usr/bin/conmon",
            "usr/lib/podman/netavark",
            "usr/libexec/podman/quadlet",
            "usr/sbin/runc",
        ] {
            debian::use_unpacked_libraries(&root, program)?;
        }
    }
    Ok(root)
}

/// Returns a folder with `nomad` and `docker-compose`. Debian has no Nomad, and only an old Compose.
pub fn nomad_and_compose() -> Result<PathBuf, String> {
    conda::programs("engines", &["nomad=1.11", "docker-compose=5"])
}

/// Returns a folder with the programs of a typical project, which find their libraries wherever they are.
pub fn applications() -> Result<PathBuf, String> {
    conda::programs("applications", &["postgresql=17"])
}

/// Returns a folder with Traefik and Prometheus.
pub fn discoverers() -> Result<PathBuf, String> {
    conda::programs("discoverers", &["traefik=3", "prometheus=2"])
}

/// Returns a folder with the `docker-compose` of this major version.
pub fn compose(release: &str) -> Result<PathBuf, String> {
    conda::programs(&format!("compose-{release}"), &[&format!("docker-compose={release}")])
}

/// Returns a folder with the servers that scenarios run in containers. Their packages are only unpacked, since
/// installing them would start the servers.
pub fn servers() -> Result<PathBuf, String> {
    let root = debian::cache("servers")?;
    let packages = [
        "nginx",
        "redis-server",
        "haproxy",
        "keepalived",
        "prometheus-alertmanager",
        "dnsmasq-base",
        "unbound",
        "postfix",
    ];
    debian::unpack_with_dependencies("bookworm", &packages, &root)?;
    Ok(root)
}

/// Returns a folder with ufw and firewalld, which must not start on this machine either.
pub fn firewalls() -> Result<PathBuf, String> {
    let root = debian::cache("firewalls")?;
    debian::unpack_with_dependencies("bookworm", &["ufw", "firewalld"], &root)?;
    Ok(root)
}
