//! `cargo xtask release --try`: the checks of `tests/release`, on what has just been built.

use std::path::Path;

use super::VERSION;
use crate::step::Step;
use crate::{debian, install_packages, prepare_for_namespaces};

/// Lints the debs in `dist`, installs the rpm, and runs the arm64 program beside the x86-64 one.
pub(super) fn run(dist: &Path) -> Result<(), String> {
    prepare_for_namespaces()?;
    install_packages(&[
        ("lintian", "lintian"),
        ("qemu-system-aarch64", "qemu-system-arm"),
        ("cpio", "cpio"),
        ("curl", "curl"),
        ("ping", "iputils-ping"),
    ])?;
    let debs = ["amd64", "arm64"].map(|architecture| dist.join(format!("weft_{VERSION}_{architecture}.deb")));
    Step::new("lintian", "lintian").args(["--allow-root", "--fail-on=error"]).args(debs).run()?;
    let rpm = dist.join(format!("weft-{VERSION}-1.x86_64.rpm"));
    Step::new("the rpm", "tests/release/rpm.sh").args([rpm]).run()?;
    let machine = debian::cache("arm64-machine")?;
    debian::unpack_for_architecture("arm64", "bookworm", &["linux-image-cloud-arm64", "busybox-static"], &machine)?;
    let [x86, arm] = ["x86_64", "aarch64"].map(|machine| dist.join(format!("weft-{VERSION}-{machine}.tar.gz")));
    Step::new("arm64 beside x86-64", "tests/release/arm64.sh").args([machine, x86, arm]).run()
}
