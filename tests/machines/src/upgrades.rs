//! `cargo xtask machines --upgrades N`: the package is upgraded N times under load, see
//! `tests/release/upgrades.sh`.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::machine::{Kernel, Lan, Machine};
use xtask::capture::stdout_of;
use xtask::release::package;
use xtask::{failed_at, nextest, project_root, static_program, write_file};

/// Runs `upgrades.sh` with `count` upgrades on a Debian 13 machine.
pub(super) fn run(count: usize) -> Result<(), String> {
    let package = package::deb(&static_program()?)?;
    let helper = nextest::build_program("netns")?;
    let lan = Lan::new()?;
    let mut machine = Machine::new(&lan, 1, "trixie", Kernel::OwnWithCountingClock)?;
    machine.power_on()?;
    let folder = lan.folder.join("upgrades");
    let packages = later_versions(&package, count, &folder)?;
    stdout_of(Command::new("strip").arg("-o").arg(folder.join("netns")).arg(helper))?;
    machine.wait_until_up()?;
    // One file at a time, because all of them together take longer than one upload may.
    machine.sh("mkdir upgrades")?;
    for name in packages.iter().map(String::as_str).chain(["netns"]) {
        machine.upload(&folder.join(name), "upgrades/")?;
    }
    machine.upload(&project_root().join("tests/release/upgrades.sh"), "upgrades/")?;
    machine.run(&format!("cd upgrades && ./upgrades.sh ./netns {}", packages.join(" ")))?;
    println!("machines: {count} upgrades passed, 0 failed");
    Ok(())
}

/// Fills a folder with the package and `count` ever newer copies of it, and returns their paths within it.
fn later_versions(package: &Path, count: usize, folder: &Path) -> Result<Vec<String>, String> {
    let root = folder.with_extension("root");
    stdout_of(Command::new("dpkg-deb").arg("--raw-extract").arg(package).arg(&root))?;
    fs::create_dir_all(folder).map_err(failed_at(folder))?;
    let file = root.join("DEBIAN/control");
    let control = fs::read_to_string(&file).map_err(failed_at(&file))?;
    let version = concat!("Version: ", env!("CARGO_PKG_VERSION"));

    let mut names = Vec::new();
    for number in 0..=count {
        let name = format!("./{number}.deb");
        write_file(&file, control.replace(version, &format!("{version}.{number}")))?;
        // An emulated processor takes long to unpack xz.
        let mut build = Command::new("dpkg-deb");
        stdout_of(build.args(["-Zgzip", "-z1", "--build"]).arg(&root).arg(folder.join(&name)))?;
        names.push(name);
    }
    Ok(names)
}
