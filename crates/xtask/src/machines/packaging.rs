//! The steps in which an image or the package takes the place of the service that was installed by hand.

use super::{BOOTED, Site};
use crate::release::{image, package};
use crate::{program, project};

/// By these words the manual's commands for the image are found.
const RUN_IMAGE: &str = "docker run -d --name weft ";
/// As on a machine that nobody looks at.
const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install -y ./weft.deb";

impl Site<'_> {
    /// On the newest machine the router runs as a container from here on.
    pub(super) fn image(&mut self) -> Result<(), String> {
        let last = self.machines.last().ok_or("there are no machines")?;
        last.put(&project().join("Dockerfile"), "weft/")?;
        // The image that the Dockerfile begins with, of the machine's own files: no registry is there.
        // Without Docker's own programs, which an emulated processor takes minutes to hash.
        last.sh("tar -C / -c --exclude 'usr/*bin/docker*' --exclude 'usr/bin/containerd*' --exclude usr/bin/ctr \
                 bin sbin lib lib64 usr/bin usr/sbin usr/lib64 usr/lib/x86_64-linux-gnu etc 2>/dev/null | \
                 docker import - debian:bookworm-slim")?;
        last.sh("systemctl disable --now weft")?;
        self.by_manual(last, RUN_IMAGE).map(drop)
    }

    /// The release's image replaces that one. It has to bring back a rule that iptables needs for weft's frames.
    pub(super) fn released_image(&mut self) -> Result<(), String> {
        let last = self.machines.last().ok_or("there are no machines")?;
        last.put(&image::router(&program()?)?, "weft/image.tar")?;
        last.sh("docker rm -f weft && iptables -F DOCKER-USER")?;
        let commands = self.manual.commands(RUN_IMAGE)?.replace("HOST1", "h1");
        let load = concat!("docker load -i image.tar && docker tag weft:", env!("CARGO_PKG_VERSION"), " weft");
        let commands = commands.replace("docker build -t weft .", load);
        last.sh(&format!("cd weft; export WEFT_PASSWORD={}; {commands}", self.password))?;
        let has_rule = "iptables -S DOCKER-USER | grep -w weft";
        last.wait("weft's rule is back", BOOTED, has_rule)?;
        let bytes = last.sh("docker save weft | wc -c; docker save weft | gzip | wc -c")?;
        println!("== its bytes, plain and compressed: {}", bytes.replace('\n', " "));
        Ok(())
    }

    /// All machines have the package from here on, and are rebooted one after the other.
    pub(super) fn package(&mut self) -> Result<(), String> {
        let package = package::deb(&program()?)?;
        self.on_all(|machine| {
            machine.put(&package, "weft.deb")?;
            let printed = machine.sh(INSTALL)?;
            let advice = printed.lines().find_map(|line| line.split_once("until you run: "));
            let (_, advice) = advice.ok_or_else(|| format!("it does not say what to do:\n{printed}"))?;
            machine.sh(advice).map(drop)
        })?;
        for at in 0..self.machines.len() {
            self.machines[at].shut_down()?;
            self.start(at..at + 1)?;
        }
        let runs = "test \"$(readlink /proc/$(systemctl show -P MainPID weft)/exe)\" = /usr/bin/weft \
                    || { systemctl status weft; exit 1; }";
        self.on_all(|machine| machine.wait("the service runs the package's program", BOOTED, runs))
    }

    /// Docker and the containers of weft's runtime go on without weft, and the host is in its network again with it.
    pub(super) fn upgrade_package(&mut self) -> Result<(), String> {
        self.on_all(|machine| {
            let restart = format!("docker restart -t 0 app{}", machine.number);
            machine.sh(&format!("{INSTALL} --reinstall"))?;
            machine.sh("systemctl is-active weft")?;
            machine.sh(&format!(
                "apt-get remove -y weft && docker run --rm alpine true && {restart} && ! systemctl is-active weft"
            ))?;
            machine.sh(INSTALL)?;
            let again = format!("systemctl enable --now weft && weft setup docker && {restart}");
            machine.sh(&again).map(drop)
        })
    }
}
