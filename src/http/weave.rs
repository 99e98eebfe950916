//! The read-only part of Weave Net's command port, which programs query for status and addresses.
//!
//! Anyone who can reach the port may read. It allows no changes, since it has no access control.

use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::Value;
use weft_api::Report;
use weft_cli::{Paint, status, weave, weave_name};
use weft_peer::Failure;

use super::{Refusal, Reply, metrics};
use crate::daemon::Handle;

/// All routes of this port.
pub(crate) fn pages(daemon: Handle) -> Router {
    let text = |of: fn(&Report) -> Option<String>| {
        get(move |State(daemon): State<Handle>| async move {
            let report = super::report(&daemon).await?;
            of(&report).ok_or_else(|| Refusal(Failure::missing("that part is switched off")))
        })
    };
    Router::new()
        .route("/status", text(|report| Some(weave::overview(report))))
        .route("/status/{part}", get(part))
        .route("/report", get(report))
        .route("/metrics", get(metrics))
        .route(
            "/domain",
            text(|report| Some(report.dns.as_ref()?.domain.clone())),
        )
        .route(
            "/dns-address",
            text(|report| Some(report.network.dns?.to_string())),
        )
        .route(
            "/ipinfo/defaultsubnet",
            text(|report| Some(report.network.default_subnet?.to_string())),
        )
        .route("/ip/{container}", get(addresses))
        .fallback(async || {
            Refusal(
                Failure::missing("this port is read-only")
                    .hint("use the commands, such as `weave connect`, or weft's own socket"),
            )
        })
        .with_state(daemon)
}

async fn part(State(daemon): State<Handle>, Path(part): Path<String>) -> Reply<String> {
    let report = super::report(&daemon).await?;
    let router = &report.router;
    match part.as_str() {
        "targets" => Ok(status::targets(&router.targets)),
        "connections" => Ok(status::connections(&router.connections, Paint::Plain)),
        "peers" => Ok(status::peers(&router.peers, Paint::Plain)),
        "dns" => Ok(report.dns.as_ref().map(status::names).unwrap_or_default()),
        "ipam" => Ok(status::pools(&report, Paint::Plain)),
        other => Err(Failure::missing(format!("the status has no part {other}")).into()),
    }
}

async fn report(State(daemon): State<Handle>) -> Reply<Json<Value>> {
    let report = super::report(&daemon).await?;
    Ok(Json(weave::report(&report)))
}

/// A container's addresses, separated by spaces.
async fn addresses(State(daemon): State<Handle>, Path(container): Path<String>) -> Reply<Response> {
    let report = super::report(&daemon).await?;
    let id = weave_name::holder(&container);
    let held = report
        .holders()
        .filter(|held| held.container.as_str() == id);
    let cidrs: Vec<String> = held.map(|held| held.cidr.to_string()).collect();
    Ok(([(header::CONTENT_TYPE, "text/plain")], cidrs.join(" ")).into_response())
}
