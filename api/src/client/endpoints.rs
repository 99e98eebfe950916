//! Calls about the records of this host's containers.

mod older_router;

use hyper::Method;

use super::{Called, Client, unless_older};
use crate::endpoint::{Attach, Attached, Detach, Endpoints, Sync, Synced};
use crate::{ContainerId, routes};

impl Client {
    /// Gives a container its record, or adds to that. Waits for addresses as long as the request says.
    pub async fn attach(&self, container: &ContainerId, request: &Attach) -> Called<Attached> {
        let path = routes::endpoint(container);
        let answer = if request.is_made {
            self.ask(Method::PUT, &path, Some(request)).await
        } else {
            self.ask_peers(Method::PUT, &path, request).await
        };
        match answer {
            Err(error) if error.is_of_another_release() => older_router::attach(self, container, request).await,
            answer => answer,
        }
    }

    /// Ends a container's record, or a part of it.
    pub async fn detach(&self, container: &ContainerId, request: &Detach) -> Called<()> {
        match self.tell(Method::DELETE, &routes::endpoint(container), Some(request)).await {
            Err(error) if error.is_of_another_release() => older_router::detach(self, container, request).await,
            answer => answer,
        }
    }

    /// Tells the router all that an engine has. A router of an earlier release frees nothing; its successor does.
    pub async fn sync(&self, request: &Sync) -> Called<Synced> {
        unless_older(self.ask(Method::PUT, routes::ENDPOINTS, Some(request)).await)
    }

    /// The records of this host.
    pub async fn endpoints(&self) -> Called<Endpoints> {
        match self.get(routes::ENDPOINTS).await {
            Err(error) if error.is_of_another_release() => Ok(older_router::endpoints(self.status().await?)),
            answer => answer,
        }
    }
}
