//! The read-only part of Weave Net's command port, which programs query for status and addresses.
//!
//! Anyone who can reach the port may read. It allows no changes, since it has no access control.

use std::net::IpAddr;

use axum::extract::{Path, RawQuery, State};
use axum::routing::get;
use axum::{Extension, Json, Router};
use serde_json::{Value, json};
use weft_api::{Cidr, Report};
use weft_peer::Failure;

use super::frontend::Frontend;
use super::{Refusal, Reply, metrics};
use crate::daemon::Handle;

/// The extractor that gives a handler the [`Frontend`].
type Formats = Extension<&'static dyn Frontend>;

/// Returns the routes of Weave Net's command port.
pub(crate) fn pages(daemon: Handle, frontend: &'static dyn Frontend) -> Router {
    let text = |of: fn(&Report) -> Option<String>| {
        get(move |State(daemon): State<Handle>| async move {
            let report = super::report(&daemon).await?;
            of(&report).ok_or_else(|| Refusal(Failure::missing("that part is switched off")))
        })
    };
    Router::new()
        .route("/status", get(status))
        .route("/status/{part}", get(status))
        .route("/report", get(report))
        .route("/metrics", get(metrics))
        .route("/domain", text(|report| Some(report.dns.as_ref()?.domain.clone())))
        .route("/dns-address", text(|report| Some(report.network.dns?.to_string())))
        .route("/ipinfo/defaultsubnet", text(|report| Some(report.network.default_subnet?.to_string())))
        .route("/dns-address-port", text(|report| Some(report.dns.as_ref()?.addresses.first()?.to_string())))
        .route("/proxyaddrs", get(proxy_addresses))
        // Weave Net names here the tracker that keeps routes in step with the ring. weft needs none.
        .route("/ipinfo/tracker", text(|report| report.ipam.as_ref().map(|_| "\n".to_owned())))
        .route("/ring", get(ring))
        .route("/ip", get(owned))
        .route("/ip/{container}", get(in_default_subnet))
        .route("/ip/{container}/{addr}/{prefix}", get(in_subnet))
        .fallback(async || {
            Refusal(
                Failure::missing("this port is read-only")
                    .hint("use the commands, such as `weave connect`, or weft's own socket"),
            )
        })
        .layer(Extension(frontend))
        .with_state(daemon)
}

async fn status(
    State(daemon): State<Handle>,
    Extension(frontend): Formats,
    part: Option<Path<String>>,
) -> Reply<String> {
    let report = super::report(&daemon).await?;
    let part = part.as_deref().map(String::as_str);
    let text = frontend.weave_status(&report, part);
    text.ok_or_else(|| Failure::missing(format!("the status has no part {}", part.unwrap_or_default())).into())
}

async fn proxy_addresses(Extension(frontend): Formats) -> Reply<String> {
    let addresses = frontend.proxy_addresses().ok_or_else(|| Failure::missing("that part is switched off"))?;
    Ok(addresses.join("\n") + "\n")
}

async fn report(
    State(daemon): State<Handle>,
    Extension(frontend): Formats,
    RawQuery(query): RawQuery,
) -> Reply<Json<Value>> {
    if query.is_some() {
        // Loops in a template would let any local user keep the router busy.
        let refusal = Failure::bad("this port fills in no templates");
        return Err(refusal.hint("use `weave report -f`, or read the JSON").into());
    }
    let report = super::report(&daemon).await?;
    Ok(Json(frontend.weave_report(&report)))
}

/// Succeeds once the range is divided. Unlike Weave Net's, it does not bring that about.
async fn ring(State(daemon): State<Handle>) -> Reply<()> {
    let report = super::report(&daemon).await?;
    let ipam = report.ipam.ok_or_else(|| Failure::missing("that part is switched off"))?;
    if ipam.owners.is_empty() {
        let refusal = Failure::unavailable("the range is not divided yet");
        return Err(refusal.hint("run `weave prime`").into());
    }
    Ok(())
}

async fn owned(State(daemon): State<Handle>, Extension(frontend): Formats) -> Reply<Json<Value>> {
    let holders = frontend.weave_addresses(&super::report(&daemon).await?, None);
    let owned: Vec<_> = holders.into_iter().map(|(id, cidrs)| json!({ "containerid": id, "addrs": cidrs })).collect();
    Ok(Json(json!({ "owned": owned })))
}

async fn in_default_subnet(
    State(daemon): State<Handle>,
    Extension(frontend): Formats,
    Path(id): Path<String>,
) -> Reply<String> {
    let report = super::report(&daemon).await?;
    Ok(addresses(frontend, &report, &id, report.network.default_subnet))
}

async fn in_subnet(
    State(daemon): State<Handle>,
    Extension(frontend): Formats,
    Path((id, addr, prefix)): Path<(String, IpAddr, u8)>,
) -> Reply<String> {
    let subnet = Cidr::new(addr, prefix).map_err(|error| Failure::bad(error.to_string()))?;
    Ok(addresses(frontend, &super::report(&daemon).await?, &id, Some(subnet)))
}

/// Returns a container's addresses in a subnet, separated by spaces.
fn addresses(frontend: &dyn Frontend, report: &Report, container: &str, subnet: Option<Cidr>) -> String {
    let held = frontend.weave_addresses(report, Some(container)).into_iter().flat_map(|(_, cidrs)| cidrs);
    let inside = held.filter(|cidr| subnet.is_none_or(|subnet| subnet.contains(cidr.addr())));
    Vec::from_iter(inside.map(|cidr| cidr.to_string())).join(" ")
}
