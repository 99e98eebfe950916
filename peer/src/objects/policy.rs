//! Network policies as shared objects.

use weft_gossip::Kind;
use weft_rules::policy::{Policy, PolicyId};

use super::Object;

impl Object for Policy {
    const KIND: Kind = Kind::Policy;
    const MAX: usize = 4096;

    fn id(&self) -> String {
        self.id.to_string()
    }

    fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string(&self.to_json())
    }

    fn decode(manifest: &str) -> Option<Self> {
        Self::stored(&serde_json::from_str(manifest).ok()?).ok()
    }

    fn canonical_id(text: &str) -> Option<String> {
        Some(text.parse::<PolicyId>().ok()?.to_string())
    }
}
