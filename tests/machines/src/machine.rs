//! One machine: starting it, running commands on it, and cutting its power.
//!
//! A machine with a kernel of its own runs on KVM. Without that, its processor is emulated, and some ten times slower
//! than the host. All machines are on one switch in a network namespace of their own, without a route to the outside.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::image::{self, Image, address, mac};
use super::namespaces::Namespaces;
use xtask::capture::stdout_of;
use xtask::{command_line, failed_at};

/// The bridge that connects the machines, and the folder for their files. Both are removed on drop.
#[derive(Debug)]
pub(super) struct Lan {
    namespace: String,
    pub(super) folder: PathBuf,
}

impl Lan {
    pub(super) fn new() -> Result<Self, String> {
        remove_leftovers();
        let namespace = format!("{NAMESPACE_PREFIX}{}", std::process::id());
        let folder = std::env::temp_dir().join(&namespace);
        fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
        stdout_of(Command::new("ip").args(["netns", "add", &namespace]))?;
        let lan = Self { namespace, folder };
        for line in [
            "ip link set lo up",
            "ip link add lan type bridge",
            "ip addr add 10.99.0.254/24 dev lan",
            "ip link set lan up",
        ] {
            stdout_of(&mut lan.command(line))?;
        }
        Ok(lan)
    }

    /// Builds a command that runs in the network namespace of the machines.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace]);
        command.args(line.split_whitespace());
        command
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        let _ = stdout_of(Command::new("ip").args(["netns", "del", &self.namespace]));
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Removes the namespaces and folders of runs that were killed. Their machines died with them.
fn remove_leftovers() {
    let namespaces = stdout_of(Command::new("ip").args(["netns", "list"])).unwrap_or_default();
    for name in namespaces.split_whitespace() {
        let pid = name.strip_prefix(NAMESPACE_PREFIX).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = stdout_of(Command::new("ip").args(["netns", "del", name]));
            let _ = fs::remove_dir_all(std::env::temp_dir().join(name));
        }
    }
}

/// The kernel that a machine runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kernel {
    /// That of this machine, in namespaces.
    Shared,
    /// That of its Debian release, with the host's clock.
    Own,
    /// Its own, whose clock counts executed instructions, at one per nanosecond.
    /// The guest sees one processor of 1 GHz, however slow
    /// the emulation and however busy the host, and so bears a load that it could not bear in real time.
    OwnWithCountingClock,
}

/// A machine with its own disk, running or not. It is powered off on drop.
#[derive(Debug)]
pub(super) struct Machine<'a> {
    lan: &'a Lan,
    name: String,
    suite: String,
    pub(super) number: usize,
    /// The machine's current IP address.
    pub(super) address: String,
    image: Image,
    key: PathBuf,
    kernel: Kernel,
    process: Option<Child>,
    /// The surroundings of a machine that runs on the shared kernel.
    namespaces: Option<Namespaces>,
}

impl<'a> Machine<'a> {
    /// Creates a machine with a copy of the disk of a Debian release, without starting it.
    pub(super) fn new(lan: &'a Lan, number: usize, suite: &str, kernel: Kernel) -> Result<Self, String> {
        let image = image::image(suite)?;
        let machine = Self {
            lan,
            name: format!("h{number}"),
            suite: suite.to_owned(),
            number,
            address: address(number),
            image,
            key: image::key()?,
            kernel,
            process: None,
            namespaces: None,
        };
        let mut copy = Command::new("cp");
        copy.args(["--sparse=always", "--reflink=auto"]);
        stdout_of(copy.arg(&machine.image.disk).arg(machine.file("disk")))?;
        Ok(machine)
    }

    fn file(&self, extension: &str) -> PathBuf {
        self.lan.folder.join(format!("{}.{extension}", self.name))
    }

    /// Starts the machine with its disk as it was left. The machine is killed when the calling thread ends.
    pub(super) fn power_on(&mut self) -> Result<(), String> {
        self.address = address(self.number);
        // An earlier boot may have left its port behind.
        let _ = stdout_of(&mut self.lan.command(&format!("ip link del {}", self.name)));
        let mut machine =
            if self.kernel == Kernel::Shared { self.prepare_namespaces()? } else { self.prepare_emulator()? };
        let process = machine.stdin(Stdio::null()).spawn().map_err(|e| format!("{}: {e}", command_line(&machine)))?;
        self.process = Some(process);
        Ok(())
    }

    /// Connects new namespaces to the switch, and returns the command that boots in them.
    fn prepare_namespaces(&mut self) -> Result<Command, String> {
        let name = &self.name;
        let namespaces = Namespaces::new(format!("{}-{name}", self.lan.namespace))?;
        let peer = format!("name eth0 address {} netns {}", mac(self.number), namespaces.name());
        stdout_of(&mut self.lan.command(&format!("ip link add {name} up master lan type veth peer {peer}")))?;
        let mut machine = namespaces.boot(name, &self.file("disk"), &self.file("root"));
        let console = self.file("console");
        machine.stdout(Stdio::null()).stderr(fs::File::create(&console).map_err(failed_at(&console))?);
        self.namespaces = Some(namespaces);
        Ok(machine)
    }

    /// Connects a TAP device to the switch, and returns the command that emulates the machine.
    fn prepare_emulator(&self) -> Result<Command, String> {
        let name = &self.name;
        let number = self.number;
        for line in [format!("ip tuntap add {name} mode tap"), format!("ip link set {name} master lan up")] {
            stdout_of(&mut self.lan.command(&line))?;
        }

        let disk = self.file("disk");
        let console = self.file("console");
        let mac = mac(number);
        let processor = match self.kernel {
            Kernel::OwnWithCountingClock => format!("{EMULATED_PROCESSOR} -icount shift=0"),
            _ if has_kvm() => KVM_PROCESSOR.to_owned(),
            _ => EMULATED_PROCESSOR.to_owned(),
        };
        let mut machine = self.lan.command(&format!(
            "setpriv --pdeathsig KILL qemu-system-x86_64 {processor} -m 1024 -display none \
             -uuid 00000000-0000-4000-8000-0000000000{number:02} \
             -serial file:{} -drive file={},format=raw,if=virtio,cache=unsafe -netdev tap,id=n,ifname={name},script=no,downscript=no \
             -device virtio-net-pci,netdev=n,mac={mac} -device virtio-rng-pci -kernel {} -initrd {}",
            console.display(),
            disk.display(),
            self.image.kernel.display(),
            self.image.initrd.display(),
        ));
        machine.args(["-append", &format!("{KERNEL_ARGUMENTS} systemd.hostname={name}")]);
        machine.stdout(Stdio::null());
        Ok(machine)
    }

    /// Waits until the machine accepts commands by ssh.
    pub(super) fn wait_until_up(&self) -> Result<(), String> {
        self.wait("it starts", BOOT_TIMEOUT, "true").map_err(|why| {
            let console = fs::read_to_string(self.file("console")).unwrap_or_default();
            let lines: Vec<&str> = console.lines().collect();
            let tail = lines[lines.len().saturating_sub(10)..].join("\n");
            format!("{why}\n{tail}")
        })
    }

    fn is_running(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        self.process
            .as_ref()
            .is_some_and(|process| matches!(waitid(WaitId::Pid(Pid::from_child(process)), options), Ok(None)))
    }

    /// Kills the machine, as a power failure would.
    pub(super) fn power_off(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
        self.namespaces = None;
        self.forget_connection();
    }

    /// Forgets the shared ssh connection, so that the next command opens a new one.
    pub(super) fn forget_connection(&self) {
        let _ = fs::remove_file(self.file("ssh"));
    }

    /// Shuts the machine down cleanly, and waits until it is off.
    pub(super) fn shut_down(&mut self) -> Result<(), String> {
        // The connection may end before its answer comes.
        let _ = self.sh("systemctl poweroff");
        let started = Instant::now();
        while let Some(process) = &mut self.process {
            if process.try_wait().map_err(|e| e.to_string())?.is_some() {
                self.power_off();
            } else if started.elapsed() > BOOT_TIMEOUT {
                return Err(format!("{} does not shut down", self.name));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Runs a script on the machine as root, and returns its standard output.
    pub(super) fn sh(&self, script: &str) -> Result<String, String> {
        let mut command = self.lan.command("timeout 300 ssh");
        self.add_ssh_options(&mut command);
        command.arg(format!("root@{}", self.address)).arg("sh -e");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|e| self.error(&e.to_string()))?;
        if let Some(mut input) = child.stdin.take() {
            // If ssh exits early, its own output has the reason.
            let _ = input.write_all(script.as_bytes());
        }

        let output = child.wait_with_output().map_err(|e| self.error(&e.to_string()))?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.success() {
            return Ok(stdout);
        }

        let mut stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        // `timeout` exits with 124 when the time is up.
        if output.status.code() == Some(124) {
            stderr.push_str("\nit did not end in time");
        }
        Err(self.error(&format!("{script}\n{stdout}\n{stderr}")))
    }

    /// Prefixes an error message with the machine's name and Debian release.
    fn error(&self, message: &str) -> String {
        format!("{} ({}): {message}", self.name, self.suite)
    }

    /// Runs a long command on the machine, and passes its output through.
    pub(super) fn run(&self, line: &str) -> Result<(), String> {
        let mut command = self.lan.command("timeout 3h ssh");
        self.add_ssh_options(&mut command);
        command.arg(format!("root@{}", self.address)).arg(line);
        match command.stdin(Stdio::null()).status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{}: `{line}` failed ({status})", self.name)),
            Err(error) => Err(format!("{}: {error}", command_line(&command))),
        }
    }

    /// Returns the command line that opens a shell on the machine.
    pub(super) fn shell_command(&self) -> String {
        let mut command = self.lan.command("ssh");
        self.add_ssh_options(&mut command);
        format!("{} root@{}", command_line(&command), self.address)
    }

    /// Copies a file or a folder to the machine.
    pub(super) fn upload(&self, from: &Path, to: &str) -> Result<(), String> {
        let mut command = self.lan.command("timeout 300 scp -r");
        self.add_ssh_options(&mut command);
        stdout_of(command.arg(from).arg(format!("root@{}:{to}", self.address))).map(drop)
    }

    /// Copies a program to the machine without its symbols, which an emulated processor takes long to receive.
    pub(super) fn upload_stripped(&self, program: &Path, to: &str) -> Result<(), String> {
        let stripped = self.file("stripped");
        stdout_of(Command::new("strip").arg("-o").arg(&stripped).arg(program))?;
        self.upload(&stripped, to)
    }

    /// Adds the options of ssh and scp. All commands share one connection, since a handshake takes an emulated
    /// processor a second.
    fn add_ssh_options(&self, command: &mut Command) {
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
    pub(super) fn wait(&self, what: &str, timeout: Duration, script: &str) -> Result<(), String> {
        let started = Instant::now();
        loop {
            match self.sh(script) {
                Ok(_) => return Ok(()),
                Err(_) if !self.is_running() => return Err(self.error(&format!("it has stopped before {what}"))),
                Err(why) if started.elapsed() > timeout => {
                    let seconds = timeout.as_secs();
                    return Err(format!("{}: not within {seconds} s: {what}; at last: {why}", self.name));
                }
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// Returns whether this machine has KVM on a processor's own virtualisation. Some cloud machines offer `/dev/kvm`
/// without that, and then run only kernels that were built for them.
fn has_kvm() -> bool {
    let processors = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    processors.split_whitespace().any(|flag| flag == "vmx" || flag == "svm") && Path::new("/dev/kvm").exists()
}

const KVM_PROCESSOR: &str = "-accel kvm -cpu host -smp 2";
/// The emulated processor. It has AVX, without which AEGIS runs in software and streams are too slow, but no later vector
/// instructions, which are slow to emulate. With several processors, a machine wastes most of its time waiting for one
/// that the host is not running. QEMU would warn that it cannot emulate the two features that are switched off.
const EMULATED_PROCESSOR: &str = "-accel tcg -cpu SandyBridge,x2apic=off,tsc-deadline=off -smp 1";
/// The kernel's command line. `norandmaps` keeps programs at the same addresses, so that they are translated only once.
/// Without `tsc=reliable`, a pause on a busy host makes the kernel change to a clock that is slow to read.
const KERNEL_ARGUMENTS: &str =
    "root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0 norandmaps tsc=reliable";
/// The prefix of the name of a [`Lan`]'s namespace. The id of this process follows it.
const NAMESPACE_PREFIX: &str = "weft-machines-";
/// The time that an emulated machine may take to boot or to shut down while others do the same.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
