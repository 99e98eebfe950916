//! Calls about services.

use hyper::Method;

use super::{Called, Client, NOTHING, unless_older};
use crate::service::{
    Definition, HealthSet, Service, ServiceInfo, ServiceStatus, ServiceStatuses, Services, ServicesWithOptions,
    SetHealth, WithOptions,
};
use crate::{ContainerId, routes};

impl Client {
    /// All services.
    pub async fn services(&self) -> Called<Services> {
        self.get(routes::SERVICES).await
    }

    /// Creates or replaces a service on all hosts. Waits indefinitely for an address.
    pub async fn apply_service(&self, service: &Service) -> Called<ServiceInfo> {
        self.ask_peers(Method::PUT, routes::SERVICES, service).await
    }

    /// As [`Self::services`], with what they publish.
    pub async fn service_statuses(&self) -> Called<ServiceStatuses> {
        self.get(routes::SERVICES).await
    }

    /// As [`Self::apply_service`], with what it publishes.
    pub async fn define_service(&self, service: &Definition) -> Called<ServiceStatus> {
        self.ask_peers(Method::PUT, routes::SERVICES, service).await
    }

    /// As [`Self::service_statuses`], with their options.
    pub async fn services_with_options(&self) -> Called<ServicesWithOptions> {
        self.get(routes::SERVICES).await
    }

    /// As [`Self::define_service`], with its options.
    pub async fn define_service_with_options(
        &self,
        service: &WithOptions<Definition>,
    ) -> Called<WithOptions<ServiceStatus>> {
        self.ask_peers(Method::PUT, routes::SERVICES, service).await
    }

    /// Drains a local container or ends that, and waits for the other hosts.
    pub async fn set_health(&self, request: &SetHealth) -> Called<HealthSet> {
        self.ask_peers(Method::PUT, routes::BACKEND, request).await
    }

    /// Waits up to a few seconds until a local container can reach services. Does not wait if the router does not
    /// support services.
    pub async fn reach_services(&self, container: &ContainerId) -> Called<()> {
        let path = routes::service_client(container);
        unless_older(self.tell(Method::GET, &path, NOTHING).await)
    }

    /// Removes a service on all hosts.
    pub async fn remove_service(&self, name: &str) -> Called<()> {
        self.delete(&routes::service(name)).await
    }
}
