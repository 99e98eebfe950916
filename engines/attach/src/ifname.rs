//! Names for the two ends of a container's interface.

use weft_api::ContainerId;
use weft_wire::NetworkKey;

/// Returns the name for the host's end of a container's veth pair. It has 15 bytes, the most that Linux allows.
///
/// The hash includes the namespace's inode, because the kernel removes a dead namespace's interfaces after a delay, and
/// a new namespace with the same id must not reuse the old name. With 36 bits, the chance of a collision among a
/// thousand containers on one host is one in 10⁵; attaching then reports that the link exists.
pub(crate) fn host_ifname(id: &ContainerId, network: &NetworkKey, inode: u64) -> String {
    let bytes = id.as_str().bytes().chain(inode.to_be_bytes());
    let of_network = match network {
        NetworkKey::Default => String::new(),
        key @ (NetworkKey::Name(_) | NetworkKey::Subnet(..) | NetworkKey::Swarm(_)) => key.to_string(),
    };
    format!("{HOST_PREFIX}{}", hashed(bytes.chain(of_network.bytes())))
}

/// Returns the name of a container's interface on a network: `ethwe` on the default network, `ethwe-blue` on the
/// network `blue`. A hash replaces a network name that would be too long.
pub fn ifname(network: &NetworkKey) -> String {
    match network {
        NetworkKey::Default => IFNAME.to_owned(),
        NetworkKey::Name(name) if name.as_str().len() <= HASH_DIGITS => format!("{IFNAME}-{name}"),
        key @ (NetworkKey::Name(_) | NetworkKey::Subnet(..) | NetworkKey::Swarm(_)) => {
            format!("{IFNAME}-{}", hashed(key.to_string().bytes()))
        }
    }
}

/// Returns whether `name` has the form that [`ifname`] produces. The numbered interfaces of Docker's plugin do not.
pub fn is_ifname(name: &str) -> bool {
    name.strip_prefix(IFNAME).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Returns 36 bits of a hash of the bytes, as [`HASH_DIGITS`] hexadecimal digits.
fn hashed(bytes: impl Iterator<Item = u8>) -> String {
    // FNV-1a, 64 bits.
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    format!("{:09x}", hash >> 28)
}

/// The number of hash digits in an interface name: Linux's 15 bytes, less a prefix of six.
const HASH_DIGITS: usize = 9;
/// The name of a container's interface on the default network, and the prefix of its names on other networks.
pub const IFNAME: &str = "ethwe";
/// The name prefix of the host's end of every container's veth pair.
pub const HOST_PREFIX: &str = "weftpl";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_end_names_have_15_bytes_and_differ_by_container_namespace_and_network() {
        let [one, other] = ["c1", "c2"].map(|id| ContainerId::new(id).unwrap());
        let net = NetworkKey::Default;
        let blue = NetworkKey::named("blue").unwrap();
        let name = host_ifname(&one, &net, 1);
        assert_eq!(name.len(), 15);
        assert_eq!(name, host_ifname(&one, &net, 1));
        for another in [host_ifname(&other, &net, 1), host_ifname(&one, &net, 2), host_ifname(&one, &blue, 1)] {
            assert_ne!(name, another);
        }
    }

    #[test]
    fn interfaces_are_named_after_their_networks() {
        let long = "name:a-name-that-is-long";
        for (key, wanted) in [("default", "ethwe"), ("name:blue", "ethwe-blue")] {
            assert_eq!(ifname(&key.parse().unwrap()), wanted);
        }
        let [long, subnet] = [long, "subnet:10.50.0.0/16"].map(|key| ifname(&key.parse().unwrap()));
        assert_eq!((long.len(), subnet.len()), (15, 15));
        assert!(is_ifname("ethwe") && is_ifname(&long) && !is_ifname("ethwe0"));
    }
}
