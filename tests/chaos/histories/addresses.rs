//! The addresses that clients have resolved and keep, as nginx does.
//!
//! A container keeps its address for as long as it belongs to the network. The manual makes one exception, for containers
//! that a user starts at the same time: they may swap their addresses, and after a restart of dockerd get new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::container::Container;
use super::model::{Complaint, LOCAL_NETWORK};

/// The addresses that clients know.
#[derive(Debug, Default)]
pub(super) struct KeptAddresses {
    /// The addresses, by the container's id and the network.
    known: BTreeMap<(String, String), Kept>,
    /// The endpoints that have got their addresses unnamed, and that no client has resolved since.
    unresolved: BTreeSet<(String, String)>,
}

#[derive(Debug)]
struct Kept {
    addr: Ipv4Addr,
    /// True if the container has not run since its dockerd started.
    is_of_earlier_dockerd: bool,
    may_move: bool,
}

impl KeptAddresses {
    /// Records that the dockerd of these containers restarts.
    pub(super) fn handle_docker_restart<'a>(&mut self, containers: impl Iterator<Item = &'a Container>) {
        for container in containers {
            self.of(container).for_each(|kept| kept.is_of_earlier_dockerd = true);
        }
    }

    /// Records that a user starts these containers at the same time.
    pub(super) fn handle_joint_start<'a>(&mut self, containers: impl Iterator<Item = &'a Container>) {
        for container in containers {
            self.known.retain(|(id, _), kept| *id != container.id || kept.is_of_earlier_dockerd);
            self.of(container).for_each(|kept| kept.may_move = true);
            container.endpoints.keys().for_each(|network| self.handle_connect(container, network));
        }
    }

    /// Records that a container gets an address of which weft learns only from Docker's list, as it does of the names.
    pub(super) fn handle_connect(&mut self, container: &Container, network: &str) {
        self.unresolved.insert((container.id.clone(), network.to_owned()));
    }

    /// Records that clients have resolved the names of all containers.
    pub(super) fn handle_resolved(&mut self) {
        self.unresolved.clear();
    }

    /// Compares the known addresses with those of now, and then takes these.
    pub(super) fn update(&mut self, containers: &[&Container]) -> Vec<Complaint> {
        self.known.retain(|(id, network), _| containers.iter().any(|found| found.id == *id && found.is_on(network)));
        let mut complaints = Vec::new();
        let mut current = Vec::new();
        for container in containers {
            for (network, addr) in container.addresses().filter(|(network, _)| *network != LOCAL_NETWORK) {
                let name = &container.name;
                for ((id, _), kept) in self.known.iter().filter(|((_, on), _)| on == network) {
                    if *id == container.id && kept.addr != addr && !kept.may_move {
                        complaints.push(Complaint::new("moved", format!("{name} had {}, and has {addr}", kept.addr)));
                    } else if *id != container.id && kept.addr == addr {
                        complaints.push(Complaint::new("neighbour", format!("{name} has {addr}, which {id} had")));
                    }
                }
                let kept = Kept { addr, is_of_earlier_dockerd: false, may_move: false };
                current.push(((container.id.clone(), network.to_owned()), kept));
            }
        }
        for (key, kept) in current {
            self.known.remove(&key);
            if !self.unresolved.contains(&key) {
                self.known.insert(key, kept);
            }
        }
        complaints
    }

    fn of(&mut self, container: &Container) -> impl Iterator<Item = &mut Kept> {
        self.known.iter_mut().filter(|((id, _), _)| *id == container.id).map(|(_, kept)| kept)
    }
}
