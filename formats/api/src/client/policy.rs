//! Calls about policies.

use std::collections::BTreeMap;

use reqwest::Method;

use super::{Called, Client};
use crate::policy::{
    AppliedPolicies, ApplyPolicies, DeniedTraffic, FormerLabels, HostAddresses, Policies, SetLabels, TestPolicies,
    TestedPolicies, selectable,
};
use crate::{ContainerId, routes};

impl Client {
    /// Returns the policies in force.
    pub async fn policies(&self) -> Called<Policies> {
        self.get(routes::POLICIES).await
    }

    /// Applies policies on all hosts, or reports what they would select.
    pub async fn apply_policies(&self, request: &ApplyPolicies) -> Called<AppliedPolicies> {
        self.fetch(Method::PUT, routes::POLICIES, Some(request)).await
    }

    /// Removes a policy on all hosts.
    pub async fn remove_policy(&self, name: &str) -> Called<()> {
        self.delete(&routes::policy(name)).await
    }

    /// Tests whether policies allow a new connection.
    pub async fn test_policies(&self, request: &TestPolicies) -> Called<TestedPolicies> {
        self.fetch(Method::POST, routes::POLICIES_TEST, Some(request)).await
    }

    /// Returns the traffic that policies recently denied on this host.
    pub async fn denied_traffic(&self) -> Called<DeniedTraffic> {
        self.get(routes::POLICIES_DENIED).await
    }

    /// Returns the addresses at which clients call the published ports of each host.
    pub async fn host_addresses(&self) -> Called<HostAddresses> {
        self.get(routes::HOST_ADDRESSES).await
    }

    /// Updates a container's engine labels and operator labels, where given, and waits until its policies are in force.
    pub async fn set_labels(
        &self,
        container: &ContainerId,
        engine: Option<BTreeMap<String, String>>,
        operator: Option<BTreeMap<String, String>>,
    ) -> Called<FormerLabels> {
        let path = routes::labels(container);
        let request = SetLabels { engine: engine.map(selectable), operator };
        self.fetch(Method::PUT, &path, Some(&request)).await
    }
}
