//! One set of scenarios for all container engines: the features of `docs/reference/engines.md`, failures, and `weft uninstall`.
//!
//! The engine runs on [`HOST`]. The other host has none; its containers are network namespaces.

mod containerd;
mod docker;
mod failures;
mod features;
mod nomad;
mod podman;
mod uninstall;

use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually};

const HOST: &str = "node01";
const OTHER: &str = "node02";
const LAUNCH: &str = "weft launch --ipalloc-range 10.32.0.0/12,fd57:1::/64";
/// The subnet of the further network, which is called `blue`.
const BLUE: &str = "10.70.0.0/16";

/// A container to start. It serves HTTP on port 80.
#[derive(Debug, Clone, Copy, Default)]
struct Container {
    name: &'static str,
    labels: &'static [(&'static str, &'static str)],
    /// True if the container is in the namespace `shop`.
    is_in_shop: bool,
    is_on_blue: bool,
    /// True if port 8080 of the host is forwarded to the container.
    is_published: bool,
    /// True if the container's program is missing, so that it fails after its network is set up.
    is_broken: bool,
}

/// The operations that the scenarios perform on a container engine, each as the manual describes it.
trait Engine {
    /// The heading of the engine's column in the manual's table.
    const NAME: &str;

    /// Starts the engine's daemons, as at boot.
    fn boot(bed: &Bed);
    /// Configures the engine to use weft, for the default network and for `blue`.
    fn set_up(bed: &Bed);
    /// Stops the engine's daemons and starts them again.
    fn restart(bed: &Bed);
    fn start(bed: &Bed, container: Container) -> Outcome;
    fn remove(bed: &Bed, name: &str);
    /// Starts and removes a container that has nothing to do with weft.
    fn run_without_weft(bed: &Bed);

    /// Returns the DNS name that the engine's container of this name gets.
    fn dns_name(name: &str) -> String {
        name.to_owned()
    }

    /// Creates the state that a power failure at the worst moment would leave behind.
    fn before_power_fails(_: &Bed) {}

    /// Prepares for `weft uninstall --force`, for example by removing what a user has to remove by hand.
    fn release(_: &Bed) {}
}

impl Container {
    fn called(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    /// Returns the container's command. Its name is passed as httpd's realm, by which [`find_pid`] finds the process.
    fn command(self) -> String {
        let program = if self.is_broken { "missing" } else { "httpd" };
        format!("/bin/{program} -f -h /etc -r {}", self.name)
    }

    /// Returns the container's labels and namespace as `--label` flags.
    fn label_flags(self) -> String {
        let shop = self.is_in_shop.then_some(&("weft.namespace", "shop"));
        self.labels.iter().chain(shop).map(|(key, value)| format!(" --label {key}={value}")).collect()
    }

    fn port_flag(self) -> &'static str {
        if self.is_published { "-p 8080:80" } else { "" }
    }
}

/// Starts two hosts with weft, the engine on one, and the namespace `peer` attached on the other.
fn hosts<E: Engine>() -> Bed {
    let bed = Bed::bare(2);
    bed.sh(HOST, "cp $(command -v weft) /usr/local/bin/; echo nameserver 10.77.0.254 >/etc/resolv.conf");
    let join = bed.sh(OTHER, &format!("{LAUNCH} >&2; weft invite"));
    bed.sh(HOST, &format!("rm /run/bin/weft; {join}"));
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
    eventually(&format!("{} runs", container.name), PROPAGATION_TIMEOUT * 2, || {
        find_pid(bed, container.name).ok_or("it has no process")
    });
}

/// Returns the PID of a container's process, if it is running.
fn find_pid(bed: &Bed, name: &str) -> Option<String> {
    let found = bed.on(HOST, &["pgrep", "-of", &format!("^/bin/httpd .* -r {name}$")]);
    if found.code == Some(0) { Some(found.stdout.trim().to_owned()) } else { None }
}

/// Returns a command prefix that runs a program in a container's network and mount namespaces.
#[track_caller]
fn nsenter_prefix(bed: &Bed, name: &str) -> String {
    format!("nsenter -n -m -t {} env PATH=/bin", find_pid(bed, name).unwrap())
}

/// Repeats a shell command until it succeeds, and returns its standard output.
#[track_caller]
fn wait_for_success(bed: &Bed, host: &str, line: &str) -> String {
    eventually(line, PROPAGATION_TIMEOUT * 2, || {
        let outcome = bed.on(host, &["sh", "-c", line]);
        ensure(outcome.code == Some(0), format!("{outcome:?}")).map(|()| outcome.stdout)
    })
}

/// Starts a daemon on [`HOST`], with its output in a file there.
fn spawn(bed: &Bed, name: &str, line: &str) {
    bed.sh(HOST, &format!("{line} >>/var/lib/{name}.log 2>&1 </dev/null & echo $! >/run/{name}-test.pid"));
}

/// Stops a daemon that [`spawn`] has started.
fn stop_daemon(bed: &Bed, name: &str) {
    bed.sh(HOST, &format!("kill $(cat /run/{name}-test.pid)"));
    wait_for_success(bed, HOST, &format!("! kill -0 $(cat /run/{name}-test.pid)"));
}

macro_rules! scenarios {
    ($($name:ident: $engine:ty,)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn has_the_documented_features_and_still_works_after_uninstall() {
                let bed = hosts::<$engine>();
                features::check::<$engine>(&bed);
                uninstall::check::<$engine>(&bed);
            }

            #[test]
            fn after_failures_only_running_containers_have_names_and_addresses() {
                failures::check::<$engine>(&mut hosts::<$engine>());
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
