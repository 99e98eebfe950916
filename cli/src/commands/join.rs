//! `weft join`: redeems an invitation, saves the certificate and the network's settings, and starts the router.
//!
//! The router is another process, and starts from the state as after any reboot.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

use anyhow::{Context, bail};
use clap::Args;
use weft_api::Client;
use weft_api::values::decoded;
use weft_daemon::config;
use weft_daemon::startup::join::{Outcome, join};
use weft_linux::system::executor::block_on;
use weft_linux::system::files;
use weft_process::program::{TOKEN, UNIT};
use weft_settings::{Layers, Settings};
use weft_terminal::output::Output;
use weft_trust::Token;

use crate::GlobalArgs;
use crate::commands::launch::{self, greeting};
use crate::service::{self, Configuration};

/// Add this host to a network, by the line that `weft invite` printed
///
/// The host gets a certificate and the network's settings, and weft starts: as a service where there is systemd. While no
/// admin host answers, it keeps trying. On a host that has joined already it only starts weft, and leaves the invitation
/// unused.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft join weft1_…                        as printed
  weft join - </run/secrets/weft           the token from a file
  WEFT_TOKEN=… weft join --foreground      as the first process of a container")]
pub(crate) struct JoinArgs {
    /// Token that `weft invite` printed; - reads it from standard input
    #[arg(value_name = "TOKEN", env = TOKEN, hide_env_values = true, allow_hyphen_values = true)]
    token: OsString,
    /// Flags for `weft launch`; the service keeps them, and weft's variables, in /etc/weft/weft.toml
    #[arg(value_name = "LAUNCH_ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl JoinArgs {
    /// Returns the token's text and the arguments for `weft launch`. With the token in its variable, a flag may come first.
    fn split(&self) -> anyhow::Result<(String, Vec<OsString>)> {
        let first = self.token.to_string_lossy();
        if first == "-" || !first.starts_with('-') {
            return Ok((first.into_owned(), self.arguments.clone()));
        }
        let token = env::var_os(TOKEN).with_context(|| format!("give the token before the flags, or in {TOKEN}"))?;
        let arguments = [&self.token].into_iter().chain(&self.arguments).cloned().collect();
        Ok((token.to_string_lossy().into_owned(), arguments))
    }
}

pub(crate) fn run(global: &GlobalArgs, args: &JoinArgs) -> anyhow::Result<()> {
    let (token, arguments) = args.split()?;
    let settings = Layers::read(launch::flags_of_arguments(&arguments)?).and_then(Settings::merge)?;
    let token = read_token(&token)?;

    // Run every possible check before redeeming the invitation, which may be valid only once.
    config::check(&settings)?;
    if !weft_linux::has_net_admin() {
        bail!("weft needs the right to change the network (CAP_NET_ADMIN): run it as root");
    }
    if settings.name.is_some() {
        bail!("a host that joins by invitation is named after its key: leave --name out, and use --nickname");
    }
    let is_service = !settings.foreground && service::is_available(&global.socket, &settings.state_dir);
    let configuration = if is_service {
        Some(Configuration::with(&service::given_values(&settings), &env::current_dir()?)?)
    } else {
        None
    };

    let client = Client::new(&global.socket);
    let mut output = Output::new(global.json);
    let outcome = block_on(join(&client, &token, &settings.state_dir, |note| output.note(note)))??;
    let is_new = matches!(outcome, Outcome::Joined);
    output.note(if is_new { "this host has joined the network" } else { "this host is in that network already" });
    if !settings.foreground {
        service::note_manual_start(&mut output);
    }
    let is_running = block_on(client.network())?.is_ok();
    match configuration {
        Some(configuration) if is_running && !configuration.has_changes => Ok(output.changed(is_new)?),
        Some(configuration) => {
            start_service(&configuration, &mut output)
                .context("this host has joined, but its service does not start")?;
            greeting::greet(global, false);
            Ok(output.changed(true)?)
        }
        None if is_running && !settings.foreground && !settings.takeover => {
            if !service::given_values(&settings).is_empty() {
                output.note("weft is running, and keeps its settings: give the new ones to `weft restart`");
            }
            Ok(output.changed(is_new)?)
        }
        None => Err(exec_launch(global, &arguments, is_running && !settings.takeover))
            .context("this host has joined, but its router cannot be launched"),
    }
}

fn read_token(text: &str) -> anyhow::Result<Token> {
    if text != "-" {
        return Ok(text.parse()?);
    }
    let text = files::read_from(io::stdin(), files::MAX_SETTINGS_FILE_SIZE)
        .and_then(|bytes| decoded(&bytes))
        .context("cannot read the invitation from standard input")?;
    Ok(text.parse()?)
}

/// Saves the configuration, then enables and starts the service. A failure to save, as with a read-only `/etc`, is only
/// a warning, since the invitation has been used up by now.
fn start_service(configuration: &Configuration, output: &mut Output) -> anyhow::Result<()> {
    if let Err(error) = configuration.save() {
        output.note(&format!(
            "{error:#}: the service starts without the flags and variables of this command; put them into that file, \
             and run `weft restart`"
        ));
    }
    service::enable()?;
    service::control("restart", UNIT)
}

/// Replaces this process with `weft launch`, without the token in its environment. With `takeover`, as in a new
/// container, the new router takes over from the running one.
fn exec_launch(global: &GlobalArgs, arguments: &[OsString], takeover: bool) -> io::Error {
    Command::new("/proc/self/exe")
        .arg0("weft")
        .args(global.json.then_some("--json"))
        .arg("launch")
        .args(takeover.then_some("--takeover"))
        .args(arguments)
        .env("WEFT_SOCKET", &global.socket)
        .env_remove(TOKEN)
        .exec()
}
