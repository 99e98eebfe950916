//! The disk of a machine: a release of Debian with its own kernel, systemd, ssh and Docker.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::capture::stdout_of;
use xtask::{debian, failed_at, in_parallel, lock, write_file};

/// The files that a machine boots from. They are built once for each Debian release and cached.
#[derive(Debug, Clone)]
pub(super) struct Image {
    pub(super) disk: PathBuf,
    pub(super) kernel: PathBuf,
    pub(super) initrd: PathBuf,
}

/// Builds the missing images of these releases in parallel, since each takes minutes.
pub(super) fn build_missing(suites: &[&str]) -> Result<(), String> {
    // Another run may be building them.
    let _lock = lock(&debian::cache("machines")?.join("lock"))?;
    // All images share one key, so it is created before the threads start.
    key()?;
    let suites: BTreeSet<&str> = suites.iter().copied().collect();
    in_parallel(suites, image).map(drop)
}

/// Returns the image of a Debian release, and builds it if it is not cached.
pub(super) fn image(suite: &str) -> Result<Image, String> {
    let folder = debian::cache("machines")?;
    let stem = format!("{suite}-{RECIPE_VERSION}");
    let image = Image {
        disk: folder.join(format!("{stem}.disk")),
        kernel: folder.join(format!("{stem}.kernel")),
        initrd: folder.join(format!("{stem}.initrd")),
    };
    if image.disk.exists() {
        return Ok(image);
    }

    println!("== the image of {suite}: some minutes, once");
    let root = folder.join(format!("{stem}.root"));
    // An interrupted run may have left the folder behind.
    let _ = fs::remove_dir_all(&root);
    let built = install(suite, &root).and_then(|()| set_up(&root)).and_then(|()| pack(&root, &image));
    let removed = fs::remove_dir_all(&root).map_err(failed_at(&root));
    built.and(removed).map(|()| image)
}

/// Returns the IPv4 address of machine `h1`, `h2` and so on.
pub(super) fn address(number: usize) -> String {
    format!("10.99.0.{number}")
}

/// Returns the MAC address of a machine's network interface.
pub(super) fn mac(number: usize) -> String {
    format!("52:54:00:00:00:{number:02}")
}

/// Returns the private ssh key that all machines accept, and generates it on first use.
pub(super) fn key() -> Result<PathBuf, String> {
    let key = debian::cache("machines")?.join("key");
    if !key.exists() {
        let mut make = Command::new("ssh-keygen");
        stdout_of(make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key))?;
    }
    Ok(key)
}

fn install(suite: &str, root: &Path) -> Result<(), String> {
    let mut packages = PACKAGES.to_owned();
    if !["bullseye", "bookworm"].contains(&suite) {
        packages.push_str(",docker-cli");
    }
    if suite == "trixie" {
        packages.push_str(RECIPE_PACKAGES);
        packages.push_str(TEST_PACKAGES);
    }
    let mut install = Command::new("debootstrap");
    install.args(["--variant=minbase", &format!("--include={packages}"), suite]);
    stdout_of(install.arg(root).arg(debian::mirror()?)).map(drop)
}

/// Configures a fresh root: the ssh key, the names of all machines, and an IP address for each MAC address.
fn set_up(root: &Path) -> Result<(), String> {
    let public_key_file = key()?.with_extension("pub");
    let public_key = fs::read_to_string(&public_key_file).map_err(failed_at(&public_key_file))?;
    write_file(&root.join("root/.ssh/authorized_keys"), public_key)?;

    let hosts: String = (1..=9).map(|number| format!("{} h{number}\n", address(number))).collect();
    write_file(&root.join("etc/hosts"), format!("127.0.0.1 localhost\n{hosts}"))?;
    for number in 1..=9 {
        let address = address(number);
        let mac = mac(number);
        let network = format!("[Match]\nMACAddress={mac}\n[Network]\nAddress={address}/24\nGateway=10.99.0.254\n");
        write_file(&root.join(format!("etc/systemd/network/h{number}.network")), network)?;
    }
    write_file(&root.join("etc/resolv.conf"), "")?;

    // Each machine generates its own id when it first boots.
    write_file(&root.join("etc/machine-id"), "")?;
    write_file(&root.join("etc/initramfs-tools/modules"), "virtio_pci\nvirtio_blk\next4\n")?;
    write_file(&root.join("etc/initramfs-tools/conf.d/small"), "MODULES=list\nCOMPRESS=gzip\n")?;
    let mut chroot = Command::new("chroot");
    chroot.arg(root).args(["sh", "-ec", FINISH_SCRIPT]);
    stdout_of(&mut chroot).map(drop)
}

/// Writes the root as a disk image, with the kernel and initrd beside it. The disk appears last and atomically, since
/// its existence marks the image as complete.
fn pack(root: &Path, image: &Image) -> Result<(), String> {
    for (name, to) in [("vmlinuz-", &image.kernel), ("initrd.img-", &image.initrd)] {
        let boot = fs::read_dir(root.join("boot")).map_err(|e| e.to_string())?;
        let from = boot
            .flatten()
            .map(|entry| entry.path())
            .find(|path| path.file_name().unwrap_or_default().to_string_lossy().starts_with(name))
            .ok_or_else(|| format!("there is no {name} in the image"))?;
        fs::copy(&from, to).map_err(failed_at(to))?;
    }

    let partial = image.disk.with_extension("new");
    fs::File::create(&partial).and_then(|file| file.set_len(DISK_BYTES)).map_err(failed_at(&partial))?;
    let mut format = Command::new("mkfs.ext4");
    stdout_of(format.args(["-q", "-F", "-d"]).arg(root).arg(&partial))?;
    fs::rename(&partial, &image.disk).map_err(failed_at(&image.disk))
}

/// The script that completes an image from inside. If the kernel package brought dracut, there is already a generic
/// initrd.
const FINISH_SCRIPT: &str = "systemctl enable systemd-networkd; systemctl disable caddy firewalld || true
    command -v dracut || update-initramfs -u -k all";
/// The version in the names of cached images. Raise it with every change here that affects their contents.
const RECIPE_VERSION: u32 = 5;
/// The size of a machine's disk. The file is sparse, so unused space costs nothing.
const DISK_BYTES: u64 = 8 << 30;
/// The packages for the manual's pages on firewalls, a reverse proxy and a VPN. Their services start only when told to.
const RECIPE_PACKAGES: &str = ",caddy,firewalld,polkitd,wireguard-tools";
/// The tools that `cargo xtask test` would install, which a machine without a route to the outside cannot.
const TEST_PACKAGES: &str = ",conntrack,ethtool,strace";
const PACKAGES: &str = "systemd-sysv,libpam-systemd,udev,dbus,openssh-server,linux-image-amd64,\
apparmor,docker.io,iptables,nftables,ufw,iproute2,iputils-ping,kmod,procps,curl,iperf3,busybox-static";
