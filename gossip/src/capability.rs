//! What a router can do beyond release 0.5.0. Routers announce these by name in the field `can` of their gossip.

weft_wire::labelled! {
    /// Something that other hosts may rely on only if a router has it. The labels are on the wire.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Capability {
        /// Without a password or a certificate, the router admits only the hosts that it has named.
        Pairing = "pairing",
    }
}

/// The names of what every supported release can do. They are announced because release 0.5.0 relies only on those that
/// it reads.
pub(crate) const BASELINE: &str = "messages,objects,rekey,congestion,reuse,shares,names,discovery";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Entry;

    #[test]
    fn only_the_announcement_counts_and_a_peer_without_one_is_too_old() {
        for (fields, can_pair, is_too_old) in [
            ("version=0.4.0".to_owned(), false, true),
            (format!("version=0.5.0 can={BASELINE}"), false, false),
            ("version=nightly can=of-a-later-release,pairing".to_owned(), true, false),
            ("version=1.0.0 can=of-a-later-release".to_owned(), false, false),
        ] {
            let value = format!("nickname=a uid=1 port=1 mtu=1376 started=1 addresses= {fields}");
            let Ok(Some(Entry::Peer(info))) = Entry::parse("peer", &value) else { panic!("{value}") };
            assert_eq!((info.can(Capability::Pairing), info.is_too_old()), (can_pair, is_too_old), "{fields}");
        }
    }
}
