//! Connects the containers of the last run to this run's bridges.

use tracing::warn;

use super::Node;

impl Node {
    /// Moves containers attached by the last run to this run's bridges, which may have different names.
    pub(crate) async fn move_to_bridges(&self) {
        self.host.count_on(self.persisted.state.bindings.iter());
        let bindings = self.persisted.state.bindings.iter();
        let bridges = bindings.filter_map(|binding| {
            let network = binding.network.parse().ok()?;
            let (_, links) = self.host.network(&network)?;
            Some((binding.port.as_str(), links.bridge.as_str()))
        });
        let done = self.host.netlink().assign_ends(&bridges.collect()).await;
        if let Err(error) = done {
            warn!(%error, "containers may be on another bridge than the router's");
        }
    }
}
