//! `weft join`: redeems an invitation, saves the certificate and the network's settings, and starts the router.
//!
//! The token ends with this process: the router is another one, and starts from the state as after any reboot.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, bail};
use clap::Args;
use weft_api::Client;
use weft_api::values::decoded;
use weft_daemon::config;
use weft_daemon::process::program::{TOKEN, UNIT};
use weft_daemon::startup::join::join;
use weft_linux::system::executor::block_on;
use weft_linux::system::files;
use weft_settings::{Layers, Password, Settings};
use weft_trust::Token;

use crate::commands::launch::{self, greeting};
use crate::{GlobalArgs, Output, service};

/// Add this host to a network, by the line that `weft invite` printed
///
/// The host gets a certificate and the network's settings, and weft starts: as a service where there is systemd. On a
/// host that has joined already it only starts weft, and leaves the invitation unused.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft join weft1_…                    as printed
  weft join - </run/secrets/weft       the token from a file
  weft join weft1_… --foreground       as the first process of a container")]
pub(crate) struct JoinArgs {
    /// What `weft invite` printed; - reads it from standard input
    #[arg(value_name = "TOKEN", env = TOKEN, hide_env_values = true)]
    token: Password,
    /// Flags for `weft launch`; with any, no service is set up
    #[arg(value_name = "LAUNCH_ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

pub(crate) fn run(global: &GlobalArgs, args: &JoinArgs) -> anyhow::Result<()> {
    let settings = Layers::read(launch::flags_of_arguments(&args.arguments)?).and_then(Settings::merge)?;
    let token: Token = match args.token.as_str() {
        "-" => {
            let bytes = files::read_from(io::stdin(), files::MAX_SETTINGS)
                .context("cannot read the invitation from standard input")?;
            decoded(&bytes).parse()?
        }
        text => text.parse()?,
    };
    // All that can be known to fail comes first, since the invitation may serve only once.
    config::check(&settings)?;
    if !weft_linux::has_net_admin() {
        bail!("weft needs the right to change the network (CAP_NET_ADMIN): run it as root");
    }
    if settings.name.is_some() {
        bail!("a host that joins by invitation is named after its key: leave --name out, and use --nickname");
    }
    let client = Client::new(&global.socket);
    let mut output = Output::new(global.json);
    if block_on(join(&client, &token, &settings.state_dir))?? {
        output.note(&format!("this host has joined the network {}", token.network));
    } else {
        output.note("this host is in that network already");
        if block_on(client.network())?.is_ok() {
            return Ok(());
        }
    }
    if args.arguments.is_empty() && service::is_available(&global.socket, &settings.state_dir) {
        service::enable()?;
        service::control("restart", UNIT).context("this host has joined, but its service does not start")?;
        greeting::greet(global);
        return Ok(());
    }
    let error = Command::new("/proc/self/exe")
        .arg0("weft")
        .args(global.json.then_some("--json"))
        .arg("launch")
        .args(&args.arguments)
        .env("WEFT_SOCKET", &global.socket)
        .env_remove(TOKEN)
        .exec();
    Err(error).context("this host has joined, but its router cannot be launched")
}
