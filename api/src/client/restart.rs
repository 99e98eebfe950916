//! Calls about containers that start again. A router of a release that keeps nothing for them answers that there is no such
//! path.

use hyper::Method;

use super::{Called, Client, unless_older};
use crate::restart::{Attachment, Attachments, SuspendNames};
use crate::types::RemoveNames;
use crate::{ContainerId, routes};

impl Client {
    /// Tells how a container was attached, for whoever attaches it again.
    pub async fn keep_attachment(
        &self,
        container: &ContainerId,
        attachment: &Attachment,
    ) -> Called<()> {
        let path = routes::attachments(container);
        unless_older(self.tell(Method::PUT, &path, Some(attachment)).await)
    }

    /// How a container was attached.
    pub async fn attachments(&self, container: &ContainerId) -> Called<Attachments> {
        unless_older(self.get(&routes::attachments(container)).await)
    }

    /// Takes the names of a container away until it is attached again.
    pub async fn suspend_names(
        &self,
        container: &ContainerId,
        request: &SuspendNames,
    ) -> Called<()> {
        let path = routes::names(container);
        match self.tell(Method::DELETE, &path, Some(request)).await {
            Err(error) if error.is_of_another_release() => {
                let all = RemoveNames {
                    container: Some(container.clone()),
                    ..RemoveNames::default()
                };
                self.remove_names(&all).await.map(drop)
            }
            answer => answer,
        }
    }
}
