//! `cargo xtask deb` and `cargo xtask rpm`: the program as a package for Debian and Ubuntu, and for Fedora and RHEL.
//!
//! The same files as README installs by hand, but below `/usr`, where packages belong.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::debian::finish;
use crate::step::cargo;
use crate::{built, failed_at, install_packages, project, write_file};

/// Builds the program and the package for Debian, and says where that is.
pub(crate) fn deb() -> Result<PathBuf, String> {
    install_packages(&[("dpkg-deb", "dpkg")])?;
    let (target, dist) = (project().join("target"), project().join("dist"));
    let root = target.join("deb");
    lay_out(&root)?;
    for script in ["postinst", "prerm", "postrm"] {
        let to = root.join("DEBIAN").join(script);
        copy(&dist.join("debian").join(script), &to, 0o755)?;
    }
    let settings = root.join("usr/share/weft/default");
    copy(&root.join("etc/default/weft"), &settings, 0o644)?;
    fs::remove_dir_all(root.join("etc")).map_err(|e| e.to_string())?;
    let architecture = finish(Command::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let control = control(architecture);
    write(&root.join("DEBIAN/control"), control.as_bytes(), 0o644)?;

    let package = target.join(format!("weft_{VERSION}_{architecture}.deb"));
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "--build"]);
    finish(build.arg(&root).arg(&package))?;
    println!("deb: target/weft_{VERSION}_{architecture}.deb");
    Ok(package)
}

/// Builds the program and the package for Fedora and RHEL, and says where that is.
pub(crate) fn rpm() -> Result<(), String> {
    install_packages(&[("rpmbuild", "rpm")])?;
    let top = project().join("target/rpm");
    let root = top.join("SOURCES/root");
    lay_out(&root)?;
    let spec = top.join("weft.spec");
    let text = fs::read_to_string(project().join("dist/weft.spec")).map_err(|e| e.to_string())?;
    write(&spec, text.replace("@VERSION@", VERSION).as_bytes(), 0o644)?;
    let mut build = Command::new("rpmbuild");
    let top_dir = format!("_topdir {}", top.display());
    build.args(["-bb", "--quiet", "--define", &top_dir]);
    finish(build.arg(&spec))?;
    let machine = finish(Command::new("uname").arg("-m"))?;
    let machine = machine.trim();
    println!("rpm: target/rpm/RPMS/{machine}/weft-{VERSION}-1.{machine}.rpm");
    Ok(())
}

/// The platform that is built for here. For one that is named, build scripts are built without `RUSTFLAGS`.
pub(crate) fn host() -> Result<String, String> {
    let about = finish(Command::new("rustc").arg("-vV"))?;
    about
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .map(str::to_owned)
        .ok_or_else(|| "rustc does not say for which platform it builds".to_owned())
}

/// Builds the program as packages have it, without the need of any library, and says where it is.
pub(crate) fn program() -> Result<PathBuf, String> {
    let host = host()?;
    let args = format!("build --release --locked --bin weft --target {host}");
    // Frame pointers let profilers walk the stack.
    let flags = "-C target-feature=+crt-static -C force-frame-pointers=yes -C strip=symbols";
    cargo("build", &args).env("RUSTFLAGS", flags).run()?;
    let program = built(&format!("{host}/release/weft"))?;
    println!("dist: target/{host}/release/weft");
    Ok(program)
}

/// Puts all that a package has below a folder.
fn lay_out(root: &Path) -> Result<(), String> {
    let program = program()?;
    let dist = project().join("dist");
    // What an earlier run left.
    let _ = fs::remove_dir_all(root);
    copy(&program, &root.join("usr/bin/weft"), 0o755)?;
    for (from, to, mode) in [
        ("dist/debian/default", "etc/default/weft", 0o600),
        ("README.md", "usr/share/doc/weft/README.md", 0o644),
        ("LICENSE", "usr/share/doc/weft/copyright", 0o644),
    ] {
        copy(&project().join(from), &root.join(to), mode)?;
    }
    let unit = fs::read_to_string(dist.join("weft.service")).map_err(|e| e.to_string())?;
    let unit = unit.replace("/usr/local/bin/", "/usr/bin/");
    let to = root.join("usr/lib/systemd/system/weft.service");
    write(&to, unit.as_bytes(), 0o644)?;
    texts(root)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    let text = fs::read(from).map_err(failed_at(from))?;
    write(to, &text, mode)
}

/// Adds what the program says of its own commands: completions and manual pages.
fn texts(root: &Path) -> Result<(), String> {
    let program = root.join("usr/bin/weft");
    for (shell, to) in [
        ("bash", "bash-completion/completions/weft"),
        ("zsh", "zsh/vendor-completions/_weft"),
        ("fish", "fish/vendor_completions.d/weft.fish"),
    ] {
        let text = finish(Command::new(&program).args(["completion", shell]))?;
        let to = root.join("usr/share").join(to);
        write(&to, text.as_bytes(), 0o644)?;
    }
    let pages = root.join("usr/share/man/man1");
    finish(Command::new(&program).arg("man-pages").arg(&pages))?;
    let mut compress = Command::new("gzip");
    compress.args(["-9", "-n", "-r"]);
    finish(compress.arg(&pages)).map(drop)
}

fn control(architecture: &str) -> String {
    format!(
        "Package: weft
Version: {VERSION}
Architecture: {architecture}
Maintainer: the weft developers <weft@localhost>
Section: net
Priority: optional
Description: one encrypted Ethernet for containers on many hosts
 Each host runs one router. Containers of Docker, podman and Kubernetes reach
 each other by name; there is no database and no controller.
"
    )
}

fn write(to: &Path, text: &[u8], mode: u32) -> Result<(), String> {
    write_file(to, text)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed_at(to))
}

const VERSION: &str = env!("CARGO_PKG_VERSION");
