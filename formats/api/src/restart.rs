//! The state restored to a container when it restarts: its attachments and its names.
//!
//! The engine that restarts the container knows neither. The router keeps both while the container holds addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::NetworkKey;

use crate::interface::InterfaceOptions;

/// The request `PUT /attachments/{container}`: records the options with which a container was attached with these
/// addresses. Replaces the previous record for them, from which the options [inherit](InterfaceOptions::inherit).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// The addresses that the container was attached with.
    pub addresses: Vec<IpAddr>,
    /// The network that the container is on.
    pub network: NetworkKey,
    /// The options of the interface, whose keys JSON has beside the others.
    #[serde(flatten)]
    pub options: InterfaceOptions,
}

/// The response to `GET /attachments/{container}`: the recorded attachments of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attachments {
    /// The attachments that differ from the defaults of `weft attach`.
    pub attachments: Vec<Attachment>,
    /// True if the container has names, or has suspended names that are restored when it is attached.
    pub has_names: bool,
}

/// `DELETE /names/{container}`: suspends the names of a stopped container. They are restored when it is attached again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SuspendNames {
    /// The fully qualified names that the container's engine, rather than the router, provides at each start.
    #[serde(default)]
    pub of_engine: Vec<String>,
}

/// The request `POST /handover`: asks a router to hand its work over to a new router. The protocol between the two
/// routers is not part of the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    /// The name of the abstract unix socket on which the new router listens.
    pub socket: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_has_its_options_beside_its_other_keys() {
        let text =
            r#"{"addresses":["10.32.0.1"],"network":"default","multicast_route":true,"dns":false,"bandwidth":8000}"#;
        let attachment: Attachment = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&attachment).unwrap(), text);
        let error = serde_json::from_str::<Attachment>(&text.replace("bandwidth", "rate")).unwrap_err();
        assert!(error.to_string().contains("unknown field `rate`"), "{error}");
    }
}
