//! Watches the host's ends of containers' interfaces, so that the end of a container is noticed at once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::socket::SockProtocol;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

use crate::Netlink;
use crate::big_tcp::allows_big_tcp;
use crate::links::name_of;
use crate::notices::Notices;

/// Looks at the links whose names have a prefix whenever links come or go.
#[derive(Debug)]
pub struct PortWatch {
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    news: Option<Ports>,
    /// Counts the links that were expected.
    expected: u64,
}

/// Links by name.
#[derive(Debug, Clone, Default)]
pub struct Ports {
    /// Those there are, and those that somebody deleted and that will be there again in a moment.
    pub there: BTreeSet<String>,
    /// Those that were there at some time since the last call.
    pub seen: BTreeSet<String>,
    /// Those that pass BIG TCP packets whole.
    pub big_tcp: BTreeSet<String>,
}

impl PortWatch {
    /// Begins with the next change. `kept` are those that are put back if they are deleted. To be called on a tokio
    /// runtime.
    pub fn start(
        netlink: Netlink,
        prefix: &'static str,
        kept: watch::Receiver<BTreeSet<String>>,
    ) -> Self {
        let state = Arc::default();
        let look = look(netlink, prefix, kept, Arc::clone(&state));
        Self {
            state,
            _task: JoinSet::from_iter([look]),
        }
    }

    /// Announces that a link of this name is about to be created, so that an earlier one of that name is disregarded.
    pub fn expect(&self, port: &str) {
        let mut state = lock(&self.state);
        state.expected += 1;
        if let Some(news) = &mut state.news {
            news.seen.remove(port);
        }
    }

    /// The links, if any came or went since the last call.
    pub fn news(&self) -> Option<Ports> {
        lock(&self.state).news.take()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn look(
    netlink: Netlink,
    prefix: &str,
    mut kept: watch::Receiver<BTreeSet<String>>,
    state: Arc<Mutex<State>>,
) {
    let notices = Notices::listen(SockProtocol::NetlinkRoute, LINKS)
        .inspect_err(|error| debug!(%error, "container exits will be detected late"))
        .unwrap_or_default();
    loop {
        tokio::select! {
            () = notices.next() => {}
            Ok(()) = kept.changed() => {}
            // Notices can be lost.
            () = sleep(CHECK_INTERVAL) => {}
        }
        // Some replace a link by one of the same name.
        sleep(SETTLE_DELAY).await;
        notices.drain();
        kept.mark_unchanged();
        while !note_links(&netlink, prefix, &kept, &state).await {}
    }
}

/// Records the existing links, unless one was announced meanwhile, since the list may predate it.
async fn note_links(
    netlink: &Netlink,
    prefix: &str,
    kept: &watch::Receiver<BTreeSet<String>>,
    state: &Mutex<State>,
) -> bool {
    let expected = lock(state).expected;
    let Ok(mut links) = netlink.all_links().await else {
        return true;
    };
    links.retain(|link| name_of(link).starts_with(prefix));
    let name = |link| name_of(link).to_owned();
    let mut state = lock(state);
    let is_sound = state.expected == expected;
    if is_sound {
        let news = state.news.get_or_insert_default();
        news.there = links.iter().map(name).collect();
        let big_tcp = links.iter().filter(|link| allows_big_tcp(link));
        news.big_tcp = big_tcp.map(name).collect();
        news.seen.extend(news.there.iter().cloned());
        news.there.extend(kept.borrow().iter().cloned());
    }
    is_sound
}

/// `RTMGRP_LINK`.
const LINKS: u32 = 0x1;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const SETTLE_DELAY: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::testing;

    #[test]
    fn a_link_that_came_and_went_was_seen() {
        testing::in_namespace(async |netlink, _| {
            let watch = PortWatch::start(netlink.clone(), "end", watch::channel(BTreeSet::new()).1);
            // It listens from its first turn on.
            sleep(SETTLE_DELAY).await;
            netlink.add_veth("end1", "other1").await.unwrap();
            let until = async |is_there| {
                let deadline = Instant::now() + Duration::from_secs(20);
                loop {
                    let news = lock(&watch.state).news.clone();
                    if news.is_some_and(|ports| ports.there.contains("end1") == is_there) {
                        return;
                    }
                    assert!(Instant::now() < deadline, "it is not {is_there}");
                    sleep(Duration::from_millis(10)).await;
                }
            };
            until(true).await;
            netlink.del_link("end1").await.unwrap();
            until(false).await;
            let seen = |watch: &PortWatch| lock(&watch.state).news.clone().unwrap().seen;
            assert_eq!(seen(&watch), ["end1".to_owned()].into());
            // The next one of this name is another one.
            watch.expect("end1");
            assert_eq!(seen(&watch), BTreeSet::new());
            assert!(watch.news().is_some() && watch.news().is_none());
        });
    }
}
