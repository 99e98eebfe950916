//! The API's paths, shared by client and server. Each lists its methods, with the request body and the response.
//!
//! Errors are a [`Refusal`] with 400 (bad request), 404 (no such container, name or peer, or the feature is disabled),
//! 409 (held by someone else) or 503 (temporarily unavailable). `PUT /endpoints/…`, `POST /ip`, `PUT /ip`, `POST /prime` and `DELETE /pool`
//! may wait for other peers; a caller that disconnects cancels its request. `GET /status`, `/metrics`, `/healthz` and
//! `/ready` are also served on the status address.

use std::fmt::Write;
use std::net::IpAddr;

use weft_wire::NetworkKey;

use crate::ContainerId;
#[cfg(doc)]
use crate::{
    Report, directory::*, endpoint::*, gateway::*, inspection::*, manifest::*, monitoring::*, policy::*, restart::*,
    service::*, survey::*, trust::*, types::*,
};

/// The router's default socket; root only.
pub const DEFAULT_SOCKET: &str = "/run/weft/weft.sock";

/// The header by which a response says that its call has changed something.
pub const CHANGED_HEADER: &str = "weft-changed";

/// Returns the file that says why the service could not start a router on this control socket.
pub fn failure_beside(socket: &std::path::Path) -> std::path::PathBuf {
    socket.with_extension("failure")
}

/// `GET`: [`Report`].
pub const STATUS: &str = "/status";
/// `GET`: Prometheus text.
pub const METRICS: &str = "/metrics";
/// `GET`: 200 while the router's event loop is running.
pub const HEALTH: &str = "/healthz";
/// `GET`: 200 while containers can be attached and reach other hosts, else 503 and why not.
pub const READY: &str = "/ready";
/// `GET` with [`SurveyOptions`]: [`Survey`], within a few seconds unless problems are watched.
pub const SURVEY: &str = "/survey";
/// `GET`: [`Containers`], with labels for this host's own containers.
pub const CONTAINERS: &str = "/containers";
/// `GET`: [`Containers`], collected from all hosts, within a few seconds.
pub const SURVEY_CONTAINERS: &str = "/survey/containers";
/// `POST` with [`Inspect`]: [`Inspection`], within a few seconds.
pub const INSPECT: &str = "/inspect";
/// `GET`, by name or nickname: [`HostPaths`](crate::paths::HostPaths).
pub const PATHS: &str = "/paths/{host}";
/// `GET`: [`Located`], possibly empty.
pub const LOCATE: &str = "/locate/{ip}";
/// `GET`: [`Passwords`].
/// `POST` with [`AddPassword`]: [`AddedPassword`].
pub const PASSWORDS: &str = "/passwords";
/// `DELETE` with [`RemovePassword`]: 204.
pub const PASSWORD: &str = "/passwords/{id}";
/// `POST` with [`Revoke`]: [`Revoked`].
pub const REVOKE: &str = "/revoke";
/// `GET`: [`Trust`].
/// `POST` with [`Convert`]: 204, when the conversion has begun.
pub const TRUST: &str = "/trust";
/// `GET`: [`NetworkKey`](crate::trust::NetworkKey).
/// `PUT` with [`NetworkKey`](crate::trust::NetworkKey): 204.
/// `DELETE` with [`Lock`]: 204.
/// `POST` with [`Recover`]: [`Recover`].
pub const NETWORK_KEY: &str = "/trust/key";
/// `POST` with [`ReplaceKey`](crate::roster::ReplaceKey): [`ReplacedKey`](crate::roster::ReplacedKey).
pub const KEY_REPLACEMENT: &str = "/trust/key/replacement";
/// `GET`: [`Roster`](crate::roster::Roster).
pub const ROSTER: &str = "/roster";
/// `POST`, after [`RESET_PREPARE`]: [`Departed`](crate::roster::Departed).
pub const DEPARTURE: &str = "/roster/departure";
/// `PUT`, by name or nickname: 204.
/// `DELETE`: [`Kept`].
pub const ADMIN: &str = "/admins/{host}";
/// `POST` with [`Invite`]: [`Invited`].
pub const INVITATIONS: &str = "/invitations";
/// `DELETE`: 204.
pub const INVITATION: &str = "/invitations/{id}";
/// `DELETE` cancels an invitation and revokes the members that joined with it: a list of [`Host`](crate::trust::Host).
pub const INVITED_HOSTS: &str = "/invitations/{id}/hosts";
/// The same as [`INVITATIONS`].
pub const ROSTER_INVITATIONS: &str = "/roster/invitations";
/// `PUT` with [`SetScope`](crate::roster::SetScope): 204.
pub const SCOPE: &str = "/scopes/{host}";
/// `POST` with a [`Change`](crate::roster::Change): a sentence for each thing that it would end.
pub const CONSEQUENCES: &str = "/consequences";
/// `POST` with [`RevokeHosts`]: [`RevokedHosts`].
pub const REVOCATIONS: &str = "/revocations";
/// `DELETE`, by name or nickname: 204.
pub const REVOCATION: &str = "/revocations/{host}";
/// `POST` with [`AwaitTakeover`]: [`Takeover`], within 15 seconds of the revocation.
pub const TAKEOVER: &str = "/takeover";
/// `GET`: a list of documents.
/// `PUT` with [`ApplyManifests`]: [`AppliedManifests`].
pub const MANIFESTS: &str = "/manifests";
/// `DELETE`: 204.
pub const OUTSIDE_NAME: &str = "/outside-names/{name}";
/// `GET`: a list of each [`Event`] whose number is greater than `after`.
pub const EVENTS: &str = "/events/{after}";
/// `GET`: a list of [`ContainerTraffic`].
pub const TRAFFIC: &str = "/traffic";
/// `GET`: [`Policies`].
/// `PUT` with [`ApplyPolicies`]: [`AppliedPolicies`].
pub const POLICIES: &str = "/policies";
/// `DELETE`: 204.
pub const POLICY: &str = "/policies/{policy}";
/// `POST` with [`TestPolicies`]: [`TestedPolicies`].
pub const POLICIES_TEST: &str = "/policies/test";
/// `GET`: [`DeniedTraffic`].
pub const POLICIES_DENIED: &str = "/policies/denied";
/// `GET`: [`HostAddresses`](crate::policy::HostAddresses).
pub const HOST_ADDRESSES: &str = "/host-addresses";
/// `PUT`: a list of [`ProjectNetwork`](crate::project::ProjectNetwork); `GET`: those of all hosts.
pub const PROJECT_NETWORKS: &str = "/project-networks";
/// `PUT`: a list of [`ComposeService`](crate::compose::ComposeService); `DELETE`: their states are unknown; `GET`: those
/// of all hosts.
pub const COMPOSE_SERVICES: &str = "/compose-services";
/// `POST` with [`JobRun`](crate::compose::JobRun), on the plugin's socket for Compose: nothing.
pub const JOBS: &str = "/jobs";
/// `GET`, on the plugin's socket for Compose: the id and the name of the host's Docker, as one text.
pub const DOCKER: &str = "/docker";
/// `PUT`: a [`CopiesReport`](crate::home::CopiesReport); `GET`: a list of [`DataCopy`](crate::home::DataCopy).
pub const COPIES: &str = "/copies";
/// `GET`: the version of the list at [`COPIES`], once that differs from this one or some seconds have passed.
pub const COPIES_CHANGE: &str = "/copies/{version}";
/// `POST` with [`Take`](crate::home::Take): nothing.
pub const HOMES: &str = "/homes";
/// `PUT`: changes of this host's containers, for discovery.
pub const DISCOVERY: &str = "/discovery";
/// `GET`: the containers of all hosts for discovery, or `null` if they keep this version for some seconds.
pub const DISCOVERED: &str = "/discovery/{version}";
/// `GET`, `PUT`: a list of [`DockerBridge`](crate::project::DockerBridge).
pub const DOCKER_BRIDGES: &str = "/docker-bridges";
/// `PUT`: a list of each [`Problem`] that one source sees.
pub const PROBLEMS: &str = "/problems/{source}";
/// `PUT`: a list of [`Fault`](crate::gateway_bridge::Fault).
pub const GATEWAY_BRIDGE_FAULTS: &str = "/gateway-bridge/faults";
/// `PUT`: a list of [`ContainerFault`](crate::container_fault::ContainerFault).
pub const CONTAINER_FAULTS: &str = "/container-faults";
/// `PUT` with [`SetLabels`]: [`FormerLabels`], when the container's policies are in force.
pub const LABELS: &str = "/labels/{container}";
/// `GET`: [`Gateways`].
/// `PUT` with [`Gateway`]: [`GatewayInfo`], once it has an active host or after some seconds.
pub const GATEWAYS: &str = "/gateways";
/// `DELETE`: 204.
pub const GATEWAY: &str = "/gateways/{gateway}";
/// `GET`: [`GatewayRoutes`], possibly empty.
pub const GATEWAY_ROUTES: &str = "/routes/{container}";
/// `GET`: [`Services`].
/// `PUT` with [`ServiceSpec`]: [`ServiceStatus`].
pub const SERVICES: &str = "/services";
/// `DELETE`: 204.
pub const SERVICE: &str = "/services/{service}";
/// `PUT` with [`SetHealth`]: [`HealthSet`].
pub const BACKEND: &str = "/backend";
/// `GET`: 204, when the container reaches services or after some seconds.
pub const SERVICE_CLIENT: &str = "/clients/{container}";
/// `PUT` with [`SetLogLevel`]: 204.
pub const LOG_LEVEL: &str = "/log-level";
/// `GET`: [`Settings`].
pub const SETTINGS: &str = "/settings";
/// `PUT` with [`ChangeSetting`]: 204.
pub const SETTING: &str = "/settings/{name}";
/// `POST` with [`Connect`]: 204.
pub const CONNECT: &str = "/connect";
/// `POST` with [`Forget`]: 204.
pub const FORGET: &str = "/forget";
/// `POST`: 204, then the router exits.
pub const STOP: &str = "/stop";
/// `POST` with [`HandOver`]: 204, once the router has connected to its successor.
pub const HANDOVER: &str = "/handover";
/// `POST`: [`HandedOver`].
pub const RESET_PREPARE: &str = "/reset-prepare";
/// `DELETE`, by name or nickname: [`TakenOver`].
pub const PEER: &str = "/peer/{peer}";
/// `GET`: [`Endpoints`].
/// `PUT` with [`Sync`]: [`Synced`].
pub const ENDPOINTS: &str = "/endpoints";
/// `PUT` with [`Attach`]: [`Attached`], when the record is saved and its policies are in force.
/// `DELETE` with [`Detach`]: 204.
pub const ENDPOINT: &str = "/endpoints/{container}";
/// `POST` with [`Allocate`]: [`Address`], once an address is available.
/// `PUT` with [`Claim`]: [`Address`].
/// `GET`: [`Addresses`], possibly empty.
/// `DELETE`: [`Addresses`] that were freed.
pub const IP: &str = "/ip/{container}";
/// `DELETE`: 204.
pub const IP_ADDR: &str = "/ip/{container}/{ip}";
/// `GET`: [`Holders`], possibly empty.
pub const HOLDERS: &str = "/holders/{ip}";
/// `POST`: 204, when the ring exists.
pub const PRIME: &str = "/prime";
/// `PUT` with [`AddPool`]: the [`Pool`] that contains the subnet.
/// `DELETE` with [`RemovePool`]: 204, when all peers have agreed.
pub const POOL: &str = "/pool";
/// `GET`: [`Network`].
pub const NETWORK: &str = "/network";
/// `GET`: [`Network`], if this host is in that network.
pub const NETWORK_OF: &str = "/network/{network}";
/// `PUT` with [`JoinNetwork`]: [`Network`].
/// `DELETE`: 204.
pub const NETWORK_USER: &str = "/network/{network}/{user}";
/// `GET`: [`NetworkUsers`].
pub const NETWORKS: &str = "/networks";
/// `GET`: [`UsedNetworks`], possibly empty.
pub const NETWORKS_OF: &str = "/networks/{user}";
/// `PUT` with [`AddName`]: 204.
/// `DELETE` with [`RemoveNames`]: [`RemovedNames`].
pub const NAME: &str = "/name";
/// `GET`: [`Found`].
pub const NAME_LOOKUP: &str = "/name/{name}";
/// `DELETE` with [`SuspendNames`]: 204.
pub const NAMES: &str = "/names/{container}";
/// `PUT` with [`Attachment`]: 204.
/// `GET`: [`Attachments`], possibly empty.
pub const ATTACHMENTS: &str = "/attachments/{container}";
/// `PUT` with [`Bind`]: 204.
/// `DELETE` with [`Unbind`]: 204.
pub const BINDING: &str = "/binding";
/// `POST` with [`Expose`]: 204.
/// `DELETE` with [`Hide`]: 204.
pub const EXPOSE: &str = "/expose";

/// Defines a function for each path with placeholders, which fills them in.
macro_rules! filled {
    ($($name:ident($($segment:ident: $Type:ty),+) = $PATH:ident;)+) => {$(
        #[doc = concat!("Returns the path [`", stringify!($PATH), "`] with its placeholders filled in.")]
        pub fn $name($($segment: $Type),+) -> String {
            fill($PATH, &[$($segment.to_string()),+])
        }
    )+};
}

filled! {
    setting(name: &str) = SETTING;
    password(id: &str) = PASSWORD;
    admin(host: &str) = ADMIN;
    scope(host: &str) = SCOPE;
    invitation(id: &str) = INVITATION;
    invited_hosts(id: &str) = INVITED_HOSTS;
    revocation(host: &str) = REVOCATION;
    policy(name: &str) = POLICY;
    outside_name(name: &str) = OUTSIDE_NAME;
    problems(source: &str) = PROBLEMS;
    events(after: u64) = EVENTS;
    discovered(version: u64) = DISCOVERED;
    gateway(name: &str) = GATEWAY;
    service(name: &str) = SERVICE;
    service_client(container: &ContainerId) = SERVICE_CLIENT;
    gateway_routes(container: &ContainerId) = GATEWAY_ROUTES;
    labels(container: &ContainerId) = LABELS;
    peer(peer: &str) = PEER;
    paths(host: &str) = PATHS;
    endpoint(container: &ContainerId) = ENDPOINT;
    ip(container: &ContainerId) = IP;
    ip_addr(container: &ContainerId, addr: IpAddr) = IP_ADDR;
    holders(addr: IpAddr) = HOLDERS;
    locate(addr: IpAddr) = LOCATE;
    network_of(network: &NetworkKey) = NETWORK_OF;
    network_user(network: &NetworkKey, user: &ContainerId) = NETWORK_USER;
    networks_of(user: &ContainerId) = NETWORKS_OF;
    name_lookup(name: &str) = NAME_LOOKUP;
    names(container: &ContainerId) = NAMES;
    attachments(container: &ContainerId) = ATTACHMENTS;
}

/// Replaces the `{...}` placeholders of a path with these segments, percent-encoded.
fn fill(path: &str, segments: &[String]) -> String {
    let mut segments = segments.iter();
    let mut parts = Vec::new();
    for part in path.split('/') {
        let segment = if part.starts_with('{') { segments.next() } else { None };
        parts.push(match segment {
            Some(segment) => percent_encode(segment),
            None => part.to_owned(),
        });
    }
    parts.join("/")
}

/// Percent-encodes a path segment, except for RFC 3986's unreserved characters.
fn percent_encode(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            out.push(byte.into());
        } else {
            // Writing to a String cannot fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_with_slashes_is_encoded_as_one_path_segment() {
        let id = ContainerId::new("netns:/run/netns/ä").unwrap();
        assert_eq!(ip(&id), "/ip/netns%3A%2Frun%2Fnetns%2F%C3%A4");
        let addr = "10.32.0.1".parse().unwrap();
        assert_eq!(ip_addr(&ContainerId::expose(), addr), "/ip/weft%3Aexpose/10.32.0.1");
        assert_eq!(peer("a/../b?c#d"), "/peer/a%2F..%2Fb%3Fc%23d");
        let network = "subnet:10.50.0.0/16".parse().unwrap();
        assert_eq!(network_user(&network, &ContainerId::expose()), "/network/subnet%3A10.50.0.0%2F16/weft%3Aexpose");
    }
}
