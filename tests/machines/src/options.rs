//! The command line of `cargo xtask machines`.

use std::num::NonZeroUsize;

/// Follow the manual on whole machines; without an option that names a test, boot and try the kernel of each release
#[derive(Debug, clap::Parser)]
#[command(bin_name = "cargo xtask machines")]
pub(crate) struct Options {
    /// Use the unoptimised program
    #[arg(long)]
    pub(super) debug: bool,
    /// Keep the machines running after a step has failed, until Enter is pressed
    #[arg(long)]
    pub(super) hold: bool,
    /// Restart and renumber the machines, and replace the service by the package and the images
    #[arg(long, group = "test")]
    pub(super) packages: bool,
    /// Only build the machines' disks
    #[arg(long, group = "test")]
    pub(super) images: bool,
    /// Run the kernel's unit tests and a sample of the namespace tests on a Debian 13 that has just booted
    #[arg(long, group = "test")]
    pub(super) tests: bool,
    /// Try mistakes in /etc/default/weft
    #[arg(long, group = "test")]
    pub(super) defaults: bool,
    /// Check what each feature opens on a host with Docker and ufw
    #[arg(long, group = "test")]
    pub(super) edge: bool,
    /// Try bridged bystanders and a crowded service, with the kernel's defaults and Docker 28
    #[arg(long, group = "test")]
    pub(super) stock: bool,
    /// Try the first queries of N containers with systemd-resolved
    #[arg(long, group = "test", value_name = "N")]
    pub(super) names: Option<NonZeroUsize>,
    /// Reboot two machines that run ufw and a Compose project
    #[arg(long, group = "test")]
    pub(super) compose: bool,
    /// Upgrade two machines with a Compose project from the last release's package, and go back
    #[arg(long, group = "test")]
    pub(super) last_release: bool,
    /// Stop Docker, break the service and remove the package, and see that Docker neither starts nor waits
    #[arg(long, group = "test")]
    pub(super) owner: bool,
    /// Lose and replace the first of three hosts
    #[arg(long, group = "test")]
    pub(super) first_host: bool,
    /// Run the install line on two fresh machines, and then the manual's recipes
    #[arg(long, group = "test")]
    pub(super) install: bool,
    /// Follow the guide on three machines with ufw, and compare what its commands print
    #[arg(long, group = "test")]
    pub(super) guide: bool,
    /// Run the manual's recipes for WireGuard
    #[arg(long, group = "test")]
    pub(super) vpn: bool,
    /// Upgrade the package N times under load, of which nothing may fail; each takes about three minutes
    #[arg(long, group = "test", value_name = "N")]
    pub(super) upgrades: Option<NonZeroUsize>,
    /// The Debian releases, one for each machine; by default bookworm, trixie and sid
    #[arg(value_delimiter = ',')]
    suites: Vec<String>,
}

impl Options {
    /// Returns the Debian release of each machine.
    pub(super) fn suites(&self) -> Result<Vec<&str>, String> {
        match self.suites.as_slice() {
            [] => Ok(vec!["bookworm", "trixie", "sid"]),
            [_] if !self.images => Err("a network takes at least two machines, such as bookworm,trixie".to_owned()),
            suites => Ok(suites.iter().map(String::as_str).collect()),
        }
    }
}
