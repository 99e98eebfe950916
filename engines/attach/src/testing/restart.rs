//! The fake router's records for containers that restart.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::{delete, get};
use weft_api::restart::{Attachment, Attachments, SuspendNames};
use weft_api::types::AddName;
use weft_api::{ContainerId, routes};

use super::{RouterState, Shared};

/// The attachments and names of stopped containers, stored until they have an interface again.
#[derive(Default)]
pub struct Suspended {
    attachments: BTreeMap<ContainerId, Vec<Attachment>>,
    names: Vec<AddName>,
}

pub(super) fn routes() -> Router<Shared> {
    Router::new().route(routes::ATTACHMENTS, get(attachments)).route(routes::NAMES, delete(suspend_names))
}

async fn attachments(State(state): State<Shared>, Path(id): Path<ContainerId>) -> Json<Attachments> {
    let state = state.lock().unwrap();
    let mut names = state.names.iter().chain(&state.suspended.names);
    Json(Attachments {
        attachments: state.suspended.attachments.get(&id).cloned().unwrap_or_default(),
        has_names: names.any(|name| name.container == id),
    })
}

async fn suspend_names(
    State(state): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(request): Json<SuspendNames>,
) -> StatusCode {
    state.lock().unwrap().suspend_names(&id, &request.of_engine);
    StatusCode::NO_CONTENT
}

fn take_names(names: &mut Vec<AddName>, id: &ContainerId) -> Vec<AddName> {
    let (taken, left) = names.drain(..).partition(|name| name.container == *id);
    *names = left;
    taken
}

impl RouterState {
    /// Records how a container is to be attached when it starts again.
    pub(super) fn keep_attachment(&mut self, id: &ContainerId, attachment: Attachment) {
        self.suspended.attachments.entry(id.clone()).or_default().push(attachment);
    }

    /// Suspends the names of a container, and forgets those that its engine provides.
    pub(super) fn suspend_names(&mut self, id: &ContainerId, of_engine: &[String]) {
        let mut gone = take_names(&mut self.names, id);
        gone.retain(|name| !of_engine.contains(&name.name));
        self.suspended.names.extend(gone);
    }

    /// Restores the suspended names of a container that has an interface again.
    pub(super) fn resume_names(&mut self, id: &ContainerId) {
        self.names.extend(take_names(&mut self.suspended.names, id));
    }

    /// Drops the suspended names for which `stays` returns false.
    pub(super) fn retain_suspended_names(&mut self, stays: impl Fn(&AddName) -> bool) {
        self.suspended.names.retain(stays);
    }
}
