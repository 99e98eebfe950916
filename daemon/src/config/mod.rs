//! The router's configuration: the [`Settings`], checked against each other and arranged for the parts that use them.
//!
//! Every error that can be found from the settings alone is found here, before the host is touched.

pub mod adoption;

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Instant;

use thiserror::Error;
use weft_api::Cidr;
use weft_api::values::trimmed;
use weft_attach::HOST_PREFIX;
use weft_dns::Domain;
use weft_gossip::PeerInfo;
use weft_ipam::{BootstrapMode, LeaseTimes, MAX_POOLS, SafetyRules, Subnet};
use weft_kubernetes::{Account, AccountError};
use weft_linux::reconcile::{HOST_TIMEOUT_FILE, KernelConfig, PRECEDENCE_FILE};
use weft_linux::switch::bridge_link;
use weft_peer::{AdvertisedName, IpamConfig, MeshConfig, convert};
use weft_router::ParseTargetError;
use weft_router::ciphers::by_speed;
use weft_rules::LinkNames;
use weft_settings::Settings;
use weft_settings::parse::{IpallocInit, MIN_IPV6_MTU};
use weft_wire::control::PathOptions;
use weft_wire::{Nickname, PeerName, PeerUid};

use crate::kubernetes::{KubernetesConfig, is_name_byte};
use crate::resolver::DnsConfig;

/// The default of `--fastdp-port`.
const FASTDP_PORT: u16 = 6784;

/// The complete configuration of one run of the router.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    pub(crate) peer: weft_peer::Config,
    pub(crate) dns: Option<DnsConfig>,
    pub(crate) host: HostConfig,
    /// The Kubernetes cluster to watch, if any.
    pub(crate) kubernetes: Option<KubernetesConfig>,
}

/// Settings local to this host.
#[derive(Debug, Clone)]
pub(crate) struct HostConfig {
    pub(crate) state_dir: PathBuf,
    /// The only address to listen on and to dial from, if any.
    pub(crate) address: Option<IpAddr>,
    pub(crate) tap: String,
    pub(crate) vxlan: String,
    /// Whether the plugin process forwards the queries of containers on Docker's networks.
    pub(crate) has_docker_names: bool,
    /// Data-plane threads in each direction.
    pub(crate) threads: NonZeroUsize,
    /// The interfaces and subnets that no path to another host may use.
    pub(crate) excluded: Vec<String>,
    pub(crate) socket: PathBuf,
    pub(crate) status_addr: Option<SocketAddr>,
    /// True if the status address gives other machines only metrics and health checks.
    pub(crate) is_status_private: bool,
}

/// Invalid or conflicting settings.
#[derive(Debug, Error)]
pub(crate) enum ConfigError {
    #[error(transparent)]
    Target(#[from] ParseTargetError),
    #[error("--ipalloc-range {range}: {reason}")]
    Range { range: Cidr, reason: String },
    #[error("--ipalloc-default-subnet {subnet}: {reason}")]
    DefaultSubnet { subnet: Cidr, reason: String },
    #[error("--ipalloc-default-subnet {subnet} and --ipalloc-range {range} have no address in common")]
    Apart { subnet: Subnet, range: Subnet },
    #[error("--ipalloc-default-subnet {0} has no --ipalloc-range of its address family: give a range that contains it")]
    NoRangeFor(Subnet),
    #[error("--ipalloc-range {0} and {1} overlap: give the larger one only")]
    Overlap(Subnet, Subnet),
    #[error("there may be {MAX_POOLS} address ranges in all, some of them made later: give fewer --ipalloc-range")]
    TooMany,
    #[error("--ipalloc-default-subnet without --ipalloc-range: there is nothing to allocate from")]
    NoRange,
    #[error(
        "--mtu {0} is too small for the range {1}: IPv6 needs at least {MIN_IPV6_MTU}. The router splits packets that a path cannot carry"
    )]
    MtuForIpv6(u16, Subnet),
    #[error("--trusted-subnets {0}: write it as IPv4")]
    Trusted(Cidr),
    #[error("--advertise-address: at most {} are allowed", PeerInfo::MAX_ADDRESSES)]
    TooManyAddresses,
    #[error("--dns-domain {0:?}: {1}")]
    Domain(String, String),
    #[error("--fastdp-port {0}: sealed frames come to this port; give another one")]
    SamePort(u16),
    #[error("--dns-listen-address {0}: the bridge carries an IPv4 address only")]
    DnsAddress(IpAddr),
    #[error("--kubernetes: {0}")]
    Kubernetes(#[from] AccountError),
    #[error(
        "--kubernetes-node {0:?}: the name of a node has lower-case letters, digits, dots and hyphens; `kubectl get nodes` shows it"
    )]
    NodeName(String),
}

/// Facts about this run that do not depend on the settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunIdentity {
    /// The peer name that is derived from this host's key.
    pub(crate) own_name: PeerName,
    pub(crate) uid: PeerUid,
    pub(crate) generation: u64,
    pub(crate) password: bool,
}

impl Config {
    /// Checks and arranges the settings.
    ///
    /// # Errors
    /// [`ConfigError`], naming the flag.
    pub(crate) fn new(settings: &Settings, socket: &Path, run: RunIdentity) -> Result<Self, ConfigError> {
        let nickname = settings.nickname.clone().unwrap_or_else(host_name);
        let mut mesh = mesh(settings, run.password)?;
        let ipam = ipam(settings)?;
        let dns = dns(settings)?;
        if settings.after_crash {
            mesh.targets.clear();
        }
        if mesh.ciphers.is_empty() {
            mesh.ciphers = by_speed(aes_in_hardware(), Instant::now);
        }
        Ok(Self {
            peer: weft_peer::Config {
                name: settings.name.unwrap_or(run.own_name),
                nickname: Nickname::new(trimmed(&nickname)),
                uid: run.uid,
                generation: run.generation,
                version: env!("CARGO_PKG_VERSION"),
                mesh,
                ipam,
                dns: dns.as_ref().map(|dns| weft_peer::DnsConfig {
                    domain: dns.domain.clone(),
                    listen: dns.listen,
                    ttl: dns.ttl,
                }),
                bridge: settings.bridge.as_str().to_owned(),
                has_plugin: !settings.no_plugin,
                copied_state: None,
                unset_network_settings: settings.left_to_network(),
                verify: weft_trust::verify,
                disabled_rule: None,
            },
            dns,
            host: HostConfig {
                state_dir: settings.state_dir.clone(),
                address: settings.host,
                tap: settings.tap.as_str().to_owned(),
                vxlan: settings.vxlan.as_str().to_owned(),
                has_docker_names: !(settings.no_docker_names || settings.no_plugin || settings.no_dns),
                excluded: settings.exclude_underlay.clone(),
                threads: settings.threads.unwrap_or_else(weft_dataplane::default_threads),
                socket: socket.to_owned(),
                is_status_private: settings.status_private,
                status_addr: settings.status_addr,
            },
            kubernetes: kubernetes(settings)?,
        })
    }

    /// Returns the configured address pools in API form, the default one first.
    pub(crate) fn ranges(&self) -> Vec<Cidr> {
        self.peer.ipam.pools.iter().map(convert::api_cidr).collect()
    }

    /// Returns the configuration of the reconciler of the kernel's state.
    pub(crate) fn kernel(&self) -> KernelConfig {
        KernelConfig {
            links: LinkNames { bridge: self.peer.bridge.clone(), tap: self.host.tap.clone() },
            mac: self.peer.name.to_mac(),
            mtu: self.peer.mesh.mtu.into(),
            tap_queues: self.host.threads,
            excluded_links: self.host.excluded.iter().filter(|name| name.parse::<Cidr>().is_err()).cloned().collect(),
            excluded_subnets: self.host.excluded.iter().filter_map(|subnet| subnet.parse().ok()).collect(),
            vxlan: self.host.vxlan.clone(),
            vxlan_port: self.peer.mesh.fast_port.unwrap_or_default(),
            port_prefix: HOST_PREFIX,
            has_docker_names: self.host.has_docker_names,
            bridge_links: self.host.state_dir.join(bridge_link::LIST_FILE),
            host_timeout: self.host.state_dir.join(HOST_TIMEOUT_FILE),
            precedence: self.host.state_dir.join(PRECEDENCE_FILE),
        }
    }
}

/// Refuses the settings that no router could start with.
///
/// # Errors
/// The error names the flags that are at fault.
pub fn check(settings: &Settings) -> anyhow::Result<()> {
    mesh(settings, false)?;
    ipam(settings)?;
    dns(settings)?;
    kubernetes(settings)?;
    Ok(())
}

/// Builds the configuration of the connections to other peers.
pub(crate) fn mesh(settings: &Settings, password: bool) -> Result<MeshConfig, ConfigError> {
    let mut advertised = Vec::new();
    let mut advertised_names = Vec::new();
    for given in &settings.advertise_address {
        let port = given.port.unwrap_or(settings.port);
        match given.host.parse() {
            Ok(ip) => advertised.push(SocketAddr::new(ip, port)),
            Err(_) => advertised_names.push(AdvertisedName { name: given.host.clone(), port }),
        }
    }
    if settings.advertise_address.len() > PeerInfo::MAX_ADDRESSES {
        return Err(ConfigError::TooManyAddresses);
    }

    let trusted: Vec<Cidr> = settings.trusted_subnets.iter().map(|cidr| cidr.subnet()).collect();
    let mut trusted_subnets = Vec::new();
    for cidr in &trusted {
        trusted_subnets.push(Subnet::around(cidr.addr(), cidr.prefix()).ok_or(ConfigError::Trusted(*cidr))?);
    }

    let fast_port = match settings.fastdp_port {
        // A user who moves the main port here may not know about the fastdp port. Use the next port, as usual.
        FASTDP_PORT if settings.port == FASTDP_PORT => settings.port + 1,
        port if port == settings.port => return Err(ConfigError::SamePort(port)),
        port => port,
    };
    Ok(MeshConfig {
        listens_at: settings.host.filter(|host| !host.is_unspecified()),
        advertised,
        advertised_names,
        path_options: PathOptions { is_metered: settings.metered, is_tcp_only: settings.force_tcp },
        relays: !settings.no_relay,
        cluster: settings.cluster.clone(),
        password,
        port: settings.port,
        discovery: !settings.no_discovery,
        conn_limit: settings.conn_limit,
        trusted,
        trusted_subnets,
        ciphers: settings.ciphers.clone(),
        fast_networks: settings.fastdp_networks.clone(),
        fast_port: (!settings.no_fastdp).then_some(fast_port),
        mtu: settings.mtu,
        mac_gossip: !settings.no_mac_gossip,
        arp_answers: !settings.no_arp_answers,
        big_tcp: !settings.no_big_tcp,
        targets: settings.peers.iter().map(|peer| peer.parse()).collect::<Result<_, _>>()?,
        resume: settings.resume,
    })
}

fn ipam(settings: &Settings) -> Result<IpamConfig, ConfigError> {
    let mut pools = Vec::new();
    for &range in &settings.ipalloc_range {
        pools.push(pool(range, &pools)?);
    }
    if pools.is_empty() && settings.ipalloc_default_subnet.is_some() {
        return Err(ConfigError::NoRange);
    }
    pools.sort_by_key(|pool| pool.is_ipv6());
    if let Some(pool) = pools.last().filter(|pool| pool.is_ipv6() && settings.mtu < MIN_IPV6_MTU) {
        return Err(ConfigError::MtuForIpv6(settings.mtu, *pool));
    }
    let default_subnets = default_subnets(settings.ipalloc_default_subnet, &pools)?;
    let init = match &settings.ipalloc_init {
        _ if pools.is_empty() => BootstrapMode::Observer,
        IpallocInit::Consensus(count) => BootstrapMode::Consensus(*count),
        IpallocInit::Seed(peers) => BootstrapMode::Seed(peers.clone()),
        IpallocInit::Observer => BootstrapMode::Observer,
    };
    Ok(IpamConfig {
        shared: settings.ipalloc_shared && !pools.is_empty(),
        pools,
        default_subnets,
        init,
        times: LeaseTimes::DEFAULT,
        rules: SafetyRules::ALL,
    })
}

/// Validates an additional pool against the existing ones.
fn pool(range: Cidr, pools: &[Subnet]) -> Result<Subnet, ConfigError> {
    let pool =
        convert::subnet(range.subnet()).map_err(|failure| ConfigError::Range { range, reason: failure.error })?;
    if let Some(why) = pool.unfit() {
        return Err(ConfigError::Range { range, reason: why.to_string() });
    }
    if let Some(other) = pools.iter().find(|other| other.overlaps(pool)) {
        return Err(ConfigError::Overlap(*other, pool));
    }
    if pools.len() == MAX_POOLS {
        return Err(ConfigError::TooMany);
    }
    Ok(pool)
}

/// Returns the default subnet of each address family: the one that was named, or else the family's first pool.
fn default_subnets(named: Option<Cidr>, pools: &[Subnet]) -> Result<Vec<Subnet>, ConfigError> {
    let mut subnets = Subnet::first_of_each_family(pools);
    let Some(subnet) = named else {
        return Ok(subnets);
    };
    let named = convert::subnet(subnet.subnet())
        .map_err(|failure| ConfigError::DefaultSubnet { subnet, reason: failure.error })?;
    let Some(pool) = subnets.iter_mut().find(|pool| pool.is_ipv6() == named.is_ipv6()) else {
        return Err(ConfigError::NoRangeFor(named));
    };
    if !pool.overlaps(named) {
        return Err(ConfigError::Apart { subnet: named, range: *pool });
    }
    *pool = named;
    Ok(subnets)
}

fn dns(settings: &Settings) -> Result<Option<DnsConfig>, ConfigError> {
    if settings.no_dns {
        return Ok(None);
    }
    let text = &settings.dns_domain;
    let domain = text.parse::<Domain>().map_err(|e| ConfigError::Domain(text.clone(), e.to_string()))?;
    let listen = match settings.dns_listen_address {
        SocketAddr::V4(listen) => listen,
        SocketAddr::V6(listen) => return Err(ConfigError::DnsAddress((*listen.ip()).into())),
    };
    Ok(Some(DnsConfig {
        domain,
        listen,
        also_listen: settings.dns_also_listen.clone(),
        ttl: settings.dns_ttl,
        resolv_conf: settings.resolv_conf.clone(),
        fallback_timeout: settings.dns_fallback_timeout,
    }))
}

fn kubernetes(settings: &Settings) -> Result<Option<KubernetesConfig>, ConfigError> {
    if !settings.kubernetes {
        return Ok(None);
    }
    let account = Account::new(&settings.kubernetes_account, |name| std::env::var(name).ok())?;
    let node = settings.kubernetes_node.clone().unwrap_or_else(host_name).trim().to_lowercase();
    if node.is_empty() || !node.bytes().all(is_name_byte) {
        return Err(ConfigError::NodeName(node));
    }
    Ok(Some(KubernetesConfig { account, node, state_dir: settings.state_dir.clone() }))
}

/// Returns the host name, or an empty string if it cannot be read.
pub(crate) fn host_name() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    text.trim().to_owned()
}

/// Returns whether the processor has instructions for AES, without which ChaCha20-Poly1305 is the fastest cipher.
fn aes_in_hardware() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::is_x86_feature_detected!("aes") && std::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes") && std::arch::is_aarch64_feature_detected!("pmull");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}
