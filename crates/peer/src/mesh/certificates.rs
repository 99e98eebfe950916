//! Passes certificates and the keys of tunnels between gossip and the router.

use std::sync::Arc;
use std::time::Instant;

use weft_gossip::{Entry, RelayKeys, Topic};
use weft_router::Psk;
use weft_trust::Member;
use weft_wire::PeerName;

use super::Mesh;

impl Mesh {
    /// This host has got a certificate, and its handshakes have these keys for good.
    pub(crate) fn leave_passwords(&mut self, psks: Vec<Psk>, now: Instant) {
        self.router.set_passwords(psks);
        self.router.settings_mut().adoptable.clear();
        self.withdraw_where(|topic| matches!(topic, Topic::Password(_)), now);
        self.update_info(|info| info.subject = None, now);
    }

    /// Sets what router and gossip sign with and judge by. The two differ only where the simulation breaks a rule.
    pub(crate) fn set_member(&mut self, of_router: Arc<Member>, of_gossip: Arc<Member>, now: Instant) {
        self.router.forget_peers(&of_router.authority.all_revoked(), now);
        self.router.set_member(of_router, now);
        self.gossip.set_member(of_gossip.clone(), now);
        self.member = Some(of_gossip);
    }

    /// Has gossip report all objects that peers publish once more.
    pub(crate) fn repeat_objects(&mut self) {
        self.gossip.repeat_objects();
    }

    pub(crate) fn publish_relay_keys(&mut self, now: Instant) {
        self.changes.forwarding += 1;
        if let Some(keys) = self.router.tunnels().public_keys() {
            self.publish(Entry::RelayKeys(RelayKeys(keys)), now);
        }
    }

    pub(crate) fn on_relay_keys(&mut self, peer: PeerName, keys: Option<RelayKeys>) {
        self.changes.forwarding += 1;
        self.router.handle_relay_keys(peer, keys.map(|keys| keys.0));
    }
}
