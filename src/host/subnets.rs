//! The addresses of this host and their subnets, refreshed in the background so that no caller waits for the kernel.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;
use weft_linux::Netlink;
use weft_router::dialling::address_preference::subnet_of;
use weft_wire::Cidr;

/// Refreshes the subnets until dropped.
#[derive(Debug)]
pub(super) struct Subnets {
    found: watch::Receiver<Vec<(IpAddr, u8)>>,
    _task: JoinSet<()>,
}

impl Subnets {
    /// Returns once they are known.
    pub(super) async fn watch(netlink: Netlink) -> Self {
        let (sender, found) = watch::channel(list(&netlink).await.unwrap_or_default());
        let look = async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                if let Some(addresses) = list(&netlink).await {
                    sender.send_replace(addresses);
                }
            }
        };
        Self {
            found,
            _task: JoinSet::from_iter([look]),
        }
    }

    pub(super) fn now(&self) -> Vec<Cidr> {
        let found = self.found.borrow();
        let subnets = found.iter().filter_map(|(ip, len)| subnet_of(*ip, *len));
        subnets.collect()
    }

    /// The addresses at which others can reach this host.
    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        let found = self.found.borrow();
        let addresses = found.iter().map(|(ip, _)| *ip);
        addresses.filter(|ip| !ip.is_loopback()).collect()
    }
}

async fn list(netlink: &Netlink) -> Option<Vec<(IpAddr, u8)>> {
    let unknown = |error: &_| debug!(%error, "the host's addresses cannot be read");
    let all = netlink.addresses_except(IPVS_LINK).await;
    all.inspect_err(unknown).ok()
}

/// Where kube-proxy puts the addresses of all Services, which lead to pods and not to this host.
const IPVS_LINK: &str = "kube-ipvs0";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
