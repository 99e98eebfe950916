//! Calls about all that admins have set up.

use reqwest::Method;
use serde_json::Value;

use super::{Called, Client};
use crate::manifest::{AppliedManifests, ApplyManifests};
use crate::routes;

impl Client {
    /// Returns the policies, services, gateways, scopes and outside names as documents.
    pub async fn manifests(&self) -> Called<Vec<Value>> {
        self.get(routes::MANIFESTS).await
    }

    /// Applies documents, all or none.
    pub async fn apply_manifests(&self, request: &ApplyManifests) -> Called<AppliedManifests> {
        self.fetch_from_peers(Method::PUT, routes::MANIFESTS, request).await
    }

    /// Removes a name that belongs to the network.
    pub async fn remove_outside_name(&self, name: &str) -> Called<()> {
        self.delete(&routes::outside_name(name)).await
    }
}
