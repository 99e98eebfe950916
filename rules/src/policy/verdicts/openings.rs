//! Finds the connections that a change of policies or labels opens.
//!
//! Policies cannot tell apart two addresses with the same labels in the same blocks, or two ports between which no
//! rule begins or ends. So judging one of each kind judges all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;

use super::{Packet, Verdicts, last_address};
use crate::policy::container::{PolicyContainer, named_port};
use crate::policy::manifest::{Direction, Policy, PolicyProtocol, PortRef};
use crate::policy::{Labels, label_keys};

/// The work after which the search ends, in evaluations of a policy. It takes about a second.
const MAX_WORK: usize = 5_000_000;
/// The work of judging a connection, apart from its policies.
const WORK_PER_CONNECTION: usize = 20;

/// An address of a container.
#[derive(Debug, Clone, Copy)]
pub struct Relabelled<'a> {
    /// The address.
    pub address: IpAddr,
    /// The container's labels before and after the change; `None` if they are not known.
    pub labels: [Option<&'a Labels>; 2],
}

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// Some addresses that no container has.
    Outside,
    /// The container with this address.
    Container(IpAddr),
}

/// Connections that were denied, and are allowed after the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    /// The clients.
    pub from: BTreeSet<End>,
    /// The servers.
    pub to: BTreeSet<End>,
    /// The ports, as text for people.
    pub ports: String,
}

/// Ends that no policy tells apart.
struct Class<'a> {
    sample: IpAddr,
    ends: BTreeSet<End>,
    /// The sample as a container before and after the change; `None` for the outside.
    containers: Option<[PolicyContainer; 2]>,
    /// The policies that select the sample before and after the change.
    policies: [Vec<&'a Policy>; 2],
    is_changed: bool,
}

/// Compares the `verdicts` before and after a change. Returns the openings, and whether these are all.
pub fn openings(verdicts: [Verdicts; 2], containers: &[Relabelled<'_>]) -> (Vec<Opening>, bool) {
    let classes = classes(&verdicts, containers);
    let mut judges = verdicts.clone();
    let mut work = 0;
    let mut servers = BTreeMap::<_, BTreeSet<End>>::new();
    for to in &classes {
        let mut clients = BTreeMap::<_, BTreeSet<End>>::new();
        for from in classes.iter().filter(|from| from.may_open_to(to)) {
            if work > MAX_WORK {
                break;
            }
            let ports = ports(from, to);
            let policies: usize = from.policies.iter().chain(&to.policies).map(Vec::len).sum();
            work += ports.len() * (WORK_PER_CONNECTION + policies);
            if let Some(opened) = opened_ports(&mut judges, from, to, &ports) {
                clients.entry(opened).or_default().extend(&from.ends);
            }
        }
        for group in clients {
            servers.entry(group).or_default().extend(&to.ends);
        }
    }
    (servers.into_iter().map(|((ports, from), to)| Opening { from, to, ports }).collect(), work <= MAX_WORK)
}

impl<'a> Class<'a> {
    fn of_containers(member: &Relabelled<'_>, verdicts: &'a [Verdicts; 2]) -> Self {
        let policies = [0, 1].map(|time| {
            let Verdicts { policies, namespaces, .. } = &verdicts[time];
            let labels = member.labels[time];
            policies.iter().filter(|policy| labels.is_none_or(|labels| policy.selects(labels, namespaces))).collect()
        });
        let containers = member.labels.map(|labels| PolicyContainer {
            labels: labels.cloned(),
            addresses: vec![member.address],
            port: Some(String::new()),
        });
        Self {
            sample: member.address,
            ends: BTreeSet::new(),
            is_changed: policies[0] != policies[1] || containers[0] != containers[1],
            containers: Some(containers),
            policies,
        }
    }

    fn outside(sample: IpAddr) -> Self {
        Self { sample, ends: [End::Outside].into(), containers: None, policies: Default::default(), is_changed: false }
    }

    fn may_open_to(&self, to: &Self) -> bool {
        (self.is_changed || to.is_changed)
            && !(self.policies[0].is_empty() && to.policies[0].is_empty())
            && self.sample.is_ipv4() == to.sample.is_ipv4()
            && (self.ends.len() > 1 || self.ends != to.ends)
    }

    /// Returns whether the members, as one end of a connection, allow it at a time.
    fn allows(&self, judge: &Verdicts, time: usize, direction: Direction, packet: &Packet) -> bool {
        let policies = self.policies[time].iter().copied();
        self.containers.as_ref().is_none_or(|both| judge.denial(&both[time], policies, direction, packet).is_none())
    }

    /// Returns a member as a container at a time, if possible with another address than `taken`.
    fn member(&self, time: usize, taken: Option<IpAddr>) -> (IpAddr, Option<PolicyContainer>) {
        let other = self.ends.iter().find_map(|end| match end {
            End::Container(addr) if Some(*addr) != taken => Some(*addr),
            End::Container(_) | End::Outside => None,
        });
        let address = other.unwrap_or(self.sample);
        (
            address,
            self.containers.as_ref().map(|both| PolicyContainer { addresses: vec![address], ..both[time].clone() }),
        )
    }
}

fn classes<'a>(verdicts: &'a [Verdicts; 2], containers: &[Relabelled<'_>]) -> Vec<Class<'a>> {
    let policies = verdicts.iter().flat_map(|one| &one.policies);
    let keys = label_keys(policies.clone());
    let rules = policies.flat_map(|policy| Direction::ALL.map(|direction| policy.rules(direction))).flatten();
    let blocks = rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.ip_block.as_ref());
    let mut subnets: BTreeSet<Cidr> =
        blocks.flat_map(|block| block.except.iter().chain([&block.cidr])).copied().collect();
    subnets.extend(&verdicts[0].outside.ranges);
    subnets.extend([Cidr::of(Ipv4Addr::UNSPECIFIED.into(), 0), Cidr::of(Ipv6Addr::UNSPECIFIED.into(), 0)]);
    // Between two of these addresses, no subnet begins or ends.
    let borders: BTreeSet<IpAddr> =
        subnets.iter().flat_map(|cidr| [cidr.subnet().addr(), first_beyond(*cidr)]).collect();

    let mut classes = BTreeMap::new();
    for &Relabelled { address, labels } in containers {
        let labels = labels.map(|labels| {
            let relevant = labels?.iter().filter(|(key, _)| keys.contains(key.as_str()));
            Some(Labels::from_iter(relevant.map(|(key, value)| (key.clone(), value.clone()))))
        });
        let class = classes.entry((borders.range(..=address).next_back(), labels)).or_insert_with_key(|(_, labels)| {
            Class::of_containers(&Relabelled { address, labels: labels.each_ref().map(Option::as_ref) }, verdicts)
        });
        class.ends.insert(End::Container(address));
    }
    let outside = &verdicts[0].outside;
    let samples = borders.iter().chain(&outside.ingress).filter(|addr| outside.contains(**addr));
    classes.into_values().chain(samples.copied().map(Class::outside)).collect()
}

fn first_beyond(cidr: Cidr) -> IpAddr {
    match last_address(cidr) {
        IpAddr::V4(last) => Ipv4Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
        IpAddr::V6(last) => Ipv6Addr::from_bits(last.to_bits().wrapping_add(1)).into(),
    }
}

/// Returns the first port of each run of ports that the policies of two classes treat alike.
fn ports(from: &Class<'_>, to: &Class<'_>) -> BTreeSet<(PolicyProtocol, u16)> {
    let egress = from.policies.iter().flatten().flat_map(|policy| policy.rules(Direction::Egress));
    let ingress = to.policies.iter().flatten().flat_map(|policy| policy.rules(Direction::Ingress));
    let listener = to.containers.iter().flatten().find_map(|container| container.labels.as_ref());
    let mut firsts = BTreeSet::from(PolicyProtocol::ALL.map(|protocol| (protocol, 1)));
    for port in egress.chain(ingress).flat_map(|rule| rule.ports) {
        let first = match &port.port {
            Some(PortRef::Number(number)) => Some(*number),
            Some(PortRef::Name(name)) => listener.and_then(|labels| named_port(labels, name, port.protocol)),
            None => None,
        };
        let beyond = port.end_port.or(first).and_then(|last| last.checked_add(1));
        firsts.extend(first.into_iter().chain(beyond).map(|number| (port.protocol, number)));
    }
    firsts
}

/// Describes the ports that open from one class to another, if any do.
fn opened_ports(
    judges: &mut [Verdicts; 2],
    client: &Class<'_>,
    server: &Class<'_>,
    firsts: &BTreeSet<(PolicyProtocol, u16)>,
) -> Option<String> {
    let mut ping = Packet { from: client.sample, to: server.sample, port: None };
    for (time, judge) in judges.iter_mut().enumerate() {
        let (from, sender) = client.member(time, Some(server.sample));
        let (to, receiver) = server.member(time, Some(from));
        judge.containers = sender.into_iter().chain(receiver).collect();
        ping = Packet { from, to, port: None };
    }
    let mut opened = Vec::new();
    let mut are_all_allowed = true;
    for port in firsts.iter().copied().map(Some).chain([None]) {
        let packet = Packet { port, ..ping };
        let [was_allowed, is_allowed] = [0, 1].map(|time| {
            client.allows(&judges[time], time, Direction::Egress, &packet)
                && server.allows(&judges[time], time, Direction::Ingress, &packet)
        });
        are_all_allowed &= is_allowed;
        if is_allowed && !was_allowed {
            opened.push(port.map_or_else(|| "ping".to_owned(), |first| describe_run(first, firsts)));
        }
    }
    (!opened.is_empty()).then(|| if are_all_allowed { "all ports".to_owned() } else { opened.join(", ") })
}

fn describe_run((protocol, first): (PolicyProtocol, u16), firsts: &BTreeSet<(PolicyProtocol, u16)>) -> String {
    let next = firsts.range((protocol, first)..=(protocol, u16::MAX)).nth(1);
    match next.map_or(u16::MAX, |(_, next)| next - 1) {
        last if last == first => format!("{first}/{protocol}"),
        last => format!("{first}-{last}/{protocol}"),
    }
}
