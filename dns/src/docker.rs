//! Answers a container on Docker's networks as Docker's resolver would if it knew all hosts.
//!
//! Docker resolves `NAME` and `NAME.NETWORK`, where a name may be a short id or have dots. The first of the client's
//! networks that has the name decides. The names that weft does not have otherwise travel as unlisted records:
//!
//! ```text
//!   ID._id._docker                  a container's short id
//!   NAME._reverse._docker           the name that a reverse lookup gives
//!   NAME._dotted._docker            a name with dots
//!   NAME.PROJECT._project._docker   the same within a Compose project, or within `_` for a container in none
//! ```
//!
//! Invariant: a name with dots, which may exist outside, leads only to a container on one of the client's networks. On
//! the default network, which everybody shares, it must also be in the client's project.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use rand_core::Rng;
use serde::{Deserialize, Serialize};
use weft_wire::Network;

use crate::answer::{Lookup, answer_by, find, of_type};
pub use crate::client::Endpoint;
use crate::name::{DOCKER_ZONE, encode};
use crate::query::Query;
use crate::{Client, Name, QueryAction, Transport, View, declared};

/// The circumstances of a query that Docker's plugin passes on from a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The container's endpoints on weft, in Docker's order of precedence.
    pub endpoints: Vec<Endpoint>,
    /// The transport by which the container has asked.
    pub transport: Transport,
    /// True if a name that weft lacks is to be forwarded. Otherwise it is refused, and the plugin asks Docker.
    pub forwards: bool,
}

/// Returns the names of a container's unlisted records, without the domain. `aliases` are all its other names.
pub fn records<'a>(
    short_id: &str,
    name: &'a str,
    aliases: impl Iterator<Item = &'a str>,
    project: Option<&str>,
) -> Vec<String> {
    let mut records = vec![unlisted(short_id, ID), unlisted(name, REVERSE)];
    for dotted in aliases.chain([name]).map(|name| name.trim_end_matches('.')).filter(|name| name.contains('.')) {
        records.extend([unlisted(dotted, DOTTED), in_project(dotted, project)]);
    }
    records
}

/// Returns whether a record stands for a name outside weft's domain, which must not cross the border of a scope.
pub fn stays_in_scope(name: &Name) -> bool {
    name.is_unlisted() && of_kind(name, ID).is_none()
}

/// Returns whether a record stands for a name with dots that a user has given to a container.
pub fn is_dotted(name: &Name) -> bool {
    of_kind(name, DOTTED).is_some()
}

/// Returns whether a raw query asks for the IPv4 address of a name with dots, as for a server on the internet.
pub fn asks_for_dotted_name(query: &[u8]) -> bool {
    Query::parse(query)
        .is_ok_and(|query| query.kind == RecordType::A && query.text().is_some_and(|name| name.contains('.')))
}

/// Decides how to handle a raw query from Docker's plugin. `network_of` gives the network of a container's address.
pub fn answer(
    query: &[u8],
    origin: &Origin,
    view: &View<'_>,
    network_of: impl Fn(IpAddr) -> Option<Network>,
    rng: &mut impl Rng,
) -> QueryAction {
    let search = Search { endpoints: &origin.endpoints, view, network_of };
    answer_by(query, origin.transport, view, rng, |query| {
        let found = search.as_docker(query).or_else(|| search.as_weft(query));
        if origin.forwards { found } else { found.or(Some(Lookup::Refused(ResponseCode::Refused))) }
    })
}

/// The names as one container sees them.
struct Search<'a, F> {
    endpoints: &'a [Endpoint],
    view: &'a View<'a>,
    network_of: F,
}

impl<F: Fn(IpAddr) -> Option<Network>> Search<'_, F> {
    fn as_docker(&self, query: &Query) -> Option<Lookup> {
        if query.kind == RecordType::PTR {
            return self.reverse(query.reversed_address()?);
        }
        if !query.kind.is_ip_addr() || self.view.domain.wire().zone_of(&query.name) {
            return None;
        }
        Some(of_type(query.kind, self.forward(&query.text()?)?))
    }

    fn as_weft(&self, query: &Query) -> Option<Lookup> {
        let found = find(query, self.view, Some(self.endpoints), |addr| self.endpoint_towards(addr).is_none())?;
        if !self.endpoints.iter().any(|endpoint| endpoint.is_of_project) {
            return Some(found);
        }
        let is_in_domain = self.view.domain.wire().zone_of(&query.name);
        match found {
            Lookup::Addresses(mut addresses) => {
                addresses.retain(|addr| self.endpoint_towards(*addr).is_some());
                if addresses.is_empty() {
                    is_in_domain.then_some(Lookup::NoName)
                } else {
                    Some(Lookup::Addresses(addresses))
                }
            }
            Lookup::NoData if !is_in_domain => None,
            Lookup::Names(_)
            | Lookup::Authority
            | Lookup::Any
            | Lookup::NoData
            | Lookup::NoName
            | Lookup::Refused(_) => Some(found),
        }
    }

    fn forward(&self, name: &str) -> Option<Vec<IpAddr>> {
        let whole = self.endpoints.iter().find_map(|endpoint| self.on_network(name, endpoint));
        whole.or_else(|| {
            self.endpoints.iter().find_map(|endpoint| {
                let head = name.strip_suffix(endpoint.network.as_deref()?)?.strip_suffix('.')?;
                self.on_network(head, endpoint)
            })
        })
    }

    fn reverse(&self, addr: IpAddr) -> Option<Lookup> {
        let network = self.endpoint_towards(addr)?.network.as_ref()?;
        let name = self.view.table.names_at(addr).find_map(|name| of_kind(name, REVERSE))?;
        Some(Lookup::Names(vec![encode(&format!("{name}.{network}")).ok()?]))
    }

    /// Returns the addresses that a name has on the network of one endpoint, if it has any.
    fn on_network(&self, name: &str, endpoint: &Endpoint) -> Option<Vec<IpAddr>> {
        let mut addresses = if name.contains('.') { self.dotted(name, endpoint)? } else { self.bare(name, endpoint)? };
        addresses.retain(|addr| self.reaches(endpoint, *addr));
        if addresses.is_empty() { None } else { Some(addresses) }
    }

    fn bare(&self, label: &str, endpoint: &Endpoint) -> Option<Vec<IpAddr>> {
        let View { table, domain, client, .. } = self.view;
        let name = Name::new(label, domain).ok()?;
        // Only a network that projects share needs their names kept apart.
        let in_project =
            if endpoint.is_of_project { None } else { client.and_then(|client| client.lookup(&name, table)) };
        let addresses = in_project.unwrap_or_else(|| declared::lookup(&name, *client, self.endpoints, table));
        let may_be_id = label.len() == SHORT_ID_DIGITS && label.bytes().all(|digit| digit.is_ascii_hexdigit());
        if addresses.is_empty() && may_be_id { self.lookup(&unlisted(label, ID)) } else { Some(addresses) }
    }

    fn dotted(&self, name: &str, endpoint: &Endpoint) -> Option<Vec<IpAddr>> {
        if (self.network_of)(endpoint.address).is_some_and(|network| network != Network::DEFAULT) {
            return self.lookup(&unlisted(name, DOTTED));
        }
        match self.view.client {
            Some(Client::Member { project, .. }) => self.lookup(&in_project(name, Some(project))),
            Some(Client::Pending(_)) => None,
            None => self.lookup(&in_project(name, None)),
        }
    }

    /// Returns the addresses of an unlisted record that containers have. Any other could be meant for any network.
    fn lookup(&self, record: &str) -> Option<Vec<IpAddr>> {
        let domain = self.view.domain;
        let mut addresses = self.view.table.lookup(&Name::new(&format!("{record}.{domain}"), domain).ok()?);
        addresses.retain(|addr| (self.network_of)(*addr).is_some());
        Some(addresses)
    }

    fn endpoint_towards(&self, addr: IpAddr) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| self.reaches(endpoint, addr))
    }

    /// Returns whether an address is on an endpoint's network. One of a service or of the outside is on all networks.
    fn reaches(&self, endpoint: &Endpoint, addr: IpAddr) -> bool {
        (self.network_of)(addr).is_none_or(|network| Some(network) == (self.network_of)(endpoint.address))
    }
}

fn unlisted(name: &str, kind: &str) -> String {
    format!("{}{kind}{DOCKER_ZONE}", name.to_ascii_lowercase())
}

fn in_project(name: &str, project: Option<&str>) -> String {
    unlisted(&format!("{name}.{}", project.unwrap_or("_")), PROJECT)
}

/// Returns the name that an unlisted record stands for, if the record is of this kind.
fn of_kind<'a>(record: &'a Name, kind: &str) -> Option<&'a str> {
    record.head().strip_suffix(DOCKER_ZONE)?.strip_suffix(kind)
}

const ID: &str = "._id";
const REVERSE: &str = "._reverse";
const DOTTED: &str = "._dotted";
const PROJECT: &str = "._project";
/// The length of the id that Docker gives a container as its host name.
const SHORT_ID_DIGITS: usize = 12;

#[cfg(test)]
mod tests {
    use hickory_proto::op::{self, Message};
    use hickory_proto::rr;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;
    use weft_wire::PeerName;

    use super::*;
    use crate::forwarding::Outcome;
    use crate::{FixedName, FixedNames, NameTable, ProjectService};

    #[test]
    fn only_a_client_on_a_project_network_gets_no_container_of_other_networks() {
        assert!(matches!(ask("auth.", None, &[2]), Outcome::Addresses(all) if all.len() == 2));
        assert_eq!(ask("auth.", None, &[3]), Outcome::Refused);
        assert_eq!(ask("auth.weft.local.", None, &[3]), Outcome::NoName);
        assert_eq!(ask("auth.weft.local.", None, &[3, 1]), found(1));
    }

    #[test]
    fn on_the_default_network_a_dotted_name_is_only_for_its_project() {
        assert_eq!(ask("auth.example.com.", Some("shop"), &[0]), found(0));
        assert_eq!(ask("auth.example.com.", Some("blog"), &[0]), Outcome::Refused);
        assert_eq!(ask("auth.example.com.", None, &[0]), Outcome::Refused);
    }

    #[test]
    fn on_another_network_a_dotted_name_is_only_for_that_network() {
        assert_eq!(ask("auth.example.com.", Some("blog"), &[1]), found(1));
        assert_eq!(ask("auth.example.com.", Some("shop"), &[2]), Outcome::Refused);
    }

    #[test]
    fn the_first_network_with_a_name_decides_unless_the_query_names_another() {
        assert_eq!(ask("auth.", None, &[2, 1, 0]), found(1));
        assert_eq!(ask("0123456789ab.", None, &[0, 1]), found(0));
        assert_eq!(ask("auth.net0.", None, &[1, 0]), found(0));
        assert_eq!(ask("auth.net0.", None, &[1]), Outcome::Refused);
    }

    #[test]
    fn a_declared_name_leads_to_the_service_of_the_clients_project() {
        assert_eq!(ask("app.", Some("shop"), &[1, 2]), service(1));
        assert_eq!(ask("app.", Some("stage"), &[1, 2]), service(2));
        assert_eq!(ask("app.weft.local.", Some("stage"), &[1, 2]), service(2));
        assert_eq!(ask("app.", Some("starting"), &[1]), Outcome::Addresses(Vec::new()));
    }

    #[test]
    fn other_clients_get_a_declared_name_only_if_they_reach_one_service_of_it() {
        assert_eq!(ask("app.", Some("blog"), &[1]), service(1));
        assert_eq!(ask("app.", None, &[0, 2]), service(2));
        assert_eq!(ask("app.", None, &[1, 2]), Outcome::Addresses(Vec::new()));
        assert_eq!(ask("app.", None, &[3]), Outcome::Refused);
        assert_eq!(ask("app.stage.weft.local.", None, &[1, 2]), service(2));
    }

    fn service(network: u8) -> Outcome {
        Outcome::Addresses(vec![([10, network, 0, SERVICE].into(), 1)])
    }

    /// Returns the services `app` of `shop` on network 1, of `stage` on network 2, and of a project that is starting.
    fn services() -> FixedNames {
        let name = Name::new("app", &"weft.local".parse().unwrap()).unwrap();
        let mut fixed = FixedNames::default();
        for (project, networks) in [("shop", &[1][..]), ("stage", &[2]), ("starting", &[])] {
            let addresses = networks.iter().map(|n| [10, *n, 0, SERVICE].into()).collect();
            let service = ProjectService {
                project: project.to_owned(),
                subnets: networks.iter().map(|n| format!("10.{n}.0.0/16").parse().unwrap()).collect(),
                meaning: FixedName { addresses, namesakes: Vec::new() },
            };
            fixed.declare(name.clone(), service, |_| false);
        }
        fixed
    }

    /// The last byte of a service's address.
    const SERVICE: u8 = 9;

    fn found(network: u8) -> Outcome {
        Outcome::Addresses(vec![([10, network, 0, 1].into(), 1)])
    }

    /// Asks as a client on these networks. A container of the project `shop` is on the networks 0 and 1, and
    /// network 3 is a project network.
    fn ask(name: &str, project: Option<&str>, networks: &[u8]) -> Outcome {
        let domain = "weft.local".parse().unwrap();
        let mut table = NameTable::new(PeerName::from_bytes([2; 6]));
        let mut names = records("0123456789ab", "auth", ["Auth.example.com"].into_iter(), Some("shop"));
        names.push("auth".to_owned());
        for name in names {
            let name = Name::new(&format!("{name}.weft.local"), &domain).unwrap();
            for network in [0, 1] {
                table.add_own(name.clone(), "c", [10, network, 0, 1].into()).unwrap();
            }
        }
        table.set_fixed_names(services().into());
        let client = project.map(|project| Client::Member { project: project.to_owned(), names: Default::default() });
        let view = View { table: &table, domain: &domain, ttl: 1, client: client.as_ref() };
        let endpoints = networks.iter().map(|n| Endpoint {
            address: [10, *n, 0, 2].into(),
            network: Some(format!("net{n}")),
            is_of_project: *n == 3,
        });
        let origin = Origin { endpoints: endpoints.collect(), transport: Transport::Udp, forwards: false };

        let mut query = Message::new(0, op::MessageType::Query, op::OpCode::Query);
        query.add_query(op::Query::query(rr::Name::from_ascii(name).unwrap(), RecordType::A));
        let action = answer(&query.to_vec().unwrap(), &origin, &view, network_of, &mut ChaCha20Rng::seed_from_u64(0));
        let QueryAction::Reply { bytes, .. } = action else { panic!("{action:?}") };
        Outcome::of(&bytes)
    }

    fn network_of(addr: IpAddr) -> Option<Network> {
        let IpAddr::V4(addr) = addr else { return None };
        (addr.octets()[3] != SERVICE).then(|| Network::from_bytes([0, 0, addr.octets()[1]]))
    }
}
