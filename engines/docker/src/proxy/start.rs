//! Starts a container that was marked at its creation because it did not get weft's runtime. The proxy attaches it
//! right after its first process has started, and before the client gets the response.

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use tracing::{debug, warn};
use weft_api::interface::InterfaceOptions;
use weft_attach::docker_client::model::ContainerDetails;
use weft_attach::docker_client::{self, DaemonError};
use weft_attach::{AttachOptions, AttachableContainer, Target, attach_found};
use weft_linux::net::netns::NetNs;

use super::create::ATTACH_LABEL;
use super::{Body, Proxy, ProxyError};
use crate::runtime::address_timeout;
use crate::runtime::bundle::{NO_MULTICAST_ROUTE, addresses, is_on, network, wanted_cidr, wanted_network};

impl Proxy {
    pub(super) async fn start(&self, request: Request<Incoming>, name: &str) -> Result<Response<Body>, ProxyError> {
        // Most containers are not marked. Check before the start, during which Docker does not answer about the
        // container; if it does not answer now, check again afterwards.
        let is_marked = match self.find_marked(name).await {
            Ok(details) => details.is_some(),
            Err(error) => {
                debug!(container = name, %error, "cannot tell yet whether to attach the container");
                true
            }
        };
        let response = self.forward(request.map(BodyExt::boxed)).await?;
        if is_marked && response.status() == StatusCode::NO_CONTENT {
            self.attach_marked(name).await?;
        }
        Ok(response)
    }

    /// Returns Docker's description of a container, if the container exists and is marked to be attached.
    async fn find_marked(&self, name: &str) -> Result<Option<ContainerDetails>, ProxyError> {
        let path = format!("/containers/{name}/json");
        let details: Option<ContainerDetails> = self.look_up(&path).await?;
        Ok(details.filter(|details| details.config.labels.contains_key(ATTACH_LABEL)))
    }

    async fn attach_marked(&self, name: &str) -> Result<(), ProxyError> {
        // The container may be gone already, if it ran briefly with --rm.
        let Some(details) = self.find_marked(name).await? else {
            return Ok(());
        };
        if let Err(error) = self.attach(name, details).await {
            let kill = format!("/containers/{name}/kill");
            let killed = self.daemon.call(Method::POST, &kill).run().await;
            // Docker refuses to kill a container that has ended by itself.
            if let Err(error @ DaemonError::Failed(_)) = killed {
                warn!(container = name, %error, "a container runs without its network");
            }
            return Err(error.into());
        }
        Ok(())
    }

    async fn attach(&self, name: &str, details: ContainerDetails) -> anyhow::Result<()> {
        let env = details.config.env.clone();
        let addresses = addresses(wanted_cidr(env.iter().map(String::as_str)))?;
        let network = network(wanted_network(env.iter().map(String::as_str)))?;
        let details = docker_client::container(name, details)?;
        let Some(ns) = details.pid.and_then(|pid| NetNs::of_pid(pid).ok()) else {
            // The container has exited already.
            return Ok(());
        };
        let target = Target::Docker(details.names.name.clone());
        let container = AttachableContainer { id: details.id, ns: Some(ns), docker: Some(details.names) };
        let multicast_route = !is_on(env.iter().map(String::as_str), NO_MULTICAST_ROUTE);
        let options = AttachOptions {
            timeout: Some(address_timeout(&self.router.network().await?)),
            interface: InterfaceOptions { multicast_route, ..InterfaceOptions::default() },
            network,
            ..AttachOptions::default()
        };
        attach_found(&self.router, &target, &container, &addresses, &options).await?;
        Ok(())
    }
}
