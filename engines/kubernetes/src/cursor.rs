//! Tracks the last seen version of one kind of object, and decides the next request.
//!
//! ```text
//!   List(Any) ──▶ Watch ──▶ Watch ──▶ …            each from the version that was received last
//!                   │ the server does not have that version any more, or the connection was lost
//!                   ▼
//!             List(NotBefore) ──▶ Watch
//!                   │ it never had it, as after a restored backup
//!                   ▼
//!              List(Latest) ──▶ Watch
//! ```
//!
//! The first two lists come from the server's cache, which many hosts can query at once; the last from its database.
//! kube's own watcher would resume a broken watch without a word, and so miss both a restored backup and a silent server.

use kube::core::WatchEvent;
use kube::core::params::{ListParams, WatchParams};

use crate::error::ApiError;
use crate::objects::Object;
use crate::update::Update;

/// Page size, in objects, for lists from the database.
const LIST_PAGE_SIZE: u32 = 500;

/// The position in the stream of changes to one kind of object: the last version received, and the next request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The field selector of each request, such as `spec.nodeName=n1`.
    fields: Option<String>,
    /// The last version received.
    version: String,
    next: Next,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Next {
    List(Freshness),
    Watch,
}

/// The freshness that a list request demands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Freshness {
    /// Any version that the server has cached.
    Any,
    /// No older than the last version received.
    NotBefore,
    /// The current version.
    Latest,
}

/// The next request to the API server.
#[derive(Debug, Clone)]
pub(crate) enum NextRequest {
    /// List all objects, following pages if there are several.
    List(ListParams),
    /// Watch for changes from this version on.
    Watch(WatchParams, String),
}

impl Cursor {
    /// Creates a cursor that starts with a list of the objects that `fields` selects, or of all.
    pub(crate) const fn new(fields: Option<String>) -> Self {
        Self { fields, version: String::new(), next: Next::List(Freshness::Any) }
    }

    /// Returns the next request. A watch asks the server to end it after this many seconds.
    pub(crate) fn next_request(&self, seconds: u32) -> NextRequest {
        let field_selector = self.fields.clone();
        let Next::List(freshness) = self.next else {
            let params = WatchParams { field_selector, timeout: Some(seconds), ..WatchParams::default() };
            return NextRequest::Watch(params, self.version.clone());
        };
        let params = ListParams { field_selector, ..ListParams::default() };
        NextRequest::List(match freshness {
            Freshness::Any => params.at("0"),
            Freshness::NotBefore => params.at(&self.version),
            Freshness::Latest => params.limit(LIST_PAGE_SIZE),
        })
    }

    /// Records a completed list, at the version of its last page.
    pub(crate) fn handle_list(&mut self, version: String) {
        self.version = version;
        self.next = Next::Watch;
    }

    /// Processes one event of a watch and returns its update, if any.
    ///
    /// # Errors
    /// The event reports an error, which ends the watch.
    pub(crate) fn handle_event<T: Object>(&mut self, event: WatchEvent<T>) -> Result<Option<Update<T>>, ApiError> {
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                self.advance(&object.metadata().resource_version);
                Ok(Some(Update::Set(object)))
            }
            WatchEvent::Deleted(object) => {
                self.advance(&object.metadata().resource_version);
                Ok(Some(Update::Deleted(object)))
            }
            WatchEvent::Bookmark(bookmark) => {
                self.advance(&bookmark.metadata.resource_version);
                Ok(None)
            }
            WatchEvent::Error(status) => Err(ApiError::refused(&status)),
        }
    }

    fn advance(&mut self, version: &str) {
        if !version.is_empty() {
            version.clone_into(&mut self.version);
        }
    }

    /// Handles a failed request. Relists if the version may be the cause.
    pub(crate) fn handle_error(&mut self, error: &ApiError) {
        let status = match error {
            ApiError::Refused { status, .. } => *status,
            // An event that was not understood would be missing from then on.
            ApiError::Unreadable(_) | ApiError::TooLong(_) => 500,
            // The server may be back with a restored backup. It would stay silent on a watch from a version that it has
            // not reached.
            ApiError::Unreachable { .. } | ApiError::Broken(_) | ApiError::Silent(_) if self.next == Next::Watch => 410,
            ApiError::File { .. }
            | ApiError::Algorithm
            | ApiError::Busy(_)
            | ApiError::Unreachable { .. }
            | ApiError::Broken(_)
            | ApiError::Silent(_) => return,
        };
        self.next = match (&self.next, status) {
            // Authorization and rate limits have nothing to do with versions.
            (next, 401 | 403 | 429 | 503) => next.clone(),
            (Next::Watch, _) => Next::List(Freshness::NotBefore),
            (Next::List(_), _) => Next::List(Freshness::Latest),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kube::core::Request;
    use serde_json::{Value, json};

    use super::*;
    use crate::Namespace;

    const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

    fn query(cursor: &Cursor) -> String {
        let (verb, request) = match cursor.next_request(60) {
            NextRequest::List(params) => ("list", Request::new("/").list(&params)),
            NextRequest::Watch(params, version) => ("watch", Request::new("/").watch(&params, &version)),
        };
        let query = request.unwrap().uri().query().unwrap().to_owned();
        let common = ["", "watch=true", "allowWatchBookmarks=true", "timeoutSeconds=60"];
        format!("{verb} {}", Vec::from_iter(query.split('&').filter(|part| !common.contains(part))).join("&"))
    }

    fn listed(cursor: &mut Cursor, version: &str) {
        cursor.handle_list(version.to_owned());
    }

    fn handle_event(cursor: &mut Cursor, kind: &str, object: Value) -> Result<Option<Update<Namespace>>, ApiError> {
        cursor.handle_event(serde_json::from_value(json!({ "type": kind, "object": object })).unwrap())
    }

    #[test]
    fn a_watch_resumes_at_the_last_version_unless_its_connection_was_lost() {
        let mut cursor = Cursor::new(Some("a=b".to_owned()));
        assert_eq!(query(&cursor), "list fieldSelector=a%3Db&resourceVersion=0");
        listed(&mut cursor, "5");
        assert_eq!(query(&cursor), "watch fieldSelector=a%3Db&resourceVersion=5");

        let update = handle_event(&mut cursor, "ADDED", namespace_at("6")).unwrap();
        assert!(matches!(update, Some(Update::Set(shop)) if shop.metadata.name == "shop"));
        let update = handle_event(&mut cursor, "DELETED", namespace_at("7")).unwrap();
        assert!(matches!(update, Some(Update::Deleted(_))));
        let update = handle_event(&mut cursor, "BOOKMARK", namespace_at("9")).unwrap();
        assert!(update.is_none());
        assert_eq!(query(&cursor), "watch fieldSelector=a%3Db&resourceVersion=9");
        for error in [ApiError::Broken(String::new()), ApiError::Silent(WATCH_TIMEOUT)] {
            cursor.handle_error(&error);
        }
        assert_eq!(query(&cursor), "list fieldSelector=a%3Db&resourceVersion=9");
    }

    fn namespace_at(version: &str) -> Value {
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "shop", "resourceVersion": version } })
    }

    #[test]
    fn an_expired_version_causes_a_new_list() {
        let mut cursor = Cursor::new(None);
        listed(&mut cursor, "5");
        cursor.handle_error(&refused(403));
        assert_eq!(query(&cursor), "watch resourceVersion=5");

        let gone = handle_event(&mut cursor, "ERROR", json!({ "code": 410, "message": "too old" })).unwrap_err();
        assert!(matches!(gone, ApiError::Refused { status: 410, .. }));
        cursor.handle_error(&gone);
        assert_eq!(query(&cursor), "list resourceVersion=5");
        cursor.handle_error(&refused(429));
        assert_eq!(query(&cursor), "list resourceVersion=5");
        cursor.handle_error(&refused(504));
        assert_eq!(query(&cursor), "list limit=500");
        listed(&mut cursor, "2");
        assert_eq!(query(&cursor), "watch resourceVersion=2");
    }

    fn refused(status: u16) -> ApiError {
        ApiError::Refused { status, message: String::new() }
    }

    #[test]
    fn an_unreadable_event_causes_a_new_list() {
        let mut cursor = Cursor::new(None);
        listed(&mut cursor, "5");
        let error = kube::Error::SerdeError(serde_json::from_str::<WatchEvent<Namespace>>("[]").unwrap_err());
        let error = ApiError::of(error, String::new());
        cursor.handle_error(&error);
        assert_eq!(query(&cursor), "list resourceVersion=5");
    }
}
