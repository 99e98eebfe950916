//! Clears this node's condition `NetworkUnavailable`. Clouds and former networks set it, and leave it to the pod network.

use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};
use weft_kubernetes::Client;

use super::view::View;

/// The pause after each attempt, in case it fails or somebody sets the condition again and again.
const PATCH_PAUSE: Duration = Duration::from_secs(10);

/// Clears the condition whenever it is set.
pub(super) async fn keep_available(client: Client, node: String, mut view: watch::Receiver<View>) {
    let path = format!("/api/v1/nodes/{node}/status");
    let name = (String::new(), node);
    let is_set = |view: &View| view.nodes.get(&name).is_some_and(|node| node.is_network_unavailable);
    let cleared = json!({ "status": { "conditions": [{
        "type": "NetworkUnavailable", "status": "False", "reason": "WeftIsUp", "message": "weft runs on this node",
    }] } });
    while view.wait_for(is_set).await.is_ok() {
        match client.patch(&path, &cleared).await {
            Ok(()) => info!("the node's condition NetworkUnavailable is cleared"),
            Err(error) => {
                warn!(%error, "no pod is scheduled here, as the node's condition NetworkUnavailable cannot be cleared: that needs the right to patch nodes/status")
            }
        }
        sleep(PATCH_PAUSE).await;
    }
}
