//! The router as a service of systemd.

use std::env;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use weft_api::routes::DEFAULT_SOCKET;
use weft_api::values::decoded;
pub(crate) use weft_daemon::process::program::UNIT;
use weft_linux::system::files;
use weft_settings::file::{USUAL, with_values};
use weft_settings::paths::DEFAULT_STATE_DIR;
use weft_settings::{Settings, Source, Value};

/// The prefix of the log line that gives the reason for exiting.
pub const LAST_WORDS: &str = "weft: error: ";
/// The unit, for a host that has the program from no package.
const TEXT: &str = include_str!("../../dist/weft.service");
const PROGRAM: &str = "/usr/local/bin/weft";
/// Where units are: installed by hand, and by packages.
const FOLDERS: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// The settings that a service does not take over: those of one launch, and the password, which a certificate replaces.
const NOT_KEPT: [&str; 9] = [
    "foreground",
    "takeover",
    "detached",
    "standing-by",
    "resume",
    "no-resume",
    "no-restart",
    "password",
    "password-file",
];
/// How a configuration file that weft makes begins.
const HEADING: &str =
    "# Settings of weft on this host: the long flags of `weft launch`. `weft restart` applies changes.\n";

/// The text that the configuration file needs, so that the service has what flags and variables have given a launch.
pub(crate) struct Configuration {
    text: String,
    /// Whether the service would have other settings with it.
    pub(crate) has_changes: bool,
}

impl Configuration {
    /// Adds the given settings to the present file. A relative path among them leads from `directory`.
    pub(crate) fn with(settings: &Settings, directory: &Path) -> anyhow::Result<Self> {
        let before = match files::read(USUAL, files::MAX_SETTINGS) {
            Ok(bytes) => decoded(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => HEADING.to_owned(),
            Err(error) => return Err(error).with_context(|| format!("cannot read {USUAL}")),
        };
        let text = with_values(&before, &given_values(settings), directory)
            .with_context(|| format!("the settings cannot be added to {USUAL}: put them there yourself"))?;
        Ok(Self { has_changes: !text.lines().eq(before.lines()), text })
    }

    /// Writes the file, which only root may read since it can hold a password.
    pub(crate) fn save(&self) -> anyhow::Result<()> {
        let path = Path::new(USUAL);
        if path.exists() && !self.has_changes {
            return Ok(());
        }
        let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
        match folder.and_then(|()| files::write(path, 0o600, self.text.as_bytes())) {
            Err(error) if self.has_changes => Err(error).with_context(|| format!("cannot write {USUAL}")),
            // A file without settings only shows where they belong.
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// The lasting settings that flags and variables give, and those from another configuration file than the service's.
pub(crate) fn given_values(settings: &Settings) -> Vec<&Value> {
    let given = settings.values().iter().filter(|value| match &value.source {
        Source::Flag | Source::Variable(_) => true,
        Source::File { path, .. } => path != Path::new(USUAL),
        Source::Default | Source::Network | Source::Set => false,
    });
    given.filter(|value| !NOT_KEPT.contains(&value.definition.name)).collect()
}

/// Whether systemd runs this host, and its service would be the router with this socket and state.
pub fn is_available(socket: &Path, state_dir: &Path) -> bool {
    Path::new("/run/systemd/system").is_dir()
        && socket == Path::new(DEFAULT_SOCKET)
        && state_dir == Path::new(DEFAULT_STATE_DIR)
}

/// Has the router start at every boot. Installs the unit, with this program, if the host has none.
///
/// # Errors
/// The unit cannot be written, or systemd refuses it.
pub fn enable() -> anyhow::Result<()> {
    if !FOLDERS.iter().any(|folder| Path::new(folder).join(UNIT).exists()) {
        let program = env::current_exe().context("cannot tell where this program is")?;
        // It may be in a place that is cleared or that a service cannot read, as after a download.
        let program = if program.starts_with("/usr") {
            program
        } else {
            File::open(program)
                .and_then(|own| files::write(Path::new(PROGRAM), 0o755, own))
                .map(|()| PROGRAM.into())
                .with_context(|| format!("cannot copy this program to {PROGRAM}"))?
        };
        let path = Path::new(FOLDERS[0]).join(UNIT);
        let text = TEXT.replace(PROGRAM, &program.to_string_lossy());
        files::write(&path, 0o644, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    control("enable", UNIT)
}

/// Has systemd carry out a verb, such as `reload` or `enable`, on a unit.
///
/// # Errors
/// It has failed: with the router's last words, if there are any.
pub fn control(verb: &str, unit: &str) -> anyhow::Result<()> {
    let begun = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let done = systemctl(&[verb, unit])?;
    if done.status.success() {
        return Ok(());
    }
    let since = format!("--since=@{}.{:06}", begun.as_secs(), begun.subsec_micros());
    let journal = Command::new("journalctl").args(["--output=cat", "--unit", unit, &since]).output();
    let journal = journal.map(|journal| journal.stdout).unwrap_or_default();
    let (journal, complaint) = (String::from_utf8_lossy(&journal), String::from_utf8_lossy(&done.stderr));
    let said = journal.lines().find_map(|line| line.strip_prefix(LAST_WORDS).or(line.strip_prefix("error: ")));
    Err(anyhow!(said.unwrap_or(complaint.trim()).replace('\n', " ")))
}

/// What `systemctl is-enabled` says of a unit; nothing on a host without systemd.
pub(crate) fn enablement(unit: &str) -> String {
    let printed = systemctl(&["is-enabled", unit]).map(|done| done.stdout);
    String::from_utf8_lossy(&printed.unwrap_or_default()).trim().to_owned()
}

/// Runs `systemctl`, whatever it exits with.
pub(crate) fn systemctl(words: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new("systemctl");
    let done = command.args(words).stdin(Stdio::null()).output();
    done.context("cannot run systemctl")
}
