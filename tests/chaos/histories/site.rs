//! The three Docker hosts on which a history is played. The second has `live-restore`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::bed::{Bed, images};
use support::{Outcome, programs, run_within};
use tempfile::TempDir;
use weft_linux::net::netns::NetNs;

use super::container::Container;
use super::probes::{OUTSIDE, Outside};

pub(super) const HOSTS: usize = 3;
/// The time that a step may take. Docker waits for a missing router again for each of its calls.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(240);

const CLI_PLUGINS: &str = "/usr/local/lib/docker/cli-plugins";
const FUNCTIONS: &str = include_str!("functions.sh");
/// A line that makes the image `server`, whose containers serve their ids and stop at once.
const MAKE_IMAGE: &str = r#"docker create --name base busybox && docker commit -c \
    'CMD ["sh", "-c", "trap exit TERM; hostname >/tmp/index.html; httpd -h /tmp; sleep 99999 & wait"]' base server &&
    docker rm base"#;

/// The hosts, and the outside that they share.
pub(super) struct Site {
    bed: Bed,
    /// The checkout of the Compose project, in its folder `shop`.
    shared: TempDir,
    is_reference: bool,
    _outside: Outside,
}

impl Site {
    pub(super) fn new(is_reference: bool) -> Self {
        let bed = Bed::bare(HOSTS);
        let shared = TempDir::with_prefix("weft-project-").unwrap();
        fs::create_dir(shared.path().join("shop")).unwrap();
        fs::write(shared.path().join("shop/compose.yaml"), include_str!("compose.yaml")).unwrap();
        let outside = Outside::start(&NetNs::of_pid(bed.lan_pid()).unwrap());
        Self { bed, shared, is_reference, _outside: outside }
    }

    /// Gives a host Docker, Compose and the image.
    pub(super) fn install(&self, host: usize) {
        let settings = format!(r#"{{ "live-restore": {} }}"#, host == 2);
        self.bed.sh(&name(host), &format!("mkdir -p /etc/docker; echo '{settings}' >/etc/docker/daemon.json"));
        self.bed.sh(&name(host), &format!("rm /etc/resolv.conf; echo nameserver {OUTSIDE} >/etc/resolv.conf"));
        let compose = programs::tool("WEFT_TEST_CONDA").join("docker-compose");
        self.bed.sh(&name(host), &format!("mkdir -p {CLI_PLUGINS}; ln -sf {} {CLI_PLUGINS}/", compose.display()));
        self.start_docker(host);
        images::load_busybox(&self.bed, &name(host), "docker");
        self.bed.sh(&name(host), MAKE_IMAGE);
    }

    pub(super) fn start_docker(&self, host: usize) {
        self.bed.start_docker_within(&name(host), STEP_TIMEOUT);
    }

    pub(super) fn power_off(&mut self, host: usize) {
        self.bed.power_off(&name(host));
    }

    /// Boots a host in the order of the services.
    pub(super) fn power_on(&mut self, host: usize) -> Outcome {
        self.bed.power_on(&name(host));
        let launched = self.run(host, "weft launch");
        self.start_docker(host);
        launched
    }

    pub(super) fn run(&self, host: usize, line: &str) -> Outcome {
        run_within(STEP_TIMEOUT, &mut self.command(host, line))
    }

    /// Builds the command that runs a line on a host, with the words of `functions.sh`.
    pub(super) fn command(&self, host: usize, line: &str) -> Command {
        let variables = format!(
            "SHARED={} DISKS={} NEW={} OLD={} REFERENCE={}",
            self.shared.path().display(),
            self.bed.disk(&name(host)).parent().unwrap().display(),
            programs::on_hosts(),
            programs::last_release(),
            if self.is_reference { "yes" } else { "" },
        );
        self.bed.command(&name(host), &["bash", "-c", &format!("{variables}\n{FUNCTIONS}\n{line}")])
    }

    /// Returns the folder that all hosts share.
    pub(super) fn shared(&self) -> &Path {
        self.shared.path()
    }

    pub(super) fn containers(&self, host: usize) -> Vec<Container> {
        Container::all(host, &self.bed.inside(&name(host), "/"))
    }

    /// Opens the network namespace of the outside.
    pub(super) fn outside(&self) -> NetNs {
        NetNs::of_pid(self.bed.lan_pid()).unwrap()
    }

    /// Returns the logs of all routers and Docker daemons.
    pub(super) fn logs(&self) -> String {
        let files = (1..=HOSTS).flat_map(|host| ["var-lib/weft/weft.log", "dockerd.log"].map(|file| (host, file)));
        let logs = files.map(|(host, file)| {
            let log = fs::read_to_string(self.bed.disk(&name(host)).join(file)).unwrap_or_default();
            format!("--- {file} of host {host}\n{log}")
        });
        logs.collect()
    }
}

fn name(host: usize) -> String {
    format!("node{host:02}")
}
