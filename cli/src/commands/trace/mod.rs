//! `weft trace`: finds out why a container cannot reach a name or a port, by trying what it would try.
//!
//! ```text
//!   resolver ─▶ service ─▶ network ─▶ route ─▶ egress policies ─▶ path ─▶ ingress policies ─▶ container ─▶ port
//! ```
//!
//! Invariant: a step names only a cause that was seen. Where a connection fails, the hosts of both ends watch its
//! packets.

mod cause;
mod paused;
mod project;
mod published;
mod resolver;
mod sender;
mod steps;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use weft_api::Client;
use weft_api::inspection::Inspect;
use weft_api::policy::TestPolicies;
use weft_api::report::Reach;
use weft_api::roster::OutsideScope;
use weft_api::service::{Protocol, ServiceStatus};
use weft_api::survey::Place;
use weft_linux::Netlink;
use weft_linux::container::listeners::{DOCKER_RESOLVER, no_listener};
use weft_linux::switch::overlap::routes_to;
use weft_terminal::caller::{self, Caller, CommandResult, NotFoundError};
use weft_terminal::output::{count, joined, lines, ms, with_causes};
use weft_wire::NetworkKey;

use self::cause::{Cause, End};
use self::paused::Paused;
use self::project::ProjectFaults;
use self::published::OutsideTrace;
use self::resolver::{Resolution, Resolver};
use self::sender::Sender;
use self::steps::{Steps, blocked};
use super::network;
use super::ping::{self, LostBetweenHosts, Pong};
use super::policy::{Destination, destination, verdict};
use crate::lookup::{Names, Resolved, host_instead_of_container_message, unattached_message};

/// The time that a test connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which a failed connection is retried while the hosts watch for its packets.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The most containers behind one name or service that are tried.
const MAX_TRIED_CONTAINERS: usize = 16;

/// Find out why a container cannot reach a name or a port
///
/// Tries what the container FROM would try, and stops at the first step that fails; the exit code is 1 then. Run it on
/// the host of FROM. Without FROM, checks the path from this host to a container, service or host.
#[derive(Debug, Clone, Args)]
#[command(override_usage = "weft trace [OPTIONS] [FROM] <TO[:PORT[/udp]]>")]
#[command(after_help = "\
Arguments:
  [FROM]  A container of this host: any of its names, its address, or as for `weft attach`;
          or the address of a client outside, and TO is a host, a floating address or a container
  <TO>    A name or address, as the container would use it

Examples:
  weft trace web db:5432   why web does not reach db
  weft trace db            whether this host reaches db, and by which path
  weft trace 203.0.113.9 host2:8000   why that client does not reach a published port")]
pub struct TraceArgs {
    /// The container to trace from, or the destination if it is the only argument.
    #[arg(value_name = "TO", hide = true)]
    pub first: String,
    /// The destination.
    #[arg(value_name = "TO[:PORT[/udp]]", value_parser = destination, hide = true)]
    pub to: Option<Destination>,
}

pub(super) async fn run(caller: &mut Caller, args: &TraceArgs) -> CommandResult {
    let Some(to) = &args.to else {
        return from_host(caller, &args.first).await;
    };
    let names = Names::read(&caller.client).await?;
    let paused = &Paused::find(&caller.client).await;
    let outside_client = args.first.parse().ok().filter(|from: &IpAddr| {
        names.container_at(*from).is_none() && !names.report.all_pools().any(|pool| pool.range.contains(*from))
    });

    let (outcome, mut steps) = if let Some(from) = outside_client {
        let mut trace = OutsideTrace { client: &caller.client, names: &names, paused, from, steps: Steps::default() };
        (trace.run(to).await, trace.steps)
    } else {
        let this_host = &names.report.router.nickname;
        let project = ProjectFaults::between(
            &caller.client.compose_services().await?,
            &caller.client.copies().await?,
            this_host,
            &args.first,
            &to.target,
        );
        let sender = Sender::find(&names, &args.first).await;
        let mut trace = Trace {
            client: &caller.client,
            this_host,
            sender: &sender.map_err(|error| project.apart.clone().map_or(error, Into::into))?,
            project,
            names: &names,
            paused,
            outside: &caller.client.roster().await?.outside_scope,
            port: to.port.clone(),
            service: None,
            steps: Steps::default(),
        };
        (trace.run(&to.target).await, trace.steps)
    };
    if let Err(error) = outcome {
        steps.stop(error.downcast()?);
    }
    caller.show(&steps, Steps::text)?;
    caller::fail_silently_unless(steps.passes())
}

async fn from_host(caller: &mut Caller, to: &str) -> CommandResult {
    let has_port = destination(to).is_ok_and(|to| to.port.is_some());
    match ping::ping(&caller.client, to).await {
        Err(error) if has_port && error.is::<NotFoundError>() => {
            bail!("a port is tried from a container: name one first, as in `weft trace FROM {to}`")
        }
        Err(error) if error.is::<NotFoundError>() => {
            let outside = caller.client.roster().await?.outside_scope;
            let found = outside_by_name(&outside, &Names::read(&caller.client).await?, to);
            Err(found.map_or(error, |found| NotFoundError(found.problem.clone()).into()))
        }
        pongs => caller.show(&pongs?, |pongs| lines(pongs.iter().map(Pong::line))),
    }
}

/// Returns the container that would have this name if it were inside its host's scope.
fn outside_by_name<'a>(outside: &'a [OutsideScope], names: &Names, target: &str) -> Option<&'a OutsideScope> {
    let full = format!("{}.{}.", names.short_name(target), names.domain());
    outside.iter().find(|container| container.names.iter().any(|name| name.eq_ignore_ascii_case(&full)))
}

/// A trace in progress.
struct Trace<'a> {
    client: &'a Client,
    names: &'a Names,
    paused: &'a Paused,
    /// The containers that are outside their hosts' scopes.
    outside: &'a [OutsideScope],
    /// This host's nickname.
    this_host: &'a str,
    sender: &'a Sender,
    project: ProjectFaults,
    /// The protocol and the port to reach at the destination container.
    port: Option<(String, u16)>,
    /// The service whose target port is `port`, if any.
    service: Option<&'a str>,
    steps: Steps,
}

impl<'a> Trace<'a> {
    async fn run(&mut self, target: &str) -> CommandResult {
        let Sender { name, addresses: own, .. } = self.sender;
        let found = if own.is_empty() {
            blocked(self.this_host, unattached_message(name))
        } else {
            self.steps.pass(self.this_host, format!("{name} has {}", joined(own, ", ")));
            self.report_scope(own);
            self.resolve(target).await
        };
        if let Some(fault) = if found.is_ok() { &self.project.ambiguous } else { &self.project.apart } {
            return blocked(self.this_host, fault);
        }

        let mut addresses = found?;
        let Some(&first) = addresses.iter().filter(|to| own.iter().any(|own| own.is_ipv4() == to.is_ipv4())).min()
        else {
            return blocked(self.this_host, format!("{name} and {target} have no address family in common"));
        };
        addresses.retain(|to| to.is_ipv4() == first.is_ipv4());
        match self.names.service_at(first) {
            Some(service) => self.trace_service(service, first).await,
            None => self.reach_all(addresses).await,
        }
    }

    /// Adds a step if a container with one of these addresses is outside its host's scope. The step passes, since only
    /// policies stop such a container's traffic.
    fn report_scope(&mut self, addresses: &[IpAddr]) {
        if let Some(found) =
            self.outside.iter().find(|container| container.addresses.iter().any(|addr| addresses.contains(addr)))
        {
            self.steps.pass(&found.host, &found.problem);
        }
    }

    /// Resolves a name as the sender would, and ends the trace if that fails.
    async fn resolve(&mut self, target: &str) -> anyhow::Result<Vec<IpAddr>> {
        if let Ok(address) = target.parse() {
            return Ok(vec![address]);
        }
        let sender = self.sender;
        let name = &sender.name;
        let on_weft = match self.names.find(&sender.addresses, target).await {
            Ok(Resolved::Addresses(addresses)) => Ok(addresses),
            Ok(Resolved::Service(service)) => Ok(service.service.addresses.iter().map(|cidr| cidr.addr()).collect()),
            Ok(Resolved::Host(..)) => Err(anyhow::anyhow!(host_instead_of_container_message(target))),
            Err(error) => Err(error),
        };
        if on_weft.is_err()
            && let Some(found) = outside_by_name(self.outside, self.names, target)
        {
            return blocked(&found.host, &found.problem);
        }
        // A container would not look up `netns:` and `pid:` names.
        if target.contains(':') {
            return on_weft;
        }

        let Some(resolver) = Resolver::of(sender) else {
            let addresses = on_weft?;
            let found = joined(&addresses, ", ");
            self.steps.pass(
                self.this_host,
                format!("{target} is {found}; the resolver of {name} is not tried, since its files are not visible"),
            );
            return Ok(addresses);
        };
        match resolver.resolve(sender, target) {
            Resolution::Found(addresses, source) => {
                let mut found = format!("{target} resolves to {} (from {source})", joined(&addresses, ", "));
                if let Some(ours) = on_weft.ok().filter(|ours| !ours.iter().any(|address| addresses.contains(address)))
                {
                    found += &format!(", not to its address on weft, {}", joined(ours, ", "));
                }
                self.steps.pass(self.this_host, found);
                Ok(addresses)
            }
            Resolution::Silent if on_weft.is_err() && target.contains('.') => {
                blocked(self.this_host, self.why_no_answer(target, &resolver))
            }
            failure @ (Resolution::Unknown | Resolution::Silent) => {
                blocked(self.this_host, self.why_unresolved(target, &on_weft?, &resolver, &failure))
            }
        }
    }

    /// Explains which name server fails to answer for a name outside weft's domain.
    fn why_no_answer(&self, target: &str, resolver: &Resolver) -> String {
        let name = &self.sender.name;
        let report = &self.names.report;
        let ours = report.network.dns.map(IpAddr::from).filter(|ours| resolver.servers.contains(ours));
        let own_name = format!("{}.", self.names.domain());
        if ours.is_some_and(|ours| resolver::ask(self.sender, ours, &own_name) != Resolution::Silent) {
            let servers = joined(report.dns.iter().flat_map(|dns| &dns.upstream), ", ");
            return format!(
                "{name} cannot resolve {target}: the host's name server {servers} does not answer, or fails; check /etc/resolv.conf and the way to that server"
            );
        }
        if resolver.servers.contains(&DOCKER_RESOLVER) {
            return format!(
                "{name} cannot resolve {target}: the name server behind Docker's resolver does not answer, or fails; it is that of `--dns`, or else the host's in /etc/resolv.conf"
            );
        }
        format!(
            "{name} cannot resolve {target}: its name server {} does not answer, or fails",
            joined(&resolver.servers, ", ")
        )
    }

    /// Explains why the sender cannot resolve a name that has these addresses in weft.
    fn why_unresolved(&self, target: &str, addresses: &[IpAddr], resolver: &Resolver, failure: &Resolution) -> String {
        let Self { sender, names, .. } = *self;
        let holders: Vec<_> = addresses.iter().filter_map(|addr| names.container_at(*addr)).collect();
        if let Some((first, address)) = holders.first().zip(addresses.first()) {
            if holders.iter().all(|container| container.down) {
                return names.no_container_message(*address);
            }
            if !holders.iter().any(|container| sender.is_on(&container.network)) {
                return self.different_networks(target, &first.network);
            }
        }

        let cannot = format!("{} cannot resolve {target}", sender.name);
        let Some(ours) = names.report.network.dns.map(IpAddr::from) else {
            return format!("{cannot}: weft's resolver is switched off on this host (--no-dns)");
        };
        let domain = names.domain();
        let servers = joined(&resolver.servers, ", ");
        let full = format!("{}.{domain}.", names.short_name(target));
        match resolver::ask(sender, ours, &full) {
            Resolution::Unknown => {
                format!("{cannot}: weft's resolver has no such name for it; `weft dns add` gives a container one")
            }
            Resolution::Silent if resolver.servers.contains(&ours) => {
                format!(
                    "{cannot}: weft's resolver {ours} does not answer it; check the firewalls of the container and this host for UDP port 53"
                )
            }
            _ if matches!(resolver.resolve(sender, &full), Resolution::Found(..)) => {
                format!(
                    "{cannot}: its resolv.conf does not search {domain}; use the name {full}, or give it --dns-search={domain}"
                )
            }
            Resolution::Found(..) | Resolution::Silent => {
                let outcome =
                    if *failure == Resolution::Silent { "gives no answer" } else { "does not know weft's names" };
                format!(
                    "{cannot}: its resolver {servers} {outcome}. It needs weft's: on a Docker network of weft's its resolv.conf must name 127.0.0.11, and otherwise {ours}, as with `$(weft env --dns-args)`"
                )
            }
        }
    }

    fn different_networks(&self, other: &str, network: &NetworkKey) -> String {
        let name = &self.sender.name;
        let network = network::name(network);
        let own = joined(self.sender.networks.iter().map(network::name), ", ");
        format!(
            "{other} is in the network {network}, and {name} in {own}: attach both to one network with `weft attach --network NAME`"
        )
    }

    /// Tries each backend of a service, and then its address.
    async fn trace_service(&mut self, service: &'a ServiceStatus, address: IpAddr) -> CommandResult {
        let name = service.service.name.as_str();
        let (backends, port) = match self.names.backends(service, self.port.as_ref()) {
            Ok(found) => found,
            Err(why) => return blocked(self.this_host, why),
        };
        let backends: Vec<IpAddr> =
            backends.iter().copied().filter(|backend| backend.is_ipv4() == address.is_ipv4()).collect();
        let found = format!(
            "the service {name} sends port {} to port {} of {}",
            port.port,
            port.target,
            count(backends.len(), "backend")
        );
        self.steps.pass(self.this_host, found);

        self.port = Some((port.protocol.to_string(), port.target));
        self.service = Some(name);
        self.reach_all(backends).await?;
        if port.protocol == Protocol::Tcp {
            let from = self.route(address)?;
            let connected = self.sender.connect((from, 0).into(), (address, port.port).into(), CONNECT_TIMEOUT).await;
            if let Err(error) = connected {
                let faults = joined(service.trouble.iter().map(|why| format!("; {why}")), "");
                return blocked(
                    self.this_host,
                    format!("the address of the service, {address}, does not accept the connection ({error}){faults}"),
                );
            }
            self.steps.pass(self.this_host, format!("{name} accepts connections at {address}, TCP port {}", port.port));
        }
        Ok(())
    }

    /// Tries the containers behind one name. Of all but the first, only the outcome is kept unless they fail.
    async fn reach_all(&mut self, mut addresses: Vec<IpAddr>) -> CommandResult {
        // The resolver gives a client the addresses in its own networks, if there are any.
        if addresses.iter().any(|address| self.shares_network(*address)) {
            addresses.retain(|address| self.shares_network(*address));
        }
        addresses.sort_unstable();
        for (index, address) in addresses.iter().take(MAX_TRIED_CONTAINERS).enumerate() {
            let before = self.steps.0.len();
            self.reach(*address).await?;
            if index > 0 {
                self.steps.0.truncate(before);
                let host = self.names.container_at(*address).map_or(self.this_host, |container| &container.host);
                self.steps.pass(host, format!("{} at {address} is reached as well", self.names.name_of(*address)));
            }
        }
        if addresses.len() > MAX_TRIED_CONTAINERS {
            self.steps.pass(self.this_host, format!("{} more are not tried", addresses.len() - MAX_TRIED_CONTAINERS));
        }
        Ok(())
    }

    /// Returns false if an address belongs to a container in a network that the sender is not on.
    fn shares_network(&self, address: IpAddr) -> bool {
        self.names.container_at(address).is_none_or(|container| self.sender.is_on(&container.network))
    }

    async fn reach(&mut self, address: IpAddr) -> CommandResult {
        let places = self.client.locate(address).await?.places;
        match (places.iter().find(|place| self.sender.is_on(&place.network)), places.first()) {
            (Some(place), _) => self.reach_container(place).await,
            (None, Some(place)) => {
                blocked(self.this_host, self.different_networks(&self.names.name_of(address), &place.network))
            }
            (None, None) => self.reach_outside(address).await,
        }
    }

    async fn reach_container(&mut self, place: &Place) -> CommandResult {
        let host = place.nickname.as_str();
        let to = place.address;
        self.report_scope(&[to]);
        let from = self.route(to)?;
        if !self.sender.addresses.contains(&from) {
            let why = format!(
                "traffic to {to} leaves by another interface, from {from}: `ip route get {to}` in the container shows which"
            );
            return blocked(self.this_host, why);
        }
        self.policies(self.this_host, "egress", from, to).await?;

        let pong = match ping::container(self.client, &self.names.report, place).await {
            Ok(pong) => pong,
            Err(error) => {
                // A TCP connection shows where the packets are lost.
                if error.is::<LostBetweenHosts>()
                    && let Some(port) = self.port_of(Protocol::Tcp)
                {
                    return self.connect(from, (to, port).into(), host).await;
                }
                let is_path = place.reachable == Reach::Unreachable;
                return blocked(if is_path { self.this_host } else { host }, with_causes(&error));
            }
        };
        self.steps.pass(self.this_host, format!("path to {host}: {}", pong.path.text));
        self.policies(host, "ingress", from, to).await?;
        let name = self.names.name_of(to);
        let answer = ms(pong.answer_us.unwrap_or_default());
        self.steps.pass(host, format!("{name} has {to} and answers in {answer}"));
        self.paused.ensure_running(place)?;

        if let Some(port) = self.port_of(Protocol::Tcp) {
            self.connect(from, (to, port).into(), host).await?;
        }
        if let Some(port) = self.port_of(Protocol::Udp) {
            self.find_udp_socket((to, port).into(), host).await?;
        }
        Ok(())
    }

    /// Tries an address that no container is known to have.
    async fn reach_outside(&mut self, to: IpAddr) -> CommandResult {
        let is_ours = self.names.report.all_pools().any(|pool| pool.range.contains(to));
        let port = self.port_of(Protocol::Tcp);
        if self.names.container_at(to).is_some_and(|container| container.down) || is_ours && port.is_none() {
            return self.nobody(to).await;
        }
        let from = self.route(to)?;
        let request = TestPolicies { from, to, port: self.port.clone() };
        let denied = self.client.test_policies(&request).await?.denied;
        if !denied.is_empty() {
            return blocked(self.this_host, verdict(&denied));
        }
        self.steps.pass(self.this_host, "no policy denies it");
        let Some(port) = port else {
            return blocked(self.this_host, format!("{to} is not on weft's network: give a TCP port, and it is tried"));
        };
        match self.sender.connect((from, 0).into(), (to, port).into(), CONNECT_TIMEOUT).await {
            Ok(()) => self.steps.pass(self.this_host, format!("{to} accepts connections at TCP port {port}")),
            Err(error) if is_ours && error.kind() != ErrorKind::ConnectionRefused => {
                return self.nobody(to).await;
            }
            Err(error) => {
                return blocked(
                    self.this_host,
                    format!("{to} does not accept connections at TCP port {port}: {error}"),
                );
            }
        }
        Ok(())
    }

    /// Ends the trace at an address in weft's range that no container has.
    async fn nobody(&self, to: IpAddr) -> CommandResult {
        let mut why = self.names.no_container_message(to);
        let routes = routes_to(&Netlink::new()?, to, &self.names.report.network.bridge).await.unwrap_or_default();
        if let Some(route) = routes.first() {
            why += &format!(
                "; this host's route {route} leads there, but overlaps weft's range, so containers do not take it"
            );
        }
        blocked(self.this_host, why)
    }

    fn port_of(&self, wanted: Protocol) -> Option<u16> {
        let (protocol, port) = self.port.as_ref()?;
        if protocol == wanted.label() { Some(*port) } else { None }
    }

    /// Returns the sender's source address for a destination, or ends the trace if it has no route.
    fn route(&self, to: IpAddr) -> anyhow::Result<IpAddr> {
        self.sender.source_for(to).or_else(|error| {
            let name = &self.sender.name;
            blocked(self.this_host, format!("{name} has no route to {to} ({error}): `ip address` in the container shows whether its interface is up and in that subnet"))
        })
    }

    /// Tests the egress or ingress policies, and ends the trace if they deny the connection.
    async fn policies(&mut self, host: &str, direction: &str, from: IpAddr, to: IpAddr) -> CommandResult {
        let request = TestPolicies { from, to, port: self.port.clone() };
        let denied = self.client.test_policies(&request).await?.denied;
        let Some(by) = denied.iter().find(|by| by.direction == direction) else {
            self.steps.pass(host, format!("no {direction} policy denies it"));
            return Ok(());
        };
        blocked(host, verdict(std::slice::from_ref(by)))
    }

    /// Connects to a container. If that fails, keeps trying while the hosts of both ends watch.
    async fn connect(&mut self, from: IpAddr, to: SocketAddr, host: &str) -> CommandResult {
        let sender = self.sender;
        let port = to.port();
        let Err(error) = sender.connect((from, 0).into(), to, CONNECT_TIMEOUT).await else {
            self.steps.pass(host, format!("TCP port {port} accepts connections"));
            return Ok(());
        };

        // A fixed source port distinguishes these packets from those of the container's own programs.
        let from = sender.tcp((from, 0).into())?.local_addr()?;
        let retry = async {
            let mut ticks = tokio::time::interval(RETRY_INTERVAL);
            while sender.connect(from, to, RETRY_INTERVAL).await.is_err() {
                ticks.tick().await;
            }
        };
        let watch = async |end: SocketAddr| {
            let request = Inspect { container: end.ip(), protocol: Protocol::Tcp, connection: Some((from, to)) };
            self.client.inspect(&request).await
        };
        let failed = format!("the connection to TCP port {port} fails ({error})");
        let seen = tokio::select! {
            () = retry => return blocked(host, format!("{failed}, but a later one succeeds: trace again")),
            seen = async { tokio::try_join!(watch(from), watch(to)) } => seen,
        };

        let (near, far) =
            seen.or_else(|why| blocked(host, format!("{failed}; the cause is not known, since {why}")))?;
        let client = End { name: &sender.name, host: self.this_host, seen: &near };
        let server = End { name: &self.names.name_of(to.ip()), host, seen: &far };
        let is_refused = error.kind() == ErrorKind::ConnectionRefused;
        match cause::of_connection(client, server, (to, is_refused), self.names.report.router.port) {
            Cause::At(host, why) => blocked(host, why),
            Cause::NoListener(why) => self.no_listener(host, &why),
        }
    }

    /// Looks for a socket at a UDP port. No datagram is sent, since any would reach the application.
    async fn find_udp_socket(&mut self, to: SocketAddr, host: &str) -> CommandResult {
        let request = Inspect { container: to.ip(), protocol: Protocol::Udp, connection: None };
        let listeners = self.client.inspect(&request).await.ok().and_then(|seen| seen.listeners);
        let found = match listeners.map(|all| no_listener(&self.names.name_of(to.ip()), &all, "UDP", to)) {
            Some(Some(why)) => return self.no_listener(host, &why),
            Some(None) => "has a socket; no datagram is sent, so firewalls are not tried",
            None => "is not tried",
        };
        self.steps.pass(host, format!("UDP port {} {found}", to.port()));
        Ok(())
    }

    fn no_listener(&self, host: &str, why: &str) -> CommandResult {
        match self.service {
            Some(service) => blocked(host, format!("{why} (this is the target port of the service {service})")),
            None => blocked(host, why),
        }
    }
}
