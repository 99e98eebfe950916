//! Starting a container that was marked when it was created: where it did not get our runtime,
//! the proxy attaches it, right after its first process started and before the caller hears of it.

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode};
use tracing::{debug, warn};
use weft_linux::net::netns::NetNs;

use super::create::MARK;
use super::{Body, Proxy, ProxyError};
use crate::attach::{AttachOptions, attach_found};
use crate::docker::runtime::address_timeout;
use crate::docker::runtime::bundle::{NO_MULTICAST_ROUTE, addresses, is_on, network, wanted_cidr, wanted_network};
use crate::docker_client::model::ContainerDetails;
use crate::docker_client::{self, DaemonError};
use crate::{Container, Target};

impl Proxy {
    pub(super) async fn start(&self, request: Request<Incoming>, name: &str) -> Result<Response<Body>, ProxyError> {
        // Most containers are not marked. Check before the start, during which Docker does not answer about the
        // container; if it does not answer now, check again afterwards.
        let marked = match self.find_marked(name).await {
            Ok(found) => found.is_some(),
            Err(error) => {
                debug!(container = name, %error, "cannot tell yet whether to attach the container");
                true
            }
        };
        let answer = self.pass(request.map(BodyExt::boxed)).await?;
        if marked && answer.status() == StatusCode::NO_CONTENT {
            self.attach_marked(name).await?;
        }
        Ok(answer)
    }

    /// What Docker says of a container, if it is there and was marked.
    async fn find_marked(&self, name: &str) -> Result<Option<ContainerDetails>, ProxyError> {
        let path = format!("/containers/{name}/json");
        let found: Option<ContainerDetails> = self.look_up(&path).await?;
        Ok(found.filter(|found| found.config.labels.contains_key(MARK)))
    }

    async fn attach_marked(&self, name: &str) -> Result<(), ProxyError> {
        // It may be gone already, as one that was run with --rm and was quick.
        let Some(found) = self.find_marked(name).await? else {
            return Ok(());
        };
        if let Err(error) = self.attach(name, found).await {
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

    async fn attach(&self, name: &str, found: ContainerDetails) -> anyhow::Result<()> {
        let env = found.config.env.clone();
        let addresses = addresses(wanted_cidr(env.iter().map(String::as_str)))?;
        let network = network(wanted_network(env.iter().map(String::as_str)))?;
        let found = docker_client::container(name, found)?;
        let Some(ns) = found.pid.and_then(|pid| NetNs::of_pid(pid).ok()) else {
            // It has ended already.
            return Ok(());
        };
        let target = Target::Docker(found.names.name.clone());
        let container = Container { id: found.id, ns: Some(ns), docker: Some(found.names) };
        let options = AttachOptions {
            timeout: Some(address_timeout(&self.router.network().await?)),
            multicast_route: !is_on(env.iter().map(String::as_str), NO_MULTICAST_ROUTE),
            network,
            ..AttachOptions::default()
        };
        attach_found(&self.router, &target, &container, &addresses, &options).await?;
        Ok(())
    }
}
