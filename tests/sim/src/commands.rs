//! What operators and container engines ask of peers, and the replies that they get.
//!
//! Invariant: each command has at most one reply, and one that reports success comes after its change is on the disk.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::endpoint::{AddressSpec, Attach, Detach, Names};
use weft_api::types as api;
use weft_ipam::{Addr, Subnet};
use weft_peer::convert::api_cidr;
use weft_peer::{Answer, Failure, FailureKind, Now, Peer, Pending, Ticket};
use weft_wire::NetworkKey;

use crate::objects::Outcome;
use crate::policies::PolicyModel;
use crate::world::{Delivery, World};

/// A command that waits for its reply. Containers, changes and passwords go by their numbers.
#[derive(Debug)]
pub(crate) enum Request {
    /// With the container's role and the policies that isolated it when it was sent, if it gets an interface.
    Attach(usize, Option<(&'static str, Vec<PolicyModel>)>),
    Claim(usize),
    /// A step of a client in the story `endpoints`.
    Client(usize),
    Name(usize),
    /// With the policies that isolated the container when it was sent.
    Labels(usize, Vec<PolicyModel>),
    Change(usize),
    AddPassword(usize),
    RemovePassword(usize),
    Revoke(usize),
    /// One whose reply tells the model nothing.
    Other,
}

impl Request {
    pub(crate) fn is_of_client(&self, c: usize) -> bool {
        matches!(self, Self::Client(of) if *of == c)
    }
}

impl World {
    /// Gives a peer a command, and returns what it says at once; `None` if it is down. A refusal is its reply.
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
                self.on_refusal(n, &request, failure, Outcome::NothingChanged);
                None
            }
        };
        self.work(n);
        value
    }

    pub(crate) fn on_reply(&mut self, n: usize, ticket: Ticket, result: Result<Answer, Failure>) {
        let request = self.up(n).requests.remove(&ticket);
        let (request, was_on_disk) = request.expect("an answer to nothing, or a second one");
        let answer = match result {
            Ok(answer) => answer,
            Err(failure) if failure.error.contains("nothing was changed") => {
                self.sight("commands refused for the disk");
                return self.on_refusal(n, &request, failure, Outcome::NothingChanged);
            }
            Err(failure) => return self.on_refusal(n, &request, failure, Outcome::Unknown),
        };
        self.model.checked(1);
        assert!(
            was_on_disk || self.is_on_disk(n, &request) || self.is_outdated(n, &request),
            "n{n} answers {request:?} before its change is on the disk {}",
            self.replay()
        );
        match (request, answer) {
            (Request::Attach(c, labelled), Answer::Attached(registered)) => {
                let addr = registered.addresses[0].addr();
                self.note_address(c, addr.into());
                if let Some((role, isolating)) = labelled {
                    self.note_interface(c, addr, role);
                    self.note_labels(c, &isolating);
                }
            }
            (Request::Client(c), Answer::Attached(registered)) => self.note_client_reply(c, Ok(registered)),
            (Request::Claim(c), _) => self.model.note_answer(c),
            (Request::Labels(c, isolating), _) => self.note_labels(c, &isolating),
            (Request::Change(number), _) => self.note_change(number, Outcome::Done),
            (request @ (Request::AddPassword(_) | Request::RemovePassword(_) | Request::Revoke(_)), _) => {
                self.note_password(n, &request, Outcome::Done)
            }
            (Request::Name(_) | Request::Other, _) => {}
            (request, answer) => panic!("{answer:?} is no answer to {request:?}"),
        }
    }

    fn on_refusal(&mut self, n: usize, request: &Request, failure: Failure, outcome: Outcome) {
        match *request {
            Request::Attach(c, _) | Request::Claim(c) => {
                self.model.note_answer(c);
                if matches!(request, Request::Attach(..)) && failure.kind == FailureKind::Unavailable {
                    self.later(Duration::from_millis(500), Delivery::Attach(c));
                }
                self.model.errors.push((c, failure));
            }
            Request::Client(c) => self.note_client_reply(c, Err(failure)),
            Request::Change(number) => self.note_change(number, outcome),
            Request::AddPassword(_) | Request::RemovePassword(_) | Request::Revoke(_) => {
                self.note_password(n, request, outcome)
            }
            Request::Name(_) | Request::Labels(..) | Request::Other => {}
        }
    }

    /// A write has reached the disk. A later one may replace what it brought before the replies come.
    pub(crate) fn note_written(&mut self, n: usize) {
        let mut requests = std::mem::take(&mut self.up(n).requests);
        for (request, was_on_disk) in requests.values_mut().filter(|(_, was_on_disk)| !was_on_disk) {
            *was_on_disk = self.is_on_disk(n, request);
        }
        self.up(n).requests = requests;
    }

    fn is_on_disk(&self, n: usize, request: &Request) -> bool {
        let (disk, model) = (&self.peers[n].disk, &self.model);
        match *request {
            Request::Attach(c, ref labelled) => {
                self.is_on_disk(n, &Request::Claim(c))
                    && self.is_on_disk(n, &Request::Name(c))
                    && labelled.as_ref().is_none_or(|(role, _)| self.are_labels_saved(c, role))
            }
            Request::Claim(c) => disk.has_address(&model.containers[c].id),
            Request::Name(c) => disk.names.iter().any(|name| name.container == model.containers[c].id.as_str()),
            Request::Labels(c, _) => model.containers[c].interface.is_some_and(|it| self.are_labels_saved(c, it.role)),
            Request::Change(number) => model.changes[number].is_on(disk, self.broken),
            Request::AddPassword(number) | Request::Revoke(number) => model.keyring.is_on(disk, number, false),
            Request::RemovePassword(number) => model.keyring.is_on(disk, number, true),
            // What a client was told, the crashes of its story put to the test.
            Request::Client(_) | Request::Other => true,
        }
    }

    /// Whether a container has lost what it asked for, so that no write may ever have had it.
    fn is_outdated(&self, n: usize, request: &Request) -> bool {
        match *request {
            Request::Attach(c, _) | Request::Claim(c) => {
                self.peers[n].up().ipam().lookup(&self.model.containers[c].id).is_empty()
            }
            Request::Name(c) | Request::Labels(c, _) => self.model.gone.contains(&c),
            _ => false,
        }
    }

    /// Whether a peer writes nothing, and has answered all commands but those for addresses, which may wait without end.
    pub(crate) fn is_idle(&self, n: usize) -> bool {
        let up = self.peers[n].up();
        !up.writer.is_writing
            && up.requests.values().all(|(request, _)| matches!(request, Request::Attach(..) | Request::Claim(_)))
    }

    /// `weft rmpeer` for every peer that is gone for good.
    pub(crate) fn remove_lost(&mut self, n: usize) {
        for lost in self.lost.clone() {
            let taken = self.command(n, Request::Other, |peer, now| peer.remove_peer(&lost.to_string(), now));
            // Of a large pool no more than can be added up many times.
            self.model.taken_over += taken.map_or(0, |taken| taken.addresses.min(u32::MAX.into()));
        }
    }

    pub(crate) fn connect(&mut self, n: usize, to: usize) {
        let request = api::Connect { targets: vec![format!("n{to}")], replace: false };
        self.command(n, Request::Other, |peer, now| peer.connect(&request, now));
    }

    /// Starts a container on a peer's host and asks for an address for it; its number.
    pub(crate) fn launch(&mut self, n: usize) -> usize {
        let c = self.model.add_container(n, None);
        self.ask(c);
        c
    }

    /// The same in a subnet that may be of no pool so far.
    pub(crate) fn launch_in(&mut self, n: usize, subnet: Subnet) -> usize {
        let c = self.model.add_container(n, Some(subnet));
        self.ask(c);
        c
    }

    /// Attaches a container, again if the asker was cut off by a crash.
    pub(crate) fn ask(&mut self, c: usize) {
        let container = self.model.containers[c].clone();
        let (n, subnet) = (container.host, container.subnet.as_ref().map(api_cidr));
        if let Some(subnet) = subnet {
            self.command(n, Request::Other, |peer, now| Ok(peer.add_pool(subnet, now).unwrap()));
        }
        if self.peers[n].up.is_some() && self.model.asked.insert(c) {
            let wanted = subnet.map_or(AddressSpec::DefaultSubnet, AddressSpec::Subnet);
            let mut request = Attach::new(NetworkKey::Default, vec![wanted]);
            request.names = Names::Chosen(format!("c{c}"));
            let labelled = self.has_objects.then(|| self.add_interface(c, &mut request));
            let attach = |peer: &mut Peer, now| peer.endpoints(now).attach(container.id.clone(), request);
            self.command(n, Request::Attach(c, labelled), attach);
        }
    }

    /// An engine whose attach has failed for the disk or the kernel tries again.
    pub(crate) fn retry_attach(&mut self, c: usize) {
        if !self.model.gone.contains(&c) && self.model.address(c).is_none() {
            self.ask(c);
        }
    }

    /// A new container asks for just this address; its number.
    pub(crate) fn claim(&mut self, n: usize, addr: Addr) -> usize {
        let c = self.model.add_container(n, None);
        let id = self.model.containers[c].id.clone();
        let cidr = weft_api::Cidr::of(addr.into(), self.peers[n].settings.pools[0].prefix());
        self.model.asked.insert(c);
        let request = Attach::new(NetworkKey::Default, vec![AddressSpec::Exact(cidr)]);
        self.command(n, Request::Claim(c), |peer, now| peer.endpoints(now).attach(id, request));
        c
    }

    pub(crate) fn add_name(&mut self, c: usize, name: &str, addr: IpAddr) {
        let container = &self.model.containers[c];
        let name = api::AddName { name: name.to_owned(), container: container.id.clone(), addr };
        self.command(container.host, Request::Name(c), |peer, now| Ok(peer.endpoints(now).add_name(&name).unwrap()));
    }

    /// Ends a container, as `weft detach` does.
    pub(crate) fn remove(&mut self, c: usize) {
        let (who, id) = (self.model.who(c), self.model.containers[c].id.clone());
        if self.peers[who.0].up.is_none() {
            return;
        }
        self.model.holding.remove(&who);
        self.model.gone.insert(c);
        self.command(who.0, Request::Other, |peer, now| peer.endpoints(now).detach(&id, &Detach::All));
    }
}
