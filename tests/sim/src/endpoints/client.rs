//! The process that attaches a container, step by step as `engines/attach` does it.

use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_api::endpoint::{AddressSpec, Attach, Detach, Interface, Names, Owner};
use weft_peer::{AttachResult, Failure, Input};
use weft_wire::{MacAddr, NetworkKey};

use super::{name, port};
use crate::commands::Request;
use crate::world::World;

/// The time that dockerd waits for its plugin.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(20);

/// An attach in progress, as its client process sees it.
#[derive(Debug)]
pub(super) struct Client {
    step: Step,
    began: Instant,
    /// The addresses that the container held before.
    held: Vec<Cidr>,
    address: Option<Cidr>,
    /// The router's reply to the present step.
    reply: Option<Result<AttachResult, Failure>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Docker's plugin asks for the address before it knows the endpoint.
    Reserve,
    Attach,
    MakeInterface,
    Confirm,
}

impl World {
    /// Starts the process that attaches a container.
    pub(super) fn start_client(&mut self, c: usize) {
        let holder = self.model.engines.holder(c);
        let container = &mut self.model.engines.containers[c];
        let router = self.peers[container.host].up.as_ref();
        let held = router.map(|up| up.status().lookup(&holder).cidrs);
        let step = if container.owner == Owner::DockerEndpoint { Step::Reserve } else { Step::Attach };
        container.cut = None;
        container.client = Some(Client { step, began: self.now, held: Vec::new(), address: None, reply: None });
        match held {
            Some(held) => self.client(c).held = held,
            None => self.give_up(c),
        }
    }

    fn client(&mut self, c: usize) -> &mut Client {
        self.model.engines.containers[c].client.as_mut().unwrap()
    }

    pub(crate) fn record_client_reply(&mut self, c: usize, reply: Result<AttachResult, Failure>) {
        self.client(c).reply = Some(reply);
    }

    /// Advances a container's client, if it has one, by one step. A client whose router has restarted repeats its
    /// request.
    pub(super) fn step_client(&mut self, c: usize) {
        let container = &mut self.model.engines.containers[c];
        let n = container.host;
        let owner = container.owner;
        let Some(client) = &mut container.client else {
            return;
        };
        if owner == Owner::DockerEndpoint && client.began + PLUGIN_TIMEOUT < self.now {
            self.kill_client(c);
            return;
        }
        match (client.step, client.reply.take()) {
            (Step::MakeInterface, _) => self.create_interface(c),
            (_, None) => {
                let router = self.peers[n].up.as_ref();
                if router.is_some_and(|up| !up.requests.values().any(|(request, _)| request.is_of_client(c))) {
                    self.send_step(c);
                }
            }
            (Step::Reserve | Step::Attach, Some(Err(_))) => self.give_up(c),
            (Step::Confirm, Some(Err(_))) => self.undo(c),
            (step @ (Step::Reserve | Step::Attach), Some(Ok(registered))) => {
                client.address = client.address.or(registered.addresses.first().copied());
                client.step = if step == Step::Reserve { Step::Attach } else { Step::MakeInterface };
            }
            (Step::Confirm, Some(Ok(_))) => {
                let address = client.address;
                self.record_attached(c, address);
            }
        }
    }

    fn send_step(&mut self, c: usize) {
        let engines = &self.model.engines;
        let container = &engines.containers[c];
        let client = container.client.as_ref().unwrap();
        let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]);
        request.timeout_ms = Some(30_000);
        let mut id = engines.holder(c);
        if client.step != Step::Reserve {
            id = engines.id(c);
            let [high, low] = u16::try_from(c).unwrap().to_be_bytes();
            let mac = MacAddr::from_bytes([0x02, 0xe0, 0, 0, high, low]);
            let interface = request.interface.insert(Interface::new(mac, port(c), Vec::new()));
            if container.owner == Owner::DockerEndpoint {
                interface.addresses.extend(client.address.map(Cidr::addr));
                request.addresses.clear();
            } else {
                request.names = Names::OfEngine(vec![name(c)]);
                request.labels.engine = Some([("engine".to_owned(), name(c))].into());
                request.labels.operator = Some([("role".to_owned(), "db".to_owned())].into());
            }
        }
        if client.step == Step::Confirm {
            let addresses = if request.addresses.is_empty() { Vec::new() } else { Vec::from_iter(client.address) };
            request = request.made(&addresses);
        }
        self.command(container.host, Request::Client(c), |peer, now| peer.endpoints(now).attach(id, request));
    }

    fn create_interface(&mut self, c: usize) {
        if self.chance(100) {
            self.count_fault("interface refused");
            self.undo(c);
            return;
        }
        self.client(c).step = Step::Confirm;
        let address = self.client(c).address;
        let container = &mut self.model.engines.containers[c];
        container.interface = address;
        container.may_have_record = true;
    }

    fn record_attached(&mut self, c: usize, address: Option<Cidr>) {
        self.count_event("containers attached");
        let container = &mut self.model.engines.containers[c];
        let before = std::mem::replace(&mut container.address, address);
        container.is_attached = true;
        container.client = None;
        if matches!(container.owner, Owner::Docker | Owner::Namespace) && before.is_some() {
            self.model.count_checks(1);
            assert_eq!(before, address, "w{c} has lost its address while it was stopped {}", self.replay_hint());
        }
    }

    fn undo(&mut self, c: usize) {
        let keep = self.client(c).held.iter().map(|cidr| cidr.addr()).collect();
        self.model.engines.containers[c].interface = None;
        self.detach(c, self.model.engines.id(c), &Detach::Undo { keep });
        self.give_up(c);
    }

    /// Kills a container's client at its current step, if there is one.
    pub(super) fn kill_client(&mut self, c: usize) {
        if self.end_client(c) {
            self.count_fault("client killed");
            self.give_up(c);
        }
    }

    /// Closes the connection of a container's client; returns whether there is a client.
    pub(super) fn end_client(&mut self, c: usize) -> bool {
        let container = &mut self.model.engines.containers[c];
        let n = container.host;
        let had_client = container.client.take().is_some();
        let router = self.peers[n].up.as_ref();
        let waiting = router.and_then(|up| up.requests.iter().find(|(_, (request, _))| request.is_of_client(c)));
        if let Some(ticket) = waiting.map(|(ticket, _)| *ticket) {
            self.up(n).requests.remove(&ticket);
            self.dispatch(n, Input::Cancel(ticket));
        }
        had_client
    }

    /// Ends a failed attach. An engine then stops the container; a process or a namespace goes on without a network.
    fn give_up(&mut self, c: usize) {
        let container = &mut self.model.engines.containers[c];
        container.client = None;
        container.cut = Some(self.now);
        if !matches!(container.owner, Owner::Process | Owner::Namespace) {
            self.stop_container(c);
        }
    }
}
