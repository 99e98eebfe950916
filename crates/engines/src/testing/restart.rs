//! What the fake router keeps for containers that start again.

use std::collections::BTreeMap;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Json;
use axum::routing::{delete, get};
use weft_api::restart::{Attachment, Attachments, SuspendNames};
use weft_api::types::AddName;
use weft_api::{ContainerId, routes};

use super::{Books, Shared};

/// Kept until the container has an interface again.
#[derive(Default)]
pub(crate) struct Kept {
    attachments: BTreeMap<ContainerId, Vec<Attachment>>,
    names: Vec<AddName>,
}

pub(super) fn routes() -> Router<Shared> {
    Router::new().route(routes::ATTACHMENTS, get(attachments).put(keep)).route(routes::NAMES, delete(suspend_names))
}

async fn keep(State(books): State<Shared>, Path(id): Path<ContainerId>, Json(request): Json<Attachment>) -> StatusCode {
    let kept = &mut books.lock().unwrap().kept.attachments;
    kept.entry(id).or_default().push(request);
    StatusCode::NO_CONTENT
}

async fn attachments(State(books): State<Shared>, Path(id): Path<ContainerId>) -> Json<Attachments> {
    let books = books.lock().unwrap();
    let mut names = books.names.iter().chain(&books.kept.names);
    Json(Attachments {
        attachments: books.kept.attachments.get(&id).cloned().unwrap_or_default(),
        has_names: names.any(|name| name.container == id),
    })
}

async fn suspend_names(
    State(books): State<Shared>,
    Path(id): Path<ContainerId>,
    Json(request): Json<SuspendNames>,
) -> StatusCode {
    let mut books = books.lock().unwrap();
    let mut gone = take_names(&mut books.names, &id);
    gone.retain(|name| !request.of_engine.contains(&name.name));
    books.kept.names.extend(gone);
    StatusCode::NO_CONTENT
}

fn take_names(names: &mut Vec<AddName>, id: &ContainerId) -> Vec<AddName> {
    let (taken, left) = names.drain(..).partition(|name| name.container == *id);
    *names = left;
    taken
}

impl Books {
    /// A container has an interface again.
    pub(super) fn resume_names(&mut self, id: &ContainerId) {
        self.names.extend(take_names(&mut self.kept.names, id));
    }

    /// Forgets what stopped containers would get back, but for these names.
    pub(super) fn retain_suspended_names(&mut self, stays: impl Fn(&AddName) -> bool) {
        self.kept.names.retain(stays);
    }
}
