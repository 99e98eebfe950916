//! One module per command or small family of commands, with its arguments, examples, action and output.
//!
//! To add a command, write its module, name it in [`ClientCommand`] and in its `dispatch`, and give it a heading in
//! `program::help`. `change` says what it may change. The doc comments of arguments are the help text, so they are written for operators: a machine
//! is a host, and the router is the process on it. `weave` has Weave Net's spellings.
#![allow(rustdoc::broken_intra_doc_links, reason = "the texts are help for people, who read [:PORT] as optional")]

mod admin;
mod apply;
mod attach;
mod capture;
mod change;
mod check;
mod dns;
mod env;
mod events;
mod gateway;
mod host;
mod host_paths;
mod invite;
pub(crate) mod join;
pub mod launch;
mod migrate;
mod missed;
mod network;
mod network_key;
mod password;
mod ping;
pub(crate) mod plugin;
mod policy;
mod project;
pub(crate) mod proxy;
mod ps;
mod report;
mod reset;
pub(crate) mod restart;
mod revoke;
mod service;
mod settings;
mod setup;
pub(crate) mod state;
mod status;
mod stop;
#[cfg(test)]
mod tests;
mod topology;
mod trace;
mod traffic;
mod uninstall;
mod version;
pub mod watch;
mod weave;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use weft_api::Client;
use weft_compose::provider;
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::flags::socket;
use weft_terminal::output::Output;

use self::dns::DnsArgs;
use self::status::StatusPart;

/// The options that every command accepts.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// The router's control socket
    #[arg(long, global = true, env = "WEFT_SOCKET", value_name = "PATH", help_heading = "Global options",
          default_value = weft_api::routes::DEFAULT_SOCKET, value_parser = socket())]
    pub socket: PathBuf,
    /// Print JSON instead of text
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
}

/// Commands that call a running router.
#[derive(Debug, Clone, Subcommand)]
#[allow(missing_docs, reason = "a comment here would replace the help text of the command's arguments")]
pub enum ClientCommand {
    Connect(host::ConnectArgs),
    Invite(invite::InviteArgs),
    Setup(setup::SetupArgs),
    Status(status::StatusArgs),
    #[command(alias = "down")]
    Stop(stop::StopArgs),
    Reset(reset::ResetArgs),
    Ps(ps::PsArgs),
    #[command(subcommand)]
    Project(project::ProjectCommand),
    Attach(attach::AttachArgs),
    Detach(attach::DetachArgs),
    Env(env::EnvArgs),
    #[command(subcommand)]
    Host(host::HostCommand),
    #[command(subcommand)]
    Network(network::NetworkCommand),
    Dns(dns::DnsArgs),
    #[command(subcommand)]
    Service(service::ServiceCommand),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    Password(password::PasswordArgs),
    Settings(settings::SettingsArgs),
    Apply(apply::ApplyArgs),
    Export(apply::ExportArgs),
    Check(check::CheckArgs),
    Events(events::EventsArgs),
    Trace(trace::TraceArgs),
    // `program` defines it, since it adds to these commands.
    #[command(skip)]
    Debug(DebugCommand),
    Uninstall(uninstall::UninstallArgs),
    Migrate(migrate::MigrateArgs),
    Version(version::VersionArgs),
    #[command(hide = true)]
    Compose(provider::ComposeArgs),
    #[command(flatten)]
    Weave(weave::WeaveCommand),
}

/// The commands of `weft debug` that call a running router.
#[derive(Debug, Clone, Subcommand)]
#[allow(missing_docs, reason = "as for `ClientCommand`")]
pub enum DebugCommand {
    Watch(watch::WatchArgs),
    Capture(capture::CaptureArgs),
    Report(report::ReportArgs),
    Topology(topology::TopologyArgs),
    /// List this host's connections, with their ciphers and why any have failed
    Connections,
    /// List the MAC table
    Macs,
}

impl ClientCommand {
    async fn dispatch(self, caller: &mut Caller) -> CommandResult {
        match self {
            Self::Connect(args) => host::connect(caller, args).await,
            Self::Invite(args) => invite::run(caller, args).await,
            Self::Setup(args) => setup::run(caller, args).await,
            Self::Status(args) => status::show(caller, args.part).await,
            Self::Stop(_) => stop::run(caller).await,
            Self::Reset(args) => reset::run(caller, &args).await,
            Self::Ps(args) => ps::run(caller, &args).await,
            Self::Attach(args) => attach::run(caller, args).await,
            Self::Detach(args) => attach::run_detach(caller, args).await,
            Self::Env(args) => env::run(caller, &args).await,
            Self::Host(command) => host::run(caller, command).await,
            Self::Network(command) => network::run(caller, command).await,
            Self::Dns(DnsArgs { command: Some(command) }) => dns::run(caller, command).await,
            Self::Dns(_) => status::show(caller, Some(StatusPart::Dns)).await,
            Self::Service(command) => service::run(caller, command).await,
            Self::Policy(command) => policy::run(caller, command).await,
            Self::Gateway(command) => gateway::run(caller, command).await,
            Self::Admin(command) => admin::run(caller, command).await,
            Self::Password(args) => password::run(caller, args).await,
            Self::Settings(args) => settings::run(caller, args).await,
            Self::Apply(args) => apply::run(caller, &args).await,
            Self::Export(_) => apply::export(caller).await,
            Self::Events(args) => events::run(caller, &args).await,
            Self::Check(args) => check::run(caller, &args).await,
            Self::Trace(args) => trace::run(caller, &args).await,
            Self::Debug(command) => command.dispatch(caller).await,
            Self::Uninstall(args) => uninstall::run(caller, &args).await,
            Self::Migrate(args) => migrate::run(caller, args).await,
            Self::Version(args) => version::run(caller, &args).await,
            Self::Project(command) => project::run(caller, &command).await,
            Self::Compose(args) => provider::run(caller, &args).await,
            Self::Weave(command) => weave::run(caller, command).await,
        }
    }
}

impl DebugCommand {
    async fn dispatch(self, caller: &mut Caller) -> CommandResult {
        match self {
            Self::Watch(args) => watch::run(caller, &args).await,
            Self::Capture(args) => capture::run(caller, &args).await,
            Self::Report(args) => report::run(caller, args).await,
            Self::Topology(args) => topology::run(caller, &args).await,
            Self::Connections => status::show(caller, Some(StatusPart::Connections)).await,
            Self::Macs => status::show(caller, Some(StatusPart::Macs)).await,
        }
    }
}

/// Runs a command, prints its result or error, and returns the exit code.
pub fn run(command: ClientCommand, global: &GlobalArgs) -> ExitCode {
    let mut caller =
        Caller { client: Client::new(&global.socket).escaping(!global.json), output: Output::new(global.json) };
    let done = match weft_linux::system::executor::new() {
        Ok(runtime) => runtime.block_on(change::run(command, &mut caller)),
        Err(error) => Err(anyhow::Error::from(error).context("cannot start")),
    };
    ExitCode::from(caller.finish(done))
}
