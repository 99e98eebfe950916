//! `weft launch`: runs the router in this process or in the background, after the checks that its caller should see.
//!
//! A password given as an argument is first moved to the environment by re-executing, to keep it out of the process
//! list.

mod background;
mod boot;
mod frontend;
pub mod greeting;
mod warnings;

use std::ffi::OsString;

use anyhow::{anyhow, bail};
use clap::{Args, Command};
use weft_api::Report;
use weft_daemon::config::{self, adoption};
use weft_daemon::handover::standby;
use weft_daemon::kubernetes;
use weft_daemon::startup::{self, AlreadyRunning, Launch};
use weft_daemon::state::{self, Launched};
use weft_docker::proxy_process as proxy;
use weft_docker::sockets::DockerSockets;
use weft_linux::system::executor::block_on;
use weft_process::crash;
use weft_process::program::{PASSWORD, hide_password, start_over};
use weft_process::termination::{self, Termination};
use weft_router::Target;
use weft_settings::{Flags, Password, Settings};
use weft_terminal::flags;
use weft_terminal::output::{Output, summary};
use weft_trust::Token;

use self::background::running;
use self::frontend::Commands;
use crate::GlobalArgs;
use crate::env_file::{EnvFileRecord, PasswordState};
use crate::values::{LAUNCH, lenient};

/// Start weft on this host (also: `up`)
///
/// Returns once the router answers; a pipe gets the host's id. Containers can be attached from then on, even before
/// other hosts are reached. If a router is already running, the exit code is 3.
///
/// Only hosts that are named here or in `weft connect`, are invited, or have the password can join. With systemd, weft
/// becomes a service that starts at boot, and these flags are saved in /etc/weft/weft.toml.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft launch                                 the first host; `weft invite` adds the others
  weft launch host1 host2 host3               the same line on each of these hosts
  weft launch --ipalloc-range 172.28.0.0/16   the first host, with other addresses for containers
  weft launch --password-file FILE host1      a further host of a network with a password")]
#[command(args = flags::launch_arguments())]
pub struct LaunchArgs;

/// Parses the settings from the whole command line of a `weft launch`.
pub(crate) fn flags_of_command_line(words: &[OsString]) -> anyhow::Result<Flags> {
    let launch = LaunchArgs::augment_args(Command::new(LAUNCH)).alias("up");
    let definition = lenient(GlobalArgs::augment_args(Command::new("weft")).subcommand(launch));
    let matches = definition.try_get_matches_from(words).map_err(|error| anyhow!(summary(&error)))?;
    Ok(matches.subcommand_matches(LAUNCH).map(flags::from_command_line).unwrap_or_default())
}

/// Parses the settings from the arguments that another command passes on to `weft launch`.
pub(crate) fn flags_of_arguments(arguments: &[OsString]) -> anyhow::Result<Flags> {
    flags_of_command_line(&[&["weft".into(), LAUNCH.into()], arguments].concat())
}

/// Runs `weft launch`. `definition` is clap's definition of the whole command line.
///
/// # Errors
/// The settings conflict, a router is [`AlreadyRunning`], or the router did not come up.
pub(crate) fn run(global: &GlobalArgs, mut settings: Settings, definition: Command) -> anyhow::Result<()> {
    // A command that starts the router in the background keeps the default, since its interruption is no success.
    let termination = settings.foreground.then(Termination::install).transpose()?;
    if settings.peers.iter().any(|peer| Token::has_prefix(peer)) {
        bail!("this is the token of an invitation, not a host: give it to `weft join`");
    }
    for note in warnings::about_unused(&settings, &definition) {
        print_note(&note);
    }
    // The definition is large, and the router may run in this process for months.
    drop(definition);

    kubernetes::range::adopt(&settings, print_note)?;
    hide_password(&settings)?;
    let password = settings.read_password()?;
    let password = password.as_ref();
    if let Some(router) = crash::watched_pid() {
        crash::run(router, &global.socket, password);
        return Ok(());
    }
    if settings.kubernetes && password.is_none() && std::env::var_os(PASSWORD).is_some() {
        bail!(
            "{PASSWORD} is empty, and the nodes join by it: put a password into the Secret `weft` (`weft password` makes one)"
        );
    }

    let is_certified = adoption::inherit(&mut settings);
    let settings = &settings;
    config::check(settings)?;
    if settings.standing_by
        && let Some(termination) = &termination
    {
        print_note("another router has taken over; this one stands by until it is stopped, or that one ends");
        standby::until_needed(&settings.state_dir);
        return if termination.allows_re_execution()? { Err(start_over(password)) } else { Ok(()) };
    }

    check_not_running(global, settings)?;
    let last = Launched::last(&settings.state_dir);
    let sources = EnvFileRecord::inherited();
    check_password(settings, password, is_certified, last.as_ref(), &sources)?;
    let warnings = warnings::about_settings(settings, password, is_certified, last.as_ref());
    if let Some(termination) = &termination {
        return startup::run(&Launch {
            settings,
            socket: &global.socket,
            password,
            is_password_exact: !sources.alters_password(),
            log_warnings: warnings,
            variable_warnings: sources.warnings().collect(),
            frontend: &Commands,
            termination,
        });
    }

    for warning in &warnings {
        print_note(warning);
    }
    let becomes_service = boot::is_wanted(global, settings);
    if becomes_service {
        // An interruption would leave a router that works, but only until the next boot.
        termination::ignore_interruptions()?;
    }
    let report = background::start(&global.socket, settings, password)?;
    let docker = DockerSockets::expected(settings, &global.socket);
    let _ = block_on(docker.network());
    let service_note = becomes_service.then(|| boot::hand_over(settings, password));
    if becomes_service {
        // The service is a new router again, which has yet to learn the plugin's warnings.
        let _ = block_on(docker.checked());
    }
    print_started(global, settings, is_certified, report)?;
    greeting::greet(global, password.is_some());
    let mut output = Output::new(global.json);
    match service_note {
        Some(note) => output.note(&note),
        None if last.is_none() && !boot::is_left_to_caller(settings) => crate::service::note_manual_start(&mut output),
        None => {}
    }
    Ok(())
}

/// Fails if a router runs that is not to be replaced, or if the proxy could not listen.
fn check_not_running(global: &GlobalArgs, settings: &Settings) -> anyhow::Result<()> {
    if settings.takeover {
        return Ok(());
    }
    if let Some(report) = running(&global.socket) {
        let evidence = format!("the router of {} answers on {}", report.router.nickname, global.socket.display());
        return Err(AlreadyRunning(evidence).into());
    }
    if !settings.detached {
        proxy::check_listeners(settings, &global.socket)?;
    }
    Ok(())
}

/// Fails if the router would have no password, or another one, by mistake.
fn check_password(
    settings: &Settings,
    password: Option<&Password>,
    is_certified: bool,
    last: Option<&Launched>,
    sources: &EnvFileRecord,
) -> anyhow::Result<()> {
    let is_missing = password.is_none() && !is_certified;
    let uses_variable = settings.password_file.is_none() && !is_certified;
    sources.check(PasswordState {
        is_missing,
        was_missing: last.is_some_and(|last| !last.password),
        is_password_new: uses_variable && !last.is_some_and(Launched::may_have_altered_password),
    })?;
    if is_missing && !settings.no_resume && last.is_some_and(|last| last.password) {
        // A damaged state file hides the certificate in it.
        state::check_readable(&settings.state_dir)?;
        bail!(
            "this host had the network's password when it was launched last, and has none now: its peers would refuse it. Give the password as before (WEFT_PASSWORD, --password-file). If the host had a certificate, join again with a new invitation. To start a network without a password, run `weft launch --no-resume`"
        );
    }
    Ok(())
}

/// Prints the id of a router that has started in the background, and what it took from the last run.
fn print_started(global: &GlobalArgs, settings: &Settings, is_certified: bool, report: Report) -> anyhow::Result<()> {
    if let Some(kept) = &report.copied_state {
        print_note(&format!(
            "the state found here is another host's, copied with its disk: this is a new peer that owns nothing. The copy is kept as {kept}."
        ));
    }
    let resumed = resumed(&settings.peers, report.router.targets);
    // Kubernetes supplies the current nodes as peers, and an invited host is never given its peers.
    if !resumed.is_empty() && !is_certified && !settings.kubernetes && !settings.takeover {
        print_note(&format!(
            "connecting again to the peers of the last run: {}. `weft host forget` drops them, and so does `weft launch --no-resume`.",
            resumed.join(", ")
        ));
    }
    let name = report.router.name.to_string();
    let line = if global.json { serde_json::json!({ "name": name, "changed": true }).to_string() } else { name };
    let mut output = Output::new(global.json);
    // Scripts keep the id. A person is told the host's name by the greeting.
    if output.is_terminal() && !global.json && !weft_settings::weave::is_called_as_weave() {
        return Ok(());
    }
    Ok(output.text(&format!("{line}\n"))?)
}

/// Returns the targets that were not given this time, but were resumed from the last run.
fn resumed(given: &[String], mut targets: Vec<String>) -> Vec<String> {
    let given: Vec<_> =
        given.iter().filter_map(|text| text.parse::<Target>().ok()).map(|target| target.to_string()).collect();
    targets.retain(|target| !given.contains(target));
    targets
}

fn print_note(text: &str) {
    Output::new(false).note(text);
}

#[cfg(test)]
mod tests;
