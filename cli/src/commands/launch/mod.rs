//! The arguments of `weft launch`, as typed.
//!
//! Checks that do not depend on the host run during parsing, so that an error names its flag. Combinations of values
//! are interpreted by the router's `Config`.
#![allow(rustdoc::broken_intra_doc_links, reason = "the texts are help for people, who read [:PORT] as optional")]

pub mod greeting;
mod kubernetes;
mod password;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, ValueEnum};
use weft_api::Cidr;
use weft_api::types::Setting;
use weft_wire::control::Suite;
use weft_wire::{ParsePeerNameError, PeerName};

use crate::flag_parsers;
use crate::flag_parsers::{
    Advertised, DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR, DnsAddress, Ifname, IpallocInit, OrOff, StatusAddress, socket,
};
use crate::values::{address, cipher, duration, number, seconds};
use crate::weave::{LaunchFlags, is_off};
use crate::weave_name;
pub use kubernetes::KubernetesArgs;
pub use password::Password;
pub(crate) use password::read_password;

/// The default port on which the kernel receives frames from peers over trusted subnets.
pub const FASTDP_PORT: u16 = 6784;

/// The arguments that `-h` shows; `--help` shows all.
const COMMON: [&str; 11] = [
    "peers",
    "foreground",
    "log_level",
    "nickname",
    "password_file",
    "port",
    "advertise_address",
    "trusted_subnets",
    "mtu",
    "ipalloc_range",
    "status_addr",
];

/// Start weft on this host and connect to others
///
/// Returns once the router answers, and prints the host's id. Containers can be attached from then on, even before
/// other hosts are reached. If a router is already running, the exit code is 3.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft launch                                       the first host
  weft launch host1 host2                           any other; one or two running hosts are enough
  weft launch --trusted-subnets 10.0.0.0/16 host1   unencrypted, at kernel speed")]
#[command(mut_args(|arg| {
    let is_common = COMMON.contains(&arg.get_id().as_str());
    arg.hide_short_help(!is_common)
}))]
pub struct LaunchArgs {
    /// Hosts to connect to, as NAME or ADDRESS, with :PORT if that differs from this host's
    #[arg(value_name = "HOST", value_delimiter = ',')]
    pub peers: Vec<String>,
    /// Stay in the foreground and log to standard error
    #[arg(long, env = "WEFT_FOREGROUND", value_parser = FalseyValueParser::new())]
    pub foreground: bool,
    /// Take over from a router that is running, without loss; `weft restart` also keeps its settings
    ///
    /// In the foreground, and outside systemd, a router with this flag does not exit when it is replaced
    /// in turn: it stands by, and runs again if its successor ends.
    #[arg(long, env = "WEFT_TAKEOVER", value_parser = FalseyValueParser::new())]
    pub takeover: bool,
    /// Set by `launch` for the router that it puts into the background
    #[arg(long, hide = true, env = "WEFT_DETACHED", value_parser = FalseyValueParser::new())]
    pub detached: bool,
    /// Set by a router that was replaced, for itself
    #[arg(long, hide = true, env = "WEFT_STANDING_BY", value_parser = FalseyValueParser::new())]
    pub standing_by: bool,
    /// Also connect to the hosts of the last run; the default
    #[arg(long, env = "WEFT_RESUME", value_parser = FalseyValueParser::new())]
    pub resume: bool,
    /// Connect only to the hosts given here, and forget those of earlier runs
    #[arg(long, env = "WEFT_NO_RESUME", value_parser = FalseyValueParser::new())]
    pub no_resume: bool,
    /// Log level
    #[arg(long, env = "WEFT_LOG_LEVEL", value_name = "LEVEL", default_value = "info")]
    pub log_level: LogLevel,
    /// Log format
    #[arg(long, env = "WEFT_LOG_FORMAT", value_name = "FORMAT", default_value = "text")]
    pub log_format: LogFormat,

    /// Who this peer is and who may join it.
    #[command(flatten)]
    pub identity: IdentityArgs,
    /// Connections to other peers.
    #[command(flatten)]
    pub mesh: MeshArgs,
    /// Addresses.
    #[command(flatten)]
    pub ipam: IpamArgs,
    /// Names.
    #[command(flatten)]
    pub dns: DnsArgs,
    /// What is used of this host.
    #[command(flatten)]
    pub host: HostArgs,
    /// The Kubernetes cluster that this host is in.
    #[command(flatten)]
    pub kubernetes: KubernetesArgs,
    /// Flags of Weave Net.
    #[command(flatten, next_help_heading = None)]
    pub weave: LaunchFlags,
    /// All of these as they were given; whoever parses the command line fills it in.
    #[arg(skip)]
    pub settings: Vec<Setting>,
}

/// Who this peer is and who may join it.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Identity")]
pub struct IdentityArgs {
    /// This host's permanent id, six hex groups [default: derived from its key]
    #[arg(long, env = "WEFT_NAME", value_name = "ID", value_parser = peer_name)]
    pub name: Option<PeerName>,
    /// This host's name [default: the hostname]
    #[arg(long, env = "WEFT_NICKNAME", value_name = "NAME")]
    pub nickname: Option<String>,
    /// Name of the cluster; hosts of another cluster are refused
    #[arg(long, env = "WEFT_CLUSTER", value_name = "NAME", default_value = "weft")]
    pub cluster: String,
    /// The network's password, the same on all hosts; `weft password new` generates one
    ///
    /// Without one, traffic is encrypted but anybody may join. On the command line it shows in the shell's
    /// history and, until the router is up, in `ps`: use WEFT_PASSWORD or --password-file.
    #[arg(long, env = "WEFT_PASSWORD", hide_env_values = true, value_name = "TEXT")]
    pub password: Option<Password>,
    /// Read the network's password from this file
    ///
    /// The first line counts. It overrides --password.
    #[arg(long, env = "WEFT_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// Connections to other peers.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connections")]
pub struct MeshArgs {
    /// Address to listen on [default: all]
    #[arg(long, env = "WEFT_HOST", value_name = "ADDRESS", value_parser = address)]
    pub host: Option<IpAddr>,
    /// TCP and UDP port between hosts
    #[arg(long, env = "WEFT_PORT", value_name = "PORT", default_value_t = 6783,
          value_parser = number::<u16>("port", &[], 1..=65_535))]
    pub port: u16,
    /// IP[:PORT] at which others reach this host, if behind a NAT
    ///
    /// Repeatable. Its own addresses are tried after these.
    #[arg(long, env = "WEFT_ADVERTISE_ADDRESS", value_name = "ADDRESS", value_delimiter = ',')]
    pub advertise_address: Vec<Advertised>,
    /// Connect only to the hosts given, not to those they know
    #[arg(long, env = "WEFT_NO_DISCOVERY", value_parser = FalseyValueParser::new())]
    pub no_discovery: bool,
    /// Maximum number of connections; 0 for no limit
    ///
    /// In a larger network, each host connects to a few well-spread hosts and to those it has traffic with. The
    /// others are reached through these.
    #[arg(long, env = "WEFT_CONN_LIMIT", value_name = "N", default_value_t = 100,
          value_parser = number::<usize>("number of connections", &[], 0..=u64::MAX))]
    pub conn_limit: usize,
    /// Subnets between hosts where traffic may go unencrypted
    #[arg(long, env = "WEFT_TRUSTED_SUBNETS", value_name = "CIDR,...", value_delimiter = ',')]
    pub trusted_subnets: Vec<Cidr>,
    /// Do not exchange MAC addresses with other hosts
    ///
    /// Every ARP request is flooded then, and so is traffic for containers that have been quiet.
    #[arg(long, env = "WEFT_NO_MAC_GOSSIP", value_parser = FalseyValueParser::new())]
    pub no_mac_gossip: bool,
    /// Answer no ARP requests and neighbour solicitations for containers of other hosts
    #[arg(long, env = "WEFT_NO_ARP_ANSWERS", value_parser = FalseyValueParser::new())]
    pub no_arp_answers: bool,
    /// Deliver no TCP packets of more than 64 KiB to containers
    ///
    /// For containers that read their interface with a packet socket, or forward what they receive.
    #[arg(long, env = "WEFT_NO_BIG_TCP", value_parser = FalseyValueParser::new())]
    pub no_big_tcp: bool,
    /// Always encrypt, on trusted subnets too
    #[arg(long, env = "WEFT_NO_FASTDP", value_parser = FalseyValueParser::new())]
    pub no_fastdp: bool,
    /// Ciphers in order of preference: aegis-256x2, aegis-256, aes-256-gcm, chacha20-poly1305
    ///
    /// The default is all that are fast on this host, ordered by a measurement at startup. Two hosts use the one that
    /// ranks highest with both.
    #[arg(long, env = "WEFT_CIPHERS", value_name = "NAME,...", value_delimiter = ',', value_parser = cipher)]
    pub ciphers: Vec<Suite>,
    /// UDP port of the fast datapath (VXLAN), used on trusted subnets
    #[arg(long, env = "WEFT_FASTDP_PORT", value_name = "PORT", default_value_t = FASTDP_PORT,
          value_parser = number::<u16>("port", &[], 1..=65_535))]
    pub fastdp_port: u16,
    /// MTU of containers, the same on all hosts
    #[arg(long, env = "WEFT_MTU", value_name = "BYTES", default_value_t = 1376,
          value_parser = number::<u16>("number of bytes", &["b", "byte", "bytes"], 576..=65_000))]
    pub mtu: u16,
}

/// Addresses.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Addresses")]
pub struct IpamArgs {
    /// Addresses for containers, the same on all hosts; "" for none
    ///
    /// Repeatable. A container gets one address from the first IPv4 range and one from the first IPv6 range.
    #[arg(
        long,
        alias = "iprange",
        env = "WEFT_IPALLOC_RANGE",
        value_name = "CIDR",
        value_delimiter = ',',
        default_value = "10.32.0.0/12"
    )]
    pub ipalloc_range: Vec<OrOff<Cidr>>,
    /// Subnet for containers that ask for none, within the first range of its family [default: the whole range]
    #[arg(long, env = "WEFT_IPALLOC_DEFAULT_SUBNET", value_name = "CIDR")]
    pub ipalloc_default_subnet: Option<Cidr>,
    /// Another system allocates from the range too: give out only exact addresses, or those of a smaller subnet
    #[arg(long, env = "WEFT_IPALLOC_SHARED", value_parser = FalseyValueParser::new())]
    pub ipalloc_shared: bool,
    /// How the range is first divided: consensus[=HOSTS], seed=ID,... or observer
    #[arg(long, env = "WEFT_IPALLOC_INIT", value_name = "HOW", default_value = "consensus")]
    pub ipalloc_init: IpallocInit,
}

/// Names.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Names")]
pub struct DnsArgs {
    /// Answer no DNS queries and keep no names
    #[arg(long, env = "WEFT_NO_DNS", value_parser = FalseyValueParser::new())]
    pub no_dns: bool,
    /// Domain of the names
    #[arg(long, env = "WEFT_DNS_DOMAIN", value_name = "DOMAIN", default_value = "weft.local.")]
    pub dns_domain: String,
    /// IP[:PORT] of the resolver, as containers reach it
    #[arg(long, env = "WEFT_DNS_LISTEN_ADDRESS", value_name = "ADDRESS", default_value = "169.254.67.83:53")]
    pub dns_listen_address: DnsAddress,
    /// Further addresses of this host where the resolver answers, as IP[:PORT], comma separated
    ///
    /// For containers that were told to ask there, such as those of Weave Net, which ask at Docker's bridge.
    #[arg(long, env = "WEFT_DNS_ALSO_LISTEN", value_name = "ADDRESS,...", value_delimiter = ',')]
    pub dns_also_listen: Vec<DnsAddress>,
    /// Time to live of answers, in seconds
    #[arg(long, env = "WEFT_DNS_TTL", value_name = "SECONDS", default_value_t = 1,
          value_parser = seconds(86_400))]
    pub dns_ttl: u32,
    /// File that lists the upstream name servers
    #[arg(long, env = "WEFT_RESOLV_CONF", value_name = "FILE", default_value = "/etc/resolv.conf")]
    pub resolv_conf: PathBuf,
    /// Timeout for upstream name servers
    #[arg(long, env = "WEFT_DNS_FALLBACK_TIMEOUT", value_name = "TIME", default_value = "5s",
          value_parser = duration)]
    pub dns_fallback_timeout: Duration,
}

/// What is used of this host.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "This host")]
pub struct HostArgs {
    /// Name of the bridge for containers
    #[arg(long, alias = "weave-bridge", env = "WEFT_BRIDGE", value_name = "NAME", default_value = "weft")]
    pub bridge: Ifname,
    /// Name of the router's TAP interface
    #[arg(long, env = "WEFT_TAP", value_name = "NAME", default_value = "weft-tap")]
    pub tap: Ifname,
    /// Name of the VXLAN interface used on trusted subnets
    #[arg(long, env = "WEFT_VXLAN", value_name = "NAME", default_value = "weft-vx")]
    pub vxlan: Ifname,
    /// Threads that carry traffic, in each direction [default: one for every four processors, at most 4]
    ///
    /// Outgoing traffic is spread over them by flow, incoming traffic by the host that sends it.
    #[arg(long, env = "WEFT_THREADS", value_name = "N",
          value_parser = number::<usize>("number of threads", &[], 1..=16))]
    pub threads: Option<usize>,
    /// Directory for the state that survives a restart
    #[arg(long, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// Address of the status page and the metrics; "" turns it off
    #[arg(long, env = "WEFT_STATUS_ADDR", value_name = "IP:PORT", default_value = "127.0.0.1:6782")]
    pub status_addr: OrOff<StatusAddress>,
    /// Show other machines only the metrics and the health checks
    #[arg(long, env = "WEFT_STATUS_PRIVATE", value_parser = FalseyValueParser::new())]
    pub status_private: bool,
    /// Do not start the network plugin for Docker
    ///
    /// The plugin provides Docker's network `weft`, and keeps running when the router stops.
    #[arg(long, env = "WEFT_NO_PLUGIN", value_parser = FalseyValueParser::new())]
    pub no_plugin: bool,
    /// The plugin's socket; Docker names the driver after the file
    #[arg(long, env = "WEFT_PLUGIN_SOCKET", value_name = "PATH", default_value = DEFAULT_PLUGIN_SOCKET, value_parser = socket())]
    pub plugin_socket: PathBuf,
    /// Docker's socket, for following its containers; "" turns that off
    #[arg(
        long,
        alias = "docker-api",
        env = "WEFT_DOCKER_SOCKET",
        value_name = "PATH",
        default_value = "/var/run/docker.sock",
        value_parser = docker_socket
    )]
    pub docker_socket: OrOff<PathBuf>,
    /// Do not start the proxy for Docker's API, which `weft env` needs
    #[arg(long, env = "WEFT_NO_PROXY", value_parser = FalseyValueParser::new())]
    pub no_proxy: bool,
}

impl LaunchArgs {
    /// Gives Weave Net's flags their effect. A router that is started again after a crash has the peers of the last
    /// run, which may have been changed since they were typed.
    pub fn follow_weave_net(&mut self) {
        self.host.no_plugin |= is_off(self.weave.plugin.as_deref());
        self.host.no_proxy |= is_off(self.weave.proxy.as_deref());
        if weave_name::variable(weave_name::REVIVED).is_some() {
            self.peers.clear();
            (self.resume, self.no_resume) = (true, false);
        }
    }

    /// Whether the peers of the last run are dialled as well. `weave launch` does so only if it is told to.
    pub fn resumes(&self) -> bool {
        !self.no_resume && (self.resume || self.takeover || !weave_name::is_called())
    }
}

impl IdentityArgs {
    /// The password as given, from the file if one is named; none if the network is open.
    ///
    /// # Errors
    /// The file cannot be read, or holds no password.
    pub fn password(&self) -> anyhow::Result<Option<Password>> {
        match &self.password_file {
            Some(path) => read_password(path).map(Some),
            None => Ok(self.password.clone().filter(|p| !p.as_str().is_empty())),
        }
    }
}

/// How much is logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum LogLevel {
    /// Errors only
    #[value(alias = "err")]
    Error,
    /// Problems that need attention
    #[value(alias = "warn")]
    Warning,
    /// Changes of connections, routes and address ranges
    Info,
    /// Details for troubleshooting
    #[value(alias = "trace")]
    Debug,
}

impl From<LogLevel> for weft_api::types::LogLevel {
    fn from(level: LogLevel) -> Self {
        match level {
            LogLevel::Error => Self::Error,
            LogLevel::Warning => Self::Warning,
            LogLevel::Info => Self::Info,
            LogLevel::Debug => Self::Debug,
        }
    }
}

impl LogLevel {
    /// As typed.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Info => "info",
            Self::Debug => "debug",
        }
    }
}

/// How log lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// One JSON object per line
    Json,
}

/// Reads the path of Docker's socket, which may be written as in DOCKER_HOST.
fn docker_socket(text: &str) -> Result<OrOff<PathBuf>, String> {
    let elsewhere = |why| format!("{why}: containers of another host are its own router's");
    let path = flag_parsers::socket_path(text.into()).map_err(elsewhere)?;
    let Ok(socket) = path.to_string_lossy().parse();
    Ok(socket)
}

/// Parses a peer name, which users often confuse with the host name.
fn peer_name(text: &str) -> Result<PeerName, String> {
    let other = |why: ParsePeerNameError| format!("{why}; for a name that people read use --nickname");
    flag_parsers::peer_name(text).map_err(other)
}

/// Reads arguments by the rules of `weft launch`, or says in one line what is wrong with them.
///
/// # Errors
/// One is no flag of it, or has no valid value.
pub fn parse_launch(arguments: &[&str]) -> Result<LaunchArgs, String> {
    #[derive(clap::Parser)]
    enum Weft {
        Launch(LaunchArgs),
    }
    let words = ["weft", "launch"].iter().chain(arguments).map(Into::into);
    let asked =
        crate::values::parse_without_file(&words.collect::<Vec<_>>()).map_err(|error| crate::summary(&error))?;
    let Weft::Launch(mut args) = asked.parsed;
    args.settings = asked.settings;
    Ok(args)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Launch {
        #[command(flatten)]
        args: LaunchArgs,
    }

    fn launch(args: &[&str]) -> Result<LaunchArgs, clap::Error> {
        let args = ["launch"].iter().chain(args);
        Launch::try_parse_from(args).map(|parsed| parsed.args)
    }

    #[test]
    fn nothing_need_be_given() {
        let args = launch(&[]).unwrap();
        assert_eq!(args.mesh.port, 6783);
        assert_eq!(args.ipam.ipalloc_range, [OrOff(Some("10.32.0.0/12".parse().unwrap()))]);
        assert_eq!(args.ipam.ipalloc_init, IpallocInit::Consensus(None));
        assert_eq!(args.dns.dns_listen_address.0.port(), 53);
        assert_eq!(args.host.bridge.as_str(), "weft");
        assert_eq!(args.identity.password().unwrap(), None);
    }

    #[test]
    fn what_is_typed_arrives() {
        let args = launch(&[
            "host1",
            "host2:6800",
            "--name",
            "::1",
            "--ipalloc-range",
            "",
            "--status-addr=",
            "--ipalloc-init=seed=::1,::2",
            "--trusted-subnets",
            "192.168.0.0/16,fd00::/8",
            "--dns-listen-address",
            "10.0.0.1",
            "--log-level=warn",
            "--docker-api=unix:///run/docker.sock",
            "--dns-ttl=30",
            "--dns-fallback-timeout",
            "2s",
        ]);
        let args = args.unwrap();
        assert_eq!(args.peers, ["host1", "host2:6800"]);
        assert_eq!(args.identity.name, Some("::1".parse().unwrap()));
        assert_eq!((args.ipam.ipalloc_range, args.host.status_addr.0), (vec![OrOff(None)], None));
        let seeds = vec!["::1".parse().unwrap(), "::2".parse().unwrap()];
        assert_eq!(args.ipam.ipalloc_init, IpallocInit::Seed(seeds));
        assert_eq!(args.mesh.trusted_subnets.len(), 2);
        assert_eq!(args.dns.dns_listen_address.0, "10.0.0.1:53".parse().unwrap());
        assert_eq!(args.log_level, LogLevel::Warning);
        let docker = OrOff(Some("/run/docker.sock".into()));
        assert_eq!(args.host.docker_socket, docker);
        let times = (args.dns.dns_ttl, args.dns.dns_fallback_timeout);
        assert_eq!(times, (30, Duration::from_secs(2)));
    }

    #[test]
    fn ranges_are_given_one_by_one_or_in_one_word() {
        let ranges = ["10.32.0.0/12", "172.30.0.0/16"].map(|range| OrOff(range.parse().ok()));
        let [first, second] = ["10.32.0.0/12", "172.30.0.0/16"];
        for given in [
            &["--ipalloc-range", first, "--ipalloc-range", second][..],
            &["--ipalloc-range", "10.32.0.0/12,172.30.0.0/16"],
        ] {
            assert_eq!(launch(given).unwrap().ipam.ipalloc_range, ranges);
        }
    }

    #[test]
    fn mistakes_name_their_flag() {
        for (args, flag) in [
            (&["--port", "0"][..], "--port"),
            (&["--mtu", "100"], "--mtu"),
            (&["--ipalloc-range", "10.32.0.0"], "--ipalloc-range"),
            (&["--ipalloc-init", "consensus=0"], "--ipalloc-init"),
            (&["--ipalloc-init", "seed="], "--ipalloc-init"),
            (&["--ipalloc-init", "quorum"], "--ipalloc-init"),
            (&["--bridge", "a-name-too-long-for-linux"], "--bridge"),
            (&["--dns-listen-address", "here"], "--dns-listen-address"),
            (&["--name", "host1"], "--name"),
            (&["--docker-socket", "tcp://host2:2375"], "--docker-socket"),
        ] {
            let error = launch(args).unwrap_err().to_string();
            assert!(error.contains(flag), "{args:?}: {error}");
        }
    }

    #[test]
    fn a_password_does_not_show_and_can_come_from_a_file() {
        let args = launch(&["--password", "hunter2"]).unwrap();
        assert!(!format!("{args:?}").contains("hunter2"));
        let dir = tempfile::TempDir::new().unwrap();
        let file = dir.path().join("password");
        fs::write(&file, "s3cret\nmore\n").unwrap();
        let path = file.to_str().unwrap();
        let args = launch(&["--password", "hunter2", "--password-file", path]).unwrap();
        let password = args.identity.password().unwrap().unwrap();
        assert_eq!(password.as_str(), "s3cret");
        fs::write(&file, "\n").unwrap();
        let refused = || args.identity.password().unwrap_err().to_string();
        assert!(refused().ends_with("is empty"), "{}", refused());
        fs::remove_file(&file).unwrap();
        assert!(refused().starts_with("cannot read"), "{}", refused());
    }
}
