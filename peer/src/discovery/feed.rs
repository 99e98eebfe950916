//! A host's containers as a log of changes, and another host's copy of it.
//!
//! Invariant: a [`Mirror`] that applies the pages for its cursor ends up with the feed's containers, whichever pages are
//! lost or repeated, and never lacks one in between that the feed has had all along.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::discovery::DiscoveryContainer;

/// The size from which a page ends, well below that of a message.
const PAGE_BYTES: usize = 64 << 10;
/// The size of the largest container that is sent to other hosts.
const MAX_CONTAINER_BYTES: usize = 128 << 10;
/// The most that is kept of one other host.
const MAX_MIRROR_BYTES: usize = 16 << 20;
/// The number of ended containers from which the log starts anew.
const MAX_ENDED: usize = 4096;

/// A position in a feed. Versions count only within their epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    epoch: u64,
    version: u64,
}

/// The changes between two cursors.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Page {
    from: Cursor,
    to: Cursor,
    changes: Vec<(String, Option<DiscoveryContainer>)>,
    is_last: bool,
}

/// The containers of this host.
#[derive(Debug, Default)]
pub(super) struct Feed {
    pub(super) containers: BTreeMap<String, DiscoveryContainer>,
    pub(super) end: Cursor,
    /// The id of each container by the version of its last change, and the reverse.
    log: BTreeMap<u64, String>,
    versions: BTreeMap<String, u64>,
}

impl Feed {
    /// Starts a feed with an epoch that is far from those of other runs.
    pub(super) fn new(epoch: u64) -> Self {
        Self { end: Cursor { epoch, version: 0 }, ..Self::default() }
    }

    pub(super) fn set(&mut self, id: String, container: Option<DiscoveryContainer>) {
        self.end.version += 1;
        if let Some(former) = self.versions.insert(id.clone(), self.end.version) {
            self.log.remove(&former);
        }
        self.log.insert(self.end.version, id.clone());
        match container {
            Some(container) => self.containers.insert(id, container),
            None => self.containers.remove(&id),
        };
        if self.log.len() > self.containers.len() + MAX_ENDED {
            self.begin_epoch();
        }
    }

    /// Makes all mirrors read the feed from its start.
    pub(super) fn begin_epoch(&mut self) {
        self.end.epoch = self.end.epoch.wrapping_add(1);
        self.log.retain(|_, id| self.containers.contains_key(id));
        self.versions.retain(|id, _| self.containers.contains_key(id));
    }

    /// Returns the changes after a cursor, with each container as the reader may see it.
    pub(super) fn page(&self, from: Cursor, shown: impl Fn(&DiscoveryContainer) -> Option<DiscoveryContainer>) -> Page {
        let first = if from.epoch == self.end.epoch { from.version.saturating_add(1) } else { 0 };
        let mut page = Page { from, to: self.end, changes: Vec::new(), is_last: true };
        let mut bytes = 0;
        for (version, id) in self.log.range(first..) {
            if bytes > PAGE_BYTES {
                page.to.version = version - 1;
                page.is_last = false;
                break;
            }
            let container = self.containers.get(id).and_then(&shown).filter(|one| size(one) <= MAX_CONTAINER_BYTES);
            bytes += id.len() + container.as_ref().map_or(0, size);
            page.changes.push((id.clone(), container));
        }
        page
    }
}

/// The containers of another host.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    pub(super) containers: BTreeMap<String, DiscoveryContainer>,
    pub(super) cursor: Cursor,
    /// True once the end of the feed has been reached.
    pub(super) has_caught_up: bool,
    /// The containers of an earlier epoch that the present one has yet to mention.
    unconfirmed: BTreeSet<String>,
    bytes: usize,
}

impl Mirror {
    /// Applies a page, and returns whether it was the awaited one.
    pub(super) fn apply(&mut self, page: Page) -> bool {
        if page.from != self.cursor {
            return false;
        }
        if page.to.epoch != self.cursor.epoch {
            self.unconfirmed = self.containers.keys().cloned().collect();
        }
        self.cursor = page.to;
        for (id, container) in page.changes {
            self.remove(&id);
            if let Some(container) = container.filter(|one| one.id == id && self.bytes < MAX_MIRROR_BYTES) {
                self.bytes += size(&container);
                self.containers.insert(id, container);
            }
        }
        if page.is_last {
            self.has_caught_up = true;
            for id in std::mem::take(&mut self.unconfirmed) {
                self.remove(&id);
            }
        }
        true
    }

    fn remove(&mut self, id: &str) {
        self.unconfirmed.remove(id);
        self.bytes -= self.containers.remove(id).as_ref().map_or(0, size);
    }
}

fn size(container: &DiscoveryContainer) -> usize {
    serde_json::to_vec(container).map_or(MAX_CONTAINER_BYTES, |json| json.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_mirror_catches_up_and_never_drops_a_lasting_container(steps in prop::collection::vec((0..6, 0..8_usize), 0..40)) {
            let mut feed = Feed::new(1);
            let mut mirror = Mirror::default();
            feed.set("lasting".to_owned(), Some(container("lasting")));
            let mut pages = vec![next_page(&feed, &mirror)];
            mirror.apply(pages[0].clone());
            for (step, number) in steps {
                let id = number.to_string();
                match step {
                    0 | 1 => feed.set(id.clone(), Some(container(&id))),
                    2 => feed.set(id, None),
                    3 => feed.begin_epoch(),
                    _ => {
                        pages.insert(0, next_page(&feed, &mirror));
                        mirror.apply(pages[number % 2].clone());
                    }
                }
                prop_assert!(mirror.containers.contains_key("lasting"));
            }
            while mirror.cursor != feed.end {
                mirror.apply(next_page(&feed, &mirror));
            }
            prop_assert!(mirror.containers == feed.containers);
        }
    }

    fn next_page(feed: &Feed, mirror: &Mirror) -> Page {
        feed.page(mirror.cursor, |container| Some(container.clone()))
    }

    fn container(id: &str) -> DiscoveryContainer {
        let mut container = DiscoveryContainer::default();
        container.id = id.to_owned();
        container.image = "x".repeat(PAGE_BYTES / 2);
        container
    }
}
