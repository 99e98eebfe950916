//! The fake router's records of containers: attaching, detaching and listing them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use weft_api::endpoint::{AddressSpec, Attach, Attached, Detach, Endpoint, Endpoints, Interface, Names};
use weft_api::types::{AddName, RemoveNames};
use weft_api::{Cidr, ContainerId};
use weft_wire::{NetworkKey, PeerName};

use super::{RouterState, Shared, cidr, has_address, network_with_key, refused};

/// The status and the message with which a request is refused.
type Refusal = (StatusCode, String);

pub(super) async fn attach(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(request): Json<Attach>,
) -> Response {
    let allocates = request.addresses.iter().any(|spec| !matches!(spec, AddressSpec::Exact(_)));
    if allocates && !state.lock().unwrap().leased {
        tokio::time::sleep(request.timeout_ms.map_or(Duration::MAX, Duration::from_millis)).await;
        return refused(StatusCode::GATEWAY_TIMEOUT, "no address came in time");
    }

    let mut state = state.lock().unwrap();
    let before = state.addresses_of(&id);
    match state.attach(&id, &request) {
        Ok(attached) => Json(attached).into_response(),
        Err((status, error)) => {
            if !request.is_made {
                state.free_except(&id, &before);
            }
            refused(status, &error)
        }
    }
}

pub(super) async fn detach(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(request): Json<Detach>,
) -> StatusCode {
    let mut state = state.lock().unwrap();
    match request {
        Detach::All => {
            state.remove_names(&RemoveNames { container: Some(id.clone()), ..RemoveNames::default() });
            state.bindings.retain(|binding| binding.container != id);
            state.held.remove(&id);
            state.users.retain(|(user, _), _| *user != id);
        }
        Detach::Addresses(addresses) => {
            for addr in addresses {
                state.free(&id, addr);
            }
        }
        Detach::Stop { of_engine } => {
            state.suspend_names(&id, &of_engine);
            state.bindings.retain(|binding| binding.container != id);
        }
        Detach::Undo { keep } => state.free_except(&id, &keep),
    }
    StatusCode::NO_CONTENT
}

pub(super) async fn list(State(state): State<Shared>) -> Json<Endpoints> {
    let state = state.lock().unwrap();
    let mut records = BTreeMap::new();
    for (id, cidrs) in state.held.iter().filter(|(_, cidrs)| !cidrs.is_empty()) {
        let mut record = Endpoint::new(id.clone());
        record.addresses.clone_from(cidrs);
        for binding in state.bindings.iter().filter(|binding| binding.container == *id) {
            record.interfaces.push(Interface::new(binding.mac, binding.port.clone(), binding.addresses.clone()));
        }
        records.insert(id, record);
    }
    if state.network.domain.is_some() {
        for name in &state.names {
            let record = records.entry(&name.container).or_insert_with(|| Endpoint::new(name.container.clone()));
            record.names.push(name.clone());
        }
    }

    let peer = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
    let fenced = if state.leased { Vec::new() } else { vec![cidr("10.32.0.0/12")] };
    Json(Endpoints::new(peer, state.network.clone(), fenced, records.into_values().collect()))
}

impl RouterState {
    fn attach(&mut self, id: &ContainerId, request: &Attach) -> Result<Attached, Refusal> {
        if request.network != NetworkKey::Default && !request.addresses.is_empty() {
            self.users.insert((id.clone(), request.network.clone()), true);
        }
        let mut attached = Attached::new(network_with_key(self, &request.network));
        for wanted in &request.addresses {
            for spec in wanted.resolve(attached.network.default_subnets(), request.without_ipv6) {
                let cidr = match spec {
                    AddressSpec::Exact(cidr) => {
                        self.claim(id, cidr).map_err(|why| (StatusCode::CONFLICT, format!("{wanted}: {why}")))?;
                        cidr
                    }
                    AddressSpec::Subnet(subnet) => self.allocate(id, subnet),
                    AddressSpec::DefaultSubnet => self.allocate(id, self.network.default_subnet.unwrap()),
                };
                if !attached.addresses.contains(&cidr) {
                    attached.addresses.push(cidr);
                }
            }
        }

        if let Some(interface) = &request.interface {
            self.bind(id, request, interface, &mut attached)?;
        }
        self.add_names(id, &request.names, &mut attached)?;
        if let Some(attachment) = &request.at_restart {
            self.keep_attachment(id, attachment.clone());
        }
        Ok(attached)
    }

    /// Returns the address that a container has in a subnet, or else gives it the next one.
    fn allocate(&mut self, id: &ContainerId, subnet: Cidr) -> Cidr {
        let held = self.held.entry(id.clone()).or_default();
        if let Some(cidr) = held.iter().find(|held| subnet.contains(held.addr())) {
            return *cidr;
        }
        let addr: IpAddr = match subnet.addr() {
            IpAddr::V4(base) => (base | Ipv4Addr::from_bits(self.next.into())).into(),
            IpAddr::V6(base) => (base | Ipv6Addr::from_bits(self.next.into())).into(),
        };
        let cidr = Cidr::new(addr, subnet.prefix()).unwrap();
        held.push(cidr);
        self.next += 1;
        cidr
    }

    pub(super) fn claim(&mut self, id: &ContainerId, cidr: Cidr) -> Result<(), &'static str> {
        if self.refuse_claims {
            return Err("host2 owns it");
        }
        if self.held.iter().any(|(holder, cidrs)| holder != id && has_address(cidrs, cidr.addr())) {
            return Err("another container has it");
        }
        let held = self.held.entry(id.clone()).or_default();
        if !held.contains(&cidr) {
            held.push(cidr);
        }
        Ok(())
    }

    /// Registers a container's interface and its labels.
    fn bind(
        &mut self,
        id: &ContainerId,
        request: &Attach,
        interface: &Interface,
        attached: &mut Attached,
    ) -> Result<(), Refusal> {
        let binding = interface
            .binding(id, &request.network, &attached.addresses)
            .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
        if matches!(request.names, Names::Chosen(_)) {
            self.retain_suspended_names(|name| name.container != *id);
        }
        if self.refuse_bindings {
            attached
                .notes
                .push("other hosts do not know its MAC until it sends something: that is too much".to_owned());
        } else {
            self.bindings.retain(|other| other.mac != binding.mac);
            self.resume_names(id);
            self.bindings.push(binding);
        }
        self.labels.insert(id.clone(), request.labels.engine.clone().unwrap_or_default());
        Ok(())
    }

    fn add_names(&mut self, id: &ContainerId, names: &Names, attached: &mut Attached) -> Result<(), Refusal> {
        let wanted = match names {
            Names::Unchanged => Vec::new(),
            Names::Chosen(name) => vec![name.clone()],
            Names::OfEngine(names) if names.is_empty() => {
                let present = self.names.iter().filter(|name| name.container == *id).map(|name| name.name.clone());
                present.collect::<BTreeSet<_>>().into_iter().collect()
            }
            Names::OfEngine(names) => names.clone(),
        };
        for name in wanted {
            let added = attached.addresses.iter().try_for_each(|cidr| {
                self.add_name(AddName { name: name.clone(), container: id.clone(), addr: cidr.addr() })
            });
            match added {
                Ok(()) => attached.names.push(name),
                Err(why) if matches!(names, Names::OfEngine(_)) => {
                    attached.notes.push(format!("a name was not registered: {why}"));
                }
                Err(why) => return Err((StatusCode::BAD_REQUEST, format!("the name {name} is not registered: {why}"))),
            }
        }
        Ok(())
    }

    pub(super) fn add_name(&mut self, name: AddName) -> Result<(), &'static str> {
        if self.refuse_names {
            return Err("that is no name");
        }
        if !self.names.contains(&name) {
            self.names.push(name);
        }
        Ok(())
    }

    /// Removes the names that match a filter, and returns how many of them were not suspended.
    pub(super) fn remove_names(&mut self, filter: &RemoveNames) -> u64 {
        self.retain_suspended_names(|name| !is_match(filter, name));
        let before = self.names.len();
        self.names.retain(|name| filter.suspended || !is_match(filter, name));
        u64::try_from(before - self.names.len()).unwrap()
    }

    fn addresses_of(&self, id: &ContainerId) -> Vec<IpAddr> {
        self.held.get(id).into_iter().flatten().map(|cidr| cidr.addr()).collect()
    }

    fn free_except(&mut self, id: &ContainerId, keep: &[IpAddr]) {
        for addr in self.addresses_of(id) {
            if !keep.contains(&addr) {
                self.free(id, addr);
            }
        }
    }

    /// Frees an address with its names. An interface is forgotten with its last address.
    fn free(&mut self, id: &ContainerId, addr: IpAddr) {
        self.remove_names(&RemoveNames { container: Some(id.clone()), addr: Some(addr), ..RemoveNames::default() });
        for binding in &mut self.bindings {
            binding.addresses.retain(|bound| binding.container != *id || *bound != addr);
        }
        self.bindings.retain(|binding| !binding.addresses.is_empty());
        self.held.entry(id.clone()).or_default().retain(|cidr| cidr.addr() != addr);
    }
}

fn is_match(filter: &RemoveNames, name: &AddName) -> bool {
    filter.name.as_ref().is_none_or(|wanted| *wanted == name.name)
        && filter.container.as_ref().is_none_or(|wanted| *wanted == name.container)
        && filter.addr.is_none_or(|wanted| wanted == name.addr)
}
