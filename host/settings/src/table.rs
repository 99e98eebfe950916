//! The definition of every setting. The texts are the help of `weft launch`, so they are written for operators.

use crate::definition::{Arity, Definition, Keyword, PEERS, Syntax};
use crate::error::SettingsError;
use crate::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};

/// All settings in the order of the help, in sections with their headings.
pub const SECTIONS: &[(Option<&str>, &[Definition])] = &[
    (None, GENERAL),
    (Some("Identity"), IDENTITY),
    (Some("Connections"), CONNECTIONS),
    (Some("Addresses"), ADDRESSES),
    (Some("Names"), NAMES),
    (Some("This host"), HOST),
    (Some("Kubernetes"), KUBERNETES),
    (None, WEAVE_NET),
    (None, PROXY),
    (None, IGNORED),
];

/// Returns all settings, in the order of the help.
pub fn definitions() -> impl Iterator<Item = &'static Definition> {
    SECTIONS.iter().flat_map(|(_, definitions)| *definitions)
}

/// Returns the setting with this name.
///
/// # Errors
/// No setting has this name.
pub fn find(name: &str) -> Result<&'static Definition, SettingsError> {
    definitions().find(|definition| definition.name == name).ok_or_else(|| SettingsError::Unknown(name.to_owned()))
}

/// The values of `--log-level`.
pub const LOG_LEVELS: &[Keyword] = &[
    Keyword { name: "error", alias: Some("err"), help: "Errors only" },
    Keyword { name: "warning", alias: Some("warn"), help: "Problems that need attention" },
    Keyword { name: "info", alias: None, help: "Changes of connections, routes and address ranges" },
    Keyword { name: "debug", alias: Some("trace"), help: "Details for troubleshooting" },
];

const LOG_FORMATS: &[Keyword] = &[
    Keyword { name: "text", alias: None, help: "For people" },
    Keyword { name: "json", alias: None, help: "One JSON object per line" },
];

const GENERAL: &[Definition] = &[
    Definition::value(PEERS, "HOST", Syntax::Name)
        .arity(Arity::List)
        .common()
        .help("Hosts to connect to, as NAME or ADDRESS, with :PORT if that differs from this host's"),
    Definition::switch("foreground")
        .variable("WEFT_FOREGROUND")
        .common()
        .help("Stay in the foreground and log to standard error"),
    Definition::switch("takeover")
        .variable("WEFT_TAKEOVER")
        .help("Take over from a router that is running, without loss; `weft restart` also keeps its settings")
        .details(
            "In the foreground, and outside systemd, a router with this flag does not exit when it is replaced in \
             turn: it stands by, and runs again if its successor exits.",
        ),
    Definition::switch("detached")
        .variable("WEFT_DETACHED")
        .hidden()
        .help("Set by `launch` for the router that it puts into the background"),
    Definition::switch("standing-by")
        .variable("WEFT_STANDING_BY")
        .hidden()
        .help("Set by a router that was replaced, for itself"),
    Definition::switch("no-service")
        .variable("WEFT_NO_SERVICE")
        .help("Do not become a service of systemd, because something else runs `weft launch` at boot"),
    Definition::switch("resume").variable("WEFT_RESUME").help("Also connect to the hosts of the last run; the default"),
    Definition::switch("no-resume")
        .variable("WEFT_NO_RESUME")
        .help("Connect only to the hosts given here, and forget those of earlier runs"),
    Definition::value("log-level", "LEVEL", Syntax::Keyword(LOG_LEVELS))
        .variable("WEFT_LOG_LEVEL")
        .default("info")
        .common()
        .help("Log level"),
    Definition::value("log-format", "FORMAT", Syntax::Keyword(LOG_FORMATS))
        .variable("WEFT_LOG_FORMAT")
        .default("text")
        .help("Log format"),
];

const IDENTITY: &[Definition] = &[
    Definition::value("name", "ID", Syntax::Plain)
        .variable("WEFT_NAME")
        .help("This host's permanent id, six hex groups [default: derived from its key]"),
    Definition::value("nickname", "NAME", Syntax::Name)
        .variable("WEFT_NICKNAME")
        .common()
        .help("This host's name [default: the hostname]"),
    Definition::value("cluster", "NAME", Syntax::Name)
        .variable("WEFT_CLUSTER")
        .default("weft")
        .shared()
        .help("Name of the cluster; hosts of another cluster are refused"),
    Definition::value("password", "TEXT", Syntax::Secret)
        .variable("WEFT_PASSWORD")
        .help("The network's password, the same on all hosts; `weft password new` generates one")
        .details(
            "Without one, hosts join by naming each other or by invitation. On the command line it shows in the shell's \
             history and, until the router is up, in `ps`: use WEFT_PASSWORD or --password-file.",
        ),
    Definition::value("password-file", "FILE", Syntax::Path)
        .variable("WEFT_PASSWORD_FILE")
        .common()
        .help("Read the network's password from this file")
        .details("Only the first line is used. This option overrides --password."),
];

const CONNECTIONS: &[Definition] = &[
    Definition::value("host", "ADDRESS", Syntax::Plain)
        .variable("WEFT_HOST")
        .help("Address to listen on [default: all]"),
    Definition::value("port", "PORT", Syntax::Plain)
        .variable("WEFT_PORT")
        .default("6783")
        .shared()
        .common()
        .help("TCP and UDP port between hosts"),
    Definition::value("advertise-address", "ADDRESS", Syntax::Plain)
        .variable("WEFT_ADVERTISE_ADDRESS")
        .arity(Arity::List)
        .common()
        .help("NAME or IP, with :PORT if needed, at which others reach this host behind a NAT")
        .details("Repeatable. A name is resolved here, once a minute. The host's own addresses are tried too."),
    Definition::switch("no-relay")
        .variable("WEFT_NO_RELAY")
        .help("Do not relay traffic between the containers of other hosts")
        .details("Hosts with no other route to each other are then cut off. Broadcasts and gossip still pass."),
    Definition::switch("metered")
        .variable("WEFT_METERED")
        .help("Send as little as possible on idle links, and relay only as a last resort")
        .details(
            "For hosts that pay by the byte. The failure of an idle link is noticed after 25 seconds instead of 5.",
        ),
    Definition::switch("force-tcp")
        .variable("WEFT_FORCE_TCP")
        .help("Send all traffic to and from this host over TCP")
        .details("For lines that throttle UDP. Where UDP is blocked or lossy, TCP is chosen without this."),
    Definition::value("exclude-underlay", "LINK|CIDR,...", Syntax::Plain)
        .variable("WEFT_EXCLUDE_UNDERLAY")
        .arity(Arity::List)
        .help("Interfaces and subnets over which no other host is reached"),
    Definition::switch("no-discovery")
        .variable("WEFT_NO_DISCOVERY")
        .help("Connect only to the hosts given, not to those they know"),
    Definition::value("conn-limit", "N", Syntax::Plain)
        .variable("WEFT_CONN_LIMIT")
        .default("100")
        .help("Maximum number of connections; 0 for no limit")
        .details(
            "In a larger network, each host connects to a few well-spread hosts and to those it has traffic with. \
             The others are reached through these.",
        ),
    Definition::value("trusted-subnets", "CIDR,...", Syntax::Plain)
        .variable("WEFT_TRUSTED_SUBNETS")
        .arity(Arity::List)
        .common()
        .help("Subnets between hosts where traffic may go unencrypted"),
    Definition::switch("no-mac-gossip")
        .variable("WEFT_NO_MAC_GOSSIP")
        .help("Do not exchange MAC addresses with other hosts")
        .details("Every ARP request is flooded then, and so is traffic for containers that have been quiet."),
    Definition::switch("no-arp-answers")
        .variable("WEFT_NO_ARP_ANSWERS")
        .help("Answer no ARP requests and neighbour solicitations for containers of other hosts"),
    Definition::switch("no-big-tcp")
        .variable("WEFT_NO_BIG_TCP")
        .help("Deliver no TCP packets of more than 64 KiB to containers")
        .details("For containers that read their interface with a packet socket, or forward what they receive."),
    Definition::switch("no-fastdp").variable("WEFT_NO_FASTDP").help("Always encrypt, on trusted subnets too"),
    Definition::value("ciphers", "NAME,...", Syntax::Plain)
        .variable("WEFT_CIPHERS")
        .arity(Arity::List)
        .help("Ciphers in order of preference: aegis-256x2, aegis-256, aes-256-gcm, chacha20-poly1305")
        .details(
            "The default is all that are fast on this host, ordered by a measurement at startup. Two hosts use the \
             one that ranks highest with both.",
        ),
    Definition::value("fastdp-networks", "NAME,...", Syntax::Plain)
        .variable("WEFT_FASTDP_NETWORKS")
        .arity(Arity::List)
        .help("Networks beside the default one whose traffic goes unencrypted on trusted subnets, or `all`")
        .details("Two hosts must both list a network. `weft network list` shows the names, such as shop_default."),
    Definition::value("fastdp-port", "PORT", Syntax::Plain)
        .variable("WEFT_FASTDP_PORT")
        .default("6784")
        .help("UDP port of the fast datapath (VXLAN), used on trusted subnets"),
    Definition::value("mtu", "BYTES", Syntax::Plain)
        .variable("WEFT_MTU")
        .default("1376")
        .shared()
        .common()
        .help("MTU of containers, the same on all hosts"),
];

const ADDRESSES: &[Definition] = &[
    Definition::value("ipalloc-range", "CIDR", Syntax::Plain)
        .alias("iprange")
        .variable("WEFT_IPALLOC_RANGE")
        .arity(Arity::List)
        .default("10.32.0.0/12")
        .keep_empty()
        .shared()
        .common()
        .help(r#"Addresses for containers, the same on all hosts; "" for none"#)
        .details(
            "Repeatable. A container gets one address from the first IPv4 range and one from the first IPv6 range.",
        ),
    Definition::value("ipalloc-default-subnet", "CIDR", Syntax::Plain)
        .variable("WEFT_IPALLOC_DEFAULT_SUBNET")
        .shared()
        .help(
            "Subnet for containers that ask for none, within the first range of its family [default: the whole range]",
        ),
    Definition::switch("ipalloc-shared").variable("WEFT_IPALLOC_SHARED").help(
        "Another system allocates from the range too: give out only exact addresses, or those of a smaller subnet",
    ),
    Definition::value("ipalloc-init", "HOW", Syntax::Plain)
        .variable("WEFT_IPALLOC_INIT")
        .default("consensus")
        .help("How the range is first divided: consensus[=HOSTS], seed=ID,... or observer"),
];

const NAMES: &[Definition] = &[
    Definition::switch("no-dns").variable("WEFT_NO_DNS").help("Answer no DNS queries and keep no names"),
    Definition::value("dns-domain", "DOMAIN", Syntax::Name)
        .variable("WEFT_DNS_DOMAIN")
        .default("weft.local.")
        .shared()
        .help("Domain of the names"),
    Definition::value("dns-listen-address", "ADDRESS", Syntax::Plain)
        .variable("WEFT_DNS_LISTEN_ADDRESS")
        .default("169.254.67.83:53")
        .help("IP[:PORT] of the resolver, as containers reach it"),
    Definition::value("dns-also-listen", "ADDRESS,...", Syntax::Plain)
        .variable("WEFT_DNS_ALSO_LISTEN")
        .arity(Arity::List)
        .help("Further addresses of this host where the resolver answers, as IP[:PORT], comma separated")
        .details(
            "For containers that are configured to query these addresses, such as Weave Net's, which query Docker's bridge.",
        ),
    Definition::value("dns-ttl", "SECONDS", Syntax::Plain)
        .variable("WEFT_DNS_TTL")
        .default("1")
        .help("Time to live of answers, in seconds"),
    Definition::value("resolv-conf", "FILE", Syntax::Path)
        .variable("WEFT_RESOLV_CONF")
        .default("/etc/resolv.conf")
        .help("File that lists the upstream name servers"),
    Definition::value("dns-fallback-timeout", "TIME", Syntax::Plain)
        .variable("WEFT_DNS_FALLBACK_TIMEOUT")
        .default("5s")
        .help("Timeout for upstream name servers"),
];

const HOST: &[Definition] = &[
    Definition::value("bridge", "NAME", Syntax::Plain)
        .alias("weave-bridge")
        .variable("WEFT_BRIDGE")
        .default("weft")
        .help("Name of the bridge for containers"),
    Definition::value("tap", "NAME", Syntax::Plain)
        .variable("WEFT_TAP")
        .default("weft-tap")
        .help("Name of the router's TAP interface"),
    Definition::value("vxlan", "NAME", Syntax::Plain)
        .variable("WEFT_VXLAN")
        .default("weft-vx")
        .help("Name of the VXLAN interface used on trusted subnets"),
    Definition::value("threads", "N", Syntax::Plain)
        .variable("WEFT_THREADS")
        .help("Threads that carry traffic [default: one for every two processors, at most 8]")
        .details("Outgoing traffic is spread over them by flow, incoming traffic by the host that sends it."),
    Definition::value("state-dir", "DIR", Syntax::Path)
        .variable("WEFT_STATE_DIR")
        .default(DEFAULT_STATE_DIR)
        .help("Directory for the state that survives a restart"),
    Definition::value("status-addr", "IP:PORT", Syntax::Plain)
        .variable("WEFT_STATUS_ADDR")
        .default("127.0.0.1:6782")
        .keep_empty()
        .common()
        .help(r#"Address of the status page and the metrics; "" turns it off"#),
    Definition::switch("status-private")
        .variable("WEFT_STATUS_PRIVATE")
        .help("Show other machines only the metrics and the health checks"),
    Definition::switch("no-plugin")
        .variable("WEFT_NO_PLUGIN")
        .help("Do not start the network plugin for Docker")
        .details("The plugin provides Docker's network `weft`, and keeps running when the router stops."),
    Definition::switch("no-docker-names")
        .variable("WEFT_NO_DOCKER_NAMES")
        .help("Leave the queries of containers on Docker's networks to Docker's resolver")
        .details("They then resolve the names of other hosts only with `$(weft env --dns-args)`."),
    Definition::value("plugin-socket", "PATH", Syntax::Path)
        .variable("WEFT_PLUGIN_SOCKET")
        .default(DEFAULT_PLUGIN_SOCKET)
        .help("The plugin's socket; Docker names the driver after the file"),
    Definition::value("docker-socket", "PATH", Syntax::Plain)
        .alias("docker-api")
        .variable("WEFT_DOCKER_SOCKET")
        .default("/var/run/docker.sock")
        .keep_empty()
        .help(r#"Docker's socket, for watching its containers; "" turns that off"#),
    Definition::switch("no-proxy")
        .variable("WEFT_NO_PROXY")
        .help("Do not start the proxy for Docker's API, which `weft env` needs"),
];

const KUBERNETES: &[Definition] = &[
    Definition::switch("kubernetes")
        .variable("WEFT_KUBERNETES")
        .help("Connect to all nodes of this Kubernetes cluster, and enforce its network policies")
        .details("Outside a pod, set KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT to the API server's address."),
    Definition::switch("kubernetes-range")
        .variable("WEFT_KUBERNETES_RANGE")
        .help("Use the cluster's pod range, if it reports one, instead of --ipalloc-range")
        .details("The first launch waits for the API server. Later ones keep the range, unless kube-proxy or kubeadm name another."),
    Definition::value("kubernetes-node", "NAME", Syntax::Name)
        .variable("WEFT_KUBERNETES_NODE")
        .help("Name of this node [default: the hostname]"),
    Definition::value("kubernetes-account", "DIR", Syntax::Path)
        .variable("WEFT_KUBERNETES_ACCOUNT")
        .default("/var/run/secrets/kubernetes.io/serviceaccount")
        .help(
            "Directory with `token` and `ca.crt` of a service account that may get, list and watch nodes, pods, \
             namespaces and networkpolicies",
        ),
];

/// Flags of Weave Net that behave as they do there.
const WEAVE_NET: &[Definition] = &[
    Definition::switch("no-restart").hidden().help("Do not start the router again after a crash"),
    Definition::value("plugin", "SWITCH", Syntax::Name)
        .arity(Arity::Implied)
        .hidden()
        .help("Weave Net's way to say --no-plugin is --plugin=false"),
    Definition::value("proxy", "SWITCH", Syntax::Name)
        .arity(Arity::Implied)
        .hidden()
        .help("Weave Net's way to say --no-proxy is --proxy=false"),
    Definition::value("http-addr", "IP:PORT", Syntax::Plain)
        .variable("WEFT_HTTP_ADDR")
        .keep_empty()
        .hidden()
        .help(r#"Address of the status in Weave Net's formats; "" turns it off"#),
    Definition::value("metrics-addr", "IP:PORT", Syntax::Plain)
        .hidden()
        .help("Address of the status page and the metrics besides --status-addr"),
];

/// Flags of Weave Net for the proxy for Docker's API. The proxy's own process takes them too.
pub const PROXY: &[Definition] = &[
    Definition::value("H", "ADDRESS", Syntax::Name)
        .arity(Arity::Repeated)
        .hidden()
        .help("Where the proxy listens besides its usual socket, as tcp://IP:PORT or unix:///PATH"),
    Definition::switch("tls").hidden().help("Use TLS on TCP ports"),
    Definition::switch("tlsverify").hidden().help("Admit only clients with a certificate of the same authority"),
    Definition::switch("no-detect-tls").hidden().help("Do not take dockerd's own certificates where none are given"),
    Definition::value("tlscacert", "FILE", Syntax::Path).hidden().help("Certificate of the authority"),
    Definition::value("tlscert", "FILE", Syntax::Path).hidden().help("Certificate of this server"),
    Definition::value("tlskey", "FILE", Syntax::Path).hidden().help("Key of this server"),
    Definition::switch("without-dns").hidden().help("Leave the name servers of containers as they are"),
    Definition::switch("no-multicast-route").hidden().help("Leave multicast to containers' other interfaces"),
    Definition::switch("no-rewrite-hosts").hidden().help("Leave `/etc/hosts` of containers as Docker writes it"),
    Definition::switch("no-default-ipalloc")
        .hidden()
        .help("Put only containers on the network that ask for it by WEFT_CIDR"),
    Definition::switch("rewrite-inspect").hidden().help("Have `docker inspect` show the address on the network"),
    Definition::value("hostname-from-label", "LABEL", Syntax::Name)
        .hidden()
        .help("The label that host names are made from, in place of the container's name"),
    Definition::value("hostname-match", "TEXT", Syntax::Text)
        .hidden()
        .help("Regular expression for the part of a host name that is replaced"),
    Definition::value("hostname-replacement", "TEXT", Syntax::Text)
        .hidden()
        .help("Text that replaces the match of --hostname-match; $1 is its first group"),
];

/// Flags of Weave Net without an effect, which are accepted so that existing scripts keep working.
const IGNORED: &[Definition] = &[
    Definition::switch("expect-npc").hidden(),
    Definition::value("token", "TEXT", Syntax::Text).hidden(),
    Definition::value("peer-discovery-url", "TEXT", Syntax::Text).hidden(),
    Definition::switch("awsvpc").hidden(),
    Definition::value("db-prefix", "PATH", Syntax::Name).hidden(),
    Definition::switch("no-masq-local").hidden(),
    Definition::switch("plugin-v2").hidden(),
    Definition::switch("plugin-v2-multicast").hidden(),
    Definition::value("bufsz", "MB", Syntax::Name).hidden(),
    Definition::value("datapath", "NAME", Syntax::Name).hidden(),
    Definition::switch("no-bridged-fastdp").hidden(),
    Definition::value("docker-bridge", "NAME", Syntax::Name).hidden(),
    Definition::value("host-root", "PATH", Syntax::Name).hidden(),
    Definition::value("proc-path", "PATH", Syntax::Name).hidden(),
    Definition::value("min-protocol-version", "N", Syntax::Name).hidden(),
    Definition::value("plugin-mesh-socket", "PATH", Syntax::Name).hidden(),
    Definition::switch("pkt-debug").hidden(),
    Definition::value("profile", "FILE", Syntax::Name).hidden(),
];
