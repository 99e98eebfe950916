//! Rootless podman, whose containers cannot use weft.

/// The error message for an attempt to use weft from rootless podman.
pub const NEEDS_ROOT: &str = "rootless podman cannot reach the host's bridge, and so cannot use weft: run podman and `weft setup podman` as root";

/// Returns whether rootless podman has started this process, in its user namespace.
pub(crate) fn is_started_by_rootless_podman() -> bool {
    std::env::var("_CONTAINERS_ROOTLESS_UID").is_ok_and(|uid| uid != "0")
}
