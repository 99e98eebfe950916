//! Reads the values that both kinds of policy have: blocks, protocols and ports.

use weft_api::Cidr;

use super::{PolicyProtocol, PortRef};
use crate::policy::field::{Field, ReadResult};

/// Reads an address block as Kubernetes does: numbers may have leading zeros, and IPv4 may be mapped into IPv6.
pub(super) fn cidr(field: &Field<'_>) -> ReadResult<Cidr> {
    /// The length of the prefix `::ffff:0:0/96` of IPv4-mapped addresses.
    const MAPPED_PREFIX: u8 = 96;

    let text = field.text()?;
    let block: Cidr = text.parse().or_else(|error| parse_zero_padded(text).ok_or_else(|| field.error(error)))?;
    Ok(match (block.addr().to_canonical(), block.prefix().checked_sub(MAPPED_PREFIX)) {
        (addr, Some(prefix)) if addr.is_ipv4() => Cidr::of(addr, prefix),
        _ => block,
    })
}

/// Parses an IPv4 block whose numbers may have leading zeros, such as `010.0.0.0/8`.
fn parse_zero_padded(text: &str) -> Option<Cidr> {
    let (addr, prefix) = text.split_once('/')?;
    let bytes: Vec<u8> = addr.split('.').map(|byte| byte.parse().ok()).collect::<Option<_>>()?;
    let octets = <[u8; 4]>::try_from(bytes).ok()?;
    Cidr::new(octets.into(), prefix.parse().ok()?).ok()
}

/// Reads a port's protocol, which is TCP if the field is absent.
pub(super) fn protocol(field: &Field<'_>) -> ReadResult<PolicyProtocol> {
    let known = [("TCP", PolicyProtocol::Tcp), ("UDP", PolicyProtocol::Udp), ("SCTP", PolicyProtocol::Sctp)];
    Ok(field.optional(|field| field.keyword(&known))?.unwrap_or_default())
}

pub(super) fn number_or_name(field: &Field<'_>) -> ReadResult<PortRef> {
    match field.value.as_str() {
        Some(name) if is_port_name(name) => Ok(PortRef::Name(name.to_owned())),
        Some(text) => number(field).map(PortRef::Number).map_err(|_| {
            field.error(format!(
                "{text:?} is not a port: a number from 1 to 65535, or a name of at most 15 lower-case letters, digits and hyphens"
            ))
        }),
        None => number(field).map(PortRef::Number),
    }
}

/// Reads a port number. A port name is never all digits, so a quoted number is a number too.
pub(super) fn number(field: &Field<'_>) -> ReadResult<u16> {
    let number = match field.value.as_str() {
        Some(text) => text.trim().parse().ok(),
        None => field.value.as_u64().and_then(|n| n.try_into().ok()),
    };
    number
        .filter(|number| *number > 0)
        .ok_or_else(|| field.error(format!("{} is not a port: write a whole number from 1 to 65535", field.value)))
}

/// Returns whether a text is a port name in the sense of RFC 6335 §5.1.
fn is_port_name(name: &str) -> bool {
    (1..=15).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
        && name.contains(|c: char| c.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::field::Origin;

    #[test]
    fn address_blocks_may_be_zero_padded_or_ipv4_mapped_as_in_kubernetes() {
        for text in ["10.0.0.0/8", "010.0.0.0/8", "::ffff:10.0.0.0/104"] {
            let read = cidr(&Field::root(&text.into(), Origin::Written));
            assert_eq!(read.unwrap().to_string(), "10.0.0.0/8");
        }
    }
}
