//! Parses the denied flows and the spoofed frames that `nft` lists.

use std::net::IpAddr;

use weft_api::policy::{DeniedFlow, SPOOFED};

use crate::nft::{Element, Value, protocol};
use crate::policy::{Container, Protocol};

/// The sets of [`TABLE`](super::TABLE) that count denied flows, one for each IP version.
pub const DENIED_SETS: [&str; 2] = ["denied_ip", "denied_ip6"];
/// The sets that count spoofed frames.
pub const SPOOFED_SETS: [&str; 2] = ["spoofed_ip", "spoofed_ip6"];

/// The flow that an element of [`DENIED_SETS`] counts.
pub fn denied_flow(element: &Element) -> Option<DeniedFlow> {
    let [
        Value::Addr(from),
        Value::Addr(to),
        Value::Number(number),
        Value::Number(port),
    ] = element.key[..]
    else {
        return None;
    };
    let protocol = match u8::try_from(number).ok()? {
        protocol::ICMP | protocol::ICMPV6 => "icmp",
        number => Protocol::ALL
            .into_iter()
            .find(|one| one.number() == number)?
            .label(),
    };
    Some(DeniedFlow {
        from,
        to,
        protocol: protocol.to_owned(),
        port: u16::try_from(port).ok().filter(|port| *port > 0),
        frames: element.packets,
        denied: Vec::new(),
    })
}

/// The frames that an element of [`SPOOFED_SETS`] counts; none if their sender is not among the containers any more.
pub fn spoofed_flow<'a>(
    element: &Element,
    containers: impl IntoIterator<Item = &'a Container>,
) -> Option<DeniedFlow> {
    let [Value::Ifname(port), Value::Addr(claimed)] = &element.key[..] else {
        return None;
    };
    let sender = containers
        .into_iter()
        .find(|one| one.port.as_ref() == Some(port))?;
    Some(DeniedFlow {
        from: *sender.addresses.first()?,
        to: *claimed,
        protocol: SPOOFED.to_owned(),
        port: None,
        frames: element.packets,
        denied: Vec::new(),
    })
}

/// The `nft` arguments that list them, for each family.
pub const LIST: [&[&str]; 2] = [
    &["list", "set", "bridge", "weft_policy", "denied_ip"],
    &["list", "set", "bridge", "weft_policy", "denied_ip6"],
];

/// The `nft` arguments that list the spoofed frames, for each family.
pub const LIST_SPOOFED: [&[&str]; 2] = [
    &["list", "set", "bridge", "weft_policy", "spoofed_ip"],
    &["list", "set", "bridge", "weft_policy", "spoofed_ip6"],
];

/// Frames that a container sent as another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spoofed {
    port: String,
    claimed: IpAddr,
    frames: u64,
}

impl Spoofed {
    /// These frames as the API shows them; none if their sender is not among the containers any more.
    pub fn flow(&self, containers: &[Container]) -> Option<DeniedFlow> {
        let is_sender = |one: &&Container| one.port.as_ref() == Some(&self.port);
        Some(DeniedFlow {
            from: *containers.iter().find(is_sender)?.addresses.first()?,
            to: self.claimed,
            protocol: SPOOFED.to_owned(),
            port: None,
            frames: self.frames,
            denied: Vec::new(),
        })
    }
}

/// Parses a listing: `10.0.0.1 . 10.0.0.2 . tcp . 80 counter packets 3 bytes 180 expires 59m58s, …`. Unrecognized
/// elements are skipped.
pub fn read(listed: &str) -> Vec<DeniedFlow> {
    elements(listed).filter_map(flow).collect()
}

/// Parses a listing: `"weftpl0" . 10.0.0.2 counter packets 3 bytes 180 expires 59m58s, …`.
pub fn read_spoofed(listed: &str) -> Vec<Spoofed> {
    elements(listed).filter_map(spoofed).collect()
}

/// The words of each element of a listed set.
fn elements(listed: &str) -> impl Iterator<Item = impl Iterator<Item = &str>> {
    let rest = listed.split_once("elements = {");
    let all = rest.and_then(|(_, rest)| rest.split_once('}'));
    let each = all.into_iter().flat_map(|(all, _)| all.split(','));
    each.map(|text| text.split_whitespace().filter(|word| *word != "."))
}

fn packets<'a>(words: impl Iterator<Item = &'a str>) -> Option<u64> {
    let count = words.skip_while(|word| *word != "packets").nth(1)?;
    count.parse().ok()
}

fn spoofed<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Spoofed> {
    Some(Spoofed {
        port: words.next()?.trim_matches('"').to_owned(),
        claimed: words.next()?.parse().ok()?,
        frames: packets(words)?,
    })
}

fn flow<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<DeniedFlow> {
    let mut next = || words.next();
    let (from, to) = (next()?.parse().ok()?, next()?.parse().ok()?);
    let (protocol, port) = (next()?, next()?.parse().ok()?);
    // A minimal system has no protocol names.
    let name = match protocol {
        "1" | "58" | "ipv6-icmp" => "icmp",
        "6" => "tcp",
        "17" => "udp",
        "132" => "sctp",
        name => name,
    };
    Some(DeniedFlow {
        from,
        to,
        protocol: name.to_owned(),
        port: Some(port).filter(|port| *port > 0),
        frames: packets(words)?,
        denied: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_listed_is_read_and_anything_else_left_out() {
        let listed = "table bridge weft_policy {\n\tset refused4 {\n\t\ttype ipv4_addr . ipv4_addr . inet_proto . inet_service\n\t\tsize 1024\n\t\tflags dynamic,timeout\n\t\ttimeout 1h\n\t\telements = { 10.0.0.1 . 10.0.0.2 . tcp . 80 counter packets 3 bytes 180 expires 59m58s,\n\t\t\t     10.0.0.1 . 10.0.0.3 . 1 . 0 counter packets 1 bytes 84 expires 59m58s,\n\t\t\t     something else }\n\t}\n}\n";
        let flow = |to: &str, protocol: &str, port, frames| DeniedFlow {
            from: "10.0.0.1".parse().unwrap(),
            to: to.parse().unwrap(),
            protocol: protocol.to_owned(),
            port,
            frames,
            denied: Vec::new(),
        };
        let expected = [
            flow("10.0.0.2", "tcp", Some(80), 3),
            flow("10.0.0.3", "icmp", None, 1),
        ];
        assert_eq!(read(listed), expected);
        assert_eq!(read("table bridge weft_policy {\n}\n"), []);
    }
}
