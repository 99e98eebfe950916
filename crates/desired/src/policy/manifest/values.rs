//! Reads the values that both kinds of policy have: blocks, protocols and ports.

use weft_api::Cidr;

use super::{Number, PolicyProtocol};
use crate::policy::field::{Field, Read};

/// Reads a block as Kubernetes does: numbers may begin with zeros, and IPv4 may be mapped into IPv6.
pub(super) fn cidr(field: &Field<'_>) -> Read<Cidr> {
    const MAPPED: u8 = 96;
    let text = field.text()?;
    let padded = || {
        let (addr, prefix) = text.split_once('/')?;
        let bytes: Option<Vec<u8>> = addr.split('.').map(|byte| byte.parse().ok()).collect();
        Cidr::new(<[u8; 4]>::try_from(bytes?).ok()?.into(), prefix.parse().ok()?).ok()
    };
    let read: Cidr = text.parse().or_else(|error| padded().ok_or_else(|| field.error(error)))?;
    Ok(match (read.addr().to_canonical(), read.prefix().checked_sub(MAPPED)) {
        (addr, Some(prefix)) if addr.is_ipv4() => Cidr::of(addr, prefix),
        _ => read,
    })
}

/// TCP if it is absent.
pub(super) fn protocol(field: &Field<'_>) -> Read<PolicyProtocol> {
    let known = [("TCP", PolicyProtocol::Tcp), ("UDP", PolicyProtocol::Udp), ("SCTP", PolicyProtocol::Sctp)];
    Ok(field.optional(|field| field.keyword(&known))?.unwrap_or_default())
}

pub(super) fn number_or_name(field: &Field<'_>) -> Read<Number> {
    match field.value.as_str() {
        Some(name) if is_port_name(name) => Ok(Number::Name(name.to_owned())),
        Some(text) => number(field).map(Number::Number).map_err(|_| {
            field.error(format!(
                "{text:?} is not a port: a number from 1 to 65535, or a name of at most 15 lower-case letters, digits and hyphens"
            ))
        }),
        None => number(field).map(Number::Number),
    }
}

/// A port name is never all digits, so a quoted number is a number.
pub(super) fn number(field: &Field<'_>) -> Read<u16> {
    let number = match field.value.as_str() {
        Some(text) => text.trim().parse().ok(),
        None => field.value.as_u64().and_then(|n| n.try_into().ok()),
    };
    number
        .filter(|number| *number > 0)
        .ok_or_else(|| field.error(format!("{} is not a port: write a whole number from 1 to 65535", field.value)))
}

/// RFC 6335, section 5.1.
fn is_port_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=15).contains(&name.len()) && name.chars().all(fits) && name.contains(|c: char| c.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::field::Origin;

    #[test]
    fn blocks_are_read_as_kubernetes_reads_them() {
        for text in ["10.0.0.0/8", "010.0.0.0/8", "::ffff:10.0.0.0/104"] {
            let read = cidr(&Field::root(&text.into(), Origin::Written));
            assert_eq!(read.unwrap().to_string(), "10.0.0.0/8");
        }
    }
}
