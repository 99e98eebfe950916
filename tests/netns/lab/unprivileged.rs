//! The lab without root, for a user who may open `/dev/net/tun` and create user namespaces.
//!
//! The machine's own `/dev` stays as it is: a node anybody may open is mounted over it for one thread
//! and its children only.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use support::lab::Lab;
use support::programs::built;
use support::run;

const TUN: &str = "/dev/net/tun";
/// The major and minor number of the TUN device, from the kernel's devices.txt.
const TUN_NUMBER: (u64, u64) = (10, 200);
/// The conventional user and group id of `nobody`.
const NOBODY: u32 = 65534;

#[test]
#[ignore = "needs root"]
fn the_lab_runs_without_root_where_user_namespaces_are_allowed() {
    let before = fs::metadata(TUN).unwrap().mode();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let name = Lab::named("nobody").name().to_owned();
    // Namespaces belong to a thread, so only this new thread enters the new mount namespace.
    let lab = thread::spawn(move || {
        open_tun_for_all(&path);
        run(&mut lab_of_nobody(&path, &name))
    });
    let outcome = lab.join().unwrap();
    let findings: serde_json::Value = serde_json::from_str(&outcome.success()).unwrap();
    assert_eq!(findings["full"], true, "{findings}");
    assert_eq!(findings["round_trips"].as_array().unwrap().len(), 6, "{findings}");
    assert_eq!(fs::metadata(TUN).unwrap().mode(), before, "{TUN} has changed");
}

/// Moves this thread into a new mount namespace, in which every user may open the TUN device.
fn open_tun_for_all(folder: &Path) {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    let none = None::<&str>;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(none, "/", none, private, none).unwrap();
    mount(Some("tmpfs"), folder, Some("tmpfs"), MsFlags::empty(), Some("mode=0755")).unwrap();
    let node = folder.join("tun");
    let (major, minor) = TUN_NUMBER;
    mknod(&node, SFlag::S_IFCHR, Mode::empty(), makedev(major, minor)).unwrap();
    fs::set_permissions(&node, Permissions::from_mode(0o666)).unwrap();
    mount(Some(&node), TUN, none, MsFlags::MS_BIND, none).unwrap();
}

/// Returns the command that runs a lab as `nobody`. It runs a copy of weft in `folder`, because that user may not be
/// able to read the build directory.
fn lab_of_nobody(folder: &Path, name: &str) -> Command {
    let program = folder.join("weft");
    // Another process makes the copy. If this one opened the file for writing, a child that another test has just
    // forked would inherit it, and running the copy would fail with ETXTBSY.
    let mut copy = Command::new("install");
    run(copy.args(["-m", "755", built()]).arg(&program)).success();
    let mut command = Command::new(program);
    command
        .args(["lab", "--name", name, "--json"])
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/")
        .gid(NOBODY)
        .uid(NOBODY);
    command
}

#[test]
#[ignore = "needs root"]
fn a_lab_that_may_not_create_namespaces_says_once_what_it_needs() {
    let lab = Lab::named("confined");
    // The limit applies only within the new user namespace.
    let script = "echo 0 >/proc/sys/user/max_net_namespaces; exec \"$0\" lab --name $1";
    let stderr =
        run(Command::new("unshare").args(["--map-root-user", "sh", "-ec", script, built(), lab.name()])).failure(1);
    assert_eq!(stderr.matches("user.max_net_namespaces").count(), 1, "{stderr}");
}
