//! Rootless podman, whose containers cannot use weft.

/// Why a user's own podman cannot use weft.
pub const NEEDS_ROOT: &str = "rootless podman cannot reach the host's bridge, and so cannot use weft: run podman and `weft setup podman` as root";

/// Whether rootless podman has started this process, in its user namespace.
pub(crate) fn is_parent() -> bool {
    std::env::var("_CONTAINERS_ROOTLESS_UID").is_ok_and(|uid| uid != "0")
}
