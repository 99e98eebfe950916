//! Calls about gateways.

use hyper::Method;

use super::{Called, Client, unless_older};
use crate::gateway::{Gateway, GatewayInfo, GatewayRoutes, Gateways};
use crate::{ContainerId, routes};

impl Client {
    /// All gateways.
    pub async fn gateways(&self) -> Called<Gateways> {
        self.get(routes::GATEWAYS).await
    }

    /// Creates or replaces a gateway on all hosts. Waits indefinitely for an address.
    pub async fn apply_gateway(&self, gateway: &Gateway) -> Called<GatewayInfo> {
        self.ask_peers(Method::PUT, routes::GATEWAYS, gateway).await
    }

    /// Removes a gateway on all hosts.
    pub async fn remove_gateway(&self, name: &str) -> Called<()> {
        self.delete(&routes::gateway(name)).await
    }

    /// The gateway routes of a local container. Empty if the router does not support gateways.
    pub async fn gateway_routes(&self, container: &ContainerId) -> Called<GatewayRoutes> {
        unless_older(self.get(&routes::gateway_routes(container)).await)
    }
}
