//! BIG TCP on the host's ends of containers' interfaces: TCP packets of more than 64 KiB pass them whole.
//!
//! The kernel segments a packet that is longer than its link allows, which costs more than the large packet saved.

use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use tracing::debug;

use crate::Netlink;
use crate::net::links::change;
use crate::net::netlink::attribute;

/// The BIG TCP size limit in bytes: IPv4 packets must be shorter. It is also the longest frame that Wireshark reads.
pub const BIG_TCP_LIMIT: u32 = 256 << 10;

impl Netlink {
    /// Raises a link's `gso_ipv4_max_size` to [`BIG_TCP_LIMIT`], if the kernel has that (since Linux 6.3).
    pub async fn allow_big_tcp(&self, name: &str) {
        let allowed = async {
            let change = change(name)?.append_attribute(LinkAttribute::GsoIpv4MaxSize(BIG_TCP_LIMIT));
            self.apply(change, || format!("allow BIG TCP at the link {name}")).await
        };
        if let Err(error) = allowed.await {
            debug!(%error, "a container gets packets of 64 KiB at most");
        }
    }
}

/// Returns whether packets below [`BIG_TCP_LIMIT`] pass this link whole.
pub(crate) fn allows_big_tcp(link: &LinkMessage) -> bool {
    let limit = attribute!(link.attributes, LinkAttribute::GsoIpv4MaxSize(limit) => *limit);
    limit >= Some(BIG_TCP_LIMIT)
}
