//! The subnets this host is in, refreshed in the background so that no caller waits for the kernel.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;
use weft_net::Netlink;
use weft_router::dialling::address_preference::subnet_of;
use weft_wire::Cidr;

/// Refreshes the subnets until dropped.
#[derive(Debug)]
pub(super) struct Subnets {
    found: watch::Receiver<Vec<Cidr>>,
    _task: JoinSet<()>,
}

impl Subnets {
    /// Returns once they are known.
    pub(super) async fn watch(netlink: Netlink) -> Self {
        let (sender, found) = watch::channel(list(&netlink).await.unwrap_or_default());
        let look = async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                if let Some(subnets) = list(&netlink).await {
                    sender.send_replace(subnets);
                }
            }
        };
        Self {
            found,
            _task: JoinSet::from_iter([look]),
        }
    }

    pub(super) fn now(&self) -> Vec<Cidr> {
        self.found.borrow().clone()
    }
}

async fn list(netlink: &Netlink) -> Option<Vec<Cidr>> {
    let unknown = |error: &_| debug!(%error, "the host's addresses cannot be read");
    let all = netlink.all_addresses().await.inspect_err(unknown).ok()?;
    let subnets = all.into_iter().filter_map(|(ip, len)| subnet_of(ip, len));
    Some(subnets.collect())
}

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
