//! The arguments of every command but `launch`, as typed.
//!
//! Argument names and order follow Weave Net for the commands that it has. The doc comments here are the help text, so
//! they are written for users.
#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "the texts are help for people, who read [:PORT] as optional"
)]

pub(crate) mod diagnosis;
pub(crate) mod gateway;
pub(crate) mod migrate;
pub(crate) mod passwords;
pub(crate) mod peers;
pub(crate) mod policy;
pub(crate) mod service;
pub(crate) mod setup;
mod status;

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use weft_api::Cidr;
use weft_engines::attach::bits;
use weft_engines::list::Which;
use weft_engines::{AddressSpec, ParseAddressError, ParseTargetError, Target};
use weft_wire::NetworkKey;

use self::diagnosis::{CHECK_HELP, CheckArgs, PING_HELP, TRACE_HELP, TraceArgs};
use self::gateway::{GATEWAY_HELP, GatewayCommand};
use self::migrate::Step;
use self::passwords::{PASSWORD_HELP, PasswordCommand};
use self::peers::{ConnectArgs, RevokeArgs};
use self::policy::{POLICY_HELP, PolicyCommand};
use self::service::{SERVICE_HELP, ServiceCommand};
use self::setup::{SetupArgs, SetupCniArgs};
pub use self::status::{PartCommand, ReportArgs, StatusArgs, StatusPart};
use crate::capture::{CAPTURE_HELP, CaptureArgs};
use crate::flag_parsers::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR, Ifname, socket};
use crate::launch::LogLevel;
use crate::topology::TopologyFormat;
use crate::values::duration;
use crate::watch::{WATCH_HELP, WatchArgs};
use crate::weave::AttachFlags;

/// What every command understands.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// The router's control socket
    #[arg(long, global = true, env = "WEFT_SOCKET", value_name = "PATH",
          default_value = weft_api::routes::DEFAULT_SOCKET, value_parser = socket())]
    pub socket: PathBuf,
    /// Print one JSON value instead of text
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    pub json: bool,
}

/// Commands that call a running router.
#[derive(Debug, Clone, Subcommand)]
pub enum ClientCommand {
    /// Stop the router; containers of this host keep talking to each other
    Stop,
    /// Remove all that weft keeps and made on this host
    ///
    /// Hands this peer's addresses to another peer, stops the router, and deletes its state, its key
    /// included, and the bridge. Containers lose the network; the host is a new peer afterwards.
    Reset(ResetArgs),
    /// Print the version of this program, and of the router if that is another
    Version,
    /// Connect to more peers
    ///
    /// Waits up to 3 seconds and says how it went. Success means that they are tried until they answer;
    /// `weft status connections` shows how that goes. They are kept until `weft forget`.
    Connect(ConnectArgs),
    /// Stop connecting to peers; open connections stay up
    Forget {
        /// Peers, written as they were given to `launch` or `connect`
        #[arg(value_name = "PEER", required = true, value_delimiter = ',')]
        peers: Vec<String>,
    },
    /// Wait until the address range is divided among the peers
    ///
    /// Run it once on a new cluster if the first container must not wait for that.
    Prime,
    /// Take over the addresses of peers that are gone for good
    ///
    /// Use this only if the router, the containers and the state directory of each of these peers will never come back.
    /// This peer takes over their addresses at once, and they stop being electors. If one does come back, its
    /// containers lose the addresses that were given out again. Without this command the electors take a dead peer over
    /// a day after they last heard of it.
    Rmpeer {
        /// Names or nicknames of peers; see `weft status ipam`
        #[arg(value_name = "PEER", required = true)]
        peers: Vec<String>,
    },
    /// Shut hosts out for good, though they know the password
    ///
    /// All other hosts within reach get a new password at once, and keep their connections; it is printed. The hosts that
    /// are shut out cannot come back without it, under whatever name, and their addresses are taken over. Hosts that are
    /// away meanwhile must be launched with the new password.
    Revoke(RevokeArgs),
    /// Remove address ranges that no container uses, such as one that was mistyped
    ///
    /// A range made by `net:SUBNET` or by Docker goes by itself a day after it was used last. One of
    /// --ipalloc-range goes when no host is launched with it any more.
    Rmrange {
        /// Address ranges, as `weft status ipam` shows them
        #[arg(value_name = "SUBNET", required = true)]
        ranges: Vec<Cidr>,
    },
    /// Put a container on the network, and print its addresses
    ///
    /// It gets an interface `ethwe`. Attaching again adds further addresses.
    #[command(after_help = ATTACH_HELP, override_usage = "weft attach [OPTIONS] [ADDR]... <CONTAINER>")]
    Attach(AttachArgs),
    /// Take a container, or some of its addresses, off the network, and print them
    #[command(after_help = DETACH_HELP, override_usage = "weft detach [OPTIONS] [ADDR]... <CONTAINER>")]
    Detach {
        /// Addresses to take away, then the container.
        #[arg(value_name = "ADDR|CONTAINER", required = true, hide = true)]
        operands: Vec<AddressOrTarget>,
    },
    /// Give the host itself an address on the network, and print it
    #[command(after_help = ADDRESS_HELP, disable_help_flag = true)]
    Expose(ExposeArgs),
    /// Remove the host's address from the network, and print it
    #[command(after_help = ADDRESS_HELP)]
    Hide {
        /// Addresses to take back [default: net:default, all that are of the default subnet]
        #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
        addresses: Vec<AddressSpec>,
    },
    /// List what is on the network on this host: name, MAC, addresses
    Ps {
        /// Containers to show [default: all, and the host as weft:expose]
        #[arg(value_name = "TARGET")]
        targets: Vec<Which>,
    },
    /// Give a container or an address a name
    ///
    /// With a container: its addresses [default: all it holds] and its name [default: what Docker calls
    /// it]. Without: addresses outside the network, and --name.
    #[command(disable_help_flag = true)]
    DnsAdd(DnsNameArgs),
    /// Remove names from a container or an address
    ///
    /// Removes all names that match; without --name, every name of the container or address.
    #[command(disable_help_flag = true)]
    DnsRemove(DnsNameArgs),
    /// Print the addresses of a name, one a line; exit code 4 if there are none
    DnsLookup {
        /// The name, with or without the domain
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Print the options that let `docker run` use weft's names: --dns and --dns-search
    #[command(disable_help_flag = true)]
    DnsArgs(DnsArgsArgs),
    /// Make `docker run` put containers on the network: `eval $(weft env)`
    ///
    /// Prints shell variables that send Docker's commands through weft's proxy. Everything else
    /// works as before; -e WEFT_CIDR=none keeps a container off the network.
    Env {
        /// Print what takes it back: `eval $(weft env --restore)`
        #[arg(long)]
        restore: bool,
    },
    /// Print the option that sends a `docker` command through weft's proxy: `docker $(weft config) run`
    #[command(hide = true)]
    Config,
    /// Print the address of Docker's bridge
    #[command(hide = true)]
    DockerBridgeIp,
    /// Connect another bridge of this host to the network, such as docker0 with its containers
    ///
    /// Containers there need addresses of their own in the network's range to use it.
    AttachBridge {
        /// The other bridge
        #[arg(value_name = "BRIDGE", default_value = "docker0")]
        bridge: Ifname,
        /// Take it off again
        #[arg(long)]
        undo: bool,
    },
    /// Print which kind of bridge containers are on
    #[command(hide = true)]
    BridgeType,
    /// Move a running cluster of Weave Net to weft, host by host
    #[command(subcommand)]
    Migrate(Step),
    /// Set up Docker, podman or Kubernetes on this host to use weft
    Setup(SetupArgs),
    /// The same as `setup cni`
    #[command(hide = true)]
    SetupCni(SetupCniArgs),
    /// Show the router's state
    Status(StatusArgs),
    /// Check whether a container or a host answers, and show the path to it
    ///
    /// If it does not answer, shows the step that fails: name, address, host, path or container.
    #[command(after_help = PING_HELP)]
    Ping {
        /// Name or address of a container, or name of a host
        #[arg(value_name = "NAME")]
        target: String,
    },
    /// Find out, step by step, why a container of this host cannot reach another one
    ///
    /// Checks its interface, the policies of both containers, the path between their hosts, and whether the other one
    /// answers. It then connects to a TCP port from FROM's network namespace; for a UDP port only the policies are checked. The exit code is 1
    /// if a step does not pass.
    #[command(after_help = TRACE_HELP)]
    Trace(TraceArgs),
    /// Check all hosts of the network and their connections for problems
    ///
    /// Asks every host for its connections to all others, its MTU, clock, names and warnings. Each problem is one
    /// line, with what to do about it; the exit code is 1 if there is any.
    #[command(after_help = CHECK_HELP)]
    Check(CheckArgs),
    /// The same as `status peers`, and so on
    #[command(flatten)]
    Part(PartCommand),
    /// Print everything about the router as JSON
    Report(ReportArgs),
    /// Print a picture of the hosts and their connections
    Topology {
        /// What is printed
        #[arg(long, value_name = "FORMAT", default_value = "dot")]
        format: TopologyFormat,
    },
    /// Show the connections of this host's containers as they happen, and which get no answer
    ///
    /// Prints each connection, datagram and ping once it is answered or refused, or after three seconds without an
    /// answer, with the reason.
    #[command(after_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Write frames of a container, or to and from another host, into a file for Wireshark
    #[command(after_help = CAPTURE_HELP)]
    Capture(CaptureArgs),
    /// List the router's settings, and where each comes from
    ///
    /// `/etc/weft/weft.toml` (WEFT_CONFIG) has the long flags of `weft launch` as keys, and `peers`. Flags and
    /// variables win over it. `systemctl reload weft` has the router take over what changed there.
    Settings,
    /// Change a setting of the running router, until it is reloaded or restarted
    Set {
        /// advertise-address, conn-limit, log-level, peers or trusted-subnets
        #[arg(value_name = "SETTING")]
        name: String,
        /// As for `weft launch`; without a value the default applies again
        #[arg(value_name = "VALUE")]
        values: Vec<String>,
    },
    /// Change what the running router logs, until it is started anew
    LogLevel {
        /// Lines of this level and above
        #[arg(value_name = "LEVEL")]
        level: LogLevel,
    },
    /// Control which containers may talk to each other, on all hosts
    ///
    /// Containers that no policy selects are not restricted. For a selected one, only traffic that a rule of one of its
    /// policies allows passes.
    #[command(subcommand, after_help = POLICY_HELP)]
    Policy(PolicyCommand),
    /// Give containers one fixed source address outside the network, or routes to other subnets
    ///
    /// One host carries a gateway; when it fails, the next one takes over within seconds.
    #[command(subcommand, after_help = GATEWAY_HELP)]
    Gateway(GatewayCommand),
    /// Give all containers with a label one name and one address, on all hosts
    ///
    /// Each connection goes to one of them, chosen at random in the client's kernel. It sees the client's address.
    #[command(subcommand, after_help = SERVICE_HELP)]
    Service(ServiceCommand),
    /// Print a fresh password of 128 bits, or replace the network's
    #[command(after_help = PASSWORD_HELP)]
    Password {
        /// What to do with the network's passwords.
        #[command(subcommand)]
        what: Option<PasswordCommand>,
    },
}

/// Arguments of `reset`.
#[derive(Debug, Clone, Args)]
pub struct ResetArgs {
    /// Reset even if the router is not running
    ///
    /// Its addresses are not handed over then: run `weft rmpeer` with its name on another peer.
    #[arg(long)]
    pub force: bool,
    /// Give this host an identity of its own, because its state is a copy of another host's
    ///
    /// Nothing is handed over, for key and addresses are the other host's. The state is kept beside where
    /// it was, as cloned-SECONDS.json.
    #[arg(long)]
    pub identity: bool,
    /// Directory of what survives a restart, as given to `weft launch`
    #[arg(long, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// Name of the bridge, as given to `weft launch`
    #[arg(long, env = "WEFT_BRIDGE", value_name = "NAME", default_value = "weft")]
    pub bridge: Ifname,
    /// Name of the router's port of that bridge, as given to `weft launch`
    #[arg(
        long,
        env = "WEFT_TAP",
        value_name = "NAME",
        default_value = "weft-tap"
    )]
    pub tap: Ifname,
    /// Name of the VXLAN interface used on trusted subnets
    #[arg(
        long,
        env = "WEFT_VXLAN",
        value_name = "NAME",
        default_value = "weft-vx"
    )]
    pub vxlan: Ifname,
    /// Socket of Docker's network plugin, as given to `weft launch`
    #[arg(long, env = "WEFT_PLUGIN_SOCKET", value_name = "PATH", default_value = DEFAULT_PLUGIN_SOCKET, value_parser = socket())]
    pub plugin_socket: PathBuf,
}

/// Arguments of `attach`.
#[derive(Debug, Clone, Args)]
pub struct AttachArgs {
    /// Addresses wanted, then the container.
    #[arg(value_name = "ADDR|CONTAINER", required = true, hide = true)]
    pub operands: Vec<AddressOrTarget>,
    /// Name it gets [default: what Docker calls it, if it is a Docker container]
    #[arg(short, long, value_name = "FQDN", conflicts_with = "without_dns")]
    pub name: Option<String>,
    /// Network it is put on: a name, or subnet:A.B.C.D/N for one of Docker's known by its subnet. The
    /// interface there is called `ethwe-NAME`
    #[arg(long, value_name = "NAME", value_parser = NetworkKey::typed, default_value = "default")]
    pub network: NetworkKey,
    /// Leave multicast to the container's other interfaces
    #[arg(long)]
    pub no_multicast_route: bool,
    /// Give it neither a name nor a route to the resolver
    #[arg(long)]
    pub without_dns: bool,
    /// Label that policies can select, in addition to the container's Docker labels; can be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    pub labels: Vec<(String, String)>,
    /// Limit its traffic to this many bits per second in each direction, such as 50M
    #[arg(long, value_name = "RATE", value_parser = bits)]
    pub bandwidth: Option<u64>,
    /// Give up if there is no address after this time, such as 30s [default: wait]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    /// Flags of Weave Net.
    #[command(flatten)]
    pub weave: AttachFlags,
}

/// Arguments of `expose`.
#[derive(Debug, Clone, Args)]
pub struct ExposeArgs {
    /// Addresses wanted [default: net:default]
    #[arg(value_name = "ADDR", value_delimiter = ',', value_parser = address_spec)]
    pub addresses: Vec<AddressSpec>,
    /// Name the host gets there
    #[arg(short, short_alias = 'h', long, value_name = "FQDN")]
    pub name: Option<String>,
    /// Do not masquerade traffic between the network and the rest of the world
    #[arg(long)]
    pub without_masquerade: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Arguments of `dns-add` and `dns-remove`.
#[derive(Debug, Clone, Args)]
pub struct DnsNameArgs {
    /// IP addresses, then the container: Docker name or id, pid:N, netns:NAME or netns:/PATH
    #[arg(value_name = "IP|TARGET", required = true)]
    pub operands: Vec<IpOrTarget>,
    /// The name, with or without the domain
    #[arg(short, short_alias = 'h', long, value_name = "FQDN")]
    pub name: Option<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// Arguments of `dns-args`.
#[derive(Debug, Clone, Args)]
pub struct DnsArgsArgs {
    /// What `docker run` is given, as scripts for Weave Net say; it changes nothing
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub docker: Vec<String>,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
}

/// An operand of `attach` and `detach`.
///
/// Both kinds share one list, because a positional parser cannot tell a lone container from a lone address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressOrTarget {
    /// An address.
    Address(AddressSpec),
    /// A container.
    Target(Target),
}

impl FromStr for AddressOrTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let lower = text.to_lowercase();
        let prefixed = lower.starts_with("ip:") || lower.starts_with("net:");
        let addressed = text.contains('/') && !text.starts_with("netns:");
        if prefixed || addressed || text.parse::<IpAddr>().is_ok() {
            let address = address_spec(text).map_err(|error| error.to_string())?;
            return Ok(Self::Address(address));
        }
        let target = text
            .parse()
            .map_err(|error: ParseTargetError| error.to_string())?;
        Ok(Self::Target(target))
    }
}

/// `role=db`
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| format!("{text:?} is not a label, such as role=db"))?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Reads an address; `NET:default` means the same.
fn address_spec(text: &str) -> Result<AddressSpec, ParseAddressError> {
    text.to_lowercase().parse()
}

/// An operand of `dns-add` and `dns-remove`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IpOrTarget {
    /// An address.
    Ip(IpAddr),
    /// A container.
    Target(Target),
}

impl FromStr for IpOrTarget {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(ip) => Ok(Self::Ip(ip)),
            Err(_) => text.parse().map(Self::Target),
        }
    }
}

const EVERYWHERE: &str = "With every command";
const ATTACH_HELP: &str = "\
Arguments:
  [ADDR]...    Addresses wanted [default: net:default]
  <CONTAINER>  Docker name or id, pid:N, netns:NAME or netns:/PATH

Addresses:
  [ip:]A.B.C.D/N  this address, of a subnet with a prefix of N bits
  net:A.B.C.D/N   any address of this subnet, which becomes a range of its own if it is in none
  net:default     any address of the default subnet";
const DETACH_HELP: &str = "\
Arguments:
  [ADDR]...    Addresses to take away [default: net:default, all of the default subnet]
  <CONTAINER>  Docker name or id, pid:N, netns:NAME or netns:/PATH; it may have stopped already

Addresses:
  [ip:]A.B.C.D/N  this address
  net:A.B.C.D/N   all addresses of this subnet
  net:default     all addresses of the default subnet";
const ADDRESS_HELP: &str = "\
Addresses:
  [ip:]A.B.C.D/N  this address, of a subnet with a prefix of N bits
  net:A.B.C.D/N   any address of this subnet
  net:default     any address of the default subnet";

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::LaunchArgs;
    use crate::testing::assert_kept;

    /// One Ethernet for containers on many hosts
    #[derive(Debug, Parser)]
    #[command(name = "weft")]
    struct Weft {
        #[command(flatten)]
        global: GlobalArgs,
        #[command(subcommand)]
        command: Command,
    }

    #[derive(Debug, Subcommand)]
    enum Command {
        Launch(Box<LaunchArgs>),
        #[command(flatten)]
        Client(ClientCommand),
    }

    fn parse(args: &str) -> Result<ClientCommand, clap::Error> {
        let args = ["weft"].into_iter().chain(args.split_whitespace());
        match Weft::try_parse_from(args)?.command {
            Command::Client(command) => Ok(command),
            Command::Launch(_) => panic!("launch is no call"),
        }
    }

    #[test]
    fn the_help_texts() {
        // What is in the environment of the one who runs the test is not part of the text.
        let own = |command: clap::Command| {
            let command = command.term_width(100);
            command.mut_args(|arg| arg.hide_env_values(true))
        };
        let mut weft = own(crate::examples::add(Weft::command()));
        weft.build();
        let mut text = weft.render_long_help().to_string();
        for sub in weft
            .get_subcommands()
            .filter(|sub| sub.get_name() != "help")
        {
            text.push_str("\n----------------------------------------\n");
            text.push_str(&own(sub.clone()).render_long_help().to_string());
        }
        assert_kept("help.txt", &text);
    }

    #[test]
    fn addresses_and_containers_are_told_apart() {
        let Ok(ClientCommand::Attach(args)) =
            parse("attach net:default 10.2.1.7/24 --name www.weft.local netns:/run/c1")
        else {
            panic!("attach");
        };
        let address = |text: &str| AddressOrTarget::Address(text.parse().unwrap());
        let target = AddressOrTarget::Target("netns:/run/c1".parse().unwrap());
        let expected = [address("net:default"), address("10.2.1.7/24"), target];
        assert_eq!(args.operands, expected);
        assert_eq!(args.name.as_deref(), Some("www.weft.local"));
    }

    #[test]
    fn a_short_h_gives_a_name_where_weave_net_had_it() {
        let Ok(ClientCommand::Expose(args)) = parse("expose -h gw.weft.local") else {
            panic!("expose");
        };
        assert_eq!(args.name.as_deref(), Some("gw.weft.local"));
        let Ok(ClientCommand::DnsAdd(args)) = parse("dns-add 192.0.2.1 c1 -h db") else {
            panic!("dns-add");
        };
        assert_eq!(args.operands.len(), 2);
        assert_eq!(args.name.as_deref(), Some("db"));
        let help = parse("expose --help").unwrap_err();
        assert_eq!(help.kind(), clap::error::ErrorKind::DisplayHelp);
    }

    #[test]
    fn mistakes_are_explained() {
        for (args, said) in [
            ("attach", "CONTAINER"),
            (
                "attach net:web c1",
                "is not an address with a prefix length",
            ),
            ("attach 10.2.1.7 c1", "has no prefix length"),
            ("attach pid:x", "is not a process number"),
            ("connect", "PEER"),
            (
                "status everything",
                "[possible values: targets, connections, peers, macs, dns, ipam, networks]",
            ),
            ("atach c1", "attach"),
            ("attach c1 --name x --without-dns", "cannot be used with"),
            ("dns-add", "IP|TARGET"),
        ] {
            let error = parse(args).unwrap_err().to_string();
            assert!(error.contains(said), "{args}: {error}");
        }
    }

    #[test]
    fn json_and_socket_may_stand_anywhere() {
        for args in [
            "weft --json --socket /s status",
            "weft status --json --socket /s",
        ] {
            let weft = Weft::try_parse_from(args.split(' ')).unwrap();
            assert!(weft.global.json);
            assert_eq!(weft.global.socket, PathBuf::from("/s"));
        }
    }
}
