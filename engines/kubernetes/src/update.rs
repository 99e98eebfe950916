//! Updates about objects of one kind.

use crate::error::ApiError;

/// A change to the objects or to the state of the watch.
#[derive(Debug, Clone, PartialEq)]
pub enum Update<T> {
    /// The complete set of objects.
    All(Vec<T>),
    /// An object was added or modified.
    Set(T),
    /// An object was deleted; this is its last state.
    Deleted(T),
    /// The watch is established: from now on changes are reported as they happen.
    Live,
    /// No changes are received at the moment, because of this error. The last known state holds until the next
    /// [`Update::Live`].
    Fault(ApiError),
}
