//! Calls about policies.

use std::collections::BTreeMap;

use hyper::Method;

use super::{Called, Client, Waits, emit, unless_older};
use crate::bypass::Bypasses;
use crate::policy::{
    AppliedPolicies, ApplyPolicies, DeniedTraffic, FormerLabels, Policies, SetLabels, TestPolicies, TestedPolicies,
    selectable,
};
use crate::{ContainerId, routes};

impl Client {
    /// The policies in force.
    pub async fn policies(&self) -> Called<Policies> {
        self.get(routes::POLICIES).await
    }

    /// Applies policies on all hosts, or reports what they would select.
    pub async fn apply_policies(&self, request: &ApplyPolicies) -> Called<AppliedPolicies> {
        self.ask(Method::PUT, routes::POLICIES, Some(request)).await
    }

    /// Removes a policy on all hosts.
    pub async fn remove_policy(&self, name: &str) -> Called<()> {
        self.delete(&routes::policy(name)).await
    }

    /// Tests whether policies allow a new connection.
    pub async fn test_policies(&self, request: &TestPolicies) -> Called<TestedPolicies> {
        self.ask(Method::POST, routes::POLICIES_TEST, Some(request)).await
    }

    /// The traffic that policies recently denied on this host.
    pub async fn denied_traffic(&self) -> Called<DeniedTraffic> {
        self.get(routes::POLICIES_DENIED).await
    }

    /// The containers that have networks on which no policy applies; none if the router does not look for them.
    pub async fn bypasses(&self) -> Called<Bypasses> {
        unless_older(self.get(routes::BYPASSES).await)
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
        let body = emit(&path, Some(&request))?;
        let answer = self.call(Method::PUT, &path, body, Waits::Router).await;
        let answer = unless_older(answer)?;
        // An older router does not return the former labels.
        match answer.is_empty() {
            true => Ok(FormerLabels::default()),
            false => self.parse(&path, &answer),
        }
    }
}
