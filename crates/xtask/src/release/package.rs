//! The packages for Debian and Ubuntu, and for Fedora and RHEL.
//!
//! The same files as the manual installs by hand, but below `/usr`, where packages belong.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Platform, Program, VERSION, copy, fresh, notices, output, read, write};
use crate::debian::finish;
use crate::{install_packages, project};

/// Builds the package for Debian, and says where that is.
pub(crate) fn deb(program: &Program) -> Result<PathBuf, String> {
    install_packages(&[("dpkg-deb", "dpkg")])?;
    let (root, debian) = (fresh("stage/deb")?, project().join("dist/debian"));
    lay_out(program, &root, "vendor-completions")?;
    for (from, to, mode) in [
        ("postinst", "DEBIAN/postinst", 0o755),
        ("prerm", "DEBIAN/prerm", 0o755),
        ("postrm", "DEBIAN/postrm", 0o755),
        ("default", "usr/share/weft/default", 0o644),
        ("lintian-overrides", "usr/share/lintian/overrides/weft", 0o644),
    ] {
        copy(&debian.join(from), &root.join(to), mode)?;
    }
    let changes = root.join("usr/share/doc/weft/changelog");
    copy(&project().join("CHANGELOG.md"), &changes, 0o644)?;
    compress(&changes)?;
    let architecture = program.platform.architecture;
    let control = read(&debian.join("control"))?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@LIBC@", &notices::libc_source(program.platform)?);
    write(&root.join("DEBIAN/control"), control, 0o644)?;
    let name = format!("weft_{VERSION}_{architecture}.deb");
    let mut build = Command::new("dpkg-deb");
    finish(build.args(["--root-owner-group", "--build"]).arg(&root).arg(output(&name)?))?;
    println!("deb: target/dist/{name}");
    output(&name)
}

/// Builds the package for Fedora and RHEL, and says where that is.
pub(crate) fn rpm(program: &Program) -> Result<PathBuf, String> {
    install_packages(&[("rpmbuild", "rpm")])?;
    let (top, machine) = (fresh("stage/rpm")?, program.platform.machine);
    let root = top.join("SOURCES/root");
    lay_out(program, &root, "site-functions")?;
    copy(&project().join("dist/debian/default"), &root.join("etc/default/weft"), 0o600)?;
    let mut build = Command::new("rpmbuild");
    build.args(["-bb", "--quiet", "--target", machine]);
    build.args([format!("-D_topdir {}", top.display()), format!("-Dweft_version {VERSION}")]);
    finish(build.arg(project().join("dist/weft.spec")))?;
    let name = format!("weft-{VERSION}-1.{machine}.rpm");
    copy(&top.join("RPMS").join(machine).join(&name), &output(&name)?, 0o644)?;
    println!("rpm: target/dist/{name}");
    output(&name)
}

/// Puts what both packages have below a folder; they differ in the folder of zsh.
fn lay_out(program: &Program, root: &Path, zsh: &str) -> Result<(), String> {
    let share = root.join("usr/share");
    copy(&program.file, &root.join("usr/bin/weft"), 0o755)?;
    copy(&project().join("README.md"), &share.join("doc/weft/README.md"), 0o644)?;
    write(&share.join("doc/weft/copyright"), notices::of(program.platform)?, 0o644)?;
    let unit = read(&project().join("dist/weft.service"))?.replace("/usr/local/bin/", "/usr/bin/");
    write(&root.join("usr/lib/systemd/system/weft.service"), unit, 0o644)?;
    // What the program says of its own commands comes from the one that runs here.
    let runs = Platform::host()?.program()?.file;
    for (shell, to) in [
        ("bash", "bash-completion/completions/weft"),
        ("zsh", &format!("zsh/{zsh}/_weft")),
        ("fish", "fish/vendor_completions.d/weft.fish"),
    ] {
        write(&share.join(to), finish(Command::new(&runs).args(["completion", shell]))?, 0o644)?;
    }
    let pages = share.join("man/man1");
    finish(Command::new(&runs).arg("man-pages").arg(&pages))?;
    compress(&pages)
}

fn compress(path: &Path) -> Result<(), String> {
    finish(Command::new("gzip").args(["-9", "-n", "-r"]).arg(path)).map(drop)
}
