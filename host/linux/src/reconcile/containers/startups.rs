//! Tells the ports of starting containers from those that have settled, for [`weft_rules::tables::gate`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use tokio::time::Instant;

use crate::net::links::name_of;

/// The time for which a port must have been up and ready. It covers an engine's pause between a container's interfaces,
/// and the second after which a kernel asks again for a neighbour, and sends what it has kept for that.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// The stage of each port, by its name and index.
#[derive(Debug, Default)]
pub(super) struct Startups(Option<BTreeMap<(String, u32), Stage>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    SettlesAt(Instant),
    Settled,
}

impl Startups {
    /// Advances the stages of these ports. Those that are up at the first call are taken to have settled long ago.
    pub(super) fn update<'a>(&mut self, ports: impl Iterator<Item = &'a LinkMessage>, is_ready: impl Fn(&str) -> bool) {
        let now = Instant::now();
        let mut stages = BTreeMap::new();
        for port in ports {
            let key = (name_of(port).to_owned(), port.header.index);
            let is_up = port.header.flags.contains(LinkFlags::LowerUp);
            let stage = match self.0.as_ref().map(|before| before.get(&key).copied()) {
                Some(Some(Stage::Settled)) => Stage::Settled,
                None if is_up => Stage::Settled,
                _ if !is_up || !is_ready(&key.0) => Stage::Waiting,
                Some(Some(Stage::SettlesAt(at))) if at <= now => Stage::Settled,
                Some(Some(Stage::SettlesAt(at))) => Stage::SettlesAt(at),
                Some(Some(Stage::Waiting) | None) | None => Stage::SettlesAt(now + SETTLING_TIME),
            };
            stages.insert(key, stage);
        }
        self.0 = Some(stages);
    }

    /// Returns the names of the ports that have settled.
    pub(super) fn settled(&self) -> BTreeSet<&str> {
        self.stages().filter(|(_, stage)| *stage == Stage::Settled).map(|(name, _)| name).collect()
    }

    /// Returns the time at which the next port settles.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = self.stages().filter_map(|(_, stage)| match stage {
            Stage::SettlesAt(at) => Some(at),
            Stage::Waiting | Stage::Settled => None,
        });
        deadlines.min()
    }

    fn stages(&self) -> impl Iterator<Item = (&str, Stage)> {
        self.0.iter().flatten().map(|((name, _), stage)| (name.as_str(), *stage))
    }
}
