//! `weft`: the router, command line and OCI runtime in one program. Parses the arguments and dispatches to one of them.

#[cfg(test)]
mod advice;
mod completion;
mod help;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use weft::docker::{plugin, proxy};
use weft::env_file::{self, Sources};
use weft::state::command::{self as state, StateArgs};
use weft::{join, launch, restart, startup};
use weft_cli::commands::lab::LabArgs;
use weft_cli::commands::launch::greeting;
use weft_cli::{
    ClientCommand, DebugCommand, GlobalArgs, LaunchArgs, Output, ProxyArgs, exit, summary, values, variables, weave,
    weave_name, with_causes,
};
use weft_engines::cni::{self, netavark};
use weft_engines::docker::runtime;

use crate::help::Headings;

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
    Launch(Box<LaunchArgs>),
    Join(join::JoinArgs),
    Restart(restart::RestartArgs),
    /// Succeed once the router of this container has taken over; the startup probe of a pod
    #[command(hide = true)]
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
    /// The same as `weft debug state`
    #[command(hide = true)]
    State(StateArgs),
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
        /// Where to put the pages, one for each command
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

fn main() -> ExitCode {
    // The kernel names a process after the path that was run, which is often /proc/self/exe or a link.
    let _ = weft_linux::system::process::set_name(c"weft");
    let words: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = called_by_docker(&words) {
        return code;
    }
    if let Err(error) = env_file::apply(&words, Weft::command) {
        Output::new(false).error(&with_causes(&error), None);
        return exit::ERROR.into();
    }
    let asked = values::parse::<Weft>(&words).unwrap_or_else(|error| {
        if let Some(located) = Sources::inherited().locate(&summary(&error)).filter(|_| error.use_stderr()) {
            Output::new(false).error(&located, None);
            std::process::exit(error.exit_code());
        }
        // Weave Net scripts expect a single exit code for all errors.
        if weave_name::is_called() && error.use_stderr() {
            let _ = error.print();
            std::process::exit(exit::ERROR.into());
        }
        error.exit()
    });
    let Weft { global, command } = asked.parsed;
    let done = match command {
        Command::Lab(args) => return weft_cli::commands::lab::run(args),
        Command::Client(ClientCommand::Version(mut args)) => {
            args.commit = weft_commit::commit!();
            return weft_cli::run(ClientCommand::Version(args), &global);
        }
        Command::Client(command) => return weft_cli::run(command, &global),
        Command::Debug(Debug::Client(command)) => {
            return weft_cli::run(ClientCommand::Debug(command), &global);
        }
        Command::Restart(args) => restart::run(&global, &args, &Weft::command()),
        Command::Join(args) => {
            let words = [&["weft".into(), "launch".into()], args.arguments.as_slice()].concat();
            let launch = read_launch(&words).map_err(anyhow::Error::msg);
            launch.and_then(|launch| join::run(&global, &args, &launch))
        }
        Command::Probe => restart::probe(&global),
        Command::Plugin(args) => plugin::run(&global.socket, &args),
        Command::Proxy(args) => proxy::run(&global, &args),
        Command::State(args) | Command::Debug(Debug::State(args)) => state::run(&global, &args),
        Command::Completion { shell } => completion::complete(shell, &Weft::command()).map_err(Into::into),
        Command::ManPages { to } => completion::pages(&to, Weft::command()).map_err(Into::into),
        Command::Launch(mut args) => {
            say(&global, &unused(&args, &asked.variables));
            let set = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
            say(&global, &variables::unknown(&Weft::command(), set));
            args.follow_weave_net();
            args.settings = asked.settings;
            let launched = launch::launch(&global, &args, read_again);
            if launched.is_ok() && !args.foreground {
                greeting::greet(&global);
            }
            launched
        }
    };
    let Err(error) = done else {
        return exit::OK.into();
    };
    let text = asked.variables.named(&with_causes(&error));
    let text = Sources::inherited().locate(&text).unwrap_or(text);
    Output::new(global.json).error(&text, None);
    match error.is::<startup::AlreadyRunning>() {
        true => exit::ALREADY_RUNNING.into(),
        false => exit::ERROR.into(),
    }
}

/// Parses the arguments of `launch` again, since the configuration file may have changed.
fn read_again() -> Result<LaunchArgs, String> {
    read_launch(&Vec::from_iter(std::env::args_os()))
}

fn read_launch(words: &[OsString]) -> Result<LaunchArgs, String> {
    let asked = values::parse::<Weft>(words).map_err(|error| summary(&error))?;
    let Command::Launch(mut args) = asked.parsed.command else {
        return Err("this process was not started by `weft launch`".to_owned());
    };
    args.follow_weave_net();
    args.settings = asked.settings;
    Ok(*args)
}

/// Notes about options of `launch` that are ignored or possibly unintended.
fn unused(args: &LaunchArgs, variables: &variables::Variables) -> Vec<String> {
    let mut notes = args.weave.notes();
    let flag = "--ipalloc-range";
    let variable = variables.named(flag);
    if variable != flag && args.ipam.ipalloc_range.iter().all(|range| range.0.is_none()) {
        notes.push(format!("{variable} is empty: this host gives out no addresses"));
    }
    notes
}

fn say(global: &GlobalArgs, notes: &[String]) {
    let mut output = Output::new(global.json);
    notes.iter().for_each(|note| output.note(note));
}

/// Handles the commands that container engines run for each container. They must be very cheap, so they are recognized
/// by name alone.
fn called_by_docker(words: &[OsString]) -> Option<ExitCode> {
    let (called, rest) = words.split_first()?;
    let called = Path::new(called).file_name().unwrap_or_default();
    if called == weave_name::NAME {
        if let Some(why) = weave_name::removed(rest) {
            Output::new(false).error(&why, None);
            return Some(exit::ERROR.into());
        }
        let around = match weave_name::Surroundings::of(rest, |name| std::env::var_os(name)) {
            Ok(around) => around,
            Err(why) => {
                Output::new(false).error(&why, None);
                return Some(exit::ERROR.into());
            }
        };
        if let Some(note) = around.note {
            Output::new(false).note(note);
        }
        let program = std::env::current_exe().unwrap_or_else(|_| "weft".into());
        let mut command = around.command(program.as_os_str(), rest);
        // `exec` returns only on error.
        let error = anyhow::Error::from(command.exec());
        Output::new(false).error(&with_causes(&error), None);
        return Some(exit::ERROR.into());
    }
    if let Some(name @ (weave::cni::NET | weave::cni::IPAM)) = called.to_str() {
        return Some(weave::cni::run(name));
    }
    if called == runtime::NAME {
        return Some(runtime::run(rest));
    }
    if called == cni::NAME {
        return Some(cni::run());
    }
    if called == cni::portmap::NAME {
        return Some(cni::portmap::run());
    }
    if let Some(code) = netavark::called(rest) {
        return Some(code);
    }
    let (command, rest) = rest.split_first()?;
    match command.to_str()? {
        "runc" => Some(runtime::run(rest)),
        "hook" => Some(runtime::hook::run(rest)),
        _ => None,
    }
}
