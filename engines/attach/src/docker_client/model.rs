//! Docker's answers, with only the fields that weft reads.
//!
//! States and kinds are strings, so that one that a later Docker adds does not spoil a whole answer.
#![allow(missing_docs, reason = "Docker's API describes the fields, each under the key that stands beside it")]

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer};
use serde_json::Value;
use weft_api::Cidr;

/// Declares structs, each field with its key in JSON. A field that is missing or `null` has its default value.
macro_rules! objects {
    ($($(#[$doc:meta])* struct $name:ident { $($field:ident: $type:ty = $key:literal,)+ })+) => {$(
        $(#[$doc])*
        #[derive(Debug, Default, Deserialize)]
        pub struct $name {$(
            #[serde(rename = $key, default, deserialize_with = "or_default")]
            pub $field: $type,
        )+}
    )+};
}

objects! {
    /// The response to `GET /info`.
    struct Info {
        id: String = "ID",
        name: String = "Name",
        runtimes: BTreeMap<String, Value> = "Runtimes",
        default_runtime: String = "DefaultRuntime",
        root: Option<PathBuf> = "DockerRootDir",
    }

    /// An item of `GET /containers/json`.
    struct ContainerSummary {
        id: Option<String> = "Id",
        names: Vec<String> = "Names",
        state: String = "State",
        status: String = "Status",
        created: i64 = "Created",
        image: String = "Image",
        mounts: Vec<Mount> = "Mounts",
        ports: Vec<Port> = "Ports",
        labels: BTreeMap<String, String> = "Labels",
        host_config: HostConfig = "HostConfig",
        network_settings: NetworkSettings = "NetworkSettings",
    }

    struct Port {
        host_address: String = "IP",
        host_port: u16 = "PublicPort",
        container_port: u16 = "PrivatePort",
        protocol: String = "Type",
    }

    /// The response to `GET /containers/ID/json`.
    struct ContainerDetails {
        id: String = "Id",
        name: String = "Name",
        program: String = "Path",
        args: Vec<String> = "Args",
        mounts: Vec<Mount> = "Mounts",
        hosts_path: String = "HostsPath",
        resolv_conf_path: PathBuf = "ResolvConfPath",
        state: Option<State> = "State",
        config: Config = "Config",
        host_config: HostConfig = "HostConfig",
        network_settings: NetworkSettings = "NetworkSettings",
    }

    struct State {
        running: bool = "Running",
        restarting: bool = "Restarting",
        paused: bool = "Paused",
        pid: i64 = "Pid",
        exit_code: i64 = "ExitCode",
        error: String = "Error",
        started_at: String = "StartedAt",
        finished_at: String = "FinishedAt",
        health: Health = "Health",
    }

    struct Mount {
        kind: String = "Type",
        name: String = "Name",
        is_writable: bool = "RW",
        source: PathBuf = "Source",
        destination: PathBuf = "Destination",
    }

    /// The response to `GET /volumes/NAME`.
    struct Volume {
        scope: String = "Scope",
        mountpoint: PathBuf = "Mountpoint",
        options: BTreeMap<String, String> = "Options",
        labels: BTreeMap<String, String> = "Labels",
    }

    /// The response to `GET /images/NAME/json`.
    struct Image {
        digests: Vec<String> = "RepoDigests",
    }

    struct Health {
        status: String = "Status",
    }

    struct Config {
        hostname: String = "Hostname",
        domain: String = "Domainname",
        env: Vec<String> = "Env",
        stop_signal: String = "StopSignal",
        labels: BTreeMap<String, String> = "Labels",
    }

    struct HostConfig {
        restart_policy: RestartPolicy = "RestartPolicy",
        auto_remove: bool = "AutoRemove",
        network_mode: String = "NetworkMode",
        dns: Vec<String> = "Dns",
        dns_search: Vec<String> = "DnsSearch",
        extra_hosts: Vec<String> = "ExtraHosts",
    }

    struct RestartPolicy {
        retries: u32 = "MaximumRetryCount",
        name: String = "Name",
    }

    struct NetworkSettings {
        sandbox_key: String = "SandboxKey",
        networks: BTreeMap<String, EndpointSettings> = "Networks",
    }

    /// A container's settings on one network. The fields that are plain JSON are only handed back to Docker.
    struct EndpointSettings {
        network_id: String = "NetworkID",
        endpoint_id: String = "EndpointID",
        mac: String = "MacAddress",
        ipv4: String = "IPAddress",
        ipv4_prefix: i64 = "IPPrefixLen",
        ipv6: String = "GlobalIPv6Address",
        ipv6_prefix: i64 = "GlobalIPv6PrefixLen",
        aliases: Vec<String> = "Aliases",
        ipam_config: Value = "IPAMConfig",
        links: Option<Vec<String>> = "Links",
        driver_opts: Value = "DriverOpts",
        gateway_priority: Value = "GwPriority",
    }

    /// The response to `GET /networks/ID`, or an item of `GET /networks`. `POST /networks/create` returns the id alone.
    struct Network {
        id: String = "Id",
        name: String = "Name",
        driver: String = "Driver",
        created: String = "Created",
        scope: String = "Scope",
        internal: bool = "Internal",
        has_ipv6: bool = "EnableIPv6",
        containers: BTreeMap<String, Member> = "Containers",
        ipam: Ipam = "IPAM",
        options: BTreeMap<String, String> = "Options",
        labels: BTreeMap<String, String> = "Labels",
    }

    struct Member {
        ipv4: String = "IPv4Address",
        ipv6: String = "IPv6Address",
    }

    struct Ipam {
        driver: String = "Driver",
        config: Vec<IpamConfig> = "Config",
    }

    struct IpamConfig {
        subnet: Option<String> = "Subnet",
        range: String = "IPRange",
        gateway: String = "Gateway",
        auxiliary: BTreeMap<String, String> = "AuxiliaryAddresses",
    }

    /// An item of `GET /tasks`.
    struct Task {
        status: TaskStatus = "Status",
        attachments: Vec<TaskAttachment> = "NetworksAttachments",
    }

    struct TaskStatus {
        state: String = "State",
    }

    struct TaskAttachment {
        addresses: Vec<String> = "Addresses",
    }

    /// An item of `GET /services`.
    struct SwarmService {
        endpoint: ServiceEndpoint = "Endpoint",
    }

    struct ServiceEndpoint {
        virtual_ips: Vec<VirtualIp> = "VirtualIPs",
    }

    struct VirtualIp {
        address: String = "Addr",
    }

    /// The response to `GET /plugins/NAME/json`.
    struct Plugin {
        enabled: bool = "Enabled",
    }

    /// A line of `GET /events`.
    struct EventMessage {
        kind: String = "Type",
        action: String = "Action",
        actor: Actor = "Actor",
    }

    struct Actor {
        id: String = "ID",
        attributes: BTreeMap<String, String> = "Attributes",
    }
}

impl Network {
    /// Returns the driver that carries the network across hosts. For a bridge that weft joins, that is its IPAM driver.
    pub fn carrier(&self) -> &str {
        if self.driver == "bridge" && self.ipam.driver.ends_with("-bridge") { &self.ipam.driver } else { &self.driver }
    }

    /// Returns the network's subnets in the order of dockerd's `CreateNetwork` call: those of IPv4 first.
    pub fn subnets(&self) -> Vec<Cidr> {
        let mut subnets: Vec<Cidr> =
            self.ipam.config.iter().filter_map(|config| config.subnet.as_deref()?.parse().ok()).collect();
        subnets.sort_by_key(|subnet| subnet.addr().is_ipv6());
        subnets
    }
}

/// Deserializes `null`, which Go writes for an empty list or map, as the default value.
pub fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
