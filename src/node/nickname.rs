//! The host's name, by which people know this peer: it may be set after the router was started, as by
//! cloud-init or DHCP at the first boot.

use std::time::Instant;

use tracing::info;
use weft_wire::Nickname;

use super::Node;
use crate::config::host_name;

impl Node {
    /// Adopts a new host name, unless this peer has an explicit nickname.
    pub(super) fn follow_host_name(&mut self) {
        let name = Nickname::new(&host_name());
        if name.as_str().is_empty() {
            return;
        }
        let before = self.mesh.host_name.replace(name.clone());
        if before.is_none_or(|before| before == name || before != self.config.nickname) {
            return;
        }
        info!(nickname = %name, "the host name has changed");
        self.config.nickname = name;
        self.peer.set_info(self.config.peer_info(), Instant::now());
    }
}
