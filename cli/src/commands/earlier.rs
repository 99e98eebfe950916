//! Spellings that are not in the help: those of earlier releases and of Weave Net, on whose output and exit codes scripts
//! depend, and a few that people type by habit.

use clap::Subcommand;

use super::status::StatusPart;
use super::{attach, capture, dns, env, host, network, ping, report, revoke, settings, setup, status, topology, watch};
use crate::caller::{Caller, CommandResult};

/// Hidden commands. The help of each names the command that has taken its place.
#[derive(Debug, Clone, Subcommand)]
pub enum EarlierCommand {
    /// The same as `weft host forget`
    #[command(hide = true)]
    Forget(host::ForgetArgs),
    /// The same as `weft host remove`
    #[command(hide = true)]
    Rmpeer(host::RemoveArgs),
    /// The same as `weft host revoke`
    #[command(hide = true)]
    Revoke(revoke::RevokeArgs),
    /// The same as `weft network wait`
    #[command(hide = true)]
    Prime,
    /// The same as `weft network remove-range`
    #[command(hide = true)]
    Rmrange(network::RemoveRangeArgs),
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
    /// The same as `weft trace` with one argument
    #[command(hide = true)]
    Ping(ping::PingArgs),
    /// The same as `weft debug report`
    #[command(hide = true)]
    Report(report::ReportArgs),
    /// The same as `weft debug topology`
    #[command(hide = true)]
    Topology(topology::TopologyArgs),
    /// The same as `weft debug watch`
    #[command(hide = true)]
    Watch(watch::WatchArgs),
    /// The same as `weft debug capture`
    #[command(hide = true)]
    Capture(capture::CaptureArgs),
    /// The same as `weft settings set`
    #[command(hide = true)]
    Set(settings::SetArgs),
    /// The same as `weft settings set log-level`
    #[command(hide = true)]
    LogLevel(settings::LogLevelArgs),
    /// List all hosts with their connections; see `weft host list`
    #[command(hide = true)]
    Peers,
    /// The same as `weft debug connections`
    #[command(hide = true)]
    Connections,
    /// List the addresses that the router connects to; see `weft host list`
    #[command(hide = true)]
    Targets,
    /// The same as `weft debug macs`
    #[command(hide = true)]
    Macs,
    /// List the hosts that own addresses; see `weft network ranges`
    #[command(hide = true)]
    Ipam,
    /// List the networks; see `weft network list`
    #[command(hide = true)]
    Networks,
    /// The same as `weft host list`
    #[command(hide = true)]
    Hosts,
    /// The same as `weft service list`
    #[command(hide = true)]
    Services,
    /// The same as `weft policy list`
    #[command(hide = true)]
    Policies,
    /// The same as `weft gateway list`
    #[command(hide = true)]
    Gateways,
}

pub(super) async fn run(caller: &mut Caller, command: EarlierCommand) -> CommandResult {
    use EarlierCommand::*;
    match command {
        Forget(args) => host::forget(caller, args).await,
        Rmpeer(args) => host::remove(caller, &args).await,
        Revoke(args) => revoke::run(caller, args).await,
        Prime => network::wait(caller).await,
        Rmrange(args) => network::remove_range(caller, args).await,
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
        Ping(args) => ping::run(caller, &args.target).await,
        Report(args) => report::run(caller, args).await,
        Topology(args) => topology::run(caller, &args).await,
        Watch(args) => watch::run(caller, &args).await,
        Capture(args) => capture::run(caller, &args).await,
        Set(args) => settings::set(caller, &args).await,
        LogLevel(args) => settings::log_level(caller, &args).await,
        Peers => status::show(caller, Some(StatusPart::Peers)).await,
        Connections => status::show(caller, Some(StatusPart::Connections)).await,
        Targets => status::show(caller, Some(StatusPart::Targets)).await,
        Macs => status::show(caller, Some(StatusPart::Macs)).await,
        Ipam => status::show(caller, Some(StatusPart::Ipam)).await,
        Networks => status::show(caller, Some(StatusPart::Networks)).await,
        Hosts => status::show(caller, Some(StatusPart::Hosts)).await,
        Services => status::show(caller, Some(StatusPart::Services)).await,
        Policies => status::show(caller, Some(StatusPart::Policies)).await,
        Gateways => status::show(caller, Some(StatusPart::Gateways)).await,
    }
}
