//! The commands of Weave Net that weft's help does not list. Scripts depend on their output and exit codes, whether
//! they call the program as `weave` or as `weft`.

use clap::Subcommand;
use weft_terminal::caller::{Caller, CommandResult};

use crate::commands::{attach, dns, env, host, network, report, setup};

/// Weave Net's commands. The help of each names weft's own spelling, if there is one.
#[derive(Debug, Clone, Subcommand)]
pub enum WeaveCommand {
    /// The same as `weft host forget`
    #[command(hide = true)]
    Forget(host::ForgetArgs),
    /// The same as `weft host remove`
    #[command(hide = true)]
    Rmpeer(host::RemoveArgs),
    /// The same as `weft network wait`
    #[command(hide = true)]
    Prime,
    /// The same as `weft attach --host`
    #[command(hide = true)]
    Expose(attach::ExposeArgs),
    /// The same as `weft detach --host`
    #[command(hide = true)]
    Hide(attach::HideArgs),
    /// The same as `weft attach --bridge BRIDGE`
    #[command(hide = true)]
    AttachBridge(attach::AttachBridgeArgs),
    /// The same as `weft dns add`
    #[command(hide = true)]
    DnsAdd(dns::DnsNameArgs),
    /// The same as `weft dns remove`
    #[command(hide = true)]
    DnsRemove(dns::DnsNameArgs),
    /// The same as `weft dns lookup`
    #[command(hide = true)]
    DnsLookup(dns::LookupArgs),
    /// The same as `weft env --dns-args`
    #[command(hide = true)]
    DnsArgs(dns::DockerArgs),
    /// Print the option that sends a `docker` command through weft's proxy: `docker $(weft config) run`
    #[command(hide = true)]
    Config,
    /// Print the address of Docker's bridge
    #[command(hide = true)]
    DockerBridgeIp,
    /// Print which kind of bridge containers are on
    #[command(hide = true)]
    BridgeType,
    /// The same as `weft setup cni`
    #[command(hide = true)]
    SetupCni(setup::SetupCniArgs),
    /// The same as `weft debug report`
    #[command(hide = true)]
    Report(report::ReportArgs),
}

pub(crate) async fn run(caller: &mut Caller, command: WeaveCommand) -> CommandResult {
    use WeaveCommand::*;
    match command {
        Forget(args) => host::forget(caller, args).await,
        Rmpeer(args) => host::remove(caller, &args).await,
        Prime => network::wait(caller).await,
        Expose(args) => attach::expose(caller, args).await,
        Hide(args) => attach::hide(caller, &args.addresses).await,
        AttachBridge(args) => attach::attach_bridge(caller, &args.bridge, args.undo).await,
        DnsAdd(args) => dns::add(caller, args).await,
        DnsRemove(args) => dns::remove(caller, args).await,
        DnsLookup(args) => dns::lookup(caller, &args).await,
        DnsArgs(_) => dns::docker_args(caller).await,
        Config => env::config(caller).await,
        DockerBridgeIp => env::docker_bridge_ip(caller).await,
        BridgeType => caller.show(&"bridge", |kind| format!("{kind}\n")),
        SetupCni(args) => setup::setup_cni_as_called(caller, &args).await,
        Report(args) => report::run(caller, args).await,
    }
}
