//! The paths to a host, for `weft host paths`.

use std::time::Duration;

use weft_api::paths::{self as api, HostPaths};
use weft_router::routing::costs::HOP_COST;
use weft_router::{Loss, PathStatus, Rank};
use weft_wire::PeerName;

use super::Status;
use crate::{Failure, Now};

impl Status<'_> {
    /// Returns the route to a host, given by name or nickname, and all paths of the link with it.
    ///
    /// # Errors
    /// Fails if no host or several hosts have that name, or if it is this host's.
    pub fn paths(&self, host: &str, now: Now) -> Result<HostPaths, Failure> {
        let peer = self.mesh.find_peer(host)?;
        if peer == self.mesh.name() {
            return Err(Failure::bad(format!("{host} is this host")).hint("name another one of `weft host list`"));
        }
        let router = self.mesh.router();
        let routes = router.routes();
        let mut paths = HostPaths::default();
        paths.host = self.display_name(peer);
        paths.via = routes.unicast.get(&peer).filter(|via| **via != peer).map(|via| self.display_name(*via));
        paths.route_cost = routes.cost_to(peer);
        paths.link_cost = self.link_cost(peer);
        paths.paths = router.paths_to(peer, now.instant).into_iter().map(|path| api_path(path, now)).collect();
        paths.fastdp_networks = self.datapaths.kernel_networks(peer);
        Ok(paths)
    }

    /// Returns the routing cost of the link with a neighbour: the hop, plus the greater of the costs that its ends
    /// publish.
    fn link_cost(&self, peer: PeerName) -> Option<u32> {
        let links = self.mesh.links();
        let (_, ours) = links.published().find(|(to, link)| *to == peer && link.established)?;
        let theirs = links.of(peer).find(|(to, _)| *to == self.mesh.name()).map_or(0, |(_, link)| link.cost);
        Some(HOP_COST + u32::from(ours.cost.max(theirs)))
    }
}

fn api_path(status: PathStatus, now: Now) -> api::Path {
    let verdict = match status.rank {
        Rank::InUse => api::Verdict::InUse,
        Rank::Better | Rank::OnTrial => api::Verdict::OnTrial,
        Rank::NotBetter => api::Verdict::NotBetter,
        Rank::HeldDown(_) => api::Verdict::HeldDown,
        Rank::DropsLongDatagrams => api::Verdict::DropsLongPackets,
        Rank::Silent => api::Verdict::Silent,
        Rank::NotTried => api::Verdict::NotTried,
        Rank::Forbidden => api::Verdict::Forbidden,
    };
    let transport = if status.is_tcp { api::Transport::Tcp } else { api::Transport::Udp };
    let mut path = api::Path::new(status.address, transport, verdict);
    if let Rank::HeldDown(until) = status.rank {
        path.held_down_s = Some(until.saturating_duration_since(now.instant).as_secs() + 1);
    }
    if let Some(measured) = status.measured {
        path.rtt_us = Some(micros(measured.rtt));
        path.mtu = measured.mtu;
        path.cost = Some(measured.cost.into());
        path.loss = Some(match measured.loss {
            Loss::Tolerable => api::Loss::Low,
            Loss::Lossy => api::Loss::High,
            Loss::Heavy => api::Loss::Heavy,
        });
    }
    path
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
