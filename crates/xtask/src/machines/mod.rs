//! `cargo xtask machines`: the manual to the letter on whole machines of several Debian releases in one network,
//! each with its own kernel, systemd, Docker, AppArmor and firewall; and then what happens to machines.
//!
//! After each step every container must run and reach every other one by name, and a stream between two hosts
//! must have at least a twentieth of what the machines reach without weft: an emulated processor seals slowly. In the
//! short form, which takes the program as the tests have it and not an optimised one, a quarter of that is enough.

mod defaults;
mod edge;
mod first_host;
mod image;
mod machine;
mod manual;
mod names;
mod packaging;
mod stream;
mod upgrades;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use self::machine::{Clock, Lan, Machine};
use self::manual::Manual;
use self::stream::rate;
use crate::debian::finish;
use crate::{in_parallel, install_packages, is_root, optimised_program, project, suite};

/// Runs the steps on one machine for each of these releases, or on those that are usual.
pub(crate) fn run(args: &[&str]) -> Result<(), String> {
    let options = Options::parse(args)?;
    if !is_root() {
        return Err("machines need a network of their own: run it as root".to_owned());
    }
    install_packages(NEEDS)?;
    if options.images {
        return image::make(&options.suites);
    }
    if let Some(count) = options.upgrades {
        return upgrades::run(count);
    }
    let (program, least) = if options.short || options.steps.is_empty() {
        (suite::program()?, LEAST / 4.0)
    } else {
        // The static one runs on releases older than this machine's, too.
        (crate::program()?.file, LEAST)
    };
    for test in &options.alone {
        run_alone(*test, &program)?;
    }
    if options.first_host {
        first_host::run(&program)?;
    }
    if options.names {
        // Its 200 containers take hours with an unoptimised program on an emulated processor.
        run_alone(names::run, &optimised_program()?)?;
    }
    let before_steps = options.alone.len() + usize::from(options.first_host) + usize::from(options.names);
    if options.steps.is_empty() {
        println!("machines: {before_steps} passed, 0 failed");
        return Ok(());
    }
    let lan = Lan::new()?;
    let mut site = Site::new(&lan, &options.suites, &program, least)?;
    for step in &options.steps {
        if let Err(why) = site.take(step) {
            if options.hold {
                site.hold(&why)?;
            }
            return Err(why);
        }
    }
    println!("machines: {} passed, 0 failed", before_steps + options.steps.len());
    Ok(())
}

/// A test that needs a machine to itself.
type Alone = fn(&Machine<'_>) -> Result<(), String>;

/// Runs such a test on a new machine of Debian 13 that has only the program.
fn run_alone(test: Alone, program: &Path) -> Result<(), String> {
    image::make(&["trixie"])?;
    let lan = Lan::new()?;
    let mut machine = Machine::new(&lan, 1, "trixie")?;
    machine.switch_on(Clock::Host)?;
    let stripped = lan.folder.join("weft");
    finish(Command::new("strip").arg("-o").arg(&stripped).arg(program))?;
    machine.wait_until_up()?;
    machine.put(&stripped, "/usr/local/bin/weft")?;
    test(&machine)
}

/// What was asked for.
struct Options<'a> {
    short: bool,
    /// The tests that come before the steps.
    alone: Vec<Alone>,
    /// Whether the first host of a network with certificates is lost and replaced, also before the steps.
    first_host: bool,
    /// Whether the first queries of containers are tried, also before the steps.
    names: bool,
    /// After a failure the machines run on until somebody has looked at them.
    hold: bool,
    /// Only the images are made.
    images: bool,
    /// In place of the steps, the package is upgraded so many times under load.
    upgrades: Option<usize>,
    steps: Vec<&'static Step>,
    suites: Vec<&'a str>,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a str]) -> Result<Self, String> {
        let mut alone: Vec<Alone> = Vec::new();
        let mut first_host = false;
        let mut names = false;
        let (mut short, mut hold, mut images) = (false, false, false);
        let (mut chosen, mut suites, mut upgrades) = (None, None, None);
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match *arg {
                "--short" => short = true,
                "--defaults" => alone.push(defaults::run),
                "--edge" => alone.push(edge::run),
                "--names" => names = true,
                "--first-host" => first_host = true,
                "--hold" => hold = true,
                "--images" => images = true,
                "--upgrades" => {
                    let count = args.next().and_then(|count| count.parse().ok());
                    upgrades = Some(count.ok_or("--upgrades takes a number")?);
                }
                "--steps" => chosen = Some(args.next().unwrap_or(&"")),
                list if !list.starts_with('-') && suites.is_none() => suites = Some(list),
                _ => return Err(format!("what is {arg}? See cargo xtask")),
            }
        }
        let usual = if short { "bookworm,trixie" } else { "bookworm,trixie,sid" };
        let mut steps: Vec<&Step> = STEPS.iter().filter(|step| step.always || !short).collect();
        if let Some(chosen) = chosen {
            // Nothing can happen to what is not installed.
            steps = vec![&STEPS[0]];
            for number in chosen.split(',') {
                let last = STEPS.len();
                let at = number.parse().ok().filter(|n: &usize| *n >= 2).map(|n| n - 1);
                let unknown = || format!("--steps takes numbers from 2 to {last}, not {number:?}");
                steps.push(at.and_then(|at| STEPS.get(at)).ok_or_else(unknown)?);
            }
        }
        if !alone.is_empty() || first_host || names {
            steps.clear();
        } else if !short && chosen.is_none() {
            alone = vec![defaults::run, edge::run];
            first_host = true;
            names = true;
        }
        let suites: Vec<&str> = suites.unwrap_or(usual).split(',').collect();
        if suites.len() < 2 && !images {
            return Err(format!("a network takes at least two machines, such as {usual}"));
        }
        Ok(Self { short, alone, first_host, names, hold, images, upgrades, steps, suites })
    }
}

/// Something that is done or happens to the machines.
struct Step {
    name: &'static str,
    /// In the short form, too.
    always: bool,
    work: fn(&mut Site<'_>) -> Result<(), String>,
}

const STEPS: &[Step] = &[
    Step { name: "service and Docker by the manual", always: true, work: |site| site.install() },
    Step {
        name: "the service is restarted on all machines",
        always: true,
        work: |site| site.sh_on_all("systemctl restart weft"),
    },
    Step {
        name: "Docker is restarted on all machines",
        always: false,
        work: |site| site.sh_on_all("systemctl restart docker"),
    },
    Step { name: "a machine is rebooted", always: false, work: |site| site.reboot() },
    Step { name: "the subnet is trusted for a while", always: false, work: |site| site.trust() },
    Step { name: "a firewall denies what comes in", always: true, work: |site| site.firewall() },
    Step {
        name: "the power fails, and one machine is back before the others",
        always: true,
        work: |site| site.power_cut(),
    },
    Step { name: "a machine gets another address", always: false, work: |site| site.renumber() },
    Step {
        name: "the package takes the place of what was installed by hand, and the machines are rebooted",
        always: false,
        work: |site| site.package(),
    },
    Step {
        name: "the package is upgraded, and removed and installed again",
        always: false,
        work: |site| site.upgrade_package(),
    },
    Step { name: "the image by the manual takes the service's place", always: false, work: |site| site.image() },
    Step { name: "the release's image takes that one's place", always: false, work: |site| site.released_image() },
    Step { name: "a policy shuts all containers for a while", always: true, work: |site| site.policy() },
];

/// All machines, and what is on them.
struct Site<'a> {
    machines: Vec<Machine<'a>>,
    manual: Manual,
    password: String,
    /// The share of the machines' own throughput that streams between containers must have.
    least: f64,
}

impl<'a> Site<'a> {
    fn new(lan: &'a Lan, suites: &[&str], weft: &Path, least: f64) -> Result<Self, String> {
        image::make(suites)?;
        let machines = suites.iter().enumerate().map(|(at, suite)| Machine::new(lan, at + 1, suite));
        let mut site = Self {
            machines: machines.collect::<Result<_, _>>()?,
            manual: Manual::read()?,
            password: finish(Command::new(weft).arg("password"))?.trim().to_owned(),
            least,
        };
        site.start(0..suites.len())?;
        let program = lan.folder.join("weft");
        let mut strip = Command::new("strip");
        finish(strip.arg("-o").arg(&program).arg(weft))?;
        site.on_all(|machine| Self::prepare(machine, &program))?;
        Ok(site)
    }

    /// Takes a step and looks at what it left.
    fn take(&mut self, step: &Step) -> Result<(), String> {
        let begin = Instant::now();
        (step.work)(self).map_err(|why| format!("{}: {why}", step.name))?;
        let found = self.check().map_err(|why| format!("after \"{}\": {why}", step.name))?;
        let seconds = begin.elapsed().as_secs_f64();
        println!("== {}: {found} ({seconds:.0} s)", step.name);
        Ok(())
    }

    /// Says how to look in, and waits until somebody has.
    fn hold(&self, why: &str) -> Result<(), String> {
        println!("{why}\nThe machines run until you press Enter. To look in:");
        for machine in &self.machines {
            println!("  {}", machine.look_in());
        }
        io::stdin().read_line(&mut String::new()).map_err(|e| e.to_string())?;
        Ok(())
    }

    /// Does something on all machines at once, and returns the first error.
    fn on_all<R: Send>(&self, work: impl Fn(&Machine<'a>) -> Result<R, String> + Sync) -> Result<(), String> {
        in_parallel(&self.machines, work).map(drop)
    }

    fn sh_on_all(&self, script: &str) -> Result<(), String> {
        self.on_all(|machine| machine.sh(script))
    }

    /// Switches machines on and waits until they are up.
    fn start(&mut self, which: Range<usize>) -> Result<(), String> {
        for machine in &mut self.machines[which.clone()] {
            machine.switch_on(Clock::Host)?;
        }
        self.machines[which].iter().try_for_each(Machine::wait_until_up)
    }

    /// What a reader has before the first command of the manual: the built project, and an image called `alpine`.
    fn prepare(machine: &Machine<'_>, program: &Path) -> Result<(), String> {
        // Docker has to kill containers that ignore SIGTERM, and gives itself 15 s for all. If it is not done by then,
        // release 20.10 cannot start them again ("task already exists").
        machine.sh("mkdir -p /etc/docker && echo '{\"shutdown-timeout\": 120}' > /etc/docker/daemon.json && systemctl reload docker")?;
        machine.sh("mkdir -p weft/target/release")?;
        machine.put(program, "weft/target/release/weft")?;
        machine.put(&project().join("dist"), "weft/")?;
        // A static busybox of Debian 11 loads these to resolve names.
        machine.sh("mkdir alpine && cd / && tar -ch --ignore-failed-read \
                    lib/*/libnss_dns.so.2 lib/*/libnss_files.so.2 lib/*/libresolv.so.2 lib/*/libc.so.6 lib/*/ld-linux* | \
                    tar -x -C ~/alpine")?;
        machine.sh("mkdir -p alpine/bin alpine/etc && cp /bin/busybox alpine/bin && \
                    for name in $(busybox --list); do [ $name = busybox ] || ln -s busybox alpine/bin/$name; done && \
                    tar -C alpine -c . | docker import - alpine && rm -r alpine")?;
        Ok(())
    }

    /// Runs commands of the manual on a machine, in the project's folder, with the hosts' names filled in.
    fn by_manual(&self, machine: &Machine<'_>, with: &str) -> Result<String, String> {
        let number = machine.number;
        let commands = self.manual.commands(with)?;
        let commands = commands.replace("HOST1", "h1").replace("HOST2", "h2").replace("app01", &format!("app{number}"));
        machine.sh(&format!("cd weft; export WEFT_PASSWORD={}\n{commands}", self.password))
    }

    fn install(&mut self) -> Result<(), String> {
        self.on_all(|machine| {
            self.by_manual(machine, "systemctl enable --now weft")?;
            // Machines that are all open would reach each other too.
            machine.sh("weft report --format '{{router.encryption}}' | grep -x enabled")?;
            machine.sh("stat -c %a /etc/default/weft | grep -x 600")?;
            self.by_manual(machine, "weft setup docker")?;
            let number = machine.number;
            // What people rely on after a reboot.
            machine.sh(&format!("docker update --restart=always app{number}"))?;
            machine.sh(&format!("docker run -d --restart=always --net weft --name db{number} alpine tail -f /dev/null"))
        })
    }

    fn reboot(&mut self) -> Result<(), String> {
        let last = self.machines.len() - 1;
        self.machines[last].shut_down()?;
        self.start(last..last + 1)
    }

    /// Each kernel has to carry frames by VXLAN, and to check the reverse path of their senders.
    fn trust(&mut self) -> Result<(), String> {
        self.sh_on_all("echo WEFT_TRUSTED_SUBNETS=10.99.0.0/24 >>/etc/default/weft; systemctl restart weft")?;
        let look = "weft status connections | grep 'unencrypted fastdp' && nft list table inet weft | grep 'fib saddr'";
        self.on_all(|machine| machine.wait("the fast datapath is guarded", BOOTED, look))?;
        self.check()?;
        self.sh_on_all("sed -i /^WEFT_TRUSTED_SUBNETS=/d /etc/default/weft; systemctl restart weft")
    }

    /// The ports that the manual names are open on one machine, and nothing else.
    fn firewall(&mut self) -> Result<(), String> {
        let allow = "ufw allow 22/tcp; ufw allow 6783/tcp; ufw allow 6783/udp; ";
        self.machines[0].sh(&format!("{allow} ufw --force enable"))?;
        Ok(())
    }

    fn power_cut(&mut self) -> Result<(), String> {
        self.sh_on_all("sync")?;
        self.machines.iter_mut().for_each(Machine::cut);
        let last = self.machines.len() - 1;
        self.start(last..last + 1)?;
        // Longer than Docker tries to start a container.
        thread::sleep(Duration::from_secs(20));
        self.start(0..last)
    }

    /// As when a lease of DHCP ends and another begins.
    fn renumber(&mut self) -> Result<(), String> {
        let machine = &mut self.machines[1];
        let (before, after) = (machine.address.clone(), "10.99.0.102".to_owned());
        machine.sh(&format!("ip addr add {after}/24 dev eth0"))?;
        machine.address.clone_from(&after);
        machine.forget_connection();
        machine.sh(&format!("ip addr del {before}/24 dev eth0"))?;
        self.sh_on_all(&format!("sed -i 's/^{before} /{after} /' /etc/hosts"))
    }

    /// Each kernel has to hold back what no rule allows, on the host and between hosts, and each `nft` to say so.
    fn policy(&mut self) -> Result<(), String> {
        let shut = r#"echo '{ "metadata": { "name": "shut" }, "spec": {} }' | weft policy apply -"#;
        self.machines[0].sh(shut)?;
        self.on_all(|machine| {
            let number = machine.number;
            let other = if number == 1 { 2 } else { 1 };
            let look = format!(
                "for to in app{number} db{other}; do ! docker exec db{number} ping -c 1 -W 2 $to || exit 1; done; \
                 weft policy denied | grep 'ingress of default/shut'"
            );
            machine.wait("containers are shut", BOOTED, &look)
        })?;
        self.machines[1].sh("weft policy remove shut").map(drop)
    }

    /// Every container runs and reaches every other one by name, and frames flow; in words.
    fn check(&self) -> Result<String, String> {
        let numbers = 1..=self.machines.len();
        let names: Vec<String> = numbers.flat_map(|n| [format!("db{n}"), format!("app{n}")]).collect();
        let names = names.join(" ");
        self.on_all(|machine| {
            let number = machine.number;
            // The containers of one machine at a time, which ask for all names.
            let look = format!(
                "for from in db{number} app{number}; do docker exec $from sh -c \
                 'for to in {names}; do ping -c 1 -W 3 $to >/dev/null || {{ echo \"'$from' does not reach $to\"; exit 1; }}; done' \
                 || {{ docker ps -a --format '{{{{.Names}}}} {{{{.Status}}}}'; weft status | grep -i warning; journalctl -q --no-pager -u docker -u weft -n 400 | grep -i error | tail -n 5; exit 1; }}; done"
            );
            machine.wait("all containers reach each other by name", SOON, &look)
        })?;
        let address =
            self.machines[1].sh("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' db2")?;
        let begin = Instant::now();
        loop {
            // One right after the other: how fast emulated machines are depends on what else runs.
            let plain = rate(&self.machines, "", &self.machines[1].address)?;
            let rate = rate(&self.machines, "nsenter -n -t $(docker inspect -f {{.State.Pid}} db$N)", &address)?;
            let found = format!("{rate:.1} Mbit/s of {plain:.0} without weft");
            if rate >= plain * self.least {
                return Ok(found);
            }
            // What was just started is busy with that for a while.
            if begin.elapsed() > SETTLED {
                return Err(format!("a stream between containers has only {found}"));
            }
        }
    }
}

/// The least share of the machines' own throughput.
const LEAST: f64 = 0.05;
/// How long an emulated machine may take until all its containers are back: after a power cut on a slow host Docker
/// alone takes four minutes to start, and weft starts what it gave up after that.
const SOON: Duration = Duration::from_secs(600);
/// How long the service may take to run once a machine answers.
const BOOTED: Duration = Duration::from_secs(120);
/// How long after a step streams may be slower than they must be.
const SETTLED: Duration = Duration::from_secs(60);

const NEEDS: &[(&str, &str)] = &[
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("debootstrap", "debootstrap"),
    ("ssh", "openssh-client"),
    ("mkfs.ext4", "e2fsprogs"),
    ("strip", "binutils"),
    ("ip", "iproute2"),
];
