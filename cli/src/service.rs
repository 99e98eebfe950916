//! The router as a service of systemd.

use std::env;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use weft_api::routes::DEFAULT_SOCKET;
use weft_linux::system::files;
pub(crate) use weft_process::program::UNIT;
use weft_settings::file::{DEFAULT_CONFIG_PATH, with_values, without_saved_values};
use weft_settings::paths::DEFAULT_STATE_DIR;
use weft_settings::{Settings, Source, Value};

/// The prefix of the log line that gives the reason for exiting.
pub const FATAL_ERROR_PREFIX: &str = "weft: error: ";
/// The unit file that is installed on a host where weft does not come from a package.
const UNIT_TEMPLATE: &str = include_str!("../../dist/weft.service");
const PROGRAM: &str = "/usr/local/bin/weft";
/// The directories of unit files: first the one for manual installations, then those of packages.
const UNIT_DIRECTORIES: [&str; 3] = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// The settings that are not saved for the service: those that apply to one launch, and the password, which only
/// a host without a certificate needs.
const UNSAVED_SETTINGS: [&str; 10] = [
    "foreground",
    "takeover",
    "detached",
    "standing-by",
    "resume",
    "no-resume",
    "no-restart",
    "no-service",
    "password",
    "password-file",
];
/// The first line of a configuration file that weft creates.
const CONFIG_FILE_HEADER: &str =
    "# Settings of weft on this host: the long flags of `weft launch`. `weft restart` applies changes.\n";

/// New contents for the configuration file, which give the service the flags and variables of a manual launch.
pub(crate) struct Configuration {
    text: String,
    /// True if the new contents differ from the present file.
    pub(crate) has_changes: bool,
}

impl Configuration {
    /// Adds these values to the present file. Relative paths are resolved against `directory`.
    pub(crate) fn with(values: &[&Value], directory: &Path) -> anyhow::Result<Self> {
        Self::edited(|text| {
            with_values(text, values, directory).with_context(|| {
                format!("the settings cannot be added to {DEFAULT_CONFIG_PATH}: put them there yourself")
            })
        })
    }

    /// Removes from the present file the values that a command has added, and keeps those that were written by hand.
    pub(crate) fn without_saved_values() -> anyhow::Result<Self> {
        Self::edited(|text| Ok(without_saved_values(text)))
    }

    fn edited(edit: impl FnOnce(&str) -> anyhow::Result<String>) -> anyhow::Result<Self> {
        let before = match files::read_text(DEFAULT_CONFIG_PATH, files::MAX_SETTINGS_FILE_SIZE) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => CONFIG_FILE_HEADER.to_owned(),
            Err(error) => return Err(error).with_context(|| format!("cannot read {DEFAULT_CONFIG_PATH}")),
        };
        let text = edit(&before)?;
        Ok(Self { has_changes: !text.lines().eq(before.lines()), text })
    }

    /// Writes the file, which only root may read since it can hold a password.
    pub(crate) fn save(&self) -> anyhow::Result<()> {
        let path = Path::new(DEFAULT_CONFIG_PATH);
        if path.exists() && !self.has_changes {
            return Ok(());
        }
        let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
        match folder.and_then(|()| files::write(path, 0o600, self.text.as_bytes())) {
            Err(error) if self.has_changes => Err(error).with_context(|| format!("cannot write {DEFAULT_CONFIG_PATH}")),
            // A file without settings only shows where they belong.
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Returns the settings to save for the service: those from flags, variables or a configuration file other than its own.
pub(crate) fn given_values(settings: &Settings) -> Vec<&Value> {
    let given = settings.values().iter().filter(|value| match &value.source {
        Source::Flag | Source::Variable(_) => true,
        Source::File { .. } => !is_saved(&value.source),
        Source::Default | Source::Network | Source::Set => false,
    });
    given.filter(|value| !UNSAVED_SETTINGS.contains(&value.definition.name)).collect()
}

/// Returns whether a value comes from the service's own configuration file.
pub(crate) fn is_saved(source: &Source) -> bool {
    matches!(source, Source::File { path, .. } if path == Path::new(DEFAULT_CONFIG_PATH))
}

/// Returns whether this host runs systemd, and the socket and state directory are the defaults that the service uses.
pub fn is_available(socket: &Path, state_dir: &Path) -> bool {
    has_systemd() && socket == Path::new(DEFAULT_SOCKET) && state_dir == Path::new(DEFAULT_STATE_DIR)
}

fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns whether this process runs in the cgroup of weft's service.
pub(crate) fn is_in_unit() -> bool {
    unit_of(Path::new("/proc/self")).as_deref() == Some(UNIT)
}

/// Returns the service in whose cgroup a process runs, given its directory in `/proc`.
pub(crate) fn unit_of(process: &Path) -> Option<String> {
    let cgroups = fs::read_to_string(process.join("cgroup")).ok()?;
    let mut names = cgroups.lines().filter_map(|line| line.rsplit('/').next());
    names.find(|name| name.ends_with(".service")).map(str::to_owned)
}

/// Says what must run at boot, if this host has no systemd to do it.
pub(crate) fn note_manual_start(output: &mut weft_terminal::output::Output) {
    if !has_systemd() {
        output.note(
            "there is no systemd here: make sure that `weft launch` runs at each boot, before the container engine",
        );
    }
}

/// Returns whether systemd starts the router with this socket and state directory at boot.
pub(crate) fn is_enabled(socket: &Path, state_dir: &Path) -> bool {
    is_available(socket, state_dir) && enabled_state(UNIT) == "enabled"
}

/// Enables the service, so that the router starts at every boot. Installs the unit, with this program, if the host has none.
///
/// # Errors
/// The unit cannot be written, or systemd refuses it.
pub fn enable() -> anyhow::Result<()> {
    if !UNIT_DIRECTORIES.iter().any(|folder| Path::new(folder).join(UNIT).exists()) {
        let program = env::current_exe().context("cannot tell where this program is")?;
        // Outside /usr, as after a download, the program may be deleted later or be unreadable for a service.
        let program = if program.starts_with("/usr") {
            program
        } else {
            File::open(program)
                .and_then(|own| files::write(Path::new(PROGRAM), 0o755, own))
                .map(|()| PROGRAM.into())
                .with_context(|| format!("cannot copy this program to {PROGRAM}"))?
        };
        let path = Path::new(UNIT_DIRECTORIES[0]).join(UNIT);
        let text = UNIT_TEMPLATE.replace(PROGRAM, &program.to_string_lossy());
        files::write(&path, 0o644, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    control("enable", UNIT)
}

/// Runs a `systemctl` command, such as `reload` or `enable`, on a unit.
///
/// # Errors
/// The command fails. The message is the error that the router has logged, or else that of `systemctl`.
pub fn control(verb: &str, unit: &str) -> anyhow::Result<()> {
    let start_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let output = systemctl(&[verb, unit])?;
    if output.status.success() {
        return Ok(());
    }

    let since = format!("--since=@{}.{:06}", start_time.as_secs(), start_time.subsec_micros());
    let journal = Command::new("journalctl")
        .args(["--output=cat", "--unit", unit, &since])
        .output()
        .map_or_default(|output| output.stdout);
    let journal = String::from_utf8_lossy(&journal);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let router_error =
        journal.lines().find_map(|line| line.strip_prefix(FATAL_ERROR_PREFIX).or(line.strip_prefix("error: ")));
    Err(anyhow!(router_error.unwrap_or(stderr.trim()).replace('\n', " ")))
}

/// Returns the output of `systemctl is-enabled` for a unit, which is empty on a host without systemd.
pub(crate) fn enabled_state(unit: &str) -> String {
    let stdout = systemctl(&["is-enabled", unit]).map(|output| output.stdout);
    String::from_utf8_lossy(&stdout.unwrap_or_default()).trim().to_owned()
}

/// Runs `systemctl` and returns its output, regardless of its exit status.
pub(crate) fn systemctl(arguments: &[&str]) -> anyhow::Result<Output> {
    // With its own process group, it completes its step after a Ctrl-C.
    Command::new("systemctl")
        .args(arguments)
        .stdin(Stdio::null())
        .process_group(0)
        .output()
        .context("cannot run systemctl")
}
