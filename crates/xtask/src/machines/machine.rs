//! One machine: started, told what to do, cut off.
//!
//! The processor is emulated, some ten times slower than the host, so that it runs anywhere. All machines are on
//! one switch in a network namespace of their own, without a way out.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::image::{self, Image, address, mac};
use crate::debian::finish;
use crate::{failed_at, words};

/// The switch, and the folder for what belongs to its machines. Both go with this value.
#[derive(Debug)]
pub(super) struct Lan {
    namespace: String,
    pub(super) folder: PathBuf,
}

impl Lan {
    pub(super) fn new() -> Result<Self, String> {
        remove_leftovers();
        let namespace = format!("{PREFIX}{}", std::process::id());
        let folder = std::env::temp_dir().join(&namespace);
        fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
        finish(Command::new("ip").args(["netns", "add", &namespace]))?;
        let lan = Self { namespace, folder };
        for line in [
            "ip link set lo up",
            "ip link add lan type bridge",
            "ip addr add 10.99.0.254/24 dev lan",
            "ip link set lan up",
        ] {
            finish(&mut lan.inside(line))?;
        }
        Ok(lan)
    }

    /// A command in the machines' network.
    fn inside(&self, line: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace]);
        command.args(line.split_whitespace());
        command
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let _ = finish(Command::new("ip").args(["netns", "del", &self.namespace]));
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Removes the switches of runs that were killed. Their machines ended with them.
fn remove_leftovers() {
    let all = finish(Command::new("ip").args(["netns", "list"])).unwrap_or_default();
    for name in all.split_whitespace() {
        let ended = |pid: &str| !Path::new("/proc").join(pid).exists();
        if name.strip_prefix(PREFIX).is_some_and(ended) {
            let _ = finish(Command::new("ip").args(["netns", "del", name]));
            let _ = fs::remove_dir_all(std::env::temp_dir().join(name));
        }
    }
}

/// What a machine's time follows.
#[derive(Debug, Clone, Copy)]
pub(super) enum Clock {
    /// The host's time, as that of other machines does.
    Host,
    /// Its work, at one instruction a nanosecond. To itself it is a machine with one processor of 1 GHz, however slow
    /// the emulation and however busy the host, and so bears a load that an emulated processor could not.
    Instructions,
}

/// A machine with a disk of its own, running or not. It ends with this value.
#[derive(Debug)]
pub(super) struct Machine<'a> {
    lan: &'a Lan,
    name: String,
    suite: String,
    pub(super) number: usize,
    /// Where it is reached at present.
    pub(super) address: String,
    image: Image,
    key: PathBuf,
    process: Option<Child>,
}

impl<'a> Machine<'a> {
    /// A machine of a release of Debian, not started yet.
    pub(super) fn new(lan: &'a Lan, number: usize, suite: &str) -> Result<Self, String> {
        let image = image::image(suite)?;
        let machine = Self {
            lan,
            name: format!("h{number}"),
            suite: suite.to_owned(),
            number,
            address: address(number),
            image,
            key: image::key()?,
            process: None,
        };
        let mut copy = Command::new("cp");
        copy.args(["--sparse=always", "--reflink=auto"]);
        finish(copy.arg(&machine.image.disk).arg(machine.file("disk")))?;
        Ok(machine)
    }

    fn file(&self, what: &str) -> PathBuf {
        self.lan.folder.join(format!("{}.{what}", self.name))
    }

    /// Switches it on, with its disk as it was left. It is cut off when the thread that called this ends.
    pub(super) fn switch_on(&mut self, clock: Clock) -> Result<(), String> {
        let (name, number) = (&self.name, self.number);
        self.address = address(number);
        // A port that an earlier process left is not there any more when it has ended.
        let _ = finish(&mut self.lan.inside(&format!("ip link del {name}")));
        for line in [format!("ip tuntap add {name} mode tap"), format!("ip link set {name} master lan up")] {
            finish(&mut self.lan.inside(&line))?;
        }
        let (disk, console) = (self.file("disk"), self.file("console"));
        let mac = mac(number);
        let (processor, kernel) = match clock {
            Clock::Host => ("-accel tcg,thread=multi -cpu max -smp 2", ""),
            // Vector instructions are slow to emulate, and a program at new addresses is translated anew.
            Clock::Instructions => ("-accel tcg -icount shift=0 -cpu Westmere", "norandmaps"),
        };
        let mut machine = self.lan.inside(&format!(
            "setpriv --pdeathsig KILL qemu-system-x86_64 {processor} -m 1024 -display none \
             -uuid 00000000-0000-4000-8000-0000000000{number:02} \
             -serial file:{} -drive file={},format=raw,if=virtio,cache=unsafe -netdev tap,id=n,ifname={name},script=no,downscript=no \
             -device virtio-net-pci,netdev=n,mac={mac} -device virtio-rng-pci -kernel {} -initrd {}",
            console.display(),
            disk.display(),
            self.image.kernel.display(),
            self.image.initrd.display(),
        ));
        machine.args([
            "-append",
            &format!(
                "root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0 systemd.hostname={name} {kernel}"
            ),
        ]);
        machine.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = machine.spawn().map_err(|e| format!("{}: {e}", words(&machine)))?;
        self.process = Some(process);
        Ok(())
    }

    /// Waits until it can be told what to do.
    pub(super) fn wait_until_up(&self) -> Result<(), String> {
        self.wait("it starts", BOOT, "true").map_err(|why| {
            let console = fs::read_to_string(self.file("console")).unwrap_or_default();
            let lines: Vec<&str> = console.lines().collect();
            let last = lines[lines.len().saturating_sub(10)..].join("\n");
            format!("{why}\n{last}")
        })
    }

    /// Pulls the plug.
    pub(super) fn cut(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
        self.forget_connection();
    }

    /// The next command makes a connection of its own.
    pub(super) fn forget_connection(&self) {
        let _ = fs::remove_file(self.file("ssh"));
    }

    /// Has it shut down in order.
    pub(super) fn shut_down(&mut self) -> Result<(), String> {
        // The connection may end before its answer comes.
        let _ = self.sh("systemctl poweroff");
        let begin = Instant::now();
        while let Some(process) = &mut self.process {
            if process.try_wait().map_err(|e| e.to_string())?.is_some() {
                self.cut();
            } else if begin.elapsed() > BOOT {
                return Err(format!("{} does not shut down", self.name));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Runs a script there as root and gives back what it printed.
    pub(super) fn sh(&self, script: &str) -> Result<String, String> {
        let mut command = self.lan.inside("timeout 300 ssh");
        self.connect(&mut command);
        command.arg(format!("root@{}", self.address)).arg("sh -e");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let failed = |why: String| format!("{} ({}): {why}", self.name, self.suite);
        let mut child = command.spawn().map_err(|e| failed(e.to_string()))?;
        if let Some(mut input) = child.stdin.take() {
            // One that ends early says why itself.
            let _ = input.write_all(script.as_bytes());
        }
        let output = child.wait_with_output().map_err(|e| failed(e.to_string()))?;
        let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.success() {
            return Ok(printed);
        }
        let mut stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        // What `timeout` exits with.
        if output.status.code() == Some(124) {
            stderr.push_str("\nit did not end in time");
        }
        Err(failed(format!("{script}\n{printed}\n{stderr}")))
    }

    /// Runs a long command there, and shows what it prints as it comes.
    pub(super) fn run(&self, line: &str) -> Result<(), String> {
        let mut command = self.lan.inside("timeout 3h ssh");
        self.connect(&mut command);
        command.arg(format!("root@{}", self.address)).arg(line);
        match command.stdin(Stdio::null()).status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{}: `{line}` failed ({status})", self.name)),
            Err(error) => Err(format!("{}: {error}", words(&command))),
        }
    }

    /// The command that opens a shell there.
    pub(super) fn look_in(&self) -> String {
        let mut command = self.lan.inside("ssh");
        self.connect(&mut command);
        format!("{} root@{}", words(&command), self.address)
    }

    /// Copies a file or a folder there.
    pub(super) fn put(&self, from: &Path, to: &str) -> Result<(), String> {
        let mut command = self.lan.inside("timeout 300 scp -r");
        self.connect(&mut command);
        finish(command.arg(from).arg(format!("root@{}:{to}", self.address))).map(drop)
    }

    /// One connection serves all commands: making one takes an emulated processor a second.
    fn connect(&self, command: &mut Command) {
        command.arg("-i").arg(&self.key);
        for option in [
            "LogLevel=ERROR".to_owned(),
            "StrictHostKeyChecking=no".to_owned(),
            "UserKnownHostsFile=/dev/null".to_owned(),
            // A machine that is booting answers slowly, and each handshake that is given up makes it slower.
            "ConnectTimeout=90".to_owned(),
            "ServerAliveInterval=10".to_owned(),
            "ControlMaster=auto".to_owned(),
            "ControlPersist=600".to_owned(),
            format!("ControlPath={}", self.file("ssh").display()),
        ] {
            command.args(["-o", &option]);
        }
    }

    /// Repeats a script until it succeeds; if it does not in time, its last error is reported.
    pub(super) fn wait(&self, what: &str, within: Duration, script: &str) -> Result<(), String> {
        let begin = Instant::now();
        loop {
            match self.sh(script) {
                Ok(_) => return Ok(()),
                Err(why) if begin.elapsed() > within => {
                    let seconds = within.as_secs();
                    return Err(format!("{}: not within {seconds} s: {what}; at last: {why}", self.name));
                }
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.cut();
    }
}

/// What the names of the switches' namespaces begin with; the number of our process follows.
const PREFIX: &str = "weft-machines-";
/// How long an emulated machine may take to start or to shut down while others do.
const BOOT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
