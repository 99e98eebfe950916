//! Calls about policies.

use std::collections::BTreeMap;

use hyper::Method;

use super::{Called, Client, Waits, default_if_unsupported, encode_body};
use crate::bypass::Bypasses;
use crate::policy::{
    AppliedPolicies, ApplyPolicies, DeniedTraffic, FormerLabels, Policies, SetLabels, TestPolicies, TestedPolicies,
    selectable,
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

    /// Returns the containers that are also on networks where no policy applies. The list is empty if the router's
    /// release does not detect them.
    pub async fn bypasses(&self) -> Called<Bypasses> {
        default_if_unsupported(self.get(routes::BYPASSES).await)
    }

    /// Updates a container's engine labels and operator labels, where given, and waits until its policies are in force.
    /// Does not wait if the router does not support policies.
    pub async fn set_labels(
        &self,
        container: &ContainerId,
        engine: Option<BTreeMap<String, String>>,
        operator: Option<BTreeMap<String, String>>,
    ) -> Called<FormerLabels> {
        let path = routes::labels(container);
        let request = SetLabels { engine: engine.map(selectable), operator };
        let body = encode_body(&path, Some(&request))?;
        let response = self.call(Method::PUT, &path, body, Waits::Router).await;
        let response = default_if_unsupported(response)?;
        // An older router does not return the former labels.
        match response.is_empty() {
            true => Ok(FormerLabels::default()),
            false => self.parse(&path, &response),
        }
    }
}
