//! Carries out the peer's effects on this host. None of them waits.

use std::collections::BTreeMap;

use tokio::sync::{oneshot, watch};
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_attach::find;
use weft_dataplane::Leftovers;
use weft_linux::reconcile::Kernel;
use weft_peer::state::KnownHosts;
use weft_peer::{Effect, Failure, Input, Peer, ReplyData, Ticket};
use weft_router::{ConnId, Event as RouterEvent, Via};

use super::streams::{DialOptions, Streams, barred_source};
use super::{Forwarder, Handle};
use crate::handover::Sockets;
use crate::handover::gate::Gate;
use crate::host::inspection::inspect;
use crate::kubernetes::Kubernetes;
use crate::resolver::{AddressNetworks, ClientNetworks, Resolver};
use crate::state::Writer;
use crate::state::journal::JournalWriter;

/// The sockets, threads and reconciler on which the peer's effects are carried out.
pub(crate) struct Io {
    pub(crate) streams: Streams,
    pub(crate) forwarder: Forwarder,
    pub(crate) kernel: Kernel,
    pub(crate) writer: Writer,
    pub(crate) resolver: Option<Resolver>,
    pub(crate) kubernetes: Option<Kubernetes>,
    pub(crate) known_hosts: watch::Sender<KnownHosts>,
    pub(crate) journal: JournalWriter,
    pub(crate) waiting: Waiters,
    pub(crate) sockets: Sockets,
    pub(crate) gate: Gate,
}

/// A condition on the peer.
type Condition = Box<dyn Fn(&Peer) -> bool + Send>;

/// The callers that wait for the peer, and the statuses that were last reported.
#[derive(Default)]
pub(crate) struct Waiters {
    pub(super) replies: BTreeMap<Ticket, oneshot::Sender<Result<ReplyData, Failure>>>,
    pub(super) conditions: Vec<(Condition, oneshot::Sender<()>)>,
    /// True until the resolver has reported the result of its latest plan.
    awaits_resolver: bool,
    /// The warnings about the resolver's listeners that are currently raised.
    resolver_warnings: Vec<String>,
    /// Reachable and known peers, as last reported to the service manager.
    reported_peer_counts: Option<(usize, usize)>,
}

impl Io {
    /// Carries out an effect. Returns an input that the peer must handle at once, if any.
    pub(super) fn execute(&mut self, effect: Effect, peer: &Peer) -> Option<Input> {
        match effect {
            Effect::Router(event) => return self.execute_router_event(event, peer),
            Effect::Release(message) => return Some(Input::Send(message)),
            Effect::FindEnded(ids) => return Some(Input::Ended(ids.into_iter().filter(find::has_ended).collect())),
            Effect::Inspect(asker, site, request) => {
                let daemon = Handle(self.streams.inputs.clone());
                tokio::spawn(async move {
                    let input = Input::Inspected(asker, inspect(site, request).await.ok());
                    daemon.call(|daemon, now| daemon.peer.handle(input, now)).await
                });
            }
            Effect::Save(changes) => self.writer.write(*changes),
            Effect::SaveKnownHosts(all) => {
                self.known_hosts.send_replace(all);
            }
            Effect::Reply(ticket, result) => {
                if let Some(reply) = self.waiting.replies.remove(&ticket) {
                    // The caller may have gone away.
                    let _ = reply.send(result);
                }
            }
            Effect::Reconcile => {
                // The routes of the resolver's replies are removed before the bridge that they use, whose deletion
                // would remove them all.
                if let Some(resolver) = &self.resolver {
                    self.waiting.awaits_resolver |= resolver.set_client_networks(ClientNetworks::of(peer));
                }
                self.kernel.set(peer.desired());
            }
            Effect::Place(network, mac, placement) => self.kernel.place(network, mac, placement),
            Effect::FindPorts(macs) => self.kernel.find_ports(macs),
            Effect::ProbeVxlan(to, at, frame) => self.kernel.send_probe(to, at, frame),
            Effect::Deliver(network, frame) => self.forwarder.deliver(network, &frame),
            Effect::Forwarding => {
                self.forwarder.invalidate();
                self.notify_manager(peer);
                let networks =
                    AddressNetworks::new(peer.mesh().macs().bindings().view(), peer.status().network_numbers());
                self.resolver.as_ref()?.set_address_networks(networks);
            }
            Effect::Names => {
                self.resolver.as_ref()?.set_names(peer.status().resolvable_names(), peer.status().awaits_names())
            }
            Effect::Clients(clients) => self.resolver.as_ref()?.set_clients(clients),
        }
        None
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are the data plane's")]
    fn execute_router_event(&mut self, event: RouterEvent, peer: &Peer) -> Option<Input> {
        let links = peer.mesh().links();
        match event {
            RouterEvent::Dial { conn, target, has_full_segments } => {
                let info = peer.mesh().info();
                let options = DialOptions {
                    advertised: info.addresses.clone(),
                    barred: links.barred_addresses().to_vec(),
                    has_full_segments,
                };
                self.streams.dial(conn, target.host, target.port.unwrap_or(info.port), options);
            }
            // A path that gets no heartbeats is never taken.
            RouterEvent::SendHeartbeat { via: Via::Udp(to), .. }
                if links.is_excluded(to.ip()) || barred_source(to, links.barred_addresses()).is_some() => {}
            RouterEvent::Transmit { conn, bytes } => {
                return self.streams.send(conn, bytes).err().map(|full| self.close(conn, full.to_string()));
            }
            RouterEvent::InstallStream { conn, stream, opening } => {
                let leftovers = Leftovers { unsent: opening, unread: Vec::new() };
                let socket = self.streams.detach(stream);
                let installed =
                    socket.and_then(|socket| self.forwarder.install_stream(stream, conn, socket, leftovers));
                return installed.err().map(|error| Input::Closed(stream, error.to_string()));
            }
            RouterEvent::Close { conn } => {
                self.streams.close(conn);
                self.forwarder.close_stream(conn);
            }
            event => return self.forwarder.execute(event),
        }
        None
    }

    /// Closes a connection that has failed, and returns the input that reports it to the peer.
    pub(super) fn close(&mut self, conn: ConnId, why: String) -> Input {
        self.streams.close(conn);
        Input::Closed(conn, why)
    }

    /// Replaces the data plane's snapshot if it is out of date, and wakes the callers whose conditions hold.
    pub(super) fn finish_round(&mut self, peer: &Peer) {
        self.forwarder.refresh(peer, &self.kernel);
        for (holds, waker) in std::mem::take(&mut self.waiting.conditions) {
            if holds(peer) {
                let _ = waker.send(());
            } else if !waker.is_closed() {
                self.waiting.conditions.push((holds, waker));
            }
        }
    }

    /// Waits briefly until the resolver listens on all bridges.
    pub(crate) fn resolver_listening(&self) -> impl Future<Output = ()> + use<> {
        let applied = self.resolver.as_ref().map(Resolver::plan_applied);
        async {
            if let Some(applied) = applied {
                applied.await;
            }
        }
    }

    /// Returns the resolver's problems. Those of clients that cannot reach it are raised once after each change of the
    /// bridges.
    pub(super) fn resolver_problems(&mut self) -> Vec<Problem> {
        let Some(resolver) = &self.resolver else {
            return Vec::new();
        };
        let has_settled = self.waiting.awaits_resolver && resolver.is_settled();
        let current = resolver.faults();
        let raised = &mut self.waiting.resolver_warnings;
        if has_settled {
            *raised = current;
            self.waiting.awaits_resolver = false;
        } else {
            raised.retain(|warning| current.contains(warning));
        }

        let mut problems: Vec<_> = raised.iter().map(|text| Problem::of_router(Code::Resolver, text)).collect();
        if let Some(servers) = resolver.failing_upstream() {
            let text = format!(
                "the host's name server {servers} does not answer, so containers resolve no names outside weft: check /etc/resolv.conf and the way to that server"
            );
            problems.push(Problem::new(Code::Resolver, SubjectKind::Address.named(servers), text));
        }
        problems
    }

    /// Reports the status to the service manager, if there is one.
    fn notify_manager(&mut self, peer: &Peer) {
        let reached = peer.mesh().router().routes().unicast.len();
        let known = peer.mesh().links().info().len().max(reached);
        if self.waiting.reported_peer_counts.replace((reached, known)) != Some((reached, known)) {
            let status = format!("{reached} of {known} peers connected");
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Status(&status)]);
        }
    }
}
