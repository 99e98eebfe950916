//! Calls about the records of this host's containers.

use reqwest::Method;

use super::{Called, Client};
use crate::compose::{ComposeService, JobRun};
use crate::discovery;
use crate::endpoint::{Attach, Attached, Detach, Endpoints, Sync, Synced};
use crate::home::{CopiesReport, DataCopy, Take};
use crate::monitoring::Problem;
use crate::project::{DockerBridge, ProjectNetwork};
use crate::{ContainerId, routes};

impl Client {
    /// Creates or extends a container's record. Waits for addresses up to [`Attach::timeout_ms`].
    pub async fn attach(&self, container: &ContainerId, request: &Attach) -> Called<Attached> {
        let path = routes::endpoint(container);
        if request.is_made {
            self.fetch(Method::PUT, &path, Some(request)).await
        } else {
            self.fetch_from_peers(Method::PUT, &path, request).await
        }
    }

    /// Deletes a container's record, or a part of it.
    pub async fn detach(&self, container: &ContainerId, request: &Detach) -> Called<()> {
        self.send(Method::DELETE, &routes::endpoint(container), Some(request)).await
    }

    /// Reports an engine's current containers, so that the router can delete stale records.
    pub async fn sync(&self, request: &Sync) -> Called<Synced> {
        self.fetch(Method::PUT, routes::ENDPOINTS, Some(request)).await
    }

    /// Reports the networks of this host's Compose projects, which the router compares with those of other hosts.
    pub async fn set_project_networks(&self, networks: &[ProjectNetwork]) -> Called<()> {
        self.send(Method::PUT, routes::PROJECT_NETWORKS, Some(&networks)).await
    }

    /// Returns the networks that the Compose projects of all hosts have on weft.
    pub async fn project_networks(&self) -> Called<Vec<ProjectNetwork>> {
        self.get(routes::PROJECT_NETWORKS).await
    }

    /// Reports the services of this host's Compose projects on weft.
    pub async fn set_compose_services(&self, services: &[ComposeService]) -> Called<()> {
        self.send(Method::PUT, routes::COMPOSE_SERVICES, Some(&services)).await
    }

    /// Reports changes of this host's containers for discovery. A router that has had no complete report refuses others.
    pub async fn report_for_discovery(&self, report: &discovery::Report) -> Called<()> {
        self.send(Method::PUT, routes::DISCOVERY, Some(report)).await
    }

    /// Waits for some seconds until the containers of all hosts have another version than this, and returns them.
    pub async fn discovered(&self, version: u64) -> Called<Option<discovery::Listing>> {
        self.get(&routes::discovered(version)).await
    }

    /// Returns the Compose services of all hosts, sorted by project, service and host.
    pub async fn compose_services(&self) -> Called<Vec<ComposeService>> {
        self.get(routes::COMPOSE_SERVICES).await
    }

    /// Reports that this host's Docker does not answer, so that the states of its services are unknown.
    pub async fn doubt_compose_services(&self) -> Called<()> {
        self.send(Method::DELETE, routes::COMPOSE_SERVICES, None::<&()>).await
    }

    /// Tells the plugin that Compose is about to run a job.
    pub async fn announce_job(&self, run: &JobRun) -> Called<()> {
        self.send(Method::POST, routes::JOBS, Some(run)).await
    }

    /// Asks the plugin for the id and the name of its Docker.
    pub async fn docker_identity(&self) -> Called<String> {
        self.get(routes::DOCKER).await
    }

    /// Reports what this host's Docker has of services with data.
    pub async fn report_copies(&self, report: &CopiesReport) -> Called<()> {
        self.send(Method::PUT, routes::COPIES, Some(report)).await
    }

    /// Returns the data that all hosts have of Compose services, sorted by project, service and host.
    pub async fn copies(&self) -> Called<Vec<DataCopy>> {
        self.get(routes::COPIES).await
    }

    /// Waits for some seconds until [`Self::copies`] has another version than this, and returns its version.
    pub async fn copies_change(&self, version: u64) -> Called<u64> {
        self.get(&format!("{}/{version}", routes::COPIES)).await
    }

    /// Makes this host the home of a service.
    pub async fn take_home(&self, take: &Take) -> Called<()> {
        self.send(Method::POST, routes::HOMES, Some(take)).await
    }

    /// Makes the router join these bridges of Docker, and leave all others.
    pub async fn set_docker_bridges(&self, bridges: &[DockerBridge]) -> Called<()> {
        self.send(Method::PUT, routes::DOCKER_BRIDGES, Some(&bridges)).await
    }

    /// Returns the bridges of Docker that the router joins whenever they exist.
    pub async fn docker_bridges(&self) -> Called<Vec<DockerBridge>> {
        self.get(routes::DOCKER_BRIDGES).await
    }

    /// Replaces all problems of a source, which the router shows as warnings.
    pub async fn report_problems(&self, source: &str, problems: &[Problem]) -> Called<()> {
        self.send(Method::PUT, &routes::problems(source), Some(&problems)).await
    }

    /// Returns the records of this host's containers.
    pub async fn endpoints(&self) -> Called<Endpoints> {
        self.get(routes::ENDPOINTS).await
    }
}
