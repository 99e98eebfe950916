//! Egress rate limits, using the kernel's token bucket filter (`tc qdisc … tbf`).
//!
//! Excess traffic is queued rather than dropped, so that TCP can adapt its rate.

use nix::libc::TCA_OPTIONS;
use rtnetlink::packet_core::{DefaultNla, NLA_TYPE_MASK, NLM_F_ACK, NLM_F_ECHO, Nla, NlasIterator};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Limits a link's egress to `bits` per second, replacing any earlier limit.
    ///
    /// # Errors
    /// There is no such link, or the kernel has no token bucket filter.
    pub(crate) async fn set_rate_limit(&self, name: &str, bits: u64) -> Result<(), NetlinkError> {
        let mut message = self.root_queue(name).await?;
        let options = options(bits / 8);
        message.attributes = vec![
            TcAttribute::Kind("tbf".to_owned()),
            TcAttribute::Options(options.into_iter().map(TcOption::Other).collect()),
        ];
        self.replace(RouteNetlinkMessage::NewQdisc(message))
            .await
            .to(|| format!("limit the rate of {name} (is the kernel module sch_tbf available?)"))
    }

    /// Returns a link's egress limit in bits per second; `None` if unlimited.
    pub(crate) async fn rate_limit(&self, name: &str) -> Result<Option<u64>, NetlinkError> {
        let message = RouteNetlinkMessage::GetQdisc(self.root_queue(name).await?);
        // Without `NLM_F_ECHO` the reply goes to every listener except us.
        match self.request(message, NLM_F_ACK | NLM_F_ECHO).await {
            Ok(Some(RouteNetlinkMessage::NewQdisc(qdisc))) => Ok(rate_of(&qdisc).map(|bytes| bytes * 8)),
            // The kernel reports nothing about a link without a queue of its own.
            Ok(_) | Err(rtnetlink::Error::NetlinkError(_)) => Ok(None),
            Err(error) => Err(error).to(|| format!("read the rate limit of {name}")),
        }
    }

    /// Returns a message that addresses the root queueing discipline of a link.
    async fn root_queue(&self, name: &str) -> Result<TcMessage, NetlinkError> {
        let mut message = TcMessage::default();
        message.header.index = self.link_index(name).await?.cast_signed();
        message.header.parent = TcHandle::ROOT;
        Ok(message)
    }
}

/// Returns the rate of a token bucket filter in bytes per second; `None` for another kind of queueing discipline.
fn rate_of(qdisc: &TcMessage) -> Option<u64> {
    let kind = attribute!(qdisc.attributes, TcAttribute::Kind(kind) => kind.as_str())?;
    if kind != "tbf" {
        return None;
    }
    // For this kind, the options arrive as one unparsed blob.
    let blob = qdisc.attributes.iter().find_map(|attribute| {
        if let TcAttribute::Other(blob) = attribute
            && blob.kind() & NLA_TYPE_MASK == TCA_OPTIONS
        {
            Some(blob.value())
        } else {
            None
        }
    })?;

    let mut rate = None;
    for option in NlasIterator::new(blob).ok()? {
        let value = option.value();
        if option.kind() == TCA_TBF_RATE64 {
            return Some(u64::from_ne_bytes(value.try_into().ok()?));
        }
        if option.kind() == TCA_TBF_PARMS {
            rate = Some(u32::from_ne_bytes(value.get(8..12)?.try_into().ok()?));
        }
    }
    rate.map(u64::from)
}

/// Returns the attributes of a token bucket filter for a rate in bytes per second.
fn options(rate: u64) -> Vec<DefaultNla> {
    // The burst must hold one GSO super-frame, and at high rates all that arrives between two timer ticks (20 ms).
    let burst = saturating_u32((rate / 50).max(128 << 10));
    // The queue holds the burst and 50 ms of traffic.
    let queue = saturating_u32(u64::from(burst) + rate / 20);
    // `struct tc_tbf_qopt`, in which only the link layer, the rate and the queue's limit are set.
    let parameters = [
        &[0, TC_LINKLAYER_ETHERNET, 0, 0, 0, 0, 0, 0][..],
        &saturating_u32(rate).to_ne_bytes(),
        &[0; 12],
        &queue.to_ne_bytes(),
        &[0; 8],
    ];
    vec![
        DefaultNla::new(TCA_TBF_PARMS, parameters.concat()),
        DefaultNla::new(TCA_TBF_RATE64, rate.to_ne_bytes().to_vec()),
        DefaultNla::new(TCA_TBF_BURST, burst.to_ne_bytes().to_vec()),
    ]
}

fn saturating_u32(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

// Numbers from linux/pkt_sched.h.
const TC_LINKLAYER_ETHERNET: u8 = 1;
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn a_new_rate_limit_replaces_the_previous_one() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("one", "other").await.unwrap();
            for (bits, shown) in [(8_000_000, "8Mbit"), (100_000_000_000, "100Gbit")] {
                netlink.set_rate_limit("one", bits).await.unwrap();
                assert_eq!(netlink.rate_limit("one").await.unwrap(), Some(bits));
                let output = Command::new("tc").args(["qdisc", "show", "dev", "one"]).output().unwrap();
                let listed = String::from_utf8(output.stdout).unwrap();
                assert!(listed.contains("tbf") && listed.contains(&format!("rate {shown}")), "{listed}");
            }
            assert_eq!(netlink.rate_limit("other").await.unwrap(), None);
            assert!(netlink.set_rate_limit("none", 1).await.is_err());
        });
    }
}
