//! Tracks the last seen version of one kind of object, and decides the next request.
//!
//! ```text
//!   List(Any) ──▶ Watch ──▶ Watch ──▶ …            each from the version that was heard last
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
const PAGE: u32 = 500;

/// The last seen version and the next request.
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
    List(Which),
    Watch,
}

/// How fresh a list must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Which {
    /// Any version that the server has cached.
    Any,
    /// No older than the last version received.
    NotBefore,
    /// The current version.
    Latest,
}

/// The next request, as a URL query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Question {
    /// List all objects, following pages if there are several.
    List(String),
    /// Watch for changes from now on.
    Watch(String),
}

/// A page of objects.
#[derive(Debug, Deserialize)]
pub(crate) struct Page<T> {
    #[serde(default)]
    pub(crate) metadata: PageMetadata,
    /// A server may say `null`.
    pub(crate) items: Option<Vec<T>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PageMetadata {
    resource_version: String,
    /// Where the next page begins; empty on the last one.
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
    /// Nothing is known yet.
    pub(crate) fn new(filter: &str) -> Self {
        let separator = if filter.is_empty() { "" } else { "&" };
        Self { filter: format!("{filter}{separator}"), version: String::new(), next: Next::List(Which::Any) }
    }

    /// The next request. It asks the server to end a watch after `timeout`.
    pub(crate) fn question(&self, timeout: Duration) -> Question {
        let (filter, version) = (&self.filter, &self.version);
        match self.next {
            Next::List(Which::Any) => Question::List(format!("{filter}resourceVersion=0")),
            Next::List(Which::NotBefore) => Question::List(format!("{filter}resourceVersion={version}")),
            Next::List(Which::Latest) => Question::List(format!("{filter}limit={PAGE}")),
            Next::Watch => Question::Watch(format!(
                "{filter}watch=true&allowWatchBookmarks=true&timeoutSeconds={}&resourceVersion={version}",
                timeout.as_secs().max(1)
            )),
        }
    }

    /// The query for the next page, which carries no version.
    pub(crate) fn next_page(&self, next: &str) -> String {
        format!("{}limit={PAGE}&continue={next}", self.filter)
    }

    /// Records a completed list, at the version of its last page.
    pub(crate) fn listed(&mut self, page: &PageMetadata) {
        self.version.clone_from(&page.resource_version);
        self.next = Next::Watch;
    }

    /// Processes one line of a watch and returns its update, if any.
    ///
    /// # Errors
    /// The watch is over.
    pub(crate) fn heard<T: Object>(&mut self, line: &[u8]) -> Result<Option<Update<T>>, ApiError> {
        let unreadable = |error: serde_json::Error| ApiError::Unreadable(error.to_string());
        let Event { kind, object } = serde_json::from_slice(line).map_err(unreadable)?;
        let update: fn(T) -> Update<T> = match kind.as_str() {
            "ADDED" | "MODIFIED" => Update::Set,
            "DELETED" => Update::Gone,
            "ERROR" => {
                let Status { message, code } = serde_json::from_value(object).unwrap_or_default();
                let status = code;
                return Err(ApiError::Refused { status, message });
            }
            // A bookmark carries only a version; event types added in future are treated the same way.
            _ => {
                if let Some(version) = object.pointer("/metadata/resourceVersion") {
                    self.advance(version.as_str().unwrap_or_default());
                }
                return Ok(None);
            }
        };
        let object: T = serde_json::from_value(object).map_err(unreadable)?;
        self.advance(&object.metadata().resource_version);
        Ok(Some(update(object)))
    }

    fn advance(&mut self, version: &str) {
        if !version.is_empty() {
            version.clone_into(&mut self.version);
        }
    }

    /// Handles a failed request. Relists if the version may be the cause.
    pub(crate) fn failed(&mut self, error: &ApiError) {
        let status = match error {
            ApiError::Refused { status, .. } => *status,
            // An event that was not understood would be missing from then on.
            ApiError::Unreadable(_) | ApiError::TooLong(_) => 500,
            // The server may be back with a restored backup, and stays silent on a watch from a version that it has not reached.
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
            (Next::Watch, _) => Next::List(Which::NotBefore),
            (Next::List(_), _) => Next::List(Which::Latest),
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
        match cursor.question(WATCH_TIMEOUT) {
            Question::List(query) => format!("list {query}"),
            Question::Watch(query) => {
                let common = "watch=true&allowWatchBookmarks=true&timeoutSeconds=60&";
                format!("watch {}", query.replace(common, ""))
            }
        }
    }

    fn listed(cursor: &mut Cursor, version: &str) {
        let list = json!({ "metadata": { "resourceVersion": version }, "items": null });
        let page: Page<Namespace> = serde_json::from_value(list).unwrap();
        assert!(page.items.is_none() && page.metadata.next.is_empty());
        cursor.listed(&page.metadata);
    }

    fn heard(cursor: &mut Cursor, kind: &str, object: Value) -> Result<Option<Update<Namespace>>, ApiError> {
        let event = json!({ "type": kind, "object": object });
        cursor.heard(event.to_string().as_bytes())
    }

    #[test]
    fn a_watch_goes_on_where_it_ended_unless_its_connection_was_lost() {
        let mut cursor = Cursor::new("fieldSelector=a%3Db");
        assert_eq!(query(&cursor), "list fieldSelector=a%3Db&resourceVersion=0");
        assert_eq!(cursor.next_page("x"), "fieldSelector=a%3Db&limit=500&continue=x");
        listed(&mut cursor, "5");
        assert_eq!(query(&cursor), "watch fieldSelector=a%3Db&resourceVersion=5");

        let object = |version: &str| json!({ "metadata": { "name": "shop", "resourceVersion": version } });
        let update = heard(&mut cursor, "ADDED", object("6")).unwrap();
        assert!(matches!(update, Some(Update::Set(shop)) if shop.metadata.name == "shop"));
        let update = heard(&mut cursor, "DELETED", object("7")).unwrap();
        assert!(matches!(update, Some(Update::Gone(_))));
        let update = heard(&mut cursor, "BOOKMARK", object("9")).unwrap();
        assert!(update.is_none());
        assert_eq!(query(&cursor), "watch fieldSelector=a%3Db&resourceVersion=9");
        for error in [ApiError::Broken(String::new()), ApiError::Silent(WATCH_TIMEOUT)] {
            cursor.failed(&error);
        }
        assert_eq!(query(&cursor), "list fieldSelector=a%3Db&resourceVersion=9");
    }

    #[test]
    fn all_is_listed_again_where_the_version_is_not_there_any_more() {
        let mut cursor = Cursor::new("");
        listed(&mut cursor, "5");
        let refused = |status| ApiError::Refused { status, message: String::new() };
        cursor.failed(&refused(403));
        assert_eq!(query(&cursor), "watch resourceVersion=5");

        let gone = heard(&mut cursor, "ERROR", json!({ "code": 410, "message": "too old" }));
        let gone = gone.unwrap_err();
        assert!(matches!(gone, ApiError::Refused { status: 410, .. }));
        cursor.failed(&gone);
        assert_eq!(query(&cursor), "list resourceVersion=5");
        cursor.failed(&refused(429));
        assert_eq!(query(&cursor), "list resourceVersion=5");
        cursor.failed(&refused(504));
        assert_eq!(query(&cursor), "list limit=500");
        listed(&mut cursor, "2");
        assert_eq!(query(&cursor), "watch resourceVersion=2");
    }

    #[test]
    fn what_cannot_be_read_is_asked_for_again() {
        let mut cursor = Cursor::new("");
        listed(&mut cursor, "5");
        let error = cursor.heard::<Namespace>(b"{").unwrap_err();
        cursor.failed(&error);
        assert_eq!(query(&cursor), "list resourceVersion=5");
    }
}
