//! Turns a request's path and body into a response: dispatch, deadline and error format.

use std::sync::atomic::Ordering;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::pool::Space;
use super::swarm;
use super::{Answer, Plugin, PluginError, READY};

impl Plugin {
    /// Does what dockerd asks. The path is that of the request, such as `/NetworkDriver.Join`; the
    /// body is JSON, or empty.
    pub async fn answer(&self, path: &str, body: &[u8]) -> Answer {
        let call = path.trim_start_matches('/');
        let done = timeout(self.time_limit, self.dispatch(call, body))
            .await
            .unwrap_or_else(|_| Err(PluginError::Slow { call: call.to_owned(), limit: self.time_limit }));
        if let Err(PluginError::Slow { .. } | PluginError::NoAddress { .. }) = done {
            self.silent.store(true, Ordering::Relaxed);
        }
        match done {
            Ok(Some(value)) => {
                debug!(call, "answered");
                answered(200, &value)
            }
            Ok(None) => {
                let text = format!("weft: there is no call {call}");
                answered(404, &json!({ "Err": text }))
            }
            Err(error) => {
                let text = error.to_string();
                warn!(call, error = text, "refused");
                // A network driver's errors are read under one key, an IPAM driver's under the other;
                // under the wrong one they would be taken for success.
                answered(200, &json!({ "Err": text, "Error": text }))
            }
        }
    }

    /// The answer, or none if there is no such call.
    async fn dispatch(&self, call: &str, body: &[u8]) -> Result<Option<Value>, PluginError> {
        match call {
            "IpamDriver.ReleasePool" => self.release_pool(&read(body)?),
            "IpamDriver.ReleaseAddress" => self.release_address(read(body)?).await?,
            "NetworkDriver.CreateNetwork" => self.create_network(read(body)?).await?,
            "NetworkDriver.DeleteNetwork" => self.delete_network(&read(body)?).await?,
            "NetworkDriver.Leave" | "NetworkDriver.DeleteEndpoint" => {
                self.remove_endpoint(&read(body)?).await?;
            }
            // dockerd's gateway bridge handles ports, and the router already knows the other nodes.
            "NetworkDriver.FreeNetwork"
            | "NetworkDriver.ProgramExternalConnectivity"
            | "NetworkDriver.RevokeExternalConnectivity"
            | "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete" => {}
            READY => self.checks.ready().await,
            _ => return self.ask(call, body).await,
        }
        Ok(Some(json!({})))
    }

    /// The same for calls that want to know something.
    async fn ask(&self, call: &str, body: &[u8]) -> Result<Option<Value>, PluginError> {
        Ok(Some(match call {
            "Plugin.Activate" => json!({ "Implements": ["NetworkDriver", "IpamDriver"] }),
            "NetworkDriver.GetCapabilities" => {
                json!({ "Scope": self.role.scope(), "ConnectivityScope": "global" })
            }
            "IpamDriver.GetCapabilities" => {
                json!({ "RequiresMACAddress": false, "RequiresRequestReplay": false })
            }
            "IpamDriver.GetDefaultAddressSpaces" => json!({
                "LocalDefaultAddressSpace": Space::Local.label(),
                "GlobalDefaultAddressSpace": Space::Global.label(),
            }),
            "IpamDriver.RequestPool" => self.request_pool(read(body)?).await?,
            "IpamDriver.RequestAddress" => self.request_address(read(body)?).await?,
            "NetworkDriver.AllocateNetwork" => swarm::allocate_network(read(body)?),
            "NetworkDriver.CreateEndpoint" => self.create_endpoint(&read(body)?).await?,
            "NetworkDriver.Join" => self.join(&read(body)?).await?,
            "NetworkDriver.EndpointOperInfo" => json!({ "Value": {} }),
            _ => return Ok(None),
        }))
    }
}

/// A request. Those without content have no body.
fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, PluginError> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    Ok(serde_json::from_slice(body)?)
}

fn answered(status: u16, value: &Value) -> Answer {
    let body = value.to_string().into_bytes();
    Answer { status, body }
}
