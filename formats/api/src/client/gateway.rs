//! Calls about gateways.

use reqwest::Method;

use super::{Called, Client};
use crate::gateway::{Gateway, GatewayInfo, GatewayRoutes, Gateways};
use crate::{ContainerId, routes};

impl Client {
    /// Returns all gateways with their status.
    pub async fn gateways(&self) -> Called<Gateways> {
        self.get(routes::GATEWAYS).await
    }

    /// Creates or replaces a gateway on all hosts. Waits indefinitely for an address.
    pub async fn apply_gateway(&self, gateway: &Gateway) -> Called<GatewayInfo> {
        self.fetch_from_peers(Method::PUT, routes::GATEWAYS, gateway).await
    }

    /// Removes a gateway on all hosts.
    pub async fn remove_gateway(&self, name: &str) -> Called<()> {
        self.delete(&routes::gateway(name)).await
    }

    /// Returns the gateway routes of a local container.
    pub async fn gateway_routes(&self, container: &ContainerId) -> Called<GatewayRoutes> {
        self.get(&routes::gateway_routes(container)).await
    }
}
