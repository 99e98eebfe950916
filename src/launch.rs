//! `weft launch`: the router as a background process, or in this one.
//!
//! In the background, the parent re-runs this program with `--foreground` and its output in a log file, and waits until
//! the control socket answers or the child exits; in that case the caller sees the child's last message. A password
//! given as an argument is first moved to the environment by re-executing, to keep it out of the process list.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tracing::warn;
use weft_api::Report;
use weft_api::client::Client;
use weft_cli::commands::launch::{LogFormat, Password};
use weft_cli::service::LAST_WORDS;
use weft_cli::weave_name::is_heir;
use weft_cli::{GlobalArgs, LaunchArgs, Output, exit};
use weft_linux::system::executor::block_on;
use weft_router::Target;
use weft_wire::PeerName;

use crate::config::Config;
use crate::config::adoption;
use crate::docker::proxy;
use crate::docker::sockets::DockerSockets;
use crate::env_file::{Circumstances, Sources};
use crate::handover::standby;
use crate::log::{self, Log};
use crate::process::crash;
use crate::process::program::{
    DETACHED, PASSWORD, ReadAgain, Spawned, hide_password, is_service, same_again, start_over,
};
use crate::startup::{self, AlreadyRunning};
use crate::state::{Launched, make_directory};

const LOG: &str = "weft.log";
/// How long the router may take to answer after it was started.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Runs `weft launch`. The running router reads the arguments again when it is told to.
///
/// # Errors
/// The arguments are wrong, a router runs already ([`AlreadyRunning`]), or the router did not come up.
pub fn launch(global: &GlobalArgs, args: &LaunchArgs, read_again: ReadAgain) -> anyhow::Result<()> {
    crate::kubernetes::range::adopt(args, tell)?;
    hide_password(args)?;
    let password = args.identity.password()?;
    if let Some(router) = crash::watched() {
        crash::run(router, &global.socket, password.as_ref());
        return Ok(());
    }
    if args.kubernetes.kubernetes && password.is_none() && std::env::var_os(PASSWORD).is_some() {
        bail!(
            "{PASSWORD} is empty, so anybody could join the pods' network: put a password into the Secret `weft` (`weft password` makes one), or leave the variable out for an open network"
        );
    }
    let mut args = args.clone();
    let is_certified = adoption::inherit(&mut args);
    let args = &args;
    // Now, while the caller can see the error.
    Config::check(args)?;
    if args.standing_by {
        tell("another router has taken over; this one stands by until it is stopped, or that one ends");
        let is_needed = block_on(standby::until_needed(&args.host.state_dir))??;
        return if is_needed { Err(start_over(password.as_ref())) } else { Ok(()) };
    }
    if let Some(report) = (!args.takeover).then(|| running(global)).flatten() {
        return Err(
            AlreadyRunning(format!("peer {} answers on {}", report.router.name, global.socket.display())).into()
        );
    }
    if !args.takeover && !args.detached {
        proxy::check_listeners(args, &global.socket)?;
    }
    let last = Launched::last(&args.host.state_dir);
    let uses_variable = args.identity.password_file.is_none() && !is_certified;
    Sources::inherited().check(Circumstances {
        is_open: password.is_none() && !is_certified,
        was_open: last.as_ref().is_some_and(|last| !last.password),
        is_password_new: uses_variable && !last.as_ref().is_some_and(Launched::may_have_altered_password),
    })?;
    let last = last.filter(|_| !args.no_resume);
    if password.is_none() && !is_certified && last.as_ref().is_some_and(|last| last.password) {
        bail!(
            "this host had the network's password when it was launched last, and has none now: its peers would refuse it, and anybody could join it. Give the password as before (WEFT_PASSWORD, --password-file), or if it had a certificate, join again by a new invitation; or begin a network without one by `weft launch --no-resume`"
        );
    }
    let weak = weakness(password.as_ref()).filter(|_| !is_certified).into_iter();
    let weak = weak.chain(password.as_ref().and_then(quoted));
    let weak = weak.map(str::to_owned).chain(exposure(args));
    let forgotten = last.and_then(|last| forgotten(&last.missing(&args.settings)));
    let warnings: Vec<String> = weak.chain(forgotten).chain(confinement(args)).collect();
    if args.foreground {
        // Threads inherit them, so it comes before the first.
        let confined = weft_linux::system::capability::keep_only_needed();
        let json = args.log_format == LogFormat::Json;
        let places = log_places(global, args).map(|dir| dir.join(LOG));
        let log = Log::start(&places, json).context("cannot start the thread of the log")?;
        log::begin(args.log_level, args.log_format, log);
        warnings.iter().for_each(|warning| warn!("{warning}"));
        if let Err(error) = confined {
            warn!(%error, "the router keeps capabilities that it does not use");
        }
        let done = startup::run(args, &global.socket, password.as_ref(), read_again);
        log::flush();
        return done;
    }
    warnings.iter().for_each(|warning| tell(warning));
    let report = in_background(global, args, password.as_ref())?;
    let _ = block_on(DockerSockets::expected(args, &global.socket).network());
    if let Some(kept) = &report.copied_state {
        tell(&format!(
            "the state found here is another host's, copied with its disk: this is a new peer that owns nothing. The copy is kept as {kept}."
        ));
    }
    let resumed = resumed(&args.peers, report.router.targets);
    // Nodes of a cluster are those that there are now.
    if !resumed.is_empty() && !args.kubernetes.kubernetes && !args.takeover {
        tell(&format!(
            "connecting again to the peers of the last run: {}. `weft host forget` drops them, and so does `weft launch --no-resume`.",
            resumed.join(", ")
        ));
    }
    say(global, &report.router.name);
    Ok(())
}

fn running(global: &GlobalArgs) -> Option<Report> {
    block_on(Client::new(&global.socket).status()).ok()?.ok()
}

fn in_background(global: &GlobalArgs, args: &LaunchArgs, password: Option<&Password>) -> anyhow::Result<Report> {
    let [usual, elsewhere] = log_places(global, args);
    let (path, mut log) = open_log(usual).or_else(|error| {
        // An unwritable log is no reason to keep containers off the network.
        let made = fs::create_dir_all(elsewhere).map_err(anyhow::Error::from);
        made.and_then(|()| open_log(elsewhere)).map_err(|_| error)
    })?;
    let from = log.seek(SeekFrom::End(0))?;
    let mut command = same_again(password);
    // A group of its own: a Ctrl-C meant for the caller does not end the router.
    command.env(DETACHED, "true").stdin(Stdio::null()).process_group(0);
    // A service that is reloaded goes on logging to the journal.
    let router = match is_service() {
        true => Spawned::orphan(&command),
        false => command.stdout(log.try_clone()?).stderr(log).spawn().map(Spawned::Child),
    };
    let mut router = router.context("cannot start the router process")?;
    let started = Instant::now();
    while started.elapsed() < START_TIMEOUT {
        if is_router(router.id(), &global.socket) {
            if let Some(report) = running(global) {
                if is_heir(args.host.bridge.as_str()) && !args.weave.no_restart && !is_service() {
                    let arranged = crash::arrange(router.id(), password);
                    arranged.context("the router runs, but will not be started again after a crash")?;
                }
                return Ok(report);
            }
        }
        if let Some(code) = router.ended()? {
            return Err(not_up(code, &path, from));
        }
        thread::sleep(POLL);
    }
    // Routers with sockets in the same directory share a PID file.
    let other = (!args.takeover).then(|| running(global)).flatten();
    other.map_or_else(|| give_up(&router, &path), Ok)
}

/// Whether the router at this socket is this process: another that was launched at the same time may be there first.
fn is_router(process: u32, socket: &Path) -> bool {
    let noted = fs::read_to_string(socket.with_file_name("weft.pid"));
    noted.is_ok_and(|noted| noted.trim() == process.to_string())
}

/// The log directories: the usual one, and a fallback for when that is not writable.
fn log_places<'a>(global: &'a GlobalArgs, args: &'a LaunchArgs) -> [&'a Path; 2] {
    let elsewhere = global.socket.parent().unwrap_or(Path::new("/run"));
    [&args.host.state_dir, elsewhere]
}

/// The targets that were not given but are those of the last run.
fn resumed(given: &[String], mut targets: Vec<String>) -> Vec<String> {
    let given = given.iter().filter_map(|text| text.parse::<Target>().ok());
    let given: Vec<_> = given.map(|target| target.to_string()).collect();
    targets.retain(|target| !given.contains(target));
    targets
}

fn give_up(router: &Spawned, log: &Path) -> anyhow::Result<Report> {
    weft_linux::system::process::kill(router.id())?;
    bail!("the router did not answer within {} s and was ended; its log is {}", START_TIMEOUT.as_secs(), log.display())
}

/// The error that the child logged before exiting.
fn not_up(code: Option<i32>, log: &Path, from: u64) -> anyhow::Error {
    let said = last_error(log, from)
        .unwrap_or_else(|| format!("the router exited without a message; its log is {}", log.display()));
    if code == Some(exit::ALREADY_RUNNING.into()) {
        return AlreadyRunning("or `weft debug state edit` is open: another process holds its state".to_owned()).into();
    }
    anyhow::anyhow!(said)
}

fn last_error(log: &Path, from: u64) -> Option<String> {
    let mut file = File::open(log).ok()?;
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    let at = text.rfind(LAST_WORDS)?;
    Some(text.get(at + LAST_WORDS.len()..)?.trim_end().to_owned())
}

fn open_log(dir: &Path) -> anyhow::Result<(PathBuf, File)> {
    let path = dir.join(LOG);
    let open = || -> anyhow::Result<File> {
        make_directory(dir)?;
        let log = File::options().create(true).append(true).read(true).mode(0o600).open(&path)?;
        log::file::shorten(&log, &path)?;
        log::file::try_out(&log)?;
        Ok(log)
    };
    let log = open().with_context(|| {
        format!("cannot write the router's log {}: run weft as root, or choose another --state-dir", path.display())
    })?;
    Ok((path, log))
}

/// What is wrong with a password, or with having none.
fn weakness(password: Option<&Password>) -> Option<&'static str> {
    match password {
        None => Some(
            "no password: traffic is encrypted, but anybody who reaches the port can join. On a host that is alone, `weft invite` closes the network; otherwise give all hosts a password from `weft password new`.",
        ),
        Some(password) if strength_bits(password.as_str()) < WEAK_BITS => Some(
            "this password can be guessed by an attacker who gets a router to connect to them. `weft password` makes a better one.",
        ),
        Some(_) => None,
    }
}

/// What is odd about a password as `docker run --env-file` reads it from a file that was written for a shell or for systemd.
fn quoted(password: &Password) -> Option<&'static str> {
    let password = password.as_str();
    let is_between = |mark| password.len() > 1 && password.starts_with(mark) && password.ends_with(mark);
    ['"', '\''].into_iter().any(is_between).then_some(
        "the password begins and ends with a quotation mark, which is taken for a part of it: hosts that read it without are refused. In a file for `docker run --env-file`, write it without quotation marks.",
    )
}

/// A warning if every socket of this process is bound to one device, as under `ip vrf exec`.
fn confinement(args: &LaunchArgs) -> Option<String> {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).ok()?;
    let device = socket.device().ok()?.filter(|_| !args.dns.no_dns)?;
    Some(format!(
        "all sockets of this router are bound to the VRF {}, so containers resolve no names: launch it outside the VRF, or with --no-dns",
        String::from_utf8_lossy(&device)
    ))
}

/// A warning about settings of the last run that were not given this time.
fn forgotten(flags: &[String]) -> Option<String> {
    (!flags.is_empty()).then(|| {
        format!(
            "this host was launched with {} last time, and now the defaults hold. Unless that is meant, run `weft restart` with them.",
            flags.join(" ")
        )
    })
}

/// A warning if other users can read the password's source.
fn exposure(args: &LaunchArgs) -> Option<String> {
    let in_config = args.settings.iter().find(|setting| setting.name == "password");
    let in_config = in_config.and_then(|setting| setting.from.strip_prefix("password in "));
    let file = args.identity.password_file.as_deref();
    let file = file.or(in_config.map(Path::new))?;
    // Secrets mounted by a container engine are private to the container.
    let is_mounted = file.starts_with("/run/secrets");
    let mode = fs::metadata(file).ok()?.permissions().mode();
    (mode & 0o004 != 0 && !is_mounted).then(|| {
        let file = file.display();
        format!("every user of this host can read the network's password in {file}: `chmod 600 {file}`")
    })
}

fn tell(what: &str) {
    Output::new(false).note(what);
}

/// Below this many bits a password is said to be weak (mechanics of the Argon2id settings in use:
/// about 2^26 guesses a day and core).
const WEAK_BITS: f64 = 60.0;

/// How many bits a password of random characters of the kinds it uses would have; words have less.
fn strength_bits(password: &str) -> f64 {
    type Kind = fn(char) -> bool;
    let kinds: [(Kind, u32); 4] = [
        (|c| c.is_ascii_lowercase(), 26),
        (|c| c.is_ascii_uppercase(), 26),
        (|c| c.is_ascii_digit(), 10),
        (|c| !c.is_ascii_alphanumeric(), 32),
    ];
    let alphabet: u32 = kinds.iter().filter(|(is, _)| password.chars().any(is)).map(|(_, n)| n).sum();
    let length = u32::try_from(password.chars().count()).unwrap_or(u32::MAX);
    f64::from(length) * f64::from(alphabet.max(1)).log2()
}

#[expect(clippy::print_stdout, reason = "what `weft launch` prints is its result")]
fn say(global: &GlobalArgs, name: &PeerName) {
    if global.json {
        println!("{}", serde_json::json!({ "name": name.to_string() }));
    } else {
        println!("{name}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_given_is_of_the_last_run() {
        let text = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let targets = text(&["host1", "host2:6783"]);
        assert_eq!(resumed(&text(&["host1"]), targets.clone()), ["host2:6783"]);
        assert!(resumed(&targets, targets.clone()).is_empty());
    }

    #[test]
    fn a_router_that_another_launched_is_told_from_ours() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("weft.sock");
        assert!(!is_router(12, &socket));
        fs::write(dir.path().join("weft.pid"), "123\n").unwrap();
        assert!(is_router(123, &socket) && !is_router(12, &socket));
    }

    #[test]
    fn short_and_simple_passwords_are_weak() {
        assert!(strength_bits("wEaVe123") < WEAK_BITS);
        assert!(strength_bits("correcthorse") < WEAK_BITS);
        assert!(strength_bits("4f9b2c1e8d7a6b5c4f9b2c1e8d7a6b5c") > 128.0);
        assert!(strength_bits("") < WEAK_BITS);
    }

    #[test]
    fn quotation_marks_around_a_password_are_told_of() {
        for (password, is_odd) in [("'abc'", true), ("\"abc\"", true), ("'abc", false), ("'", false)] {
            assert_eq!(quoted(&Password::from(password)).is_some(), is_odd, "{password}");
        }
    }

    #[test]
    fn the_childs_last_words_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOG);
        fs::write(&path, "old\nweft: error: old\n").unwrap();
        let from = fs::metadata(&path).unwrap().len();
        assert_eq!(last_error(&path, from), None);
        let mut text = fs::read_to_string(&path).unwrap();
        text.push_str("INFO starting\nweft: error: cannot listen on TCP port 6783\n  because of this\n");
        fs::write(&path, text).unwrap();
        let said = last_error(&path, from).unwrap();
        assert_eq!(said, "cannot listen on TCP port 6783\n  because of this");
    }
}
