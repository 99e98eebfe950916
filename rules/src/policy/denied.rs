//! Reads the denied flows and the spoofed frames that the table of policies has counted.

use weft_api::policy::{DeniedFlow, SPOOFED};

use crate::nft::{Element, Value, protocol};
use crate::policy::{PolicyContainer, PolicyProtocol};

/// The sets that count denied flows, one for each IP version. Both [`TABLE`](super::TABLE) and
/// [`PUBLISHED_TABLE`](super::PUBLISHED_TABLE) have them.
pub const DENIED_SETS: [&str; 2] = ["denied_ip", "denied_ip6"];
/// The sets of the table of policies that count spoofed frames, one for each IP version.
pub const SPOOFED_SETS: [&str; 2] = ["spoofed_ip", "spoofed_ip6"];

/// Converts an element of one of the [`DENIED_SETS`] into the denied flow that it counts.
pub fn denied_flow(element: &Element) -> Option<DeniedFlow> {
    let [Value::Addr(from), Value::Addr(to), Value::Number(number), Value::Number(port)] = element.key[..] else {
        return None;
    };
    let protocol = match u8::try_from(number).ok()? {
        protocol::ICMP | protocol::ICMPV6 => "icmp",
        number => PolicyProtocol::ALL.into_iter().find(|protocol| protocol.number() == number)?.label(),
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

/// Converts an element of one of the [`SPOOFED_SETS`] into a denied flow; returns `None` if the sender is no longer
/// among the containers.
pub fn spoofed_flow<'a>(
    element: &Element,
    containers: impl IntoIterator<Item = &'a PolicyContainer>,
) -> Option<DeniedFlow> {
    let [Value::Ifname(port), Value::Addr(claimed)] = &element.key[..] else {
        return None;
    };
    let sender = containers.into_iter().find(|container| container.port.as_ref() == Some(port))?;
    Some(DeniedFlow {
        from: *sender.addresses.first()?,
        to: *claimed,
        protocol: SPOOFED.to_owned(),
        port: None,
        frames: element.packets,
        denied: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn elements_of_the_drop_counters_are_converted_to_denied_flows() {
        let from = IpAddr::from([10, 0, 0, 1]);
        let to = IpAddr::from([10, 0, 0, 2]);
        let flow = |protocol: &str, port| DeniedFlow {
            from,
            to,
            protocol: protocol.to_owned(),
            port,
            frames: 3,
            denied: Vec::new(),
        };
        let denied =
            |protocol: u8, port: u16| denied_flow(&element(vec![from.into(), to.into(), protocol.into(), port.into()]));
        assert_eq!(denied(protocol::TCP, 80), Some(flow("tcp", Some(80))));
        assert_eq!(denied(protocol::ICMPV6, 0), Some(flow("icmp", None)));

        let sender = PolicyContainer { labels: None, addresses: vec![from], port: Some("weftpl1".to_owned()) };
        let spoofed = |port: &str| spoofed_flow(&element(vec![port.into(), to.into()]), [&sender]);
        assert_eq!(spoofed("weftpl1"), Some(flow(SPOOFED, None)));
        assert_eq!(spoofed("weftpl2"), None);
    }

    fn element(key: Vec<Value>) -> Element {
        Element { key, data: None, packets: 3 }
    }
}
