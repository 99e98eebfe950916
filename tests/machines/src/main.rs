//! `cargo xtask machines`: the manual to the letter on whole machines of several Debian releases in one network,
//! each with its own systemd, Docker and firewall; and then what happens to machines.
//!
//! A machine has its own kernel only where a kernel is under test. The other scenarios boot the same disks in
//! namespaces.
//!
//! After each step every container must run and reach every other one by name, and a stream between two hosts
//! must have at least a fortieth of what the machines reach without weft: an emulated processor seals slowly. With the
//! unoptimised test build, a quarter of that is enough.

mod compose;
mod defaults;
mod edge;
mod first_host;
mod fresh_boot;
mod guide;
mod image;
mod install_line;
mod last_release;
mod machine;
mod manual;
mod names;
mod namespaces;
mod options;
mod owner;
mod packaging;
mod recipes;
mod stream;
mod upgrades;
mod vpn;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;

use self::machine::{Kernel, Lan, Machine};
use self::manual::Manual;
use self::options::Options;
use self::stream::rate;
use xtask::capture::stdout_of;
use xtask::{in_parallel, install_packages, is_root, project_root, static_program, suite};

fn main() -> ExitCode {
    xtask::finish(run(&Options::parse()))
}

/// Runs the tests that the arguments select, with one machine for each Debian release.
fn run(options: &Options) -> Result<(), String> {
    let suites = options.suites()?;
    let (steps, kernel) = if options.packages { (PACKAGE_STEPS, Kernel::Shared) } else { (KERNEL_STEPS, Kernel::Own) };
    if !is_root() {
        return Err("machines need a network of their own: run it as root".to_owned());
    }
    install_packages(REQUIRED_PACKAGES)?;
    if options.images {
        return image::build_missing(&suites);
    }
    if let Some(count) = options.upgrades {
        return upgrades::run(count.get());
    }
    if options.tests {
        return run_on_single_machine(Kernel::Own, fresh_boot::run, &suite::program()?);
    }
    let (program, min_share) = if let Some(other) = std::env::var_os("WEFT_TEST_ROUTER") {
        (other.into(), MIN_THROUGHPUT_SHARE / 4.0)
    } else if options.debug {
        (suite::program()?, MIN_THROUGHPUT_SHARE / 4.0)
    } else {
        // The static build also runs on releases older than this machine's.
        (static_program()?.file, MIN_THROUGHPUT_SHARE)
    };
    match options {
        Options { defaults: true, .. } => run_on_single_machine(Kernel::Shared, defaults::run, &program),
        Options { edge: true, .. } => run_on_single_machine(Kernel::Own, edge::run, &program),
        Options { stock: true, .. } => run_on_single_machine(Kernel::Own, edge::run_stock, &program),
        Options { names: Some(count), .. } => {
            run_on_single_machine(Kernel::Shared, |machine| names::run(machine, count.get()), &program)
        }
        Options { owner: true, .. } => owner::run(&program),
        Options { first_host: true, .. } => first_host::run(&program),
        Options { install: true, .. } => install_line::run(&program),
        Options { guide: true, .. } => guide::run(&program),
        Options { vpn: true, .. } => vpn::run(&program),
        Options { compose: true, .. } => compose::run(&program),
        Options { last_release: true, .. } => last_release::run(&program),
        _ => run_steps(steps, Site::new(&Lan::new()?, &suites, kernel, &program, min_share)?, options.hold),
    }?;
    println!("machines: all passed");
    Ok(())
}

fn run_steps(steps: &[Step], mut site: Site<'_>, holds_after_failure: bool) -> Result<(), String> {
    for step in steps {
        if let Err(why) = site.run_step(step) {
            if holds_after_failure {
                site.hold(&why)?;
            }
            return Err(why);
        }
    }
    Ok(())
}

/// Runs a test on a new Debian 13 machine that has only the program `weft`.
fn run_on_single_machine(
    kernel: Kernel,
    test: impl FnOnce(&Machine<'_>) -> Result<(), String>,
    program: &Path,
) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let mut machine = Machine::new(&lan, 1, "trixie", kernel)?;
    machine.power_on()?;

    machine.wait_until_up()?;
    machine.upload_stripped(program, "/usr/local/bin/weft")?;
    test(&machine)
}

/// An action or a fault that is applied to the machines, after which the network must work.
struct Step {
    name: &'static str,
    work: fn(&mut Site<'_>) -> Result<(), String>,
}

const INSTALL: Step = Step { name: "service and Docker by the manual", work: |site| site.install() };

/// The steps that depend on a kernel's modules, its packet filter or its disk cache.
const KERNEL_STEPS: &[Step] = &[
    INSTALL,
    Step { name: "the subnet is trusted for a while", work: |site| site.trust() },
    Step { name: "a firewall denies incoming traffic", work: |site| site.firewall() },
    Step { name: "the power fails, and one machine is back before the others", work: |site| site.power_cut() },
    Step { name: "a policy isolates all containers for a while", work: |site| site.policy() },
];

/// The steps that concern only systemd, Docker and the ways to install weft.
const PACKAGE_STEPS: &[Step] = &[
    INSTALL,
    Step { name: "the service is restarted on all machines", work: |site| site.sh_on_all("systemctl restart weft") },
    Step { name: "Docker is restarted on all machines", work: |site| site.sh_on_all("systemctl restart docker") },
    Step { name: "a machine is rebooted", work: |site| site.reboot() },
    Step { name: "a machine gets another address", work: |site| site.renumber() },
    Step {
        name: "the package replaces the installation by hand, and the machines are rebooted",
        work: |site| site.package(),
    },
    Step { name: "the package is upgraded, and removed and installed again", work: |site| site.upgrade_package() },
    Step { name: "the manual's image replaces the service", work: |site| site.image() },
    Step { name: "the release's image replaces the manual's", work: |site| site.released_image() },
];

/// All machines of a run, with the manual and the password that they are set up with.
struct Site<'a> {
    machines: Vec<Machine<'a>>,
    manual: Manual,
    password: String,
    /// The share of the machines' own throughput that streams between containers must have.
    min_share: f64,
}

impl<'a> Site<'a> {
    fn new(lan: &'a Lan, suites: &[&str], kernel: Kernel, weft: &Path, min_share: f64) -> Result<Self, String> {
        image::build_missing(suites)?;
        let machines = suites.iter().enumerate().map(|(index, suite)| Machine::new(lan, index + 1, suite, kernel));
        let mut site = Self {
            machines: machines.collect::<Result<_, _>>()?,
            manual: Manual::read()?,
            password: stdout_of(Command::new(weft).arg("password"))?.trim().to_owned(),
            min_share,
        };
        site.start(0..suites.len())?;
        let program = lan.folder.join("weft");
        let mut strip = Command::new("strip");
        stdout_of(strip.arg("-o").arg(&program).arg(weft))?;
        site.on_all(|machine| Self::prepare(machine, &program))?;
        Ok(site)
    }

    /// Runs a step, and then checks the network.
    fn run_step(&mut self, step: &Step) -> Result<(), String> {
        let started = Instant::now();
        (step.work)(self).map_err(|why| format!("{}: {why}", step.name))?;
        let throughput = self.check().map_err(|why| format!("after \"{}\": {why}", step.name))?;
        let seconds = started.elapsed().as_secs_f64();
        println!("== {}: {throughput} ({seconds:.0} s)", step.name);
        Ok(())
    }

    /// Prints how to log in to each machine, and waits until the user presses Enter.
    fn hold(&self, why: &str) -> Result<(), String> {
        println!("{why}\nThe machines run until you press Enter. To look in:");
        for machine in &self.machines {
            println!("  {}", machine.shell_command());
        }
        io::stdin().read_line(&mut String::new()).map_err(|e| e.to_string())?;
        Ok(())
    }

    /// Runs `work` for all machines in parallel, and returns the first error.
    fn on_all<R: Send>(&self, work: impl Fn(&Machine<'a>) -> Result<R, String> + Sync) -> Result<(), String> {
        in_parallel(&self.machines, work).map(drop)
    }

    fn sh_on_all(&self, script: &str) -> Result<(), String> {
        self.on_all(|machine| machine.sh(script))
    }

    /// Powers on some machines, and waits until they accept commands.
    fn start(&mut self, indices: Range<usize>) -> Result<(), String> {
        for machine in &mut self.machines[indices.clone()] {
            machine.power_on()?;
        }
        self.machines[indices].iter().try_for_each(Machine::wait_until_up)
    }

    /// Provides what the manual assumes before its first command: the built project, and an image called `alpine`.
    fn prepare(machine: &Machine<'_>, program: &Path) -> Result<(), String> {
        // Docker has to kill containers that ignore SIGTERM, and gives itself 15 s for all. If it is not done by then,
        // release 20.10 cannot start them again ("task already exists").
        machine.sh("mkdir -p /etc/docker && echo '{\"shutdown-timeout\": 120}' > /etc/docker/daemon.json && systemctl reload docker")?;
        machine.sh("mkdir -p weft/target/release")?;
        machine.upload(program, "weft/target/release/weft")?;
        machine.upload(&project_root().join("dist"), "weft/")?;
        machine.sh(&format!("{IMPORT_BUSYBOX} alpine")).map(drop)
    }

    /// Runs commands of the manual on a machine, in the project's folder, with the hosts' names filled in.
    fn run_from_manual(&self, machine: &Machine<'_>, needle: &str) -> Result<String, String> {
        let number = machine.number;
        let block = self.manual.commands(needle)?;
        let commands = block.replace("HOST1", "h1").replace("HOST2", "h2").replace("app01", &format!("app{number}"));
        machine.sh(&format!("cd weft; export WEFT_PASSWORD={}\n{commands}", self.password))
    }

    fn install(&mut self) -> Result<(), String> {
        self.on_all(|machine| {
            self.run_from_manual(machine, "systemctl enable --now weft")?;
            // Without any password the machines would reach each other too, so encryption is checked explicitly.
            machine.sh("weft report --format '{{router.encryption}}' | grep -x enabled")?;
            machine.sh("stat -c %a /etc/default/weft | grep -x 600")?;
            self.run_from_manual(machine, "weft setup docker")?;
            let number = machine.number;
            // Users rely on the restart policy to bring containers back after a reboot.
            machine.sh(&format!("docker update --restart=always app{number}"))?;
            machine.sh(&format!("docker run -d --restart=always --net weft --name db{number} alpine tail -f /dev/null"))
        })
    }

    fn reboot(&mut self) -> Result<(), String> {
        let last = self.machines.len() - 1;
        self.machines[last].shut_down()?;
        self.start(last..last + 1)
    }

    /// Trusts the subnet for a while, to check that each kernel forwards frames by VXLAN and checks their reverse path.
    fn trust(&mut self) -> Result<(), String> {
        self.sh_on_all("echo WEFT_TRUSTED_SUBNETS=10.99.0.0/24 >>/etc/default/weft; systemctl restart weft")?;
        let script =
            "weft status connections | grep 'unencrypted fastdp' && nft list table inet weft | grep 'fib saddr'";
        self.on_all(|machine| machine.wait("the fast datapath is guarded", SERVICE_START_TIMEOUT, script))?;
        self.check()?;
        self.sh_on_all("sed -i /^WEFT_TRUSTED_SUBNETS=/d /etc/default/weft; systemctl restart weft")
    }

    /// Enables a firewall on one machine that allows only ssh and the ports that the manual names.
    fn firewall(&mut self) -> Result<(), String> {
        let allow = "ufw allow 22/tcp; ufw allow 6783/tcp; ufw allow 6783/udp; ";
        self.machines[0].sh(&format!("{allow} ufw --force enable"))?;
        Ok(())
    }

    fn power_cut(&mut self) -> Result<(), String> {
        self.sh_on_all("sync")?;
        self.machines.iter_mut().for_each(Machine::power_off);
        let last = self.machines.len() - 1;
        self.start(last..last + 1)?;
        // Longer than Docker tries to start a container.
        thread::sleep(Duration::from_secs(20));
        self.start(0..last)
    }

    /// Gives a machine another IP address, as a new DHCP lease would.
    fn renumber(&mut self) -> Result<(), String> {
        let machine = &mut self.machines[1];
        let before = machine.address.clone();
        let after = "10.99.0.102".to_owned();
        machine.sh(&format!("ip addr add {after}/24 dev eth0"))?;
        machine.address.clone_from(&after);
        machine.forget_connection();
        machine.sh(&format!("ip addr del {before}/24 dev eth0"))?;
        self.sh_on_all(&format!("sed -i 's/^{before} /{after} /' /etc/hosts"))
    }

    /// Applies a policy that denies everything. Each kernel must drop traffic within and between hosts, and each host
    /// must report the drops.
    fn policy(&mut self) -> Result<(), String> {
        let deny_all = r#"echo '{ "metadata": { "name": "shut" }, "spec": {} }' | weft policy apply -"#;
        self.machines[0].sh(deny_all)?;
        self.on_all(|machine| {
            let number = machine.number;
            let other = if number == 1 { 2 } else { 1 };
            let script = format!(
                "for to in app{number} db{other}; do ! docker exec db{number} ping -c 1 -W 2 $to || exit 1; done; \
                 weft policy denied | grep 'ingress of default/shut'"
            );
            machine.wait("containers are isolated", SERVICE_START_TIMEOUT, &script)
        })?;
        self.machines[1].sh("weft policy remove shut").map(drop)
    }

    /// Checks that every container reaches every other by name and that a stream is fast enough. Returns a description
    /// of the throughput.
    fn check(&self) -> Result<String, String> {
        let names = (1..=self.machines.len()).map(|n| format!("db{n} app{n}")).collect::<Vec<_>>().join(" ");
        self.on_all(|machine| {
            let number = machine.number;
            // The containers of this machine take turns to ping all names.
            let script = format!(
                "for from in db{number} app{number}; do docker exec $from sh -c \
                 'for to in {names}; do ping -c 1 -W 3 $to >/dev/null || {{ echo \"'$from' does not reach $to\"; exit 1; }}; done' \
                 || {{ docker ps -a --format '{{{{.Names}}}} {{{{.Status}}}}'; weft status | grep -i warning; journalctl -q --no-pager -u docker -u weft -n 400 | grep -i error | tail -n 5; exit 1; }}; done"
            );
            machine.wait("all containers reach each other by name", RECOVERY_TIMEOUT, &script)
        })?;

        let address =
            self.machines[1].sh("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' db2")?;
        let started = Instant::now();
        loop {
            // Both rates are measured back to back, since the speed of emulated machines depends on the host's load.
            let plain = rate(&self.machines, "", &self.machines[1].address)?;
            let rate = rate(&self.machines, "nsenter -n -t $(docker inspect -f {{.State.Pid}} db$N)", &address)?;
            let throughput = format!("{rate:.1} Mbit/s of {plain:.0} without weft");
            if rate >= plain * self.min_share {
                return Ok(throughput);
            }
            // Services that have just started keep the machines busy for a while.
            if started.elapsed() > THROUGHPUT_SETTLE_TIMEOUT {
                return Err(format!("a stream between containers has only {throughput}"));
            }
        }
    }
}

/// A script that makes an image of the machine's busybox; the image's name follows. The static busybox of Debian 11
/// loads the libraries to resolve names.
const IMPORT_BUSYBOX: &str = "mkdir -p /tmp/image/bin /tmp/image/etc /tmp/image/tmp; cd /
    tar -ch --ignore-failed-read lib/*/libnss_dns.so.2 lib/*/libnss_files.so.2 lib/*/libresolv.so.2 lib/*/libc.so.6 \
        lib/*/ld-linux* | tar -x -C /tmp/image
    cd /tmp/image; cp /bin/busybox bin
    for name in $(busybox --list); do [ $name = busybox ] || ln -s busybox bin/$name; done
    tar -c . | docker import -";
/// The share of the machines' throughput without weft that a stream between containers must reach.
/// It depends on the emulated processor, which copies much faster than it seals: a sound stream has 3 to 5 %.
const MIN_THROUGHPUT_SHARE: f64 = 0.025;
/// The time that an emulated machine may take until all its containers are back. After a power cut on a slow host,
/// Docker alone takes four minutes to start, and only then does weft start the containers that Docker gave up on.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that a service may take to start once its machine accepts commands.
const SERVICE_START_TIMEOUT: Duration = Duration::from_secs(120);
/// The time after a step during which streams may still be too slow. On busy machines the ratio scatters widely, and
/// one pair of streams takes 20 s or more.
const THROUGHPUT_SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

const REQUIRED_PACKAGES: &[(&str, &str)] = &[
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("debootstrap", "debootstrap"),
    ("ssh", "openssh-client"),
    ("mkfs.ext4", "e2fsprogs"),
    ("strip", "binutils"),
    ("ip", "iproute2"),
];
