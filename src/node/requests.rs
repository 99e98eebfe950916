//! Handles API requests to the node.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tracing::info;
use weft_api::Cidr;
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::types::{self as api, ContainerId};
use weft_ipam::{Answer, RequestError, RequestId};
use weft_router::Target;
use weft_wire::PeerName;

use super::Node;
use super::disk_waits::{DISK_TIMEOUT, after, after_return};
use crate::convert;
use crate::event::{Failure, Reply, Request};
use crate::kubernetes::PodRef;

/// A request to the allocator that has not been answered yet.
pub(super) enum Waiting {
    Address(ContainerId, Reply<api::Address>),
    Claim(ContainerId, Cidr, Reply<api::Address>),
    /// Priming, or the removal of a pool.
    Done(Reply<()>),
}

impl Waiting {
    fn refuse(self, failure: Failure) {
        match self {
            Self::Address(_, reply) | Self::Claim(_, _, reply) => send(reply, Err(failure)),
            Self::Done(reply) => send(reply, Err(failure)),
        }
    }
}

impl Node {
    /// Answers a request. What it changes is on the disk before the answer leaves.
    pub(super) async fn handle_request(&mut self, request: Request) {
        match request {
            Request::Report(reply) => {
                let mut report = self.report();
                self.persisted.blame_disk(&mut report);
                send(reply, Ok(report));
            }
            Request::Metrics(reply) => send(reply, Ok(self.metrics())),
            Request::Ready(reply) => {
                let why = self.not_ready().map(Failure::unavailable);
                send(reply, why.map_or(Ok(()), Err));
            }
            Request::Survey(reply) => send(reply, Ok(self.survey())),
            Request::Locate(addr, reply) => send(reply, Ok(self.locate(addr))),
            Request::Network(reply) => send(reply, Ok(self.network())),
            Request::NetworkOf(key, reply) => send(reply, self.network_of(&key)),
            Request::JoinNetwork(key, user, body, reply) => {
                let joined = self.join_network(&key, &user, &body).await;
                self.grant(reply, joined);
            }
            Request::LeaveNetwork(key, user, reply) => {
                self.leave_network(&key, user.as_str()).await;
                self.take_back(reply, Ok(()));
            }
            Request::NetworkUsers(reply) => send(reply, Ok(self.network_users())),
            Request::NetworksOf(user, reply) => send(reply, Ok(self.networks_of(&user))),
            Request::Cluster(reply) => send(reply, Ok(self.config.mesh.cluster.clone())),
            Request::Settings(reply) => {
                let settings = self.config.settings.clone();
                send(reply, Ok(api::Settings { settings }));
            }
            Request::ChangeSetting(name, body, reply) => {
                send(reply, self.change_setting(&name, &body.value));
            }
            Request::Passwords(reply) => send(reply, Ok(self.passwords())),
            Request::AddPassword(psk, origin, reply) => {
                let added = self.add_password(&psk, origin);
                self.grant(reply, added);
            }
            Request::RemovePassword(id, body, reply) => {
                let removed = self.remove_password(&id, body.force);
                self.grant(reply, removed);
            }
            Request::Revoke(hosts, psk, force, reply) => {
                // A password that the revoked host has added must be known, or it would stay valid.
                self.peer.flush_gossip(Instant::now());
                self.carry_out().await;
                let revoked = self.revoke(&hosts, &psk, force);
                self.grant(reply, revoked);
            }
            Request::Policies(reply) => send(reply, Ok(self.policy_view())),
            Request::ApplyPolicies(body, reply) => {
                let applied = self.apply_policies(body);
                self.grant_enforced(reply, applied);
            }
            Request::RemovePolicy(id, reply) => {
                let removed = self.remove_policy(&id);
                self.grant_enforced(reply, removed);
            }
            Request::SetLabels(container, body, reply) => {
                let pod = body.engine.as_ref().and_then(PodRef::of);
                match self.cluster.kubernetes.as_ref().zip(pod) {
                    // The API server has more to say about a pod.
                    Some((kubernetes, pod)) => kubernetes.complete(pod, container, body, reply),
                    None => self.enforce_labels(&container, body, reply),
                }
            }
            Request::SetPodLabels(container, mut body, reply) => {
                // The policies that were known when this was sent have to hold by now, and labels may have changed since.
                self.follow_cluster();
                body.engine = self.present_labels(&body).or(body.engine);
                self.enforce_labels(&container, body, reply);
            }
            Request::Gateways(reply) => send(reply, Ok(self.gateway_view())),
            Request::ApplyGateway(gateway, reply) => {
                let applied = self.apply_gateway(gateway);
                self.grant(reply, applied);
            }
            Request::RemoveGateway(name, reply) => {
                let removed = self.remove_gateway(&name);
                self.grant(reply, removed);
            }
            Request::GatewayRoutes(id, reply) => send(reply, Ok(self.gateway_routes(id.as_str()))),
            Request::Services(reply) => send(reply, Ok(self.service_view())),
            Request::ApplyService(service, reply) => {
                let applied = self.apply_service(service);
                self.grant(reply, applied);
            }
            Request::RemoveService(name, reply) => {
                let removed = self.remove_service(&name);
                self.grant(reply, removed);
            }
            Request::IsServiceClient(id, reply) => send(reply, Ok(self.is_service_client(&id))),
            Request::Attachments(id, reply) => send(reply, Ok(self.attachments(id.as_str()))),
            Request::KeepAttachment(container, attachment, reply) => {
                self.keep_attachment(container.as_str(), attachment);
                // The container runs already: it does not wait for the disk.
                send(reply, Ok(()));
            }
            Request::SuspendNames(container, body, reply) => {
                self.suspend_names(container.as_str(), &body.of_engine);
                self.take_back(reply, Ok(()));
            }
            Request::Connect(body, reply) => {
                let connecting = self.connect(&body);
                self.grant(reply, connecting);
            }
            Request::Forget(body, reply) => {
                let forgotten =
                    targets(&body.targets).map(|t| self.peer.router.forget(&t, Instant::now()));
                self.grant(reply, forgotten);
            }
            Request::ResetPrepare(reply) => {
                let new_owner = self.peer.ipam.hand_over(Instant::now());
                self.grant(reply, Ok(api::HandedOver { heir: new_owner }));
            }
            Request::RemovePeer(peer, reply) => {
                let taken = self.remove_peer(&peer);
                self.grant(reply, taken);
            }
            Request::Allocate(id, container, body, reply) => match self.awaits_nodes() {
                Some(failure) => send(reply, Err(failure)),
                None => self.allocate(id, container, body.subnet, reply),
            },
            Request::Claim(id, container, body, reply) => match self.awaits_nodes() {
                Some(failure) => send(reply, Err(failure)),
                None => self.claim(id, container, body.cidr, reply),
            },
            Request::Prime(id, reply) => match self.awaits_nodes() {
                Some(failure) => send(reply, Err(failure)),
                None => {
                    self.waiting.insert(id, Waiting::Done(reply));
                    self.peer.ipam.prime(id, Instant::now());
                }
            },
            Request::AddPool(subnet, reply) => {
                let added = self.add_pool(subnet);
                self.grant(reply, added);
            }
            Request::RemovePool(id, pool, reply) => match convert::subnet(pool) {
                Ok(pool) => {
                    self.waiting.insert(id, Waiting::Done(reply));
                    self.peer.ipam.remove(id, pool, Instant::now());
                }
                Err(failure) => send(reply, Err(failure)),
            },
            Request::Cancel(id) => {
                if self.waiting.remove(&id).is_some() {
                    self.peer.ipam.cancel(id);
                }
            }
            Request::Lookup(container, reply) => {
                let found = self.peer.ipam.lookup(&convert::container(&container));
                send(reply, Ok(addresses(found)));
            }
            Request::Holders(addr, reply) => send(reply, self.holders(addr)),
            Request::Free(container, addr, reply) => {
                let freed = self.free(&container, addr);
                self.forget_restart(container.as_str(), addr);
                self.forget_labels_if_bare(&container);
                self.leave_if_bare(&container).await;
                self.take_back(reply, freed);
            }
            Request::FreeAll(container, reply) => {
                self.unbind(&container);
                let id = convert::container(&container);
                let freed = self.peer.ipam.free_all(&id, Instant::now());
                self.review_restarts();
                self.forget_labels_if_bare(&container);
                self.leave_if_bare(&container).await;
                self.take_back(reply, Ok(addresses(freed)));
            }
            Request::AddName(body, reply) => {
                let added = self.add_name(&body);
                self.grant(reply, added);
            }
            Request::RemoveNames(body, reply) => {
                let removed = self.remove_names(body);
                self.take_back(reply, removed);
            }
            Request::FindName(name, reply) => send(reply, self.find_name(&name)),
            // The caller sends labels next, and that reply confirms that everything is on disk.
            Request::Bind(body, reply) => send(reply, self.bind(body)),
            Request::Unbind(container, reply) => {
                self.unbind(&container);
                self.take_back(reply, Ok(()));
            }
            Request::Expose(body, reply) => match self.expose(body).await {
                Ok(rules) => self.grant(once_filtered(rules.in_place(), reply), Ok(())),
                Err(failure) => send(reply, Err(failure)),
            },
            Request::Hide(cidr, reply) => match self.hide(cidr).await {
                Ok(rules) => self.take_back(once_filtered(rules.in_place(), reply), Ok(())),
                Err(failure) => send(reply, Err(failure)),
            },
        }
    }

    /// Applies labels; replies once the container's policies are in force.
    fn enforce_labels(
        &mut self,
        container: &ContainerId,
        told: SetLabels,
        reply: Reply<FormerLabels>,
    ) {
        let former = self.set_labels(container, told);
        if self.is_selected(container) {
            self.grant_enforced(reply, Ok(former));
        } else {
            // It is on its way to the disk before the answer.
            let _ = self.follow_shared();
            self.grant(reply, Ok(former));
        }
    }

    /// Replies to a granted request once the change is on disk, or with the write error.
    fn grant<T: Send + 'static>(&mut self, reply: Reply<T>, answer: Result<T, Failure>) {
        match answer {
            Ok(granted) => {
                let answer = after(reply, granted);
                self.persisted.held.answer(DISK_TIMEOUT, answer);
            }
            Err(failure) => send(reply, Err(failure)),
        }
    }

    /// The same, but also waits until the current policies are in force.
    fn grant_enforced<T: Send + 'static>(&mut self, reply: Reply<T>, answer: Result<T, Failure>) {
        // If nothing changed, retry rules that failed to apply.
        let rules = || self.follow_shared().or_else(|| self.enforce());
        match answer.is_ok().then(rules).flatten() {
            Some(rules) => {
                let not_here = |e| format!("this host cannot enforce policies: {e}");
                let rules = async move { rules.in_force().await.map_err(not_here) };
                self.grant(once_filtered(rules, reply), answer);
            }
            None => self.grant(reply, answer),
        }
    }

    /// Replies to a release, which succeeds whether or not it can be written.
    fn take_back<T: Send + 'static>(&mut self, reply: Reply<T>, answer: Result<T, Failure>) {
        match answer {
            Ok(given_back) => {
                let answer = after_return(reply, given_back);
                self.persisted.held.answer(Duration::ZERO, answer);
            }
            Err(failure) => send(reply, Err(failure)),
        }
    }

    fn connect(&mut self, body: &api::Connect) -> Result<(), Failure> {
        let targets = targets(&body.targets)?;
        self.peer
            .router
            .connect(&targets, body.replace, Instant::now());
        Ok(())
    }

    fn remove_peer(&mut self, peer: &str) -> Result<api::TakenOver, Failure> {
        let name = self.peer_called(peer)?;
        if name == self.config.name {
            return Err(Failure::bad("this is the peer itself")
                .hint("to give its own addresses up, use `weft reset`"));
        }
        if self.peer.reachable().contains(&name) {
            let error = format!(
                "{peer} is alive: taking its addresses over would give them to two containers"
            );
            return Err(Failure::taken(error)
                .hint("stop it first, and run this only if it never comes back with its data"));
        }
        let addresses = convert::countable(self.peer.ipam.take_over(name, Instant::now()));
        info!(peer = %name, addresses, "took over the addresses of a peer");
        Ok(api::TakenOver { addresses })
    }

    /// The peer with this name or nickname, among those known now and those that own addresses.
    pub(super) fn peer_called(&self, text: &str) -> Result<PeerName, Failure> {
        if let Ok(name) = text.parse() {
            return Ok(name);
        }
        let mut called = self
            .nicknames()
            .into_iter()
            .filter(|(_, nick)| nick == text)
            .map(|(name, _)| name);
        match (called.next(), called.next()) {
            (Some(name), None) => Ok(name),
            (None, _) => Err(Failure::missing(format!("no peer is called {text:?}"))
                .hint("`weft status ipam` lists the peers; a name like 3a:01:02:03:04:05 always works")),
            (Some(_), Some(_)) => Err(Failure::bad(format!("several peers are called {text:?}")).hint("use the name instead")),
        }
    }

    fn allocate(
        &mut self,
        id: RequestId,
        container: ContainerId,
        subnet: Option<Cidr>,
        reply: Reply<api::Address>,
    ) {
        let subnet = match subnet.map(convert::subnet).transpose() {
            Ok(subnet) => subnet,
            Err(failure) => return send(reply, Err(failure)),
        };
        let holder = convert::container(&container);
        self.waiting.insert(id, Waiting::Address(container, reply));
        self.peer.ipam.allocate(id, holder, subnet, Instant::now());
    }

    /// A new id for a request of the node's own. These count down, and those of the API up.
    pub(super) fn own_request(&mut self) -> RequestId {
        self.own_requests += 1;
        RequestId(u64::MAX - self.own_requests)
    }

    pub(super) fn claim(
        &mut self,
        id: RequestId,
        container: ContainerId,
        cidr: Cidr,
        reply: Reply<api::Address>,
    ) {
        if let Some(refusal) = self.never_a_holders(cidr.addr()) {
            return send(reply, Err(refusal));
        }
        let addr = cidr.addr().into();
        let holder = convert::container(&container);
        self.waiting
            .insert(id, Waiting::Claim(container, cidr, reply));
        self.peer
            .ipam
            .claim(id, holder, addr, cidr.prefix(), Instant::now());
    }

    /// Why an address cannot be held, if so: it identifies no single host, or it is the resolver's on every host.
    fn never_a_holders(&self, addr: IpAddr) -> Option<Failure> {
        let is_broadcast = matches!(addr, IpAddr::V4(addr) if addr.is_broadcast());
        let dns = self.config.dns.as_ref();
        let what = if dns.is_some_and(|dns| dns.address() == addr) {
            "the address of the resolver"
        } else if addr.is_loopback() {
            "a loopback address"
        } else if addr.is_multicast() || addr.is_unspecified() || is_broadcast {
            "not the address of one host"
        } else {
            return None;
        };
        Some(Failure::taken(format!(
            "{addr} is {what}: leave it out, and the container gets a free one"
        )))
    }

    /// Forwards the allocator's reply. An address request may wait indefinitely, for the disk too.
    pub(super) fn answer(&mut self, id: RequestId, result: Result<Answer, RequestError>) {
        let Some(waiting) = self.waiting.remove(&id) else {
            return;
        };
        let answer = match result {
            Ok(answer) => answer,
            Err(error) => return waiting.refuse(convert::request_error(error)),
        };
        let (container, cidr, reply) = match (waiting, answer) {
            (Waiting::Done(reply), _) => return self.grant(reply, Ok(())),
            (Waiting::Claim(container, cidr, reply), _) => (container, cidr, reply),
            (Waiting::Address(container, reply), Answer::Address { addr, prefix }) => {
                (container, convert::cidr(addr, prefix), reply)
            }
            (Waiting::Address(_, reply), Answer::Claimed | Answer::Primed | Answer::Removed) => {
                let error = "the allocator returned an unexpected reply";
                return send(reply, Err(Failure::unavailable(error)));
            }
        };
        let answer = after(reply, api::Address { cidr });
        self.persisted.held.address(container, answer);
    }

    fn holders(&self, addr: IpAddr) -> Result<api::Holders, Failure> {
        let addr = addr.into();
        let holders = self.peer.ipam.holders();
        let mut containers = Vec::new();
        for (id, _, _) in holders.filter(|(_, held, _)| *held == addr) {
            containers.push(ContainerId::new(id.as_str()).map_err(Failure::bad)?);
        }
        Ok(api::Holders { containers })
    }

    fn free(&mut self, container: &ContainerId, addr: IpAddr) -> Result<(), Failure> {
        self.unbind_address(container, addr);
        let container = convert::container(container);
        let freed = self.peer.ipam.free(&container, addr.into(), Instant::now());
        freed.map_err(Failure::missing)
    }

    fn add_pool(&mut self, subnet: Cidr) -> Result<api::Pool, Failure> {
        let subnet = convert::subnet(subnet)?;
        let pool = self
            .peer
            .ipam
            .add(subnet, Instant::now())
            .map_err(convert::pool_error)?;
        Ok(api::Pool {
            pool: convert::api_cidr(&pool),
        })
    }
}

/// Wraps a reply channel so that replies are sent once the packet filter has its rules, or fail with the reason. Only
/// the caller waits.
fn once_filtered<T: Send + 'static, E: ToString + Send>(
    rules: impl Future<Output = Result<(), E>> + Send + 'static,
    reply: Reply<T>,
) -> Reply<T> {
    let (early, answered) = oneshot::channel::<Result<T, Failure>>();
    tokio::spawn(async move {
        let rules = rules.await.map_err(Failure::unavailable);
        // An answer that never comes is as if there were no router.
        if let Ok(answer) = answered.await {
            send(reply, answer.and_then(|granted| rules.map(|()| granted)));
        }
    });
    early
}

/// The caller may have gone away, which is no concern of ours.
fn send<T>(reply: Reply<T>, answer: Result<T, Failure>) {
    let _ = reply.send(answer);
}

fn targets(texts: &[String]) -> Result<Vec<Target>, Failure> {
    texts
        .iter()
        .map(|text| text.parse().map_err(Failure::bad))
        .collect()
}

fn addresses(found: Vec<(weft_ipam::Addr, u8)>) -> api::Addresses {
    api::Addresses {
        cidrs: found
            .into_iter()
            .map(|(addr, prefix)| convert::cidr(addr, prefix))
            .collect(),
    }
}
