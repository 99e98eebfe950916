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

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::error::{ApiError, Status};
use crate::objects::Object;
use crate::update::Update;

/// Page size, in objects, for lists from the database.
const LIST_PAGE_SIZE: u32 = 500;

/// The position in the stream of changes to one kind of object: the last version received, and the next request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The prefix of each query, such as `fieldSelector=…&`; may be empty.
    filter: String,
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

/// The next request to the API server, with its URL query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NextRequest {
    /// List all objects, following pages if there are several.
    List(String),
    /// Watch for changes from now on.
    Watch(String),
}

/// One page of the response to a list request.
#[derive(Debug, Deserialize)]
pub struct Page<T> {
    #[serde(default)]
    pub(crate) metadata: PageMetadata,
    /// The objects on this page. A server may send `null` for an empty list.
    pub items: Option<Vec<T>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PageMetadata {
    resource_version: String,
    /// The token with which the next page is requested; empty on the last page.
    #[serde(rename = "continue")]
    pub(crate) next: String,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

impl Cursor {
    /// Creates a cursor that starts with a list of the objects that `filter` selects.
    pub(crate) fn new(filter: &str) -> Self {
        let separator = if filter.is_empty() { "" } else { "&" };
        Self { filter: format!("{filter}{separator}"), version: String::new(), next: Next::List(Freshness::Any) }
    }

    /// Returns the next request. A watch asks the server to end it after `timeout`.
    pub(crate) fn next_request(&self, timeout: Duration) -> NextRequest {
        let Self { filter, version, .. } = self;
        match self.next {
            Next::List(Freshness::Any) => NextRequest::List(format!("{filter}resourceVersion=0")),
            Next::List(Freshness::NotBefore) => NextRequest::List(format!("{filter}resourceVersion={version}")),
            Next::List(Freshness::Latest) => NextRequest::List(format!("{filter}limit={LIST_PAGE_SIZE}")),
            Next::Watch => NextRequest::Watch(format!(
                "{filter}watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={version}",
                timeout.as_secs().max(1)
            )),
        }
    }

    /// Returns the URL query for the next page of a list, which names no version.
    pub(crate) fn next_page(&self, next: &str) -> String {
        format!("{}limit={LIST_PAGE_SIZE}&continue={next}", self.filter)
    }

    /// Records a completed list, at the version of its last page.
    pub(crate) fn handle_list(&mut self, page: &PageMetadata) {
        self.version.clone_from(&page.resource_version);
        self.next = Next::Watch;
    }

    /// Processes one line of a watch and returns its update, if any.
    ///
    /// # Errors
    /// The line reports an error or cannot be parsed, which ends the watch.
    pub(crate) fn handle_event<T: Object>(&mut self, line: &[u8]) -> Result<Option<Update<T>>, ApiError> {
        let Event { kind, object } = serde_json::from_slice(line).map_err(ApiError::unreadable)?;
        let update: fn(T) -> Update<T> = match kind.as_str() {
            "ADDED" | "MODIFIED" => Update::Set,
            "DELETED" => Update::Deleted,
            "ERROR" => {
                let Status { message, code } = serde_json::from_value(object).unwrap_or_default();
                return Err(ApiError::Refused { status: code, message });
            }
            // A bookmark carries only a version; event types added in future are treated the same way.
            _ => {
                if let Some(version) = object.pointer("/metadata/resourceVersion") {
                    self.advance(version.as_str().unwrap_or_default());
                }
                return Ok(None);
            }
        };
        let object: T = serde_json::from_value(object).map_err(ApiError::unreadable)?;
        self.advance(&object.metadata().resource_version);
        Ok(Some(update(object)))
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
    use serde_json::json;

    use super::*;
    use crate::Namespace;

    const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

    fn query(cursor: &Cursor) -> String {
        match cursor.next_request(WATCH_TIMEOUT) {
            NextRequest::List(query) => format!("list {query}"),
            NextRequest::Watch(query) => {
                let common = "watch=true&allowWatchBookmarks=true&timeoutSeconds=60&";
                format!("watch {}", query.replace(common, ""))
            }
        }
    }

    fn listed(cursor: &mut Cursor, version: &str) {
        let list = json!({ "metadata": { "resourceVersion": version }, "items": null });
        let page: Page<Namespace> = serde_json::from_value(list).unwrap();
        assert!(page.items.is_none() && page.metadata.next.is_empty());
        cursor.handle_list(&page.metadata);
    }

    fn handle_event(cursor: &mut Cursor, kind: &str, object: Value) -> Result<Option<Update<Namespace>>, ApiError> {
        let event = json!({ "type": kind, "object": object });
        cursor.handle_event(event.to_string().as_bytes())
    }

    #[test]
    fn a_watch_resumes_at_the_last_version_unless_its_connection_was_lost() {
        let mut cursor = Cursor::new("fieldSelector=a%3Db");
        assert_eq!(query(&cursor), "list fieldSelector=a%3Db&resourceVersion=0");
        assert_eq!(cursor.next_page("x"), "fieldSelector=a%3Db&limit=500&continue=x");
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
        json!({ "metadata": { "name": "shop", "resourceVersion": version } })
    }

    #[test]
    fn an_expired_version_causes_a_new_list() {
        let mut cursor = Cursor::new("");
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
        let mut cursor = Cursor::new("");
        listed(&mut cursor, "5");
        let error = cursor.handle_event::<Namespace>(b"{").unwrap_err();
        cursor.handle_error(&error);
        assert_eq!(query(&cursor), "list resourceVersion=5");
    }
}
