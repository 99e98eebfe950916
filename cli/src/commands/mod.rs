//! One module per command or small family of commands, with its arguments, examples, action and output.
//!
//! To add a command, write its module and name it in [`ClientCommand`] and in its `dispatch`. The doc comments of
//! arguments are the help text, so they are written for users. Names and order of arguments follow Weave Net for the
//! commands that it has.
#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "the texts are help for people, who read [:PORT] as optional"
)]

mod attach;
mod capture;
mod check;
mod connect;
mod dns;
mod env;
mod expose;
mod gateway;
mod ipam;
pub mod lab;
pub mod launch;
mod migrate;
mod missed;
pub mod password;
mod ping;
mod policy;
pub mod proxy;
mod ps;
mod report;
mod reset;
mod revoke;
mod service;
mod settings;
mod setup;
mod status;
pub mod stop;
#[cfg(test)]
mod tests;
mod topology;
mod trace;
mod uninstall;
mod version;
pub mod watch;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use weft_api::Client;

use crate::Output;
use crate::caller::{Caller, Done};
use crate::flag_parsers::socket;

/// What every command understands.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// The router's control socket
    #[arg(long, global = true, env = "WEFT_SOCKET", value_name = "PATH",
          default_value = weft_api::routes::DEFAULT_SOCKET, value_parser = socket())]
    pub socket: PathBuf,
    /// Print one JSON value instead of text
    #[arg(long, global = true, help_heading = "With every command")]
    pub json: bool,
}

/// Commands that call a running router, in the order of the help.
#[derive(Debug, Clone, Subcommand)]
#[allow(
    missing_docs,
    reason = "a comment here would replace the help text of the command's arguments"
)]
pub enum ClientCommand {
    Stop(stop::StopArgs),
    Reset(reset::ResetArgs),
    Uninstall(uninstall::UninstallArgs),
    Version(version::VersionArgs),
    Connect(connect::ConnectArgs),
    Forget(connect::ForgetArgs),
    Prime(ipam::PrimeArgs),
    Rmpeer(ipam::RmpeerArgs),
    Revoke(revoke::RevokeArgs),
    Rmrange(ipam::RmrangeArgs),
    Attach(attach::AttachArgs),
    Detach(attach::DetachArgs),
    Expose(expose::ExposeArgs),
    Hide(expose::HideArgs),
    Ps(ps::PsArgs),
    DnsAdd(dns::DnsAddArgs),
    DnsRemove(dns::DnsRemoveArgs),
    DnsLookup(dns::DnsLookupArgs),
    DnsArgs(dns::DnsArgsArgs),
    Env(env::EnvArgs),
    Config(env::ConfigArgs),
    DockerBridgeIp(env::DockerBridgeIpArgs),
    AttachBridge(attach::AttachBridgeArgs),
    BridgeType(attach::BridgeTypeArgs),
    Migrate(migrate::MigrateArgs),
    Setup(setup::SetupArgs),
    /// The same as `setup cni`
    #[command(hide = true)]
    SetupCni(setup::SetupCniArgs),
    Status(status::StatusArgs),
    Ping(ping::PingArgs),
    Trace(trace::TraceArgs),
    Check(check::CheckArgs),
    /// The same as `status peers`, and so on
    #[command(flatten)]
    Part(status::PartCommand),
    Report(report::ReportArgs),
    Topology(topology::TopologyArgs),
    Watch(watch::WatchArgs),
    Capture(capture::CaptureArgs),
    Settings(settings::SettingsArgs),
    Set(settings::SetArgs),
    LogLevel(settings::LogLevelArgs),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
    #[command(subcommand)]
    Service(service::ServiceCommand),
    Password(password::PasswordArgs),
}

impl ClientCommand {
    async fn dispatch(self, caller: &mut Caller) -> Done {
        match self {
            Self::Stop(_) => stop::run(caller).await,
            Self::Reset(args) => reset::run(caller, &args).await,
            Self::Uninstall(args) => uninstall::run(caller, &args).await,
            Self::Version(_) => version::run(caller).await,
            Self::Connect(args) => connect::connect(caller, args).await,
            Self::Forget(args) => connect::forget(caller, args.peers).await,
            Self::Prime(_) => ipam::prime(caller).await,
            Self::Rmpeer(args) => ipam::rmpeer(caller, &args.peers).await,
            Self::Revoke(args) => revoke::run(caller, args).await,
            Self::Rmrange(args) => ipam::rmrange(caller, args).await,
            Self::Attach(args) => {
                // Where no router has run since the boot, none is about to be back.
                let dir = caller
                    .client
                    .socket()
                    .parent()
                    .and_then(|dir| dir.read_dir().ok());
                if dir.is_some_and(|mut files| files.next().is_some()) {
                    caller.client = caller.client.patient();
                }
                attach::run(caller, args).await
            }
            Self::Detach(args) => attach::run_detach(caller, args.operands).await,
            Self::Expose(args) => expose::run(caller, args).await,
            Self::Hide(args) => expose::run_hide(caller, &args).await,
            Self::Ps(args) => ps::run(caller, &args).await,
            Self::DnsAdd(args) => dns::add(caller, args).await,
            Self::DnsRemove(args) => dns::remove(caller, args).await,
            Self::DnsLookup(args) => dns::lookup(caller, &args.name).await,
            Self::DnsArgs(_) => dns::docker_args(caller).await,
            Self::Env(args) => env::run(caller, args.restore).await,
            Self::Config(_) => env::config(caller).await,
            Self::DockerBridgeIp(_) => env::docker_bridge_ip(caller).await,
            Self::AttachBridge(args) => {
                attach::attach_bridge(caller, &args.bridge, args.undo).await
            }
            Self::BridgeType(_) => attach::bridge_type(caller),
            Self::Migrate(args) => migrate::run(caller, args).await,
            Self::Setup(args) => setup::run(caller, args).await,
            Self::SetupCni(args) => setup::setup_cni_as_called(caller, &args).await,
            Self::Status(args) => status::run(caller, &args).await,
            Self::Ping(args) => ping::run(caller, &args.target).await,
            Self::Trace(args) => trace::run(caller, &args).await,
            Self::Check(args) => check::run(caller, &args).await,
            Self::Part(part) => status::show(caller, Some(part.into())).await,
            Self::Report(args) => report::run(caller, args).await,
            Self::Topology(args) => topology::run(caller, &args).await,
            Self::Watch(args) => watch::run(caller, &args).await,
            Self::Capture(args) => capture::run(caller, &args).await,
            Self::Settings(_) => settings::list(caller).await,
            Self::Set(args) => settings::set(caller, &args).await,
            Self::LogLevel(args) => settings::log_level(caller, &args).await,
            Self::Policy(what) => policy::run(caller, what).await,
            Self::Gateway(what) => gateway::run(caller, what).await,
            Self::Service(what) => service::run(caller, what).await,
            Self::Password(args) => password::run(caller, args).await,
        }
    }
}

/// Runs a command, prints its result or error, and returns the exit code.
pub fn run(command: ClientCommand, global: &GlobalArgs) -> ExitCode {
    let mut caller = Caller {
        client: Client::new(&global.socket),
        output: Output::new(global.json),
    };
    let done = match weft_linux::executor::new() {
        Ok(runtime) => runtime.block_on(command.dispatch(&mut caller)),
        Err(error) => Err(anyhow::Error::from(error).context("cannot start")),
    };
    ExitCode::from(caller.finish(done))
}
