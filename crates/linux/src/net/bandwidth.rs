//! Egress rate limits, using the kernel's token bucket filter (`tc qdisc … tbf`).
//!
//! Excess traffic is queued rather than dropped, so that TCP can adapt its rate.

use rtnetlink::packet_core::{DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_ECHO, NLM_F_REPLACE, Nla, NlasIterator};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage, TcOption};

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Limits a link's egress to `bits` per second, replacing any earlier limit.
    ///
    /// # Errors
    /// There is no such link, or the kernel has no token bucket filter.
    pub(crate) async fn limit(&self, name: &str, bits: u64) -> Result<(), NetlinkError> {
        let mut message = self.root_queue(name).await?;
        let options = options(bits / 8);
        message.attributes = vec![
            TcAttribute::Kind("tbf".to_owned()),
            TcAttribute::Options(options.into_iter().map(TcOption::Other).collect()),
        ];
        let message = RouteNetlinkMessage::NewQueueDiscipline(message);
        let request = self.request(message, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE);
        let action = || format!("limit the rate of {name} (is the kernel module sch_tbf available?)");
        request.await.to(action).map(drop)
    }

    /// A link's egress limit in bits per second; `None` if unlimited.
    pub(crate) async fn rate(&self, name: &str) -> Result<Option<u64>, NetlinkError> {
        let message = RouteNetlinkMessage::GetQueueDiscipline(self.root_queue(name).await?);
        // Without `NLM_F_ECHO` the reply goes to every listener except us.
        match self.request(message, NLM_F_ACK | NLM_F_ECHO).await {
            Ok(Some(RouteNetlinkMessage::NewQueueDiscipline(found))) => Ok(rate_of(&found).map(|bytes| bytes * 8)),
            // The kernel reports nothing about a link without a queue of its own.
            Ok(_) | Err(rtnetlink::Error::NetlinkError(_)) => Ok(None),
            Err(error) => Err(error).to(|| format!("ask for the rate of {name}")),
        }
    }

    /// A message about the root queue of a link.
    async fn root_queue(&self, name: &str) -> Result<TcMessage, NetlinkError> {
        let mut message = TcMessage::default();
        message.header.index = i32::try_from(self.link_index(name).await?).unwrap_or_default();
        message.header.parent = TcHandle::ROOT;
        Ok(message)
    }
}

/// The rate of a token bucket filter, in bytes a second; none if it is another kind of queue.
fn rate_of(found: &TcMessage) -> Option<u64> {
    let kind = attribute!(found.attributes, TcAttribute::Kind(kind) => kind.as_str())?;
    let options = attribute!(found.attributes, TcAttribute::Options(options) => options)?;
    // For this kind, the options arrive as one unparsed blob.
    let whole = options.first().filter(|_| kind == "tbf")?;
    let mut bytes = vec![0; whole.value_len()];
    whole.emit_value(&mut bytes);
    let mut rate = None;
    for part in NlasIterator::new(&bytes) {
        let part = part.ok()?;
        let (kind, value) = (part.kind(), part.value());
        if kind == RATE64 {
            return Some(u64::from_ne_bytes(value.try_into().ok()?));
        }
        if kind == PARAMETERS {
            rate = Some(u32::from_ne_bytes(value.get(8..12)?.try_into().ok()?));
        }
    }
    rate.map(u64::from)
}

/// The attributes of `tc_tbf_qopt` for a rate in bytes a second.
fn options(rate: u64) -> Vec<DefaultNla> {
    let most = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
    // The burst must hold one GSO super-frame, and at high rates all that arrives between two timer ticks.
    let burst = most((rate / 50).max(128 << 10));
    let queue = most(u64::from(burst) + rate / 20);
    // `tc_ratespec`: all but the rate is left at Ethernet's.
    let parameters =
        [&[0, ETHERNET, 0, 0, 0, 0, 0, 0][..], &most(rate).to_ne_bytes(), &[0; 12], &queue.to_ne_bytes(), &[0; 8]];
    vec![
        DefaultNla::new(PARAMETERS, parameters.concat()),
        DefaultNla::new(RATE64, rate.to_ne_bytes().to_vec()),
        DefaultNla::new(BURST, burst.to_ne_bytes().to_vec()),
    ]
}

/// `TC_LINKLAYER_ETHERNET`.
const ETHERNET: u8 = 1;
/// `TCA_TBF_PARMS`, `TCA_TBF_RATE64` and `TCA_TBF_BURST`.
const PARAMETERS: u16 = 1;
const RATE64: u16 = 4;
const BURST: u16 = 6;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn a_link_has_the_rate_it_was_given_last() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("one", "other").await.unwrap();
            for (bits, shown) in [(8_000_000, "8Mbit"), (100_000_000_000, "100Gbit")] {
                netlink.limit("one", bits).await.unwrap();
                assert_eq!(netlink.rate("one").await.unwrap(), Some(bits));
                let listed = Command::new("tc").args(["qdisc", "show", "dev", "one"]).output();
                let listed = String::from_utf8(listed.unwrap().stdout).unwrap();
                assert!(listed.contains("tbf") && listed.contains(&format!("rate {shown}")), "{listed}");
            }
            assert_eq!(netlink.rate("other").await.unwrap(), None);
            assert!(netlink.limit("none", 1).await.is_err());
        });
    }
}
