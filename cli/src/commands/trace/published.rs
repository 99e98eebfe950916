//! Traces the connection of a client outside the network to a published port.
//!
//! ```text
//!   the host ─▶ its published port ─▶ admitted clients ─▶ backends ─▶ ingress policies ─▶ path ─▶ port
//! ```
//!
//! A port that Docker publishes leads straight to the ingress policies of one container, and so does a route.
//!
//! Nothing can be sent from the client's address, so the path from there to the host is not tried.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, bail};
use weft_api::Client;
use weft_api::inspection::Inspect;
use weft_api::policy::{DeniedBy, TestPolicies};
use weft_api::service::{Port, Protocol, ServiceStatus, Services};
use weft_linux::container::listeners::no_listener;
use weft_terminal::caller::CommandResult;
use weft_terminal::output::{count, joined, with_causes};

use super::MAX_TRIED_CONTAINERS;
use super::paused::Paused;
use super::steps::{Steps, blocked};
use crate::commands::ping;
use crate::commands::policy::{Destination, host_addresses, verdict};
use crate::lookup::{Names, Resolved};

/// A trace from outside, in progress.
pub(super) struct OutsideTrace<'a> {
    pub(super) client: &'a Client,
    pub(super) names: &'a Names,
    pub(super) paused: &'a Paused,
    /// The address of the client outside.
    pub(super) from: IpAddr,
    pub(super) steps: Steps,
}

/// A published port, and the host at which the client arrives.
struct Entrance<'a> {
    host: String,
    service: &'a ServiceStatus,
    /// The published port, whose target is a port of the service.
    port: Port,
}

impl OutsideTrace<'_> {
    pub(super) async fn run(&mut self, to: &Destination) -> CommandResult {
        let Some((protocol, number)) = &to.port else {
            bail!(
                "{} is outside the network: give a host and its published port, as in `weft trace {0} HOST:8080`",
                self.from
            );
        };
        if let Some(protocol) = Protocol::ALL.into_iter().find(|known| known.label() == protocol)
            && self.trace_without_service(&to.target, protocol, *number).await?
        {
            return Ok(());
        }
        let all = self.client.services().await?;
        let entrance = self.entrance(&all, &to.target, protocol, *number).await?;
        let Entrance { host, service: status, port } = &entrance;
        let service = &status.service;
        let name = &service.name;
        self.steps.pass(host, format!("port {number}/{protocol} is published for the service {name}; routes and firewalls on the way from {} are not tried", self.from));
        if !service.publish_from.is_empty() && !service.publish_from.iter().any(|subnet| subnet.contains(self.from)) {
            let admitted = joined(&service.publish_from, ", ");
            return blocked(host, format!("{} is not admitted: --publish-from has only {admitted}", self.from));
        }

        let source = self.source(&all, &entrance)?;
        let (backends, inner) =
            self.names.backends(status, Some(&(protocol.clone(), port.target))).or_else(|why| blocked(host, why))?;
        let mut backends: Vec<IpAddr> =
            backends.iter().copied().filter(|backend| backend.is_ipv4() == source.is_ipv4()).collect();
        if service.publish_local {
            backends = self.on_host(backends, host).await?;
        }
        if backends.is_empty() {
            return blocked(
                host,
                format!("connections are refused: no healthy backend of {name} is one that this port leads to"),
            );
        }
        let backend_count = count(backends.len(), "backend");
        self.steps.pass(host, format!("connections go to port {} of {backend_count}, from {source}", inner.target));
        for backend in backends.into_iter().take(MAX_TRIED_CONTAINERS) {
            let request =
                TestPolicies { from: source, to: backend, port: Some((inner.protocol.to_string(), inner.target)) };
            let denied = self.client.test_policies(&request).await?.denied;
            self.reach(host, &denied, inner.protocol, (backend, inner.target).into()).await?;
        }
        Ok(())
    }

    /// Traces the way to a port that Docker publishes, or to a container's own address. Returns whether the target is
    /// one of those.
    async fn trace_without_service(&mut self, target: &str, protocol: Protocol, port: u16) -> anyhow::Result<bool> {
        let from = self.from;
        let addresses = match self.names.find(&[], target).await? {
            Resolved::Host(host, _) => host_addresses(self.client, host).await?,
            Resolved::Addresses(addresses) => addresses,
            Resolved::Service(_) => return Ok(false),
        };
        let mut is_traced = false;
        for to in addresses.into_iter().filter(|to| to.is_ipv4() == from.is_ipv4()).take(MAX_TRIED_CONTAINERS) {
            let tested =
                self.client.test_policies(&TestPolicies { from, to, port: Some((protocol.to_string(), port)) }).await?;
            let server = tested.leads_to.unwrap_or((to, port).into());
            let Some(container) = self.names.container_at(server.ip()) else {
                continue;
            };
            let name = self.names.name_of(server.ip());
            let way = match tested.leads_to {
                Some(_) => {
                    format!("port {port}/{protocol} of {to} is published for port {} of {name}", server.port())
                }
                None => format!("{name} has {to}, which a client reaches only by a route through this host"),
            };
            self.steps
                .pass(&container.host, format!("{way}; routes and firewalls on the way from {from} are not tried"));
            self.reach(&container.host, &tested.denied, protocol, server).await?;
            is_traced = true;
        }
        Ok(is_traced)
    }

    /// Finds the service that publishes a port at a floating address, or at a host that is given by its name or
    /// address.
    async fn entrance<'s>(
        &self,
        all: &'s Services,
        target: &str,
        protocol: &str,
        number: u16,
    ) -> anyhow::Result<Entrance<'s>> {
        let this_host = &self.names.report.router.nickname;
        let address: Option<IpAddr> = target.parse().ok();
        let is_floating = address.is_some()
            && all
                .services
                .iter()
                .filter_map(|entry| entry.service.publish.as_ref())
                .any(|publication| publication.address == address);
        let host = if is_floating { None } else { Some(self.host(target).await?) };

        for entry in &all.services {
            let Some(publication) = &entry.service.publish else {
                continue;
            };
            let is_published_there = match &host {
                None => publication.address == address,
                Some(host_names) => {
                    publication.address.is_none()
                        && (publication.hosts.is_empty()
                            || publication.hosts.iter().any(|listed| host_names.contains(listed)))
                }
            };
            if !is_published_there {
                continue;
            }
            let Some(&port) =
                publication.ports.iter().find(|port| port.protocol.label() == protocol && port.port == number)
            else {
                continue;
            };
            let active_host = entry.carrier.as_ref().map(|active| &active.nickname);
            let Some(host) = host.as_ref().map(|[nickname, _]| nickname).or(active_host) else {
                return blocked(this_host, format!("no host has the address {target}: {}", entry.trouble.join("; ")));
            };
            return Ok(Entrance { host: host.clone(), service: entry, port });
        }
        blocked(
            host.as_ref().map_or(this_host, |[nickname, _]| nickname),
            format!(
                "no service publishes port {number}/{protocol} at {target}: `weft service list` shows those that do, and `docker ps` Docker's own ports"
            ),
        )
    }

    /// Returns the nickname and the peer name of the host with this name or address.
    async fn host(&self, target: &str) -> anyhow::Result<[String; 2]> {
        let router = &self.names.report.router;
        let peer = match target.parse::<IpAddr>() {
            // Only an address of this host can be bound.
            Ok(address) if UdpSocket::bind((address, 0)).is_ok() => Some(router.name),
            Ok(address) => router
                .connections
                .iter()
                .find(|connection| connection.address.parse().is_ok_and(|remote: SocketAddr| remote.ip() == address))
                .and_then(|connection| connection.peer),
            Err(_) => match self.names.find(&[], target).await? {
                Resolved::Host(peer, _) => Some(peer),
                Resolved::Addresses(_) | Resolved::Service(_) => None,
            },
        };
        let host = router.hosts().find(|(name, ..)| Some(*name) == peer);
        let (name, nickname, _) = host.with_context(|| {
            format!("clients outside the network reach hosts and floating addresses, and {target} is not known to be one: `weft host list` has the hosts' names")
        })?;
        Ok([nickname.to_owned(), name.to_string()])
    }

    /// Returns the addresses among `addresses` that belong to containers of this host.
    async fn on_host(&self, addresses: Vec<IpAddr>, host: &str) -> anyhow::Result<Vec<IpAddr>> {
        let mut local = Vec::new();
        for address in addresses {
            if self.client.locate(address).await?.places.iter().any(|place| place.nickname == host) {
                local.push(address);
            }
        }
        Ok(local)
    }

    /// Returns the source address with which the client's traffic arrives at backends.
    fn source(&self, all: &Services, entrance: &Entrance<'_>) -> anyhow::Result<IpAddr> {
        let service = &entrance.service.service;
        let ingress = all.ingress.iter().find(|(address, host)| {
            **host == entrance.host
                && address.is_ipv4() == self.from.is_ipv4()
                && service.addresses.iter().any(|own| own.contains(**address))
        });
        let Some((ingress, _)) = ingress else {
            return blocked(
                &entrance.host,
                "it has published no ingress address for this client's IP version: it is down or has a scope, or `weft status` there says why",
            );
        };
        Ok(if service.publish_local { self.from } else { *ingress })
    }

    /// Checks that no policy has `denied` the client, and that the server is reachable and listens.
    async fn reach(
        &mut self,
        entrance: &str,
        denied: &[DeniedBy],
        protocol: Protocol,
        server: SocketAddr,
    ) -> CommandResult {
        let to = server.ip();
        let places = self.client.locate(to).await?.places;
        let Some(place) = places.first() else {
            return blocked(entrance, self.names.no_container_message(to));
        };
        let host = &place.nickname;
        let name = self.names.name_of(to);
        if !denied.is_empty() {
            return blocked(
                host,
                format!("{} at {name}: a rule admits clients from outside by the label weft.outside", verdict(denied)),
            );
        }

        ping::container(self.client, &self.names.report, place)
            .await
            .or_else(|error| blocked(host, with_causes(&error)))?;
        self.paused.ensure_running(place)?;

        let request = Inspect { container: to, protocol, connection: None };
        let protocol = protocol.label().to_uppercase();
        let Some(listeners) = self.client.inspect(&request).await.ok().and_then(|seen| seen.listeners) else {
            self.steps.pass(host, format!("no policy denies it at {name}, whose sockets are not visible"));
            return Ok(());
        };
        if let Some(why) = no_listener(&name, &listeners, &protocol, server) {
            return blocked(host, why);
        }
        self.steps
            .pass(host, format!("no policy denies it at {name}, which listens on {protocol} port {}", server.port()));
        Ok(())
    }
}
