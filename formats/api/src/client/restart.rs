//! Calls about restarted containers.

use reqwest::Method;

use super::{Called, Client};
use crate::restart::{Attachment, Attachments, SuspendNames};
use crate::{ContainerId, routes};

impl Client {
    /// Records how a container was attached, so that it can be reattached the same way.
    pub async fn keep_attachment(&self, container: &ContainerId, attachment: &Attachment) -> Called<()> {
        let path = routes::attachments(container);
        self.send(Method::PUT, &path, Some(attachment)).await
    }

    /// Returns the attachments that [`Self::keep_attachment`] recorded for a container.
    pub async fn attachments(&self, container: &ContainerId) -> Called<Attachments> {
        self.get(&routes::attachments(container)).await
    }

    /// Suspends a container's names until it is attached again.
    pub async fn suspend_names(&self, container: &ContainerId, request: &SuspendNames) -> Called<()> {
        self.send(Method::DELETE, &routes::names(container), Some(request)).await
    }
}
