//! Weave Net flags that weft does not need, accepted so that existing scripts keep working.
//!
//! Each behaves as in Weave Net, or a note says what happens instead.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Command, FromArgMatches};
use weft_engines::docker::proxy::{Endpoint, place};

use crate::flag_parsers::{OrOff, StatusAddress};

/// Those of `launch`.
#[derive(Debug, Clone, Default, Args)]
pub struct LaunchFlags {
    /// Do not start the router again after a crash.
    #[arg(long, hide = true)]
    pub no_restart: bool,
    /// The way to say `--no-plugin` there is `--plugin=false`.
    #[arg(long, hide = true, value_name = "SWITCH", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub plugin: Option<String>,
    /// Likewise.
    #[arg(long, hide = true, value_name = "SWITCH", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub proxy: Option<String>,
    /// What Docker's proxy does.
    #[command(flatten)]
    pub proxy_flags: ProxyFlags,
    /// For Kubernetes.
    #[arg(long, hide = true)]
    pub expect_npc: bool,
    /// Of a discovery service that is no more.
    #[arg(long, hide = true, value_name = "TEXT")]
    pub token: Option<String>,
    /// Likewise.
    #[arg(long, hide = true, value_name = "TEXT")]
    pub peer_discovery_url: Option<String>,
    /// Where Weave Net's status can be read, as there; "" turns it off
    #[arg(long, hide = true, env = "WEFT_HTTP_ADDR", value_name = "IP:PORT")]
    pub http_addr: Option<OrOff<StatusAddress>>,
    /// Where status and metrics can be read beside --status-addr
    #[arg(long, hide = true, value_name = "IP:PORT")]
    pub metrics_addr: Option<OrOff<StatusAddress>>,
    /// Routes of Amazon's in place of an overlay.
    #[arg(long, hide = true)]
    pub awsvpc: bool,
    /// Where its data are.
    #[arg(long, hide = true, value_name = "PATH")]
    pub db_prefix: Option<String>,
    /// What is translated on the way out.
    #[arg(long, hide = true)]
    pub no_masq_local: bool,
    /// The second sort of Docker plugin.
    #[arg(long, hide = true)]
    pub plugin_v2: bool,
    /// Likewise.
    #[arg(long, hide = true)]
    pub plugin_v2_multicast: bool,
    /// About parts that weft does not have.
    #[command(flatten)]
    pub parts: PartFlags,
}

/// Those of `launch` that are for Docker's proxy, which is started with them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ProxyFlags {
    /// Where it listens beside its usual socket, as tcp://IP:PORT or unix:///PATH
    #[arg(short = 'H', hide = true, value_name = "ADDRESS")]
    pub docker_host: Vec<String>,
    /// Speak TLS at TCP ports
    #[arg(long, hide = true)]
    pub tls: bool,
    /// Let only those in who have a certificate of the same authority
    #[arg(long, hide = true)]
    pub tlsverify: bool,
    /// Do not take dockerd's own certificates where none are given
    #[arg(long, hide = true)]
    pub no_detect_tls: bool,
    /// Certificate of the authority
    #[arg(long, hide = true, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// Certificate of this server
    #[arg(long, hide = true, value_name = "FILE")]
    pub tlscert: Option<PathBuf>,
    /// Its key
    #[arg(long, hide = true, value_name = "FILE")]
    pub tlskey: Option<PathBuf>,
    /// Leave the name servers of containers as they are
    #[arg(long, hide = true)]
    pub without_dns: bool,
    /// Leave multicast to containers' other interfaces
    #[arg(long, hide = true)]
    pub no_multicast_route: bool,
    /// Leave `/etc/hosts` of containers as Docker writes it
    #[arg(long, hide = true)]
    pub no_rewrite_hosts: bool,
    /// Put only containers on the network that ask for it by WEFT_CIDR
    #[arg(long, hide = true)]
    pub no_default_ipalloc: bool,
    /// Have `docker inspect` show the address on the network
    #[arg(long, hide = true)]
    pub rewrite_inspect: bool,
    /// The label that host names are made from, in place of the container's name
    #[arg(long, hide = true, value_name = "LABEL")]
    pub hostname_from_label: Option<String>,
    /// What of it is replaced: a regular expression
    #[arg(long, hide = true, value_name = "TEXT")]
    pub hostname_match: Option<String>,
    /// By what: $1 is its first group
    #[arg(long, hide = true, value_name = "TEXT")]
    pub hostname_replacement: Option<String>,
}

impl ProxyFlags {
    /// Those of the proxy that runs on this socket; none if none runs.
    pub fn in_force(socket: &Path) -> Option<Self> {
        let command = Self::augment_args(Command::new("proxy").no_binary_name(true));
        let matches = command.try_get_matches_from(place::arguments(socket)?).ok()?;
        Self::from_arg_matches(&matches).ok()
    }

    /// The addresses of `-H`, as `DOCKER_HOST` takes them.
    pub fn addresses(&self) -> impl Iterator<Item = String> {
        self.docker_host.iter().filter_map(|at| match at.parse().ok()? {
            Endpoint::Tcp(address) => Some(format!("tcp://{address}")),
            Endpoint::Unix(path) => Some(format!("unix://{}", path.display())),
        })
    }

    /// These flags as command-line arguments.
    pub fn words(&self) -> Vec<OsString> {
        let mut words: Vec<OsString> = Vec::new();
        for (given, flag) in [
            (self.tls, "--tls"),
            (self.tlsverify, "--tlsverify"),
            (self.no_detect_tls, "--no-detect-tls"),
            (self.without_dns, "--without-dns"),
            (self.no_multicast_route, "--no-multicast-route"),
            (self.no_rewrite_hosts, "--no-rewrite-hosts"),
            (self.no_default_ipalloc, "--no-default-ipalloc"),
            (self.rewrite_inspect, "--rewrite-inspect"),
        ] {
            words.extend(given.then(|| flag.into()));
        }
        let text = |value: &Option<String>| value.clone().map(OsString::from);
        let path = |value: &Option<PathBuf>| value.clone().map(OsString::from);
        for (value, flag) in [
            (path(&self.tlscacert), "--tlscacert="),
            (path(&self.tlscert), "--tlscert="),
            (path(&self.tlskey), "--tlskey="),
            (text(&self.hostname_from_label), "--hostname-from-label="),
            (text(&self.hostname_match), "--hostname-match="),
            (text(&self.hostname_replacement), "--hostname-replacement="),
        ] {
            words.extend(value.map(|value| {
                let mut word = OsString::from(flag);
                word.push(value);
                word
            }));
        }
        words.extend(self.docker_host.iter().map(|at| format!("-H={at}").into()));
        words
    }
}

/// Those of `launch` about parts that weft does not have, so that nothing is lost with them.
#[derive(Debug, Clone, Default, Args)]
pub struct PartFlags {
    /// Megabytes for packets that are captured.
    #[arg(long, hide = true, value_name = "MB")]
    pub bufsz: Option<String>,
    /// The name of the Open vSwitch datapath.
    #[arg(long, hide = true, value_name = "NAME")]
    pub datapath: Option<String>,
    /// Whether that is a bridge's port.
    #[arg(long, hide = true)]
    pub no_bridged_fastdp: bool,
    /// Docker's bridge, where its resolver listens.
    #[arg(long, hide = true, value_name = "NAME")]
    pub docker_bridge: Option<String>,
    /// Where the host's files are for a container.
    #[arg(long, hide = true, value_name = "PATH")]
    pub host_root: Option<String>,
    /// Likewise.
    #[arg(long, hide = true, value_name = "PATH")]
    pub proc_path: Option<String>,
    /// Of the protocol between its routers.
    #[arg(long, hide = true, value_name = "N")]
    pub min_protocol_version: Option<String>,
    /// The socket of its second plugin.
    #[arg(long, hide = true, value_name = "PATH")]
    pub plugin_mesh_socket: Option<String>,
    /// For its developers.
    #[arg(long, hide = true)]
    pub pkt_debug: bool,
    /// Likewise.
    #[arg(long, hide = true, value_name = "FILE")]
    pub profile: Option<String>,
}

impl LaunchFlags {
    /// Notes on what happens instead of what the flags ask for.
    pub fn notes(&self) -> Vec<String> {
        let open = self.proxy_flags.docker_host.iter().filter(|at| !at.starts_with("unix://") && !at.starts_with('/'));
        let notes = [
            (
                open.count() > 0 && !self.proxy_flags.tlsverify,
                "whoever reaches the proxy's port controls this host: --tlsverify, with --tlscacert, --tlscert and --tlskey, lets in only those who have a certificate",
            ),
            (
                self.expect_npc,
                "--expect-npc is not used: with --kubernetes the router itself enforces network policies",
            ),
            (
                self.token.is_some() || self.peer_discovery_url.is_some(),
                "--token and --peer-discovery-url are not used: peers are found from any one that is named",
            ),
            (self.awsvpc, "--awsvpc is not used: frames go from host to host, for which no routes are needed"),
            (self.db_prefix.is_some(), "--db-prefix is not used: what survives a restart is in --state-dir"),
            (
                self.no_masq_local,
                "--no-masq-local is not used: `weft attach --host --without-masquerade` keeps the addresses of containers",
            ),
            (
                self.plugin_v2 || self.plugin_v2_multicast,
                "--plugin-v2 is not used: `weft setup docker-plugin` makes the plugin that a swarm takes",
            ),
        ];
        notes.into_iter().filter(|(asked, _)| *asked).map(|(_, note)| note.to_owned()).collect()
    }
}

/// Those of `attach`.
#[derive(Debug, Clone, Default, Args)]
pub struct AttachFlags {
    /// Have the container's own name lead to its address on the network, in its `/etc/hosts`
    #[arg(long)]
    pub rewrite_hosts: bool,
    /// A further line there, as NAME:IP; may be repeated
    #[arg(long, value_name = "NAME:IP", value_parser = host)]
    pub add_host: Vec<(String, IpAddr)>,
}

fn host(text: &str) -> Result<(String, IpAddr), String> {
    let parts = text.split_once(':');
    parts
        .and_then(|(name, addr)| Some((name.to_owned(), addr.parse().ok()?)))
        .ok_or_else(|| format!("{text} is not NAME:IP"))
}

/// Whether a switch was turned off, as in `--proxy=false`.
pub fn is_off(switch: Option<&str>) -> bool {
    let off = |text: &str| ["false", "f", "no", "off", "0"].contains(&text.to_lowercase().as_str());
    switch.is_some_and(off)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Proxy {
        #[command(flatten)]
        flags: ProxyFlags,
    }

    #[test]
    fn what_the_router_was_told_the_proxy_is_told() {
        let words = [
            "proxy",
            "-H",
            "tcp://0.0.0.0:12375",
            "-H",
            "unix:///run/a.sock",
            "--tlsverify",
            "--tlskey",
            "a b.pem",
            "--hostname-match",
            "^a-(.*)$",
            "--hostname-replacement=$1",
            "--no-default-ipalloc",
        ];
        let given = Proxy::try_parse_from(words).unwrap().flags;
        let passed = [vec!["proxy".into()], given.words()].concat();
        assert_eq!(Proxy::try_parse_from(passed).unwrap().flags, given);
        assert_eq!(ProxyFlags::default().words(), Vec::<OsString>::new());
    }
}
