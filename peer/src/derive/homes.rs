//! The steps of the derivation that keep clients from the copies of a service that are not its home.

use crate::homes::Context;
use crate::{Now, Peer, Rule};

impl Peer {
    /// Updates the claims, and takes the names from the containers of closed copies or gives them back.
    pub(super) fn update_homes(&mut self, now: Now) {
        let knows_others = !self.derived.awaits_names();
        let services = &mut self.containers.compose_services;
        let steps = &mut self.derived.steps;
        let inputs = [
            self.homes.input_changes(),
            self.mesh.changes().scopes,
            self.upkeep.peer_changes,
            self.upkeep.maintenances,
            u64::from(knows_others),
        ];
        if steps.claims.begin(&inputs) {
            let us = self.mesh.name();
            let hosts_running = |project: &str, service: &str| services.hosts_with_data(project, service, us);
            self.homes.update(Context { knows_others, hosts_running, mesh: &mut self.mesh }, now);
        }
        if steps.compose_services.begin(&[services.local_changes(), self.homes.changes()]) {
            services.publish(&self.homes, &mut self.mesh, now.instant);
        }

        // After a short partition frames would pass at once, and the news only at TCP's next retransmission.
        if steps.unaware_homes.begin(&[self.homes.claim_changes(), self.mesh.changes().forwarding])
            && self.homes.unaware().any(|host| self.mesh.is_present(host))
        {
            self.mesh.router.disconnect_interrupted(now.instant);
        }

        let has_news = steps.closed.begin(&[self.homes.changes()]);
        if has_news {
            self.discovery.set_closed(self.homes.closed());
        }
        if (has_news || self.containers.endpoints.has_edits()) && self.config.is_rule_enabled(Rule::Homes) {
            let closed = self.containers.closed(&self.homes);
            self.endpoints(now).set_closed(&closed);
        }
    }

    pub(super) fn update_fence(&mut self) {
        if self.derived.steps.fence.begin(&[self.homes.changes(), self.containers.changes().local]) {
            self.derive_fence();
        }
    }

    pub(super) fn derive_fence(&mut self) {
        if self.config.is_rule_enabled(Rule::Homes) {
            self.kernel.desired.fence.set(self.containers.fence(&self.homes));
        }
    }
}
