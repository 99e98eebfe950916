//! What operators and container engines ask of peers, and the replies that they get.
//!
//! Invariant: each command has at most one reply, and one that reports success comes after its change is on the disk.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::types as api;
use weft_ipam::{Addr, Cidr};
use weft_peer::convert::api_cidr;
use weft_peer::{Answer, Failure, Now, Peer, Pending, Ticket};

use crate::world::{Delivery, World};

/// A command that waits for its reply. Containers go by their numbers.
#[derive(Debug)]
pub(crate) enum Request {
    Allocate(usize),
    Claim(usize),
    Name(usize),
    /// One whose reply tells the model nothing.
    Other,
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
                up.requests.insert(pending.ticket, request);
                Some(pending.value)
            }
            Err(failure) => {
                self.on_refusal(request, failure);
                None
            }
        };
        self.work(n);
        value
    }

    pub(crate) fn on_reply(&mut self, n: usize, ticket: Ticket, result: Result<Answer, Failure>) {
        let request = self.up(n).requests.remove(&ticket);
        let request = request.expect("an answer to nothing, or a second one");
        let answer = match result {
            Ok(answer) => answer,
            Err(failure) => return self.on_refusal(request, failure),
        };
        self.model.checked(1);
        assert!(
            self.is_on_disk(n, &request),
            "n{n} answers {request:?} before its change is on the disk {}",
            self.replay()
        );
        match (request, answer) {
            (Request::Allocate(c), Answer::Address(cidr)) => {
                self.note_address(c, cidr.addr().into());
                self.later(Duration::ZERO, Delivery::Attach(c));
            }
            (Request::Claim(c), _) => self.model.note_answer(c),
            (Request::Name(_) | Request::Other, _) => {}
            (request, answer) => panic!("{answer:?} is no answer to {request:?}"),
        }
    }

    fn on_refusal(&mut self, request: Request, failure: Failure) {
        match request {
            Request::Allocate(c) | Request::Claim(c) => {
                self.model.note_answer(c);
                self.model.errors.push((c, failure));
            }
            Request::Name(_) | Request::Other => {}
        }
    }

    /// What a container has lost again since it asked need not be there.
    fn is_on_disk(&self, n: usize, request: &Request) -> bool {
        let (disk, up) = (&self.peers[n].disk, self.peers[n].up());
        match *request {
            Request::Allocate(c) | Request::Claim(c) => {
                let id = &self.model.containers[c].id;
                up.ipam().lookup(id).is_empty() || disk.has_address(id)
            }
            Request::Name(c) => {
                let id = self.model.containers[c].id.as_str();
                self.model.gone.contains(&c) || disk.names.iter().any(|name| name.container == id)
            }
            Request::Other => true,
        }
    }

    /// `weft rmpeer` for every peer that is gone for good.
    pub(crate) fn remove_lost(&mut self, n: usize) {
        for lost in self.lost.clone() {
            let taken = self.command(n, Request::Other, |peer, now| {
                peer.remove_peer(&lost.to_string(), now)
            });
            // Of a large pool no more than can be added up many times.
            self.model.taken_over += taken.map_or(0, |taken| taken.addresses.min(u32::MAX.into()));
        }
    }

    pub(crate) fn connect(&mut self, n: usize, to: usize) {
        let request = api::Connect {
            targets: vec![format!("n{to}")],
            replace: false,
        };
        self.command(n, Request::Other, |peer, now| peer.connect(&request, now));
    }

    /// Starts a container on a peer's host and asks for an address for it; its number.
    pub(crate) fn launch(&mut self, n: usize) -> usize {
        let c = self.model.add_container(n, None);
        self.ask(c);
        c
    }

    /// The same in a subnet that may be of no pool so far.
    pub(crate) fn launch_in(&mut self, n: usize, subnet: Cidr) -> usize {
        let c = self.model.add_container(n, Some(subnet));
        self.ask(c);
        c
    }

    /// Asks for a container's address, again if the asker was cut off by a crash.
    pub(crate) fn ask(&mut self, c: usize) {
        let container = self.model.containers[c].clone();
        let (n, subnet) = (container.host, container.subnet.as_ref().map(api_cidr));
        if let Some(subnet) = subnet {
            self.command(n, Request::Other, |peer, now| {
                Ok(peer.add_pool(subnet, now).unwrap())
            });
        }
        if self.peers[n].up.is_some() && self.model.asked.insert(c) {
            self.command(n, Request::Allocate(c), |peer, now| {
                peer.allocate(container.api_id(), subnet, now)
            });
        }
    }

    /// A new container asks for just this address; its number.
    pub(crate) fn claim(&mut self, n: usize, addr: Addr) -> usize {
        let c = self.model.add_container(n, None);
        let id = self.model.containers[c].api_id();
        let cidr = weft_api::Cidr::of(addr.into(), self.peers[n].settings.pools[0].prefix());
        self.model.asked.insert(c);
        self.command(n, Request::Claim(c), |peer, now| peer.claim(id, cidr, now));
        c
    }

    /// Gives a container that has its address all else that `weft attach` does.
    pub(crate) fn attach(&mut self, c: usize) {
        if let Some(addr) = self.model.address(c) {
            self.add_name(c, &format!("c{c}"), addr.into());
        }
    }

    pub(crate) fn add_name(&mut self, c: usize, name: &str, addr: IpAddr) {
        let container = &self.model.containers[c];
        let name = api::AddName {
            name: name.to_owned(),
            container: container.api_id(),
            addr,
        };
        self.command(container.host, Request::Name(c), |peer, now| {
            Ok(peer.add_name(&name, now).unwrap())
        });
    }

    /// Ends a container, as `weft detach` does.
    pub(crate) fn remove(&mut self, c: usize) {
        let (who, id) = (self.model.who(c), self.model.containers[c].api_id());
        if self.peers[who.0].up.is_none() {
            return;
        }
        self.model.holding.remove(&who);
        self.model.gone.insert(c);
        self.command(who.0, Request::Other, |peer, now| peer.free_all(&id, now));
        let names = api::RemoveNames {
            container: Some(id),
            ..api::RemoveNames::default()
        };
        self.command(who.0, Request::Other, |peer, now| {
            peer.remove_names(names, now)
        });
    }
}
