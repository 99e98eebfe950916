//! One set of scenarios for all container engines: the features of `docs/engines.md`, the bad days, and `weft uninstall`.
//!
//! The engine runs on [`HOST`]. The other host has none; its containers are network namespaces.

mod bad_days;
mod containerd;
mod docker;
mod features;
mod nomad;
mod podman;
mod uninstall;

use support::bed::{Bed, SOON};
use support::{Outcome, ensure, eventually};

const HOST: &str = "node01";
const OTHER: &str = "node02";
const LAUNCH: &str = "weft launch --ipalloc-range 10.32.0.0/12,fd57:1::/64 node01 node02";
/// The subnet of the further network, which is called `blue`.
const BLUE: &str = "10.70.0.0/16";

/// A container to start. It serves HTTP on port 80.
#[derive(Debug, Clone, Copy, Default)]
struct Container {
    name: &'static str,
    labels: &'static [(&'static str, &'static str)],
    /// Whether it is in the namespace `shop`.
    is_in_shop: bool,
    is_on_blue: bool,
    /// Whether port 8080 of the host leads to it.
    is_published: bool,
    /// Whether its program is missing, so that it fails once it has its network.
    is_broken: bool,
}

/// What the scenarios do with an engine, in the ways that the manual gives.
trait Engine {
    /// Its column in the manual's table.
    const NAME: &str;

    /// Starts its daemons, as at boot.
    fn boot(bed: &Bed);
    /// Makes weft known to it, for the default network and for `blue`.
    fn set_up(bed: &Bed);
    /// Stops its daemons and starts them again.
    fn restart(bed: &Bed);
    fn start(bed: &Bed, container: Container) -> Outcome;
    fn remove(bed: &Bed, name: &str);
    /// Starts and removes a container that has nothing to do with weft.
    fn run_without_weft(bed: &Bed);

    /// What a container of this name is called in the network.
    fn dns_name(name: &str) -> String {
        name.to_owned()
    }

    /// Leaves what a power failure at the worst moment would.
    fn before_power_fails(_: &Bed) {}

    /// What has to be removed by hand before `weft uninstall --force`.
    fn release(_: &Bed) {}
}

impl Container {
    fn called(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    /// Its command. The realm is what its process is found by.
    fn command(self) -> String {
        let program = if self.is_broken { "missing" } else { "httpd" };
        format!("/bin/{program} -f -h /etc -r {}", self.name)
    }

    /// Its labels and its namespace as `--label` flags.
    fn label_flags(self) -> String {
        let shop = self.is_in_shop.then_some(&("weft.namespace", "shop"));
        self.labels.iter().chain(shop).map(|(key, value)| format!(" --label {key}={value}")).collect()
    }

    fn port_flag(self) -> &'static str {
        if self.is_published { "-p 8080:80" } else { "" }
    }
}

/// Two hosts with weft installed and running, the engine on one, and the namespace `peer` attached on the other.
fn hosts<E: Engine>() -> Bed {
    let bed = Bed::bare(2);
    bed.sh(HOST, "cp $(command -v weft) /usr/local/bin/; echo nameserver 10.77.0.254 >/etc/resolv.conf");
    bed.sh(OTHER, LAUNCH);
    launch(&bed);
    E::boot(&bed);
    E::set_up(&bed);
    bed.sh(OTHER, "ip netns add peer; weft attach --name peer netns:peer");
    bed
}

/// Launches the program that is installed on [`HOST`].
fn launch(bed: &Bed) {
    bed.sh(HOST, &format!("rm -f /run/bin/weft; {LAUNCH}"));
}

/// Starts a container and waits for its process.
#[track_caller]
fn run<E: Engine>(bed: &Bed, container: Container) {
    E::start(bed, container).success();
    eventually(&format!("{} runs", container.name), SOON * 2, || {
        process(bed, container.name).ok_or("it has no process")
    });
}

/// The process of a container, if it runs.
fn process(bed: &Bed, name: &str) -> Option<String> {
    let found = bed.on(HOST, &["pgrep", "-of", &format!("^/bin/httpd .* -r {name}$")]);
    (found.code == Some(0)).then(|| found.stdout.trim().to_owned())
}

/// The beginning of a line that runs a command with a container's network and files.
#[track_caller]
fn inside(bed: &Bed, name: &str) -> String {
    format!("nsenter -n -m -t {} env PATH=/bin", process(bed, name).unwrap())
}

/// Waits until a line for the shell succeeds, and returns what it printed.
#[track_caller]
fn works(bed: &Bed, host: &str, line: &str) -> String {
    eventually(line, SOON * 2, || {
        let outcome = bed.on(host, &["sh", "-c", line]);
        ensure(outcome.code == Some(0), format!("{outcome:?}")).map(|()| outcome.stdout)
    })
}

/// Starts a daemon on [`HOST`], with its output in a file there.
fn spawn(bed: &Bed, name: &str, line: &str) {
    bed.sh(HOST, &format!("{line} >>/var/lib/{name}.log 2>&1 </dev/null & echo $! >/run/{name}-test.pid"));
}

/// Ends a daemon that [`spawn`] has started.
fn end(bed: &Bed, name: &str) {
    bed.sh(HOST, &format!("kill $(cat /run/{name}-test.pid)"));
    works(bed, HOST, &format!("! kill -0 $(cat /run/{name}-test.pid)"));
}

macro_rules! scenarios {
    ($($name:ident: $engine:ty,)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn has_the_features_of_the_manual_and_works_on_without_weft() {
                let bed = hosts::<$engine>();
                features::check::<$engine>(&bed);
                uninstall::check::<$engine>(&bed);
            }

            #[test]
            fn bad_days_leave_names_and_addresses_to_the_containers_that_run() {
                bad_days::check::<$engine>(&mut hosts::<$engine>());
            }
        }
    )*};
}

scenarios! {
    with_docker: docker::Docker,
    with_swarm: docker::Swarm,
    with_podman: podman::Podman,
    with_nomad: nomad::Nomad,
    with_containerd: containerd::Containerd,
}
