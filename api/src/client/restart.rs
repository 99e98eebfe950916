//! Calls about restarted containers. A router whose release keeps no state for them answers that the path does not
//! exist.

use hyper::Method;

use super::{Called, Client, default_if_unsupported};
use crate::restart::{Attachment, Attachments, SuspendNames};
use crate::types::RemoveNames;
use crate::{ContainerId, routes};

impl Client {
    /// Records how a container was attached, so that it can be reattached the same way.
    pub async fn keep_attachment(&self, container: &ContainerId, attachment: &Attachment) -> Called<()> {
        let path = routes::attachments(container);
        default_if_unsupported(self.send(Method::PUT, &path, Some(attachment)).await)
    }

    /// Returns the attachments that [`Self::keep_attachment`] recorded for a container.
    pub async fn attachments(&self, container: &ContainerId) -> Called<Attachments> {
        default_if_unsupported(self.get(&routes::attachments(container)).await)
    }

    /// Suspends a container's names until it is attached again.
    pub async fn suspend_names(&self, container: &ContainerId, request: &SuspendNames) -> Called<()> {
        let path = routes::names(container);
        match self.send(Method::DELETE, &path, Some(request)).await {
            Err(error) if error.is_of_another_release() => {
                let all = RemoveNames { container: Some(container.clone()), ..RemoveNames::default() };
                self.remove_names(&all).await.map(drop)
            }
            response => response,
        }
    }
}
