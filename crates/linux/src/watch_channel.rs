//! Helpers for watch channels to and from background tasks, which pass on only changes.

use tokio::sync::watch;
use tracing::warn;

/// Sends a value, unless the last one was the same: then nobody is woken.
pub fn send_if_new<T: PartialEq>(to: &watch::Sender<T>, value: T) {
    to.send_if_modified(|last| {
        let is_new = *last != value;
        *last = value;
        is_new
    });
}

/// Sends what is wrong at present, and logs what was not among it before.
pub fn send_trouble(to: &watch::Sender<Vec<String>>, trouble: Vec<String>) {
    for new in trouble.iter().filter(|new| !to.borrow().contains(new)) {
        warn!("{new}");
    }
    to.send_replace(trouble);
}
