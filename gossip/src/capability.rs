//! What a router can do beyond release 0.1.0. Routers announce these by name, and nothing else reads a version.

weft_wire::labelled! {
    /// Something that other hosts may rely on only if a router has it. The labels are on the wire.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Capability {
        /// The router answers surveys, and takes part in revocations by password.
        HostMessages = "messages",
        /// The router enforces policies, services and gateways, and accepts further passwords.
        Objects = "objects",
        /// The router takes part in key exchanges on a connection that is up.
        KeyExchange = "rekey",
        /// The router reads ECN on datagrams, and the load in heartbeats.
        CongestionSignals = "congestion",
        /// The router confirms that it has dropped the labels of an address's former holder.
        ReuseConfirmation = "reuse",
        /// The router lets no timer take the share of a permanent host.
        KeptShares = "shares",
        /// The router resolves the network's names for outside addresses.
        OutsideNames = "names",
        /// The router sends its containers to hosts that ask for discovery.
        Discovery = "discovery",
        /// Without a password or a certificate, the router admits only the hosts that it has named.
        Pairing = "pairing",
    }
}

impl Capability {
    /// Returns whether a router has this capability of which only the version is known. Up to 0.4.0, none announces any.
    pub fn is_in_release(self, version: &str) -> bool {
        let first = match self {
            Self::HostMessages | Self::Objects => (0, 2),
            Self::KeyExchange
            | Self::CongestionSignals
            | Self::ReuseConfirmation
            | Self::KeptShares
            | Self::OutsideNames => (0, 4),
            Self::Discovery => (0, 5),
            Self::Pairing => (0, 6),
        };
        let mut numbers = version.split(['.', '-']).map_while(|part| part.parse::<u64>().ok());
        numbers.next().zip(numbers.next()).is_some_and(|release| release >= first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;

    #[test]
    fn an_announcement_counts_whatever_the_version_and_without_one_the_version_does() {
        for (fields, expected) in [
            ("version=0.1.0", false),
            ("version=0.2.0", true),
            ("version=0.2.0-rc.1", true),
            ("version=0.10.3", true),
            ("version=1.0.0", true),
            ("version=", false),
            ("version=nightly", false),
            ("version=nightly can=of-a-later-release,messages", true),
            ("version=1.0.0 can=rekey", false),
        ] {
            let value = format!("nickname=a uid=1 port=1 mtu=1376 started=1 addresses= {fields}");
            let Ok(Some(Entry::Peer(info))) = Entry::parse("peer", &value) else { panic!("{value}") };
            assert_eq!(info.can(Capability::HostMessages), expected, "{fields}");
        }
    }
}
