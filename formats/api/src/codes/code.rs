//! The list of codes, with all that the router must know about each.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Declares [`Code`]. The manual promises that a diagnosis has a `sub` code as its `subcode`, and a `main` one as its
/// `code`.
macro_rules! codes {
    (
        main { $($(#[$main_doc:meta])* $Main:ident = $main_label:literal,)+ }
        sub { $($(#[$sub_doc:meta])* $Sub:ident = $sub_label:literal,)+ }
    ) => {
        /// A kind of reason for a connection's state, of warning, or of problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        pub enum Code {
            $($(#[$main_doc])* $Main,)+
            $($(#[$sub_doc])* $Sub,)+
            /// A code of a later release, or a subcode that refines no other code.
            #[serde(other)]
            Other,
        }

        impl Code {
            /// Returns all codes.
            pub const fn all() -> &'static [Self] {
                &[$(Self::$Main,)+ $(Self::$Sub,)+ Self::Other]
            }

            /// Returns the code's name, as JSON has it.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$Main => $main_label,)+
                    $(Self::$Sub => $sub_label,)+
                    Self::Other => "other",
                }
            }

            /// Returns the main code that stands in for this one.
            pub(super) const fn nearest_main(self) -> Self {
                match self {
                    $(Self::$Main)|+ => self,
                    Self::RangeFull | Self::RangeStranded | Self::NoShare => Self::Limit,
                    Self::ProjectDiffers => Self::RangeDiffers,
                    _ => Self::Other,
                }
            }
        }
    };
}

impl Code {
    /// Returns whether a warning with this code only informs, so that no check fails for it.
    pub const fn is_note(self) -> bool {
        matches!(self, Self::HostWaiting | Self::WasOpen | Self::DockerPortClosed)
    }

    /// Returns how long a problem must last to be more than a step of an ordinary start or deployment on a busy host.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no healthy network has the other problems")]
    pub const fn settling_time(self) -> Duration {
        Duration::from_secs(match self {
            Self::Handshake
            | Self::Duplicate
            | Self::AwaitingKey
            | Self::AwaitingHeartbeat
            | Self::AwaitingSync
            | Self::AwaitingPeer
            | Self::Relayed
            | Self::PathMtu
            | Self::NoFastDatapath
            | Self::AddressAwaited => 3,
            Self::NamesDiffer | Self::ObjectsDiffer => 5,
            Self::Service | Self::Gateway | Self::NoShare | Self::ProjectFilesDiffer => 10,
            Self::ServicesUnreached | Self::GatewayUnused => 15,
            _ => 0,
        })
    }

    /// Returns the code with this name, or else [`Self::Other`].
    pub fn from_label(label: &str) -> Self {
        Self::all().iter().copied().find(|code| code.label() == label).unwrap_or(Self::Other)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

codes! {
    main {
        /// The target's name has no address, or cannot be resolved.
        Unresolved = "unresolved",
        /// Nothing listens at the address.
        PortClosed = "port_closed",
        /// The connection attempt failed with another error.
        ConnectFailed = "connect_failed",
        /// The connection attempt timed out.
        NoAnswer = "no_answer",
        /// The address leads to another host than expected.
        OtherPeer = "other_peer",
        /// The passwords differ.
        WrongPassword = "wrong_password",
        /// Only one of the two hosts has a password.
        PasswordOnOneSide = "password_on_one_side",
        /// Too many wrong passwords came from the address.
        Throttled = "throttled",
        /// The other host closed the connection without sending anything, as it does after wrong passwords.
        Mute = "mute",
        /// One of the two hosts has no valid certificate.
        Certificate = "certificate",
        /// An invitation was refused.
        Invitation = "invitation",
        /// The cluster names differ.
        OtherCluster = "other_cluster",
        /// The hosts have no protocol version in common.
        Version = "version",
        /// Two hosts have the same name; also a warning.
        NameClash = "name_clash",
        /// The address leads to this host itself.
        OwnAddress = "own_address",
        /// Address ranges overlap without being the same; also a warning.
        RangeOverlap = "range_overlap",
        /// The connection limit is reached.
        Limit = "limit",
        /// The network is too large for a full mesh, and the connection was idle.
        Unneeded = "unneeded",
        /// Both hosts dialled, and the other connection was kept.
        Duplicate = "duplicate",
        /// One of the two hosts is stopping.
        Stopping = "stopping",
        /// One of the two hosts sent an invalid message.
        Protocol = "protocol",
        /// The connection was ended because no UDP heartbeat came.
        NoHeartbeat = "no_heartbeat",
        /// The handshake or the keepalive timed out.
        Timeout = "timeout",
        /// The connection was closed for a reason that has no code of its own.
        Closed = "closed",
        /// The handshake is running.
        Handshake = "handshake",
        /// The other host's key for frames has not arrived.
        AwaitingKey = "awaiting_key",
        /// No UDP heartbeat has arrived yet.
        AwaitingHeartbeat = "awaiting_heartbeat",
        /// The hosts are exchanging their addresses and policies.
        AwaitingSync = "awaiting_sync",
        /// The other host is not ready yet.
        AwaitingPeer = "awaiting_peer",
        /// UDP heartbeats have stopped.
        HeartbeatLost = "heartbeat_lost",
        /// Frames take TCP or a detour because UDP does not pass; also a warning.
        UdpBlocked = "udp_blocked",
        /// UDP loses packets, or all long ones; also a warning.
        Lossy = "lossy",
        /// The address at which the connection was opened no longer answers, and frames use a backup address; also a
        /// warning.
        OnBackup = "on_backup",
        /// Frames flow, but TCP no longer passes, so the connection could not be made again; also a warning.
        TcpBlocked = "tcp_blocked",
        /// Control messages go over `host`, because neither end can dial the other.
        Relayed = "relayed",
        /// No host passes on the control messages.
        NoRelay = "no_relay",
        /// The fast datapath was asked for and is not used.
        NoFastDatapath = "no_fast_datapath",

        /// No other host is connected.
        Alone = "alone",
        /// The connection to `host` fails.
        NotConnected = "not_connected",
        /// `host` is down or unreachable.
        HostDown = "host_down",
        /// More hosts are down than the `HostDown` warnings name.
        MoreHostsDown = "more_hosts_down",
        /// The TCP port receives more connections than the router can answer.
        Crowded = "crowded",
        /// Another host has a different MTU.
        MtuDiffers = "mtu_differs",
        /// Other hosts have a different default address range.
        RangeDiffers = "range_differs",
        /// A container is cut off because another host's container has its address.
        AddressConflict = "address_conflict",
        /// Another host's address is in a subnet that this host routes to containers.
        HostInExposedSubnet = "host_in_exposed_subnet",
        /// Containers on several hosts have the same MAC.
        DuplicateMac = "duplicate_mac",
        /// The MAC table is full.
        MacTableFull = "mac_table_full",
        /// Anybody can join the network.
        NoPassword = "no_password",
        /// The password that the host was launched with is no longer valid.
        PasswordReplaced = "password_replaced",
        /// The host has dropped objects after it missed a revocation.
        MissedRevocation = "missed_revocation",
        /// This host's certificate is not valid.
        InvalidCertificate = "invalid_certificate",
        /// The conversion to certificates is not finished.
        Converting = "converting",
        /// Another host lacks a network key that this one trusts.
        KeysDiffer = "keys_differ",
        /// Another host trusts this host's network keys, and an additional key that this host does not know.
        UnknownKey = "unknown_key",
        /// Nothing that the new network key has signed has reached this host.
        NewKeyUnheard = "new_key_unheard",
        /// A revoked host holds a network key that is still trusted.
        RevokedHostHasKey = "revoked_host_has_key",
        /// No host can invite, revoke or change objects.
        NoAdmin = "no_admin",
        /// A container is in a namespace that its host was not granted, or its host is not listed.
        OutsideScope = "outside_scope",
        /// A host does not enforce scopes.
        ScopeNotEnforced = "scope_not_enforced",
        /// A host claims a nickname, name, address or MAC that belongs to another host.
        ClaimRefused = "claim_refused",
        /// The state found at the start was another host's.
        StateCopied = "state_copied",
        /// The state cannot be written.
        StateUnwritable = "state_unwritable",
        /// The state directory was replaced while the router ran.
        StateDirReplaced = "state_dir_replaced",
        /// A line of the settings file is probably a mistake.
        SettingsFile = "settings_file",
        /// A step of `weft migrate` has started on the host, and has not finished.
        HalfMoved = "half_moved",
        /// The resolver has stopped, or some containers cannot reach it.
        Resolver = "resolver",
        /// The kernel lacks a link, route or rule that it should have.
        Kernel = "kernel",
        /// Connection tracking of the host or a container is nearly full, or cannot be read.
        Conntrack = "conntrack",
        /// A change of an object was overwritten by a concurrent change.
        ChangeLost = "change_lost",
        /// A later release has changed an object in a way that this release does not understand.
        ObjectNotUnderstood = "object_not_understood",
        /// Another host has an object that this one does not accept.
        ObjectMissing = "object_missing",
        /// The kernel has refused this host's policies.
        PoliciesNotInForce = "policies_not_in_force",
        /// The kernel has refused some policies, which allow nothing.
        PoliciesClosed = "policies_closed",
        /// A Kubernetes network policy cannot be read.
        PolicyNotUnderstood = "policy_not_understood",
        /// A policy admits no client at a port that Docker publishes.
        DockerPortClosed = "docker_port_closed",
        /// An isolated container has an interface that no policy can filter, and that is therefore closed.
        InterfaceClosed = "interface_closed",
        /// Selectors cannot match a container's labels.
        LabelsUnmatched = "labels_unmatched",
        /// Keys of a CNI network's configuration have no effect.
        IgnoredSettings = "ignored_settings",
        /// Several Compose projects use one name.
        SharedName = "shared_name",
        /// The Kubernetes API server sends no updates.
        KubernetesSilent = "kubernetes_silent",
        /// The Kubernetes cluster has no node of this host's name.
        KubernetesNodeUnknown = "kubernetes_node_unknown",
        /// The addresses of a deleted node cannot be used until other nodes are reachable.
        KubernetesNodeDeleted = "kubernetes_node_deleted",
        /// The range of pods contains the cluster's Services.
        KubernetesRange = "kubernetes_range",
        /// Pods run on this node without being on the network.
        KubernetesPodsLost = "kubernetes_pods_lost",
        /// A gateway has a fault.
        Gateway = "gateway",
        /// A container does not use its gateway.
        GatewayUnused = "gateway_unused",
        /// A service has a fault.
        Service = "service",
        /// This host or one of its containers does not reach services.
        ServicesUnreached = "services_unreached",
    }
    sub {
        /// A container waits for an address.
        AddressAwaited = "address_awaited",
        /// Nine in ten addresses of a subnet are in use.
        RangeFull = "range_full",
        /// Hosts that are down hold most of a range.
        RangeStranded = "range_stranded",
        /// A permanent host has no addresses of a range.
        NoShare = "no_share",
        /// Packets are split between two hosts.
        PathMtu = "path_mtu",
        /// Hosts disagree on the time.
        ClockSkew = "clock_skew",
        /// Hosts know different names.
        NamesDiffer = "names_differ",
        /// Hosts have different policies, services or gateways.
        ObjectsDiffer = "objects_differ",
        /// The only host with the network key was removed.
        KeyLost = "key_lost",
        /// Docker's gateway bridge does not suit its containers or the host's firewall.
        GatewayBridge = "gateway_bridge",
        /// A Docker network drops the traffic of gateways and published ports.
        PortsKeptApart = "ports_kept_apart",
        /// A Docker container lacks a setting that weft cannot restore.
        ContainerSetting = "container_setting",
        /// A container broadcasts too much.
        FloodsThrottled = "floods_throttled",
        /// Hosts disagree on a network of Docker or of a Compose project.
        ProjectDiffers = "project_differs",
        /// A Compose project is on weft's network driver, since its files record no bridges for it.
        ProjectUnrecorded = "project_unrecorded",
        /// A network of a Compose project does not cross hosts.
        ProjectNetworkLocal = "project_network_local",
        /// One Compose file runs under two project names.
        ProjectNamesDiffer = "project_names_differ",
        /// Hosts run different files of a Compose project.
        ProjectFilesDiffer = "project_files_differ",
        /// A Compose service runs on a host that it is not placed on.
        ServiceMisplaced = "service_misplaced",
        /// A Compose service has separate data on several hosts.
        ServiceDataSplit = "service_data_split",
        /// A copy of a Compose service with data runs on a host that is not its home, and gets no clients.
        ServiceNotAtHome = "service_not_at_home",
        /// A Compose service that is newer than the placement runs on several hosts.
        ServiceUnplaced = "service_unplaced",
        /// A backend does not listen on its service's target port.
        NoListener = "no_listener",
        /// Two services publish the same port.
        PortClash = "port_clash",
        /// A service has a name that an admin has given to something outside.
        NameTaken = "name_taken",
        /// A policy, gateway or service applies to no container, which may be intended.
        Unused = "unused",
        /// Two hosts have no password in common, and one of them has not named the other.
        NotNamed = "not_named",
        /// A host that this one has not named asks to join.
        HostWaiting = "host_waiting",
        /// The network has closed at an upgrade, and its hosts and objects are listed for a review.
        WasOpen = "was_open",
    }
}
