//! The whole program: the list of its commands, and `main`, which dispatches them and returns the exit code.

mod completion;
mod failed_service;
mod help;
mod other_names;

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use weft_daemon::startup::AlreadyRunning;
use weft_lab::{self as lab, LabArgs};
use weft_settings::weave::is_called_as_weave;
use weft_settings::{Layers, Settings};
use weft_terminal::exit;
use weft_terminal::output::{Output, summary, with_causes};

use self::help::Headings;
use crate::commands::launch::{self, LaunchArgs};
use crate::commands::proxy::{self, ProxyArgs};
use crate::commands::state::{self, StateArgs};
use crate::commands::{self, ClientCommand, DebugCommand, GlobalArgs, join, plugin, restart};
use crate::env_file::{self, EnvFileRecord};
use crate::values::{self, ParsedCommand};

/// One network for containers on many hosts
#[derive(Parser)]
#[command(name = "weft", version, max_term_width = 100, with_headings())]
struct Weft {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(alias = "up")]
    Launch(LaunchArgs),
    Join(join::JoinArgs),
    Restart(restart::RestartArgs),
    /// Succeed once the router of this container has taken over; the startup probe of a pod
    #[command(after_help = "Example:\n  docker exec NEW weft probe   before the old router's container is removed")]
    Probe,
    /// Serve Docker's API; started by `launch`
    #[command(hide = true)]
    Proxy(ProxyArgs),
    #[command(flatten)]
    Client(ClientCommand),
    /// Emulate a network of several hosts on this machine
    #[command(override_usage = "weft lab [OPTIONS] [-- <LAUNCH_ARGUMENT>...]\n       weft lab <COMMAND> [OPTIONS]")]
    Lab(LabArgs),
    #[command(subcommand)]
    Debug(Debug),
    #[command(hide = true)]
    Plugin(plugin::PluginArgs),
    /// Generate shell completions
    #[command(after_help = "Example:\n  source <(weft completion bash)")]
    Completion {
        /// The shell
        #[arg(value_name = "SHELL")]
        shell: Shell,
    },
    /// Write manual pages, as packages have them
    #[command(hide = true)]
    ManPages {
        /// Directory for the pages, one for each command
        #[arg(value_name = "DIR")]
        to: PathBuf,
    },
}

/// Watch and capture traffic, and inspect the router
#[derive(Subcommand)]
#[command(after_help = "\
Examples:
  weft debug watch --dropped            connections that fail, and why
  weft debug report --bundle weft.txt   everything for a bug report, without secrets")]
enum Debug {
    #[command(flatten)]
    Client(DebugCommand),
    State(StateArgs),
}

/// Runs the program with the arguments of this process. `commit` is the one that it is built from, if that is known.
pub fn main(commit: Option<&'static str>) -> ExitCode {
    // The kernel names a process after the path that was run, which is often /proc/self/exe or a link.
    let _ = weft_linux::system::process::set_name(c"weft");
    let words: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = other_names::run(&words) {
        return code;
    }
    if let Err(error) = env_file::apply(&words, Weft::command) {
        fail(wants_json(), &with_causes(&error));
        return exit::ERROR.into();
    }

    let ParsedCommand { parsed: Weft { global, command }, mut variables, flags } =
        values::parse::<Weft>(&words).unwrap_or_else(|error| exit_with_usage(&error));
    let done = match command {
        Command::Lab(args) => return lab::run(args),
        Command::Client(ClientCommand::Version(mut args)) => {
            args.commit = commit;
            return commands::run(ClientCommand::Version(args), &global);
        }
        Command::Client(command) => return commands::run(command, &global),
        Command::Debug(Debug::Client(command)) => return commands::run(ClientCommand::Debug(command), &global),
        Command::Launch(LaunchArgs) => {
            let settings = Layers::read(flags)
                .and_then(Settings::merge)
                .unwrap_or_else(|error| exit_with_usage(&values::usage_error(&error)));
            variables.add_settings(&settings);
            launch::run(&global, settings, Weft::command())
        }
        Command::Restart(args) => restart::run(&global, &args),
        Command::Join(args) => join::run(&global, &args),
        Command::Probe => restart::probe(&global),
        Command::Plugin(args) => plugin::run(&global, args),
        Command::Proxy(args) => proxy::run(&global, &args, flags),
        Command::Debug(Debug::State(args)) => state::run(&global, &args),
        Command::Completion { shell } => completion::complete(shell, &Weft::command()).map_err(Into::into),
        Command::ManPages { to } => completion::pages(&to, Weft::command()).map_err(Into::into),
    };

    let Err(error) = done else {
        return exit::OK.into();
    };
    if error.is::<AlreadyRunning>() {
        fail(global.json, &with_causes(&error));
        return exit::ALREADY_RUNNING.into();
    }
    let text = variables.with_origins(&with_causes(&error));
    let text = EnvFileRecord::inherited().locate(&text).unwrap_or(text);
    fail(global.json, &text);
    exit::ERROR.into()
}

/// Prints the error with which the program ends.
fn fail(json: bool, text: &str) {
    eprint_priority();
    Output::new(json).error(text, None);
    failed_service::record(text);
}

/// Marks the next line as an error for systemd's journal, if standard error leads there.
fn eprint_priority() {
    let _ = io::stderr().write_all(weft_process::log::error_priority().as_bytes());
}

/// Returns whether `--json` is among arguments that cannot be parsed.
fn wants_json() -> bool {
    std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
}

/// Prints the help or a mistake in the arguments, and exits.
fn exit_with_usage(error: &clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    if let Some(located) = EnvFileRecord::inherited().locate(&summary(error)) {
        fail(wants_json(), &located);
        std::process::exit(error.exit_code());
    }
    Output::new(wants_json()).error_as_json(&summary(error), None);
    eprint_priority();
    let _ = error.print();
    failed_service::record(&summary(error));
    // Weave Net scripts expect a single exit code for all errors.
    std::process::exit(if is_called_as_weave() { exit::ERROR.into() } else { error.exit_code() })
}

#[cfg(test)]
mod advice;
