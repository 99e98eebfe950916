//! Names for the two ends of a container's interface.

use weft_api::ContainerId;
use weft_wire::NetworkKey;

/// The name of the host's end of a container's interface: 15 bytes, what Linux allows at most.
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

/// What a container's interface on a network is called: `ethwe` on the default one, `ethwe-blue` on one of
/// that name, with a hash in place of what would be too long.
pub fn ifname(network: &NetworkKey) -> String {
    match network {
        NetworkKey::Default => IFNAME.to_owned(),
        NetworkKey::Name(name) if name.as_str().len() <= HASHED => format!("{IFNAME}-{name}"),
        key @ (NetworkKey::Name(_) | NetworkKey::Subnet(..) | NetworkKey::Swarm(_)) => {
            format!("{IFNAME}-{}", hashed(key.to_string().bytes()))
        }
    }
}

/// Whether attaching makes interfaces of this name.
pub(crate) fn is_ifname(name: &str) -> bool {
    name.strip_prefix(IFNAME).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// 36 bits of a hash, as many digits as there is room for.
fn hashed(bytes: impl Iterator<Item = u8>) -> String {
    // FNV-1a, 64 bits.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, mix);
    format!("{:09x}", hash >> 28)
}

/// Digits of such a hash.
const HASHED: usize = 9;
/// The interface in every container on the default network; what those on others begin with.
pub const IFNAME: &str = "ethwe";
/// What the host's ends of containers' interfaces begin with.
pub const HOST_PREFIX: &str = "weftpl";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_ends_have_names_linux_takes_that_differ() {
        let [one, other] = ["c1", "c2"].map(|id| ContainerId::new(id).unwrap());
        let (net, blue) = (NetworkKey::Default, NetworkKey::named("blue").unwrap());
        let name = host_ifname(&one, &net, 1);
        assert_eq!(name.len(), 15);
        assert_eq!(name, host_ifname(&one, &net, 1));
        for another in [host_ifname(&other, &net, 1), host_ifname(&one, &net, 2), host_ifname(&one, &blue, 1)] {
            assert_ne!(name, another);
        }
    }

    #[test]
    fn interfaces_are_called_after_their_networks() {
        let long = "name:a-name-that-is-long";
        for (key, wanted) in [("default", "ethwe"), ("name:blue", "ethwe-blue")] {
            assert_eq!(ifname(&key.parse().unwrap()), wanted);
        }
        let [long, subnet] = [long, "subnet:10.50.0.0/16"].map(|key| ifname(&key.parse().unwrap()));
        assert_eq!((long.len(), subnet.len()), (15, 15));
        assert!(is_ifname("ethwe") && is_ifname(&long) && !is_ifname("ethwe0"));
    }
}
