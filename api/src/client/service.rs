//! Calls about services.

use hyper::Method;

use super::{Called, Client, NOTHING, unless_older};
use crate::service::{Service, ServiceInfo, Services};
use crate::{ContainerId, routes};

impl Client {
    /// All services.
    pub async fn services(&self) -> Called<Services> {
        self.get(routes::SERVICES).await
    }

    /// Applies a service on all hosts, in place of the one with its name. Waits for an address as long as it takes.
    pub async fn apply_service(&self, service: &Service) -> Called<ServiceInfo> {
        self.ask_peers(Method::PUT, routes::SERVICES, service).await
    }

    /// Waits until a container of this host reaches services, for some seconds at most. With a router that knows no services
    /// there is nothing to wait for.
    pub async fn reach_services(&self, container: &ContainerId) -> Called<()> {
        let path = routes::service_client(container);
        unless_older(self.tell(Method::GET, &path, NOTHING).await)
    }

    /// Removes a service on all hosts.
    pub async fn remove_service(&self, name: &str) -> Called<()> {
        self.delete(&routes::service(name)).await
    }
}
