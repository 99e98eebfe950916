//! The codes of reasons and warnings, by which programs tell them apart. The texts are for people and may be reworded.
//!
//! The structs of the report and the survey are released and cannot gain fields, so [`WithCodes`] adds the key `codes`
//! beside theirs. Routers of release 0.2.0 send no codes, and `classify` is the only function that reads their texts.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::Report;
use crate::monitoring::{Load, Problem};
use crate::report::{Connection, OPEN_WARNING, TargetStatus};
use crate::survey::{Host, Silent, Survey};

/// A [`Report`] or a [`Host`] with the codes of its texts. As JSON it has one more key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WithCodes<T> {
    /// The report or host.
    #[serde(flatten)]
    pub value: T,
    /// The codes of the value's texts; `None` from a router of release 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub codes: Option<Codes>,
    /// The problems that the host sees, from release 0.4.0 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
}

impl<T> WithCodes<T> {
    /// Adds codes to a report or host.
    pub fn new(value: T, codes: Codes) -> Self {
        Self { value, codes: Some(codes), problems: None }
    }

    fn warning(&self, index: usize, text: &str) -> Diagnosis {
        let sent = self.codes.as_ref().and_then(|codes| codes.warnings.get(index).cloned());
        sent.unwrap_or_else(|| classify(text))
    }
}

impl WithCodes<Report> {
    /// Returns the report's warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.warnings.iter().enumerate().map(|(index, text)| (text.as_str(), self.warning(index, text)))
    }
}

impl WithCodes<Host> {
    /// Returns the host's warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.warnings.iter().enumerate().map(|(index, text)| (text.as_str(), self.warning(index, text)))
    }

    /// Returns the connections that have an `info`, each with its diagnosis.
    pub fn diagnosed_connections(&self) -> impl Iterator<Item = (&Connection, Diagnosis)> {
        let sent = self.codes.as_ref().map(|codes| codes.connections.as_slice());
        let connections = self.connections.iter().enumerate();
        connections.filter_map(move |(index, connection)| Some((connection, reason(sent, index, &connection.info)?)))
    }

    /// Returns the targets that have an `info`, each with its diagnosis.
    pub fn diagnosed_targets(&self) -> impl Iterator<Item = (&TargetStatus, Diagnosis)> {
        let sent = self.codes.as_ref().map(|codes| codes.targets.as_slice());
        let targets = self.targets.iter().enumerate();
        targets.filter_map(move |(index, target)| Some((target, reason(sent, index, &target.info)?)))
    }
}

impl<T> From<T> for WithCodes<T> {
    fn from(value: T) -> Self {
        Self { value, codes: None, problems: None }
    }
}

impl<T> Deref for WithCodes<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for WithCodes<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// A [`Survey`] with the codes of its hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SurveyWithCodes {
    /// The hosts that answered, starting with the one that asked.
    pub hosts: Vec<WithCodes<Host>>,
    /// Known hosts that did not answer.
    pub silent: Vec<Silent>,
    /// The advice on how to end each host of the roster that is down.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remedies: BTreeMap<PeerName, String>,
    /// The problems of the whole network, from release 0.4.0 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
}

impl From<Survey> for SurveyWithCodes {
    fn from(Survey { hosts, silent }: Survey) -> Self {
        Self { hosts: hosts.into_iter().map(WithCodes::from).collect(), silent, ..Self::default() }
    }
}

/// The diagnoses of one host. Each list has the order and the length of the list that it describes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Codes {
    /// The diagnosis of each warning.
    pub warnings: Vec<Diagnosis>,
    /// The diagnosis of each connection; `None` where its `info` is empty.
    pub connections: Vec<Option<Diagnosis>>,
    /// The diagnosis of each target's status; `None` where its `info` is empty.
    pub targets: Vec<Option<Diagnosis>>,
    /// A checksum of the host's policies, services and gateways, in a survey from release 0.4.0 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<String>,
    /// The host's traffic, in a survey from release 0.4.0 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
}

/// The machine-readable form of a warning, or of the reason for a connection's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The kind of reason or warning.
    pub code: Code,
    /// The other host, for the codes that mention one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// A more exact code than `code`, whose list of values is released and cannot grow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcode: Option<String>,
}

impl Diagnosis {
    /// Creates a diagnosis that concerns another host.
    pub fn about(code: Code, host: impl Into<String>) -> Self {
        Self { code, host: Some(host.into()), subcode: None }
    }

    /// Creates a diagnosis that is more exact than its `code`.
    pub fn refining(code: Code, subcode: &str) -> Self {
        Self { code, host: None, subcode: Some(subcode.to_owned()) }
    }

    /// Returns the most exact code as text.
    pub fn label(&self) -> &str {
        self.subcode.as_deref().unwrap_or(self.code.label())
    }
}

impl From<Code> for Diagnosis {
    fn from(code: Code) -> Self {
        Self { code, host: None, subcode: None }
    }
}

weft_wire::labelled! {
    /// A kind of reason for a connection's state, or of warning.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum Code {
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
        /// A container is also on another network, where its traffic bypasses policies.
        PolicyBypass = "policy_bypass",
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

        /// A code of a later release, or a text of release 0.2.0 that no command has to recognize.
        #[serde(other)]
        Other = "other",
    }
}

/// Returns the diagnosis of the connection or target at `index`, or `None` if its `info` is empty.
fn reason(sent: Option<&[Option<Diagnosis>]>, index: usize, info: &str) -> Option<Diagnosis> {
    if info.is_empty() {
        return None;
    }
    let diagnosis = sent.and_then(|diagnoses| diagnoses.get(index)?.clone());
    Some(diagnosis.unwrap_or_else(|| classify(info)))
}

/// Derives a diagnosis from a text of release 0.2.0, which sends no codes. Only texts that a command acts on are
/// recognized. The strings are those of that release, and must never change.
fn classify(text: &str) -> Diagnosis {
    if let Some(via) = text.strip_prefix("control over ") {
        return Diagnosis::about(Code::Relayed, via);
    }
    let code = if text == OPEN_WARNING {
        Code::NoPassword
    } else if text.starts_with("the state found at the start is another host's") {
        Code::StateCopied
    } else if text.starts_with("the state cannot be written") {
        Code::StateUnwritable
    } else if text.contains(" has MTU ") {
        Code::MtuDiffers
    } else if text.contains("not needed any more") {
        Code::Unneeded
    } else if text.contains("connection limit reached") {
        Code::Limit
    } else if text.starts_with("waiting for a UDP heartbeat") {
        Code::AwaitingHeartbeat
    } else {
        Code::Other
    };
    Diagnosis::from(code)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_code_is_documented_under_its_name_in_json() {
        let manual = include_str!("../../docs/api.md");
        for code in Code::ALL {
            assert_eq!(json!(code), json!(code.label()));
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }

    #[test]
    fn a_sent_code_takes_precedence_over_the_warnings_text() {
        let mut sent = host(&[OPEN_WARNING, "new"]);
        sent["codes"] =
            json!({ "warnings": [{ "code": "host_down", "host": "h2" }, { "code": "of_a_later_release" }] });
        assert_eq!(diagnoses(sent), [Diagnosis::about(Code::HostDown, "h2"), Code::Other.into()]);
    }

    #[test]
    fn the_texts_of_a_router_without_codes_are_classified() {
        let sent = host(&[OPEN_WARNING, "02:00:00:00:00:02 (h2) has MTU 1300 and we have 1376", "the disk is full"]);
        assert_eq!(diagnoses(sent), [Code::NoPassword, Code::MtuDiffers, Code::Other].map(Diagnosis::from));
        assert_eq!(classify("control over h3"), Diagnosis::about(Code::Relayed, "h3"));
        assert_eq!(classify("connection limit reached (peer says: full)").code, Code::Limit);
    }

    #[test]
    fn a_client_that_knows_no_codes_can_still_parse_a_host_with_codes() {
        let plain: Host = serde_json::from_value(host(&["the disk is full"])).unwrap();
        let codes = Codes { warnings: vec![Code::StateUnwritable.into()], ..Codes::default() };
        let sent = json!(WithCodes::new(plain.clone(), codes));
        assert_eq!(sent["codes"]["warnings"], json!([{ "code": "state_unwritable" }]));
        assert_eq!(serde_json::from_value::<Host>(sent).unwrap(), plain);
    }

    fn host(warnings: &[&str]) -> Value {
        json!({
            "name": "02:00:00:00:00:01", "nickname": "h1", "version": "0.2.0", "time_ms": 0, "mtu": 1376,
            "connections": [], "targets": [], "names": "", "pending": [], "warnings": warnings,
        })
    }

    fn diagnoses(sent: Value) -> Vec<Diagnosis> {
        let host: WithCodes<Host> = serde_json::from_value(sent).unwrap();
        host.diagnosed_warnings().map(|(_, diagnosis)| diagnosis).collect()
    }
}
