//! Gateways as shared objects. [`crate::gateways`] decides which host is active for each.

use weft_api::Cidr;
use weft_gossip::Kind;
use weft_rules::gateway::Gateway;

use super::Object;

impl Object for Gateway {
    const KIND: Kind = Kind::Gateway;
    const MAX: usize = 64;

    fn id(&self) -> String {
        self.spec().name.clone()
    }

    fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string(self.spec())
    }

    fn decode(manifest: &str) -> Option<Self> {
        Self::new(serde_json::from_str(manifest).ok()?).ok()
    }

    fn addresses(&self) -> Vec<Cidr> {
        self.inner().into_iter().collect()
    }
}
