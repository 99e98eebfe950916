//! Calls about services.

use reqwest::Method;

use super::{Called, Client, NO_BODY};
use crate::service::{HealthSet, ServiceSpec, ServiceStatus, Services, SetHealth};
use crate::{ContainerId, routes};

impl Client {
    /// Returns all services with their backends.
    pub async fn services(&self) -> Called<Services> {
        self.get(routes::SERVICES).await
    }

    /// Creates or replaces a service on all hosts. Waits indefinitely for an address.
    pub async fn apply_service(&self, service: &ServiceSpec) -> Called<ServiceStatus> {
        self.fetch_from_peers(Method::PUT, routes::SERVICES, service).await
    }

    /// Drains a local container or stops draining it, and waits for the other hosts to apply the change.
    pub async fn set_health(&self, request: &SetHealth) -> Called<HealthSet> {
        self.fetch_from_peers(Method::PUT, routes::BACKEND, request).await
    }

    /// Waits up to a few seconds until a local container can reach services.
    pub async fn reach_services(&self, container: &ContainerId) -> Called<()> {
        let path = routes::service_client(container);
        self.send(Method::GET, &path, NO_BODY).await
    }

    /// Removes a service on all hosts.
    pub async fn remove_service(&self, name: &str) -> Called<()> {
        self.delete(&routes::service(name)).await
    }
}
