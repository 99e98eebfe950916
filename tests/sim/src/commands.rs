//! The commands that operators and container engines send to peers, and the handling of the replies.
//!
//! Invariant: each command has at most one reply, and one that reports success comes after its change is on the disk.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::endpoint::{AddressSpec, Attach, Detach, Names};
use weft_api::types as api;
use weft_ipam::{Addr, Subnet};
use weft_peer::convert::api_cidr;
use weft_peer::{Failure, FailureKind, Now, Peer, Pending, ReplyData, Ticket};
use weft_wire::NetworkKey;

use crate::objects::CommandOutcome;
use crate::policies::PolicyModel;
use crate::world::{Delivery, World};

/// A command that waits for its reply. Containers, changes and passwords are identified by their indices.
#[derive(Debug)]
pub(crate) enum Request {
    /// An attach. If the container gets an interface: its role, and the policies that isolated it when the attach was
    /// sent.
    Attach(usize, Option<(&'static str, Vec<PolicyModel>)>),
    Claim(usize),
    /// A step of a client in the story `endpoints`.
    Client(usize),
    /// A step of Docker's plugin, with a random number.
    Plugin(u64),
    Name(usize),
    /// A change of a container's labels, with the policies that isolated the container when it was sent.
    Labels(usize, Vec<PolicyModel>),
    Change(usize),
    AddPassword(usize),
    RemovePassword(usize),
    Revoke(usize),
    /// The wait for a drain.
    Drain,
    /// A command whose reply does not matter to the model.
    Other,
}

impl Request {
    pub(crate) fn is_of_client(&self, c: usize) -> bool {
        matches!(self, Self::Client(of) if *of == c)
    }
}

impl World {
    /// Sends a command to a peer and returns its immediate result; `None` if the peer is down or refuses it. A refusal
    /// is handled as the command's reply.
    pub(crate) fn command<T>(
        &mut self,
        n: usize,
        request: Request,
        call: impl FnOnce(&mut Peer, Now) -> Result<Pending<T>, Failure>,
    ) -> Option<T> {
        let now = self.now_at(n);
        let up = self.peers[n].up.as_mut()?;
        let value = match call(up, now) {
            Ok(pending) => {
                up.requests.insert(pending.ticket, (request, false));
                Some(pending.value)
            }
            Err(failure) => {
                self.on_refusal(n, &request, failure, CommandOutcome::NothingChanged);
                None
            }
        };
        self.run_effects(n);
        value
    }

    pub(crate) fn on_reply(&mut self, n: usize, ticket: Ticket, result: Result<ReplyData, Failure>) {
        let (request, was_on_disk) =
            self.up(n).requests.remove(&ticket).expect("a reply to no request, or a second reply");
        let answer = match result {
            Ok(answer) => answer,
            Err(failure) if failure.error.contains("nothing was changed") => {
                self.count_event("commands refused for the disk");
                self.on_refusal(n, &request, failure, CommandOutcome::NothingChanged);
                return;
            }
            Err(failure) => {
                self.on_refusal(n, &request, failure, CommandOutcome::Unknown);
                return;
            }
        };

        self.model.count_checks(1);
        assert!(
            was_on_disk || self.is_on_disk(n, &request) || self.is_outdated(n, &request),
            "n{n} answers {request:?} before its change is on the disk {}",
            self.replay_hint()
        );

        match (request, answer) {
            (Request::Attach(c, labelled), ReplyData::Attached(registered)) => {
                let addr = registered.addresses[0].addr();
                self.record_address(c, addr.into());
                if let Some((role, isolating)) = labelled {
                    self.record_interface(c, addr, role);
                    self.record_labels(c, &isolating);
                }
            }
            (Request::Client(c), ReplyData::Attached(registered)) => self.record_client_reply(c, Ok(registered)),
            (Request::Plugin(number), answer) => drop(self.model.plugin_replies.insert(number, Ok(answer))),
            (Request::Claim(c), _) => self.model.record_answer(c),
            (Request::Labels(c, isolating), _) => self.record_labels(c, &isolating),
            (Request::Change(number), _) => self.record_change(number, CommandOutcome::Done),
            (request @ (Request::AddPassword(_) | Request::RemovePassword(_) | Request::Revoke(_)), _) => {
                self.record_password(n, &request, CommandOutcome::Done)
            }
            (Request::Drain, ReplyData::Findings(behind)) => assert!(behind.is_empty(), "a drain fails on {behind:?}"),
            (Request::Other, ReplyData::Address(cidr)) => self.model.last_reserved = Some(cidr),
            #[cfg(test)]
            (Request::Other, ReplyData::Survey(survey, _)) => self.model.last_survey = Some(survey),
            (Request::Name(_) | Request::Other, _) => {}
            (request, answer) => panic!("{answer:?} is no answer to {request:?}"),
        }
    }

    fn on_refusal(&mut self, n: usize, request: &Request, failure: Failure, outcome: CommandOutcome) {
        match *request {
            Request::Attach(c, _) | Request::Claim(c) => {
                self.model.record_answer(c);
                if matches!(request, Request::Attach(..)) && failure.kind == FailureKind::Unavailable {
                    self.schedule_in(Duration::from_millis(500), Delivery::Attach(c));
                }
                self.model.errors.push((c, failure));
            }
            Request::Client(c) => self.record_client_reply(c, Err(failure)),
            Request::Plugin(number) => drop(self.model.plugin_replies.insert(number, Err(failure))),
            Request::Change(number) => self.record_change(number, outcome),
            Request::AddPassword(_) | Request::RemovePassword(_) | Request::Revoke(_) => {
                self.record_password(n, request, outcome)
            }
            Request::Name(_) | Request::Labels(..) | Request::Drain | Request::Other => {}
        }
    }

    /// Marks the pending requests whose changes are on the disk after a write. A later write may replace those changes
    /// before the replies come.
    pub(crate) fn record_written(&mut self, n: usize) {
        let mut requests = std::mem::take(&mut self.up(n).requests);
        for (request, was_on_disk) in requests.values_mut().filter(|(_, was_on_disk)| !was_on_disk) {
            *was_on_disk = self.is_on_disk(n, request);
        }
        self.up(n).requests = requests;
    }

    fn is_on_disk(&self, n: usize, request: &Request) -> bool {
        let disk = &self.peers[n].disk;
        let model = &self.model;
        match *request {
            Request::Attach(c, ref labelled) => {
                self.is_on_disk(n, &Request::Claim(c))
                    && self.is_on_disk(n, &Request::Name(c))
                    && labelled.as_ref().is_none_or(|(role, _)| self.are_labels_saved(c, role))
            }
            Request::Claim(c) => disk.has_address(&model.containers[c].id),
            Request::Name(c) => disk.names.iter().any(|name| name.container == model.containers[c].id.as_str()),
            Request::Labels(c, _) => {
                model.containers[c].interface.is_some_and(|interface| self.are_labels_saved(c, interface.role))
            }
            Request::Change(number) => model.changes[number].is_on(disk, self.broken),
            Request::AddPassword(number) | Request::Revoke(number) => model.keyring.is_on(disk, number, false),
            Request::RemovePassword(number) => model.keyring.is_on(disk, number, true),
            // The crashes of the stories `endpoints` and `plugin` test the replies to their clients.
            Request::Client(_) | Request::Plugin(_) | Request::Drain | Request::Other => true,
        }
    }

    /// Returns whether a container has already lost what it requested, so that no write may ever have contained it.
    fn is_outdated(&self, n: usize, request: &Request) -> bool {
        match *request {
            Request::Attach(c, _) | Request::Claim(c) => {
                self.peers[n].up().ipam().lookup(&self.model.containers[c].id).is_empty()
            }
            Request::Name(c) | Request::Labels(c, _) => self.model.removed.contains(&c),
            _ => false,
        }
    }

    /// Returns whether a peer is not writing and has answered all commands, except those for addresses, which may wait
    /// forever.
    pub(crate) fn is_idle(&self, n: usize) -> bool {
        let up = self.peers[n].up();
        !up.writer.is_writing
            && up.requests.values().all(|(request, _)| matches!(request, Request::Attach(..) | Request::Claim(_)))
    }

    /// Runs `weft rmpeer` on a host for every peer that is gone for good.
    pub(crate) fn remove_lost(&mut self, n: usize) {
        for lost in self.lost.clone() {
            let taken = self.command(n, Request::Other, |peer, now| peer.remove_peer(&lost.to_string(), now));
            // The cap keeps the sum from overflowing with large IPv6 pools.
            self.model.taken_over += taken.map_or(0, |taken| taken.addresses.min(u32::MAX.into()));
        }
    }

    pub(crate) fn connect(&mut self, n: usize, to: usize) {
        let request = api::Connect { targets: vec![format!("n{to}")], replace: false };
        self.command(n, Request::Other, |peer, now| peer.connect(&request, now));
    }

    /// Starts a container on a host and requests an address for it; returns the container's index.
    pub(crate) fn launch(&mut self, n: usize) -> usize {
        let c = self.model.add_container(n, None);
        self.attach_container(c);
        c
    }

    /// Starts a container with an address from a subnet, which need not be in any pool yet; returns the container's
    /// index.
    pub(crate) fn launch_in(&mut self, n: usize, subnet: Subnet) -> usize {
        let c = self.model.add_container(n, Some(subnet));
        self.attach_container(c);
        c
    }

    /// Attaches a container, unless its attach is pending. Also repeats an attach that a crash has cut short.
    pub(crate) fn attach_container(&mut self, c: usize) {
        let container = self.model.containers[c].clone();
        let n = container.host;
        let subnet = container.subnet.as_ref().map(api_cidr);
        if let Some(subnet) = subnet {
            self.command(n, Request::Other, |peer, now| Ok(peer.add_pool(subnet, now).unwrap()));
        }
        if self.peers[n].up.is_some() && self.model.awaiting_address.insert(c) {
            let wanted = subnet.map_or(AddressSpec::DefaultSubnet, AddressSpec::Subnet);
            let mut request = Attach::new(NetworkKey::Default, vec![wanted]);
            request.names = Names::Chosen(format!("c{c}"));
            let labelled = if self.has_objects { Some(self.add_interface(c, &mut request)) } else { None };
            self.command(n, Request::Attach(c, labelled), |peer, now| {
                peer.endpoints(now).attach(container.id.clone(), request)
            });
        }
    }

    /// Repeats an attach that failed because of the disk or the kernel, as an engine does.
    pub(crate) fn retry_attach(&mut self, c: usize) {
        if !self.model.removed.contains(&c) && self.model.address(c).is_none() {
            self.attach_container(c);
        }
    }

    /// Starts a container that claims one particular address; returns the container's index.
    pub(crate) fn claim(&mut self, n: usize, addr: Addr) -> usize {
        let c = self.model.add_container(n, None);
        let id = self.model.containers[c].id.clone();
        let cidr = weft_api::Cidr::of(addr.into(), self.peers[n].settings.pools[0].prefix());
        self.model.awaiting_address.insert(c);
        let request = Attach::new(NetworkKey::Default, vec![AddressSpec::Exact(cidr)]);
        self.command(n, Request::Claim(c), |peer, now| peer.endpoints(now).attach(id, request));
        c
    }

    pub(crate) fn add_name(&mut self, c: usize, name: &str, addr: IpAddr) {
        let container = &self.model.containers[c];
        let name = api::AddName { name: name.to_owned(), container: container.id.clone(), addr };
        self.command(container.host, Request::Name(c), |peer, now| Ok(peer.endpoints(now).add_name(&name).unwrap()));
    }

    /// Removes a container from the network, as `weft detach` does.
    pub(crate) fn remove(&mut self, c: usize) {
        let (n, id) = self.model.container_key(c);
        if self.peers[n].up.is_none() {
            return;
        }
        self.model.held_addresses.remove(&(n, id.clone()));
        self.model.removed.insert(c);
        self.command(n, Request::Other, |peer, now| peer.endpoints(now).detach(&id, &Detach::All));
    }
}
