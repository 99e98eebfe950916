//! Container images made from what is on this machine: no registry is needed.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::Bed;
use crate::{programs, run, run_within, words};

/// The name of the image that contains only busybox.
pub const BUSYBOX: &str = "busybox";
/// The name of the image that the project's `Dockerfile` builds.
pub const ROUTER: &str = "weft";
/// The name of the base of [`ROUTER`], which has a shell, the C library and iptables.
const BASE: &str = "weft-base";

/// Imports [`BUSYBOX`] on a host, into `docker` or another engine with the same command line.
#[track_caller]
pub fn load_busybox(bed: &Bed, host: &str, engine: &str) {
    let (_folder, tar) = pack(busybox);
    let import = [engine, "import", "-c", "CMD [\"sh\"]", tar.to_str().unwrap(), BUSYBOX];
    bed.ok(host, &import);
}

/// Builds [`ROUTER`] on a host as a user would, on a base made here.
#[track_caller]
pub fn build_router(bed: &Bed, host: &str) {
    let (_folder, tar) = pack(base);
    bed.ok(host, &["docker", "import", tar.to_str().unwrap(), BASE]);
    let context = build_context();
    let [base, builder] = ["BASE", "BUILDER"].map(|name| format!("{name}={BASE}"));
    // The classic builder: BuildKit would want a front end from a registry.
    let build = ["env", "DOCKER_BUILDKIT=0", "docker", "build", "--build-arg", &base, "--build-arg", &builder];
    let command = [&build, ["-t", ROUTER, context.path().to_str().unwrap()].as_slice()].concat();
    run_within(std::time::Duration::from_secs(120), &mut bed.command(host, &command)).success();
}

/// Lets `fill` populate a root file system, and returns a tar archive of it with the folder that holds it.
fn pack(fill: impl FnOnce(&Path)) -> (TempDir, PathBuf) {
    let folder = TempDir::with_prefix("weft-image-").unwrap();
    let root = folder.path().join("root");
    let tar = folder.path().join("root.tar");
    fs::create_dir(&root).unwrap();
    fill(&root);
    let from = root.to_str().unwrap();
    let to = tar.to_str().unwrap();
    run(&mut words(&["tar", "-C", from, "-cf", to, "."])).success();
    (folder, tar)
}

/// Fills a folder with the files of [`BUSYBOX`].
pub fn busybox(root: &Path) {
    for folder in ["bin", "etc", "proc", "sys", "dev", "tmp", "root", "run", "var"] {
        fs::create_dir(root.join(folder)).unwrap();
    }
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    copy_libraries(root, "/bin/busybox");
    for applet in run(&mut words(&["/bin/busybox", "--list"])).success().lines() {
        if applet != "busybox" {
            symlink("busybox", root.join("bin").join(applet)).unwrap();
        }
    }
    fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n").unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\n").unwrap();
}

/// Fills a folder with what Debian's base image would give the router: its libraries, and iptables with its own.
fn base(root: &Path) {
    busybox(root);
    // The base stands in for Rust's image too, since a release build takes ten minutes.
    fs::write(root.join("bin/cargo"), "#!/bin/sh\nmkdir -p target/release; cp weft target/release\n").unwrap();
    fs::set_permissions(root.join("bin/cargo"), fs::Permissions::from_mode(0o755)).unwrap();
    for program in ["/usr/sbin/xtables-nft-multi", "/usr/sbin/xtables-legacy-multi"] {
        copy(root, program);
        copy_libraries(root, program);
    }
    copy_libraries(root, programs::built());
    for module in fs::read_dir(xtables_folder()).unwrap() {
        let module = module.unwrap().path();
        if module.extension().is_some_and(|extension| extension == "so") {
            copy(root, module.to_str().unwrap());
        }
    }
    for (tool, program) in [
        ("iptables", "xtables-nft-multi"),
        ("ip6tables", "xtables-nft-multi"),
        ("iptables-nft", "xtables-nft-multi"),
        ("iptables-legacy", "xtables-legacy-multi"),
    ] {
        symlink(program, root.join("usr/sbin").join(tool)).unwrap();
    }
}

/// Returns the folder with the matches and targets of iptables.
fn xtables_folder() -> PathBuf {
    let found = run(&mut words(&["find", "/usr/lib", "-maxdepth", "2", "-name", "xtables"]));
    PathBuf::from(found.success().lines().next().unwrap())
}

/// Copies the libraries that a program is linked with. The exit code of `ldd` is ignored, since it fails for a static
/// program.
fn copy_libraries(root: &Path, program: &str) {
    for line in run(&mut words(&["ldd", program])).stdout.lines() {
        let path = line.split_whitespace().find(|word| word.starts_with('/'));
        if let Some(path) = path {
            copy(root, path);
        }
    }
}

fn copy(root: &Path, path: &str) {
    let to = root.join(path.trim_start_matches('/'));
    fs::create_dir_all(to.parent().unwrap()).unwrap();
    fs::copy(path, &to).unwrap();
}

/// Creates the context for `docker build`: the project's `Dockerfile`, and the program in place of its source.
fn build_context() -> TempDir {
    let folder = TempDir::with_prefix("weft-build-").unwrap();
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for file in ["Dockerfile", ".dockerignore"] {
        fs::copy(project.join(file), folder.path().join(file)).unwrap();
    }

    fs::copy(stripped().path().join("weft"), folder.path().join("weft")).unwrap();
    folder
}

/// Returns a folder with a copy of `weft` without debug information, which is most of a test build's size.
pub fn stripped() -> TempDir {
    let folder = TempDir::with_prefix("weft-small-").unwrap();
    let program = folder.path().join("weft");
    fs::copy(programs::built(), &program).unwrap();
    let strip = ["strip", "--strip-debug", program.to_str().unwrap()];
    run(&mut words(&strip)).success();
    folder
}
