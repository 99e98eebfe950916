//! Calls that diagnose the network: the status with its codes, the list of containers, and a look at one.

use hyper::Method;

use super::{Called, Client, unless_older};
use crate::codes::{SurveyWithCodes, WithCodes};
use crate::directory::{Containers, ContainersWithNodes};
use crate::inspection::{Inspect, Inspection};
use crate::{Report, routes};

impl Client {
    /// The router's full status report, with the codes of its reasons and warnings.
    pub async fn status_with_codes(&self) -> Called<WithCodes<Report>> {
        self.get(routes::STATUS).await
    }

    /// The status of every host, with the codes of its reasons and warnings. Takes a few seconds if one does not answer.
    pub async fn survey_with_codes(&self) -> Called<SurveyWithCodes> {
        self.get(routes::SURVEY).await
    }

    /// The containers that this host knows of; none from a router of release 0.2.0 or before.
    pub async fn containers(&self) -> Called<Containers> {
        unless_older(self.get(routes::CONTAINERS).await)
    }

    /// The containers as their own hosts list them. Takes a few seconds if one does not answer.
    pub async fn survey_containers(&self) -> Called<Containers> {
        self.get(routes::SURVEY_CONTAINERS).await
    }

    /// Returns the same as [`Self::containers`], with the hosts that are Kubernetes nodes.
    pub async fn containers_with_nodes(&self) -> Called<ContainersWithNodes> {
        unless_older(self.get(routes::CONTAINERS).await)
    }

    /// Returns the same as [`Self::survey_containers`], with the hosts that are Kubernetes nodes.
    pub async fn survey_containers_with_nodes(&self) -> Called<ContainersWithNodes> {
        self.get(routes::SURVEY_CONTAINERS).await
    }

    /// Has the host of a container look at it.
    pub async fn inspect(&self, request: &Inspect) -> Called<Inspection> {
        self.ask(Method::POST, routes::INSPECT, Some(request)).await
    }
}
