//! Calls that list containers, and look at one.

use hyper::Method;

use super::{Called, Client, unless_older};
use crate::directory::Containers;
use crate::inspection::{Inspect, Inspection};
use crate::routes;

impl Client {
    /// The containers that this host knows of; none from a router of release 0.2.0 or before.
    pub async fn containers(&self) -> Called<Containers> {
        unless_older(self.get(routes::CONTAINERS).await)
    }

    /// The containers as their own hosts list them. Takes a few seconds if one does not answer.
    pub async fn survey_containers(&self) -> Called<Containers> {
        self.get(routes::SURVEY_CONTAINERS).await
    }

    /// Has the host of a container look at it.
    pub async fn inspect(&self, request: &Inspect) -> Called<Inspection> {
        self.ask(Method::POST, routes::INSPECT, Some(request)).await
    }
}
