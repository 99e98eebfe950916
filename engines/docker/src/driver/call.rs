//! Turns a request's path and body into a response: dispatch, deadline and error format.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{debug, warn};
use weft_plugin::{AddressSpace, Call, Role};

use super::swarm;
use super::{Driver, PluginError, PluginResponse, READY};

impl Driver {
    /// Handles one request from dockerd. `path` is the URL's path, such as `/NetworkDriver.Join`; `body` is JSON or
    /// empty. `caller` is the id of the calling process, if that is visible.
    pub(crate) async fn answer(&self, path: &str, body: &[u8], caller: Option<u32>) -> PluginResponse {
        let call = path.trim_start_matches('/');
        self.respond(call, caller, self.dispatch(call, body, caller)).await
    }

    /// Runs a call within the time limit, and puts its result into the form that dockerd expects.
    pub(super) async fn respond(
        &self,
        call: &str,
        caller: Option<u32>,
        work: impl Future<Output = Result<Option<Value>, PluginError>>,
    ) -> PluginResponse {
        if let ("Plugin.Activate", Some(caller)) = (call, caller) {
            self.start_turns(caller).await;
        }
        let result = timeout(self.time_limit, work)
            .await
            .unwrap_or_else(|_| Err(PluginError::Timeout { call: call.to_owned(), limit: self.time_limit }));
        match result {
            Ok(Some(value)) => {
                debug!(call, "answered");
                json_response(200, &value)
            }
            Ok(None) => {
                let text = format!("weft: there is no call {call}");
                json_response(404, &json!({ "Err": text }))
            }
            Err(error) => {
                self.note_silence(&error);
                let text = error.to_string();
                warn!(call, error = text, "refused");
                // A network driver's errors are read under one key, an IPAM driver's under the other;
                // under the wrong one they would be taken for success.
                json_response(200, &json!({ "Err": text, "Error": text }))
            }
        }
    }

    /// Runs a call and returns the body of its response, or `None` for an unknown call.
    pub(super) async fn dispatch(
        &self,
        call: &str,
        body: &[u8],
        caller: Option<u32>,
    ) -> Result<Option<Value>, PluginError> {
        match call {
            "NetworkDriver.CreateNetwork" => self.create_network(parse_body(body)?).await?,
            "NetworkDriver.DeleteNetwork" => self.delete_network(&parse_body(body)?).await?,
            "NetworkDriver.Leave" | "NetworkDriver.DeleteEndpoint" => {
                self.remove_endpoint(&parse_body(body)?).await?;
            }
            // dockerd's gateway bridge handles ports, and the router already knows the other nodes.
            "NetworkDriver.FreeNetwork"
            | "NetworkDriver.ProgramExternalConnectivity"
            | "NetworkDriver.RevokeExternalConnectivity"
            | "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete" => {}
            _ => return self.dispatch_query(call, body, caller).await,
        }
        Ok(Some(json!({})))
    }

    /// Runs a call that makes its own response. Returns `None` for an unknown call.
    async fn dispatch_query(&self, call: &str, body: &[u8], caller: Option<u32>) -> Result<Option<Value>, PluginError> {
        Ok(Some(match call {
            "Plugin.Activate" => json!({ "Implements": ["NetworkDriver", "IpamDriver"] }),
            "NetworkDriver.GetCapabilities" => {
                let scope = if self.role == Role::Swarm { "global" } else { "local" };
                json!({ "Scope": scope, "ConnectivityScope": "global" })
            }
            "IpamDriver.GetCapabilities" => {
                json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })
            }
            "IpamDriver.GetDefaultAddressSpaces" => json!({
                "LocalDefaultAddressSpace": AddressSpace::Local.label(),
                "GlobalDefaultAddressSpace": AddressSpace::Global.label(),
            }),
            "IpamDriver.RequestPool" => self.request_pool(parse_body(body)?).await?,
            "IpamDriver.ReleasePool" => self.release_pool(parse_body(body)?).await?,
            "IpamDriver.RequestAddress" => self.request_address(parse_body(body)?, caller).await?,
            "IpamDriver.ReleaseAddress" => self.release_address(parse_body(body)?, caller, false).await?,
            READY => self.decide(Call::Ready).await?,
            "NetworkDriver.AllocateNetwork" => swarm::allocate_network(parse_body(body)?),
            "NetworkDriver.CreateEndpoint" => self.create_endpoint(&parse_body(body)?).await?,
            "NetworkDriver.Join" => self.join(&parse_body(body)?).await?,
            "NetworkDriver.EndpointOperInfo" => {
                self.finish_join(&parse_body(body)?, caller).await?;
                json!({ "Value": {} })
            }
            _ => return Ok(None),
        }))
    }
}

/// Parses a request's JSON body. An empty body is read as `{}`.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, PluginError> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    Ok(serde_json::from_slice(body)?)
}

fn json_response(status: u16, value: &Value) -> PluginResponse {
    let body = value.to_string().into_bytes();
    PluginResponse { status, body }
}
