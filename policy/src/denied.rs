//! Parses the denied flows that `nft` lists.

use weft_api::policy::DeniedFlow;

/// The `nft` arguments that list them, for each family.
pub const LIST: [&[&str]; 2] = [
    &["list", "set", "bridge", "weft_policy", "denied_ip"],
    &["list", "set", "bridge", "weft_policy", "denied_ip6"],
];

/// Parses a listing: `10.0.0.1 . 10.0.0.2 . tcp . 80 counter packets 3 bytes 180 expires 59m58s, …`. Unrecognized
/// elements are skipped.
pub fn read(listed: &str) -> Vec<DeniedFlow> {
    let rest = listed.split_once("elements = {");
    let Some((elements, _)) = rest.and_then(|(_, rest)| rest.split_once('}')) else {
        return Vec::new();
    };
    elements.split(',').filter_map(element).collect()
}

fn element(text: &str) -> Option<DeniedFlow> {
    let mut words = text.split_whitespace().filter(|word| *word != ".");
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
    let frames = words.skip_while(|word| *word != "packets").nth(1)?;
    Some(DeniedFlow {
        from,
        to,
        protocol: name.to_owned(),
        port: Some(port).filter(|port| *port > 0),
        frames: frames.parse().ok()?,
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
