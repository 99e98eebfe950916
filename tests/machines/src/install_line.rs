//! A new user's way on two fresh machines: the install line, an invitation, and two containers that reach each other.
//!
//! The first machine also serves the release's files, and a copy of them in which the package is damaged.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::machine::{Kernel, Lan, Machine};
use super::manual::Manual;
use super::{IMPORT_BUSYBOX, image, recipes};
use xtask::capture::stdout_of;
use xtask::in_parallel;
use xtask::release::{self, Platform, Program};

const SUITE: &str = "trixie";
const RELEASE_URL: &str = "http://h1:8000/release";
const DAMAGED_URL: &str = "http://h1:8000/damaged";
const SERVE: &str = "cp -r www/release www/damaged; truncate -s -1 www/damaged/*.deb; busybox httpd -p 8000 -h www";
/// A script that runs the install script with a wrong address, without root, and with only the basic programs.
const OTHER_MACHINES: &str = "WEFT_RELEASE_URL=http://h1:8000/none sh /tmp/install.sh 2>&1 | grep 'cannot download'
    setpriv --reuid=65534 sh /tmp/install.sh 2>&1 | grep 'needs root'
    mkdir /tmp/bin; ln -s /bin/busybox /tmp/bin/wget; rm /usr/local/bin/weft
    for name in id uname mktemp rm grep sha256sum tar gzip install; do ln -s $(command -v $name) /tmp/bin; done
    PATH=/tmp/bin /bin/sh /tmp/install.sh; /usr/local/bin/weft version";
/// The time that a service may take to answer on an emulated machine.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the scenario with a release that is made of this program.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&[SUITE])?;
    let lan = Lan::new()?;
    let mut machines = [Machine::new(&lan, 1, SUITE, Kernel::Shared)?, Machine::new(&lan, 2, SUITE, Kernel::Shared)?];
    for machine in &mut machines {
        machine.power_on()?;
    }
    let file = lan.folder.join("weft");
    stdout_of(Command::new("strip").arg("-o").arg(&file).arg(program))?;
    let files = release::build_for_trial(&Program { platform: Platform::host()?, file }, RELEASE_URL)?;
    in_parallel(&machines, |machine| {
        machine.wait_until_up()?;
        machine.sh(&format!("{IMPORT_BUSYBOX} busybox"))
    })?;
    let [first, second] = &machines;
    first.sh("mkdir www")?;
    first.upload(&files, "www/release")?;
    first.sh(SERVE)?;

    let manual = Manual::read()?;
    let install = manual.commands("install.sh | sh\n")?.trim().replace("RELEASE_URL", RELEASE_URL);
    let stderr = second.sh(&format!("export WEFT_RELEASE_URL={DAMAGED_URL}; ! {install} 2>&1; ! command -v weft"))?;
    if !stderr.contains("does not have the checksum") {
        return Err(format!("a damaged download was refused for another reason: {stderr}"));
    }
    println!("== a damaged download installs nothing");

    println!("{}", first.sh(&format!("{install} 2>&1; weft launch 2>&1"))?);
    let join = first.sh("weft invite")?;
    let token = join.trim_start_matches("weft join ");
    let install_and_join = manual.commands("install.sh | sh -s")?.trim().replace("RELEASE_URL", RELEASE_URL);
    println!("{}", second.sh(&format!("{} 2>&1", install_and_join.replace("weft1_…", token)))?);
    first.sh(
        "docker run -d --name web --restart always --net weft busybox sh -c 'echo hello >/index.html; exec httpd -f'",
    )?;
    let fetch = "docker run --rm --net weft busybox wget -qO- http://web | grep hello";
    second.sh(fetch)?;
    println!("== the install line and an invitation connect two containers by name");

    second.sh(&format!("{install} 2>&1 | grep 'Nothing is left to do'"))?;
    println!("== on a host that has joined, the line asks for no further step");

    second.sh("apt-get remove -y weft; ! systemctl is-active weft")?;
    second.sh(&format!("{install}; systemctl is-enabled weft"))?;
    second.wait("the service is back after a removal", START_TIMEOUT, fetch)?;
    println!("== a package that is removed and installed again keeps its service");

    recipes::run(&machines, &manual)?;

    first.sh("weft uninstall --force; apt-get purge -y weft; test ! -e /etc/weft")?;
    first.sh("[ \"$(ls /var/lib/weft | grep -v '^network.*key$')\" = '' ]; test -s /var/lib/weft/network.key")?;
    println!("== a purge leaves only the network key");

    // A program that was installed by hand is replaced in its place.
    second.sh(&format!("apt-get purge -y weft; touch /usr/local/bin/weft; {install}; /usr/local/bin/weft version"))?;
    second.sh("test ! -L /etc/systemd/system/multi-user.target.wants/weft.service; ! dpkg -s weft")?;
    second.sh(&format!(
        "weft launch; old=$(cat /run/weft/weft.pid); {install}; [ $(cat /run/weft/weft.pid) != $old ]; weft stop"
    ))?;
    println!("== without a package, the line installs the program, and replaces a running router");

    second.sh(&format!("curl -fsS -o /tmp/install.sh {RELEASE_URL}/install.sh\n{OTHER_MACHINES}"))?;
    println!("== the script works with wget and without a package manager, and says why it cannot install");
    Ok(())
}
