//! Calls that diagnose the network: events and traffic, the list of containers, and the probe of a container.

use reqwest::Method;

use super::{Called, Client};
use crate::directory::Containers;
use crate::inspection::{Inspect, Inspection};
use crate::monitoring::{ContainerTraffic, Event};
use crate::routes;

impl Client {
    /// Returns the events that follow the one with this number; 0 for all.
    pub async fn events(&self, after: u64) -> Called<Vec<Event>> {
        self.get(&routes::events(after)).await
    }

    /// Returns the traffic totals of this host's containers.
    pub async fn traffic(&self) -> Called<Vec<ContainerTraffic>> {
        self.get(routes::TRAFFIC).await
    }

    /// Returns the containers that this host knows of.
    pub async fn containers(&self) -> Called<Containers> {
        self.get(routes::CONTAINERS).await
    }

    /// Asks every host for its containers. Takes a few seconds if a host does not answer.
    pub async fn survey_containers(&self) -> Called<Containers> {
        self.get(routes::SURVEY_CONTAINERS).await
    }

    /// Asks a container's host to probe the container, and returns the results.
    pub async fn inspect(&self, request: &Inspect) -> Called<Inspection> {
        self.fetch(Method::POST, routes::INSPECT, Some(request)).await
    }
}
