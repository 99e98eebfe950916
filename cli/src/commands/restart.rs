//! `weft restart`: launches this program to take over from the running router, with that one's settings.
//!
//! The settings are read from `/proc`, which works with any release. A service is left to systemd, which reads its
//! settings anew and goes on supervising it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use clap::Args;
use weft_api::Client;
use weft_api::roster::Change;
use weft_daemon::state::Launched;
use weft_docker::sockets::DockerSockets;
use weft_linux::system::descriptors::trusted_peer;
use weft_linux::system::executor::block_on;
use weft_process::program::{DETACHED, STANDING_BY};
use weft_settings::file::DEFAULT_CONFIG_PATH;
use weft_settings::paths::DEFAULT_STATE_DIR;
use weft_settings::weave::AFTER_CRASH;
use weft_settings::{Flags, Layers, Settings, Syntax, table};
use weft_terminal::caller::Caller;
use weft_terminal::output::Output;

use crate::commands::launch::{self, greeting};
use crate::values::LAUNCH;
use crate::variables::{ARGS, SOURCES};
use crate::{GlobalArgs, service};

/// Restart the router without losing traffic, to upgrade it or change settings
///
/// Traffic, queries and calls wait for some milliseconds. Settings that are not given stay as they
/// are, and the configuration file is read again. If the new router cannot start, the old one goes on.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft restart                     after installing a new release, or editing /etc/weft/weft.toml
  weft restart --dns-ttl 5         with one setting changed, if weft is not a service
  weft restart --no-fastdp=false   likewise, with a switch turned off again")]
pub(crate) struct RestartArgs {
    /// Settings to change, as for `weft launch`
    #[arg(value_name = "LAUNCH_ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// The variables that say how a process was started, and are not settings.
const PROCESS_VARIABLES: [&str; 6] = [ARGS, SOURCES, "WEFT_FOREGROUND", DETACHED, STANDING_BY, AFTER_CRASH];
/// The flags that are about one launch, and are not kept.
const SINGLE_LAUNCH_FLAGS: [&str; 2] = ["foreground", "no-resume"];

/// Runs `weft restart`.
///
/// # Errors
/// No router runs here, or the new one has not started.
pub(crate) fn run(global: &GlobalArgs, args: &RestartArgs) -> anyhow::Result<()> {
    let router = RouterProcess::listening_at(&global.socket)?;
    if let Some(unit) = router.unit() {
        if !args.arguments.is_empty() {
            bail!(
                "the router is the service {unit}: put its settings into {DEFAULT_CONFIG_PATH}, and run `weft restart` without arguments"
            );
        }
        announce_domain(global, &router, Flags::new())?;
        let docker = router.settings(Flags::new()).map(|settings| DockerSockets::expected(&settings, &global.socket));
        restart_service(&router, &unit)?;
        if let Ok(docker) = docker {
            block_on(docker.checked())?;
        }
        greeting::greet(global, Launched::last(Path::new(DEFAULT_STATE_DIR)).is_some_and(|last| last.password));
        return Ok(Output::new(global.json).changed(true)?);
    }
    if !router.shares_our_root() {
        bail!(
            "the router runs in a container: start a container of the new image beside it, with the same options, and then remove the old one"
        );
    }

    let before = launch::flags_of_command_line(&router.read_entries("cmdline")?)?;
    let changes = launch::flags_of_arguments(&args.arguments)?;
    let words = successor_arguments(&before, &changes, |name| std::env::var_os(name).is_some());
    announce_domain(global, &router, changes)?;
    let mut settings = router.variables()?;
    settings.retain(|name, _| std::env::var_os(name).is_none());
    if !router.has_variable(DETACHED) {
        // Whatever has run the router in the foreground does so again at the next boot.
        settings.insert("WEFT_NO_SERVICE".to_owned(), "true".into());
    }
    let mut launch = Command::new("/proc/self/exe");
    launch.arg0("weft").args(global.json.then_some("--json")).args(words).envs(settings);
    // Run in the old router's directory, against which its relative paths are resolved.
    let error =
        launch.env("WEFT_SOCKET", std::path::absolute(&global.socket)?).current_dir(router.0.join("cwd")).exec();
    Err(error).context("cannot launch the new router")
}

/// Says which names end if the new router has another DNS domain or none, and on a terminal asks whether to go on.
fn announce_domain(global: &GlobalArgs, router: &RouterProcess, changes: Flags) -> anyhow::Result<()> {
    // The new router reports the mistakes in its settings.
    let Ok(settings) = router.settings(changes) else {
        return Ok(());
    };
    if !settings.no_dns && settings.left_to_network().contains("dns-domain") {
        return Ok(());
    }
    let change = Change::Domain((!settings.no_dns).then(|| settings.dns_domain.clone()));
    let mut caller = Caller { client: Client::new(&global.socket), output: Output::new(global.json) };
    block_on(caller.announce(&change))?
}

/// Returns the arguments that launch a router to take over from one that has the flags `before`. A setting that is among the
/// `changes`, or whose variable `is_set`, loses its earlier flag.
fn successor_arguments(before: &Flags, changes: &Flags, is_set: impl Fn(&str) -> bool) -> Vec<OsString> {
    let mut replaced: Vec<&str> = table::definitions()
        .filter(|definition| changes.contains_key(definition.name) || definition.variable.is_some_and(&is_set))
        .map(|definition| definition.name)
        .chain(SINGLE_LAUNCH_FLAGS)
        .collect();
    // The earlier password file would win over a new password.
    if replaced.contains(&"password") {
        replaced.push("password-file");
    }
    let mut words = vec![LAUNCH.into(), "--takeover".into()];
    let mut peers = vec!["--".into()];
    for definition in table::definitions().filter(|definition| definition.name != "takeover") {
        let is_replaced = replaced.contains(&definition.name);
        let flags = if is_replaced { changes } else { before };
        for mut value in flags.get(definition.name).cloned().unwrap_or_default() {
            // A new path is relative to the caller's directory, but the new router runs in that of the old one.
            if is_replaced && definition.syntax == Syntax::Path {
                value = std::path::absolute(&value).map_or(value, Into::into);
            }
            match definition.flag() {
                Some(flag) => words.push(OsString::from_iter([format!("{flag}=").into(), value])),
                None => peers.push(value),
            }
        }
    }
    [words, peers].concat()
}

/// Runs `weft probe`: succeeds if the router at the control socket is in this container, and not in another one that
/// shares the socket.
///
/// # Errors
/// No router is running, or it runs in another container.
pub(crate) fn probe(global: &GlobalArgs) -> anyhow::Result<()> {
    if !RouterProcess::listening_at(&global.socket)?.shares_our_root() {
        bail!("the router of this container has not taken over");
    }
    Ok(())
}

/// Makes systemd replace the router. A unit that does not launch it with `--takeover` can only stop and start it.
fn restart_service(router: &RouterProcess, unit: &str) -> anyhow::Result<()> {
    let can_reload = router.read_entries("cmdline")?.iter().any(|word| word == "--takeover");
    service::control(if can_reload { "reload" } else { "restart" }, unit)
}

/// A running router, by its directory in `/proc`.
struct RouterProcess(PathBuf);

impl RouterProcess {
    /// Returns the settings of the router's flags with these changes, its variables and the configuration file.
    fn settings(&self, changes: Flags) -> anyhow::Result<Settings> {
        let mut flags = launch::flags_of_command_line(&self.read_entries("cmdline")?)?;
        flags.extend(changes);
        Ok(Settings::merge(Layers { variables: self.variables()?, ..Layers::read(flags)? })?)
    }

    /// Returns the router's `WEFT_` variables that are settings.
    fn variables(&self) -> anyhow::Result<BTreeMap<String, OsString>> {
        let mut variables = BTreeMap::new();
        for entry in self.read_entries("environ")? {
            let mut parts = entry.as_bytes().splitn(2, |byte| *byte == b'=');
            let name = String::from_utf8_lossy(parts.next().unwrap_or_default());
            if name.starts_with("WEFT_") && !PROCESS_VARIABLES.contains(&&*name) {
                variables.insert(name.into_owned(), OsStr::from_bytes(parts.next().unwrap_or_default()).to_owned());
            }
        }
        Ok(variables)
    }

    /// Finds the process that listens on a control socket.
    fn listening_at(socket: &Path) -> anyhow::Result<Self> {
        let client = Client::new(socket);
        let pid = UnixStream::connect(client.socket()).and_then(|stream| trusted_peer(&stream));
        match pid {
            Ok(pid) => Ok(Self(format!("/proc/{pid}").into())),
            // Prefer the API client's error, which has a better message.
            Err(error) => Err(block_on(client.network())?.map_or_else(Into::into, |_| error.into())),
        }
    }

    /// Returns whether the router has the same root directory as this process, and so is not in another container.
    fn shares_our_root(&self) -> bool {
        let id = |root: &Path| fs::metadata(root).map(|root| (root.dev(), root.ino())).ok();
        id(&self.0.join("root")) == id(Path::new("/"))
    }

    /// Returns the router's systemd unit, if it runs as a service. The cgroup alone is no proof: a router that was
    /// launched by hand may be in another service's cgroup.
    fn unit(&self) -> Option<String> {
        if self.has_variable("NOTIFY_SOCKET") { service::unit_of(&self.0) } else { None }
    }

    fn has_variable(&self, name: &str) -> bool {
        let prefix = format!("{name}=");
        self.read_entries("environ").iter().flatten().any(|entry| entry.as_bytes().starts_with(prefix.as_bytes()))
    }

    /// Reads the NUL-separated entries of the router's `cmdline` or `environ`.
    fn read_entries(&self, name: &str) -> anyhow::Result<Vec<OsString>> {
        let path = self.0.join(name);
        let bytes =
            fs::read(&path).with_context(|| format!("cannot read the router's settings in {}", path.display()))?;
        let entries = bytes.strip_suffix(&[0]).unwrap_or(&bytes).split(|byte| *byte == 0);
        Ok(entries.map(|entry| OsStr::from_bytes(entry).to_owned()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn relaunched(before: &str, changes: &str) -> String {
        relaunched_with(before, changes, "")
    }

    fn relaunched_with(before: &str, changes: &str, variable: &str) -> String {
        let list = |text: &str| text.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        let before = launch::flags_of_command_line(&list(before)).unwrap();
        let changes = launch::flags_of_arguments(&list(changes)).unwrap();
        successor_arguments(&before, &changes, |name| name == variable).join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn a_variable_replaces_its_flag_and_a_password_replaces_the_file() {
        let before = "weft launch --mtu 1400 --password-file /f";
        assert_eq!(relaunched_with(before, "", "WEFT_MTU"), "launch --takeover --password-file=/f --");
        assert_eq!(relaunched_with(before, "", "WEFT_PASSWORD"), "launch --takeover --mtu=1400 --");
    }

    #[test]
    fn restart_keeps_flags_that_are_not_given_again() {
        assert_eq!(
            relaunched("weft launch --foreground --no-resume --mtu 1400 --nickname a host1", "--nickname b"),
            "launch --takeover --nickname=b --mtu=1400 -- host1"
        );
    }

    #[test]
    fn lists_and_switches_are_replaced_whole() {
        assert_eq!(
            relaunched(
                "weft launch --takeover --no-dns --trusted-subnets 10.0.0.0/8 --trusted-subnets 11.0.0.0/8 host1",
                "--no-dns=false --trusted-subnets 12.0.0.0/8 host2"
            ),
            "launch --takeover --trusted-subnets=12.0.0.0/8 --no-dns=false -- host2"
        );
    }
}
