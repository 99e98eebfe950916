//! The steps in which an image or the package takes the place of the service that was installed by hand.

use super::{SERVICE_START_TIMEOUT, Site};
use xtask::release::{image, package};
use xtask::{project_root, static_program};

/// The text that identifies the manual's code block for running the image.
const RUN_IMAGE: &str = "docker run -d --name weft ";
/// The command that installs the package without asking questions.
const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install -y ./weft.deb";

impl Site<'_> {
    /// Replaces the service on the last machine by a container that is built from the `Dockerfile`.
    pub(super) fn image(&mut self) -> Result<(), String> {
        let last = self.machines.last().ok_or("there are no machines")?;
        last.upload(&project_root().join("Dockerfile"), "weft/")?;
        // There is no registry, so the Dockerfile's base image is made from the machine's own files. Docker's programs
        // are left out, since an emulated processor takes minutes to hash them. The rest can still take over five.
        last.run(
            "tar -C / -c --exclude 'usr/*bin/docker*' --exclude 'usr/bin/containerd*' --exclude usr/bin/ctr \
                 bin sbin lib lib64 usr/bin usr/sbin usr/lib64 usr/lib/x86_64-linux-gnu etc 2>/dev/null | \
                 docker import - debian:bookworm-slim",
        )?;
        // The machine has the built program, and would take hours to compile it.
        last.sh(
            "printf 'FROM alpine\\nRUN echo : >/bin/cargo && chmod +x /bin/cargo' | docker build -t rust:1-bookworm -",
        )?;
        last.sh("systemctl disable --now weft")?;
        self.run_from_manual(last, RUN_IMAGE).map(drop)
    }

    /// Replaces the router's container by one of the release's image, which must restore weft's iptables rule.
    pub(super) fn released_image(&mut self) -> Result<(), String> {
        let last = self.machines.last().ok_or("there are no machines")?;
        last.upload(&image::router(&static_program()?)?, "weft/image.tar")?;
        // The rule is needed only where bridges are filtered, which Docker 28 does not switch on.
        last.sh("docker rm -f weft && sysctl net.bridge.bridge-nf-call-iptables=1 && iptables -F DOCKER-USER")?;
        let load = concat!("docker load -i image.tar && docker tag weft:", env!("CARGO_PKG_VERSION"), " weft");
        let commands = self.manual.commands(RUN_IMAGE)?.replace("HOST1", "h1").replace("docker build -t weft .", load);
        last.sh(&format!("cd weft; export WEFT_PASSWORD={}; {commands}", self.password))?;
        let has_rule = "iptables -S DOCKER-USER | grep -w weft";
        last.wait("weft's rule is back", SERVICE_START_TIMEOUT, has_rule)?;
        let bytes = last.sh("docker save weft | wc -c; docker save weft | gzip | wc -c")?;
        println!("== its bytes, plain and compressed: {}", bytes.replace('\n', " "));
        Ok(())
    }

    /// Installs the package on all machines, and reboots them one after the other.
    pub(super) fn package(&mut self) -> Result<(), String> {
        let package = package::deb(&static_program()?)?;
        self.on_all(|machine| {
            machine.upload(&package, "weft.deb")?;
            let stdout = machine.sh(INSTALL)?;
            let Some((_, advice)) = stdout.lines().find_map(|line| line.split_once("until you run: ")) else {
                return Err(format!("the package printed no advice:\n{stdout}"));
            };
            machine.sh(advice).map(drop)
        })?;
        for index in 0..self.machines.len() {
            self.machines[index].shut_down()?;
            self.start(index..index + 1)?;
        }
        let runs_packaged_program = "test \"$(readlink /proc/$(systemctl show -P MainPID weft)/exe)\" = /usr/bin/weft \
                    || { systemctl status weft; exit 1; }";
        self.on_all(|machine| {
            machine.wait("the service runs the package's program", SERVICE_START_TIMEOUT, runs_packaged_program)
        })
    }

    /// Reinstalls, removes and installs the package. Docker and the containers of weft's runtime must work while weft
    /// is removed, and the host must rejoin its network afterwards.
    pub(super) fn upgrade_package(&mut self) -> Result<(), String> {
        self.on_all(|machine| {
            let restart = format!("docker restart -t 0 app{}", machine.number);
            machine.sh(&format!("{INSTALL} --reinstall"))?;
            machine.sh("systemctl is-active weft")?;
            machine.sh(&format!(
                "apt-get remove -y weft && docker run --rm alpine true && {restart} && ! systemctl is-active weft"
            ))?;
            machine.sh(INSTALL)?;
            let set_up_again = format!("systemctl is-active weft && weft setup docker && {restart}");
            machine.sh(&set_up_again).map(drop)
        })
    }
}
