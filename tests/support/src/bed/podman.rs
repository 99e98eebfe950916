//! podman on a host of the test bed, from a folder that `xtask` prepares.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::{Bed, images};
use crate::programs::tool;

/// Installs `podman` on a host, with the image [`images::BUSYBOX`] and the network `weft`. The host's router must run.
#[track_caller]
pub fn install(bed: &Bed, host: &str) {
    let root = tool("WEFT_TEST_PODMAN");
    let settings = bed.inside(host, "/etc/containers");
    fs::create_dir_all(&settings).unwrap();
    fs::write(settings.join("containers.conf"), configuration(&root)).unwrap();
    let policy = "etc/containers/policy.json";
    fs::copy(root.join(policy), settings.join("policy.json")).unwrap();
    for program in ["usr/bin/podman", "usr/libexec/podman/quadlet"].map(Path::new) {
        let link = bed.inside(host, "/usr/local/bin").join(program.file_name().unwrap());
        symlink(root.join(program), link).unwrap();
    }
    images::load_busybox(bed, host, "podman");
    bed.sh(host, "weft setup podman && podman network create -d weft weft");
}

/// Returns a `containers.conf` with the paths of the unpacked programs. It suits a kernel with cgroups v1, and asks for
/// no limits or capabilities that the tests may lack.
fn configuration(root: &Path) -> String {
    let root = root.display();
    format!(
        r#"[containers]
default_ulimits = []
default_capabilities = ["NET_RAW", "NET_BIND_SERVICE"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
conmon_path = ["{root}/usr/bin/conmon"]
helper_binaries_dir = ["{root}/usr/lib/podman", "{root}/usr/bin"]
[engine.runtimes]
runc = ["{root}/usr/sbin/runc"]
[network]
network_backend = "netavark"
firewall_driver = "nftables"
"#
    )
}
