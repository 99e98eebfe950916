//! The disk of a machine: a release of Debian with its own kernel, systemd, ssh and Docker.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::debian::{self, finish};
use crate::{failed_at, in_parallel, lock, write_file};

/// What a machine starts from. Made once for each release and kept.
#[derive(Debug, Clone)]
pub(super) struct Image {
    pub(super) disk: PathBuf,
    pub(super) kernel: PathBuf,
    pub(super) initrd: PathBuf,
}

/// Makes the images of these releases that are not there, all at the same time: each takes minutes.
pub(super) fn make(suites: &[&str]) -> Result<(), String> {
    // Somebody else may be making them.
    let _lock = lock(&debian::cache("machines")?.join("lock"))?;
    // All have the same key.
    key()?;
    let suites: BTreeSet<&str> = suites.iter().copied().collect();
    in_parallel(suites, image).map(drop)
}

/// The image of a release, which is made if it is not there.
pub(super) fn image(suite: &str) -> Result<Image, String> {
    let folder = debian::cache("machines")?;
    let part = |what: &str| folder.join(format!("{suite}-{RECIPE}.{what}"));
    let image = Image { disk: part("disk"), kernel: part("kernel"), initrd: part("initrd") };
    if image.disk.exists() {
        return Ok(image);
    }
    println!("== the image of {suite}: some minutes, once");
    let root = part("root");
    // What an earlier run did not finish.
    let _ = fs::remove_dir_all(&root);
    let made = install(suite, &root).and_then(|()| set_up(&root)).and_then(|()| pack(&root, &image));
    let removed = fs::remove_dir_all(&root).map_err(failed_at(&root));
    made.and(removed).map(|()| image)
}

/// The address of machine `h1`, `h2` and so on.
pub(super) fn address(number: usize) -> String {
    format!("10.99.0.{number}")
}

/// The number of its network card.
pub(super) fn mac(number: usize) -> String {
    format!("52:54:00:00:00:{number:02}")
}

/// The key that all machines let in.
pub(super) fn key() -> Result<PathBuf, String> {
    let key = debian::cache("machines")?.join("key");
    if !key.exists() {
        let mut make = Command::new("ssh-keygen");
        finish(make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key))?;
    }
    Ok(key)
}

fn install(suite: &str, root: &Path) -> Result<(), String> {
    let mut packages = PACKAGES.to_owned();
    if !["bullseye", "bookworm"].contains(&suite) {
        packages.push_str(",docker-cli");
    }
    let mut install = Command::new("debootstrap");
    install.args(["--variant=minbase", &format!("--include={packages}"), suite]);
    finish(install.arg(root).arg(debian::mirror()?)).map(drop)
}

/// What makes it a machine of ours: the key, the others' names, an address by the number of its card.
fn set_up(root: &Path) -> Result<(), String> {
    let write = |path: &str, text: &str| write_file(&root.join(path), text);
    let public = key()?.with_extension("pub");
    let public = fs::read_to_string(&public).map_err(failed_at(&public))?;
    write("root/.ssh/authorized_keys", &public)?;
    let hosts = (1..=9).map(|n| format!("{} h{n}\n", address(n)));
    write("etc/hosts", &format!("127.0.0.1 localhost\n{}", hosts.collect::<String>()))?;
    for number in 1..=9 {
        let (address, mac) = (address(number), mac(number));
        let network = format!("[Match]\nMACAddress={mac}\n[Network]\nAddress={address}/24\nGateway=10.99.0.254\n");
        write(&format!("etc/systemd/network/h{number}.network"), &network)?;
    }
    write("etc/resolv.conf", "")?;
    // Each machine gets one of its own when it is first started.
    write("etc/machine-id", "")?;
    write("etc/initramfs-tools/modules", "virtio_pci\nvirtio_blk\next4\n")?;
    write("etc/initramfs-tools/conf.d/small", "MODULES=list\nCOMPRESS=gzip\n")?;
    let mut enter = Command::new("chroot");
    enter.arg(root).args(["sh", "-ec", INITRD]);
    finish(&mut enter).map(drop)
}

/// The root as a disk, with kernel and initrd beside it. The disk is there last, and whole.
fn pack(root: &Path, image: &Image) -> Result<(), String> {
    for (name, to) in [("vmlinuz-", &image.kernel), ("initrd.img-", &image.initrd)] {
        let boot = fs::read_dir(root.join("boot")).map_err(|e| e.to_string())?;
        let is_it = |path: &PathBuf| {
            let file = path.file_name().unwrap_or_default();
            file.to_string_lossy().starts_with(name)
        };
        let from = boot
            .flatten()
            .map(|entry| entry.path())
            .find(is_it)
            .ok_or_else(|| format!("there is no {name} in the image"))?;
        fs::copy(&from, to).map_err(failed_at(to))?;
    }
    let new = image.disk.with_extension("new");
    fs::File::create(&new).and_then(|file| file.set_len(DISK)).map_err(failed_at(&new))?;
    let mut format = Command::new("mkfs.ext4");
    finish(format.args(["-q", "-F", "-d"]).arg(root).arg(&new))?;
    fs::rename(&new, &image.disk).map_err(failed_at(&image.disk))
}

/// Of the two programs that Debian's kernels bring to make an initrd, dracut has made one for any machine by then.
const INITRD: &str = "systemctl enable systemd-networkd; command -v dracut || update-initramfs -u -k all";
/// To be raised when anything here changes that is in the images.
const RECIPE: u32 = 2;
/// Bytes of the disk; what is not used takes no room.
const DISK: u64 = 8 << 30;
const PACKAGES: &str = "systemd-sysv,libpam-systemd,udev,dbus,openssh-server,linux-image-amd64,\
apparmor,docker.io,iptables,nftables,ufw,iproute2,iputils-ping,kmod,procps,iperf3,busybox-static";
