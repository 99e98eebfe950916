//! This host's non-default networks. Each has a bridge and a TAP, created when the network is first used and removed
//! when its last user leaves.
//!
//! Their names combine the default bridge's name and the network's number, such as `weft-3fa2c1` and `weft-3fa2c1t`.
//! Both carry a note that marks them as ours, so that other links are left alone and `weft reset` finds ours.
//!
//! Invariant: the map of TAPs has a TAP for each network beside the default one, and no other.

use std::num::NonZeroUsize;
use std::sync::Arc;

use anyhow::{Context, bail};
use weft_linux::ownership;
use weft_router::networks::choices;
use weft_wire::{Network, NetworkKey};

use super::{Host, Place};
use crate::state::Links;
use weft_dataplane::Taps;

/// Bytes of the default bridge's name kept in other bridges' names; Linux allows 15 in all.
const MAX_PREFIX: usize = 7;
/// How many names to try, since other links may already have them.
const MAX_TRIES: usize = 16;

impl Host {
    /// Brings a network up.
    ///
    /// # Errors
    /// The links cannot be made; what was made is removed again.
    pub(crate) async fn join(
        &mut self,
        key: &NetworkKey,
        number: Network,
        links: Links,
    ) -> anyhow::Result<()> {
        let note = self.note(key);
        let tap = match self.bring_up(&links, &note, NonZeroUsize::MIN).await {
            Ok(tap) => tap,
            Err(error) => {
                self.unmake(&links).await;
                return Err(error.context(format!("this host cannot be in the network {key}")));
            }
        };
        self.filter.add(&links.bridge);
        let mut taps = (*self.taps).clone();
        taps.insert(number, Arc::new(tap));
        self.taps = Arc::new(taps);
        let key = key.clone();
        self.networks.insert(number, Place { key, links });
        let entries = self.entries(number).await;
        self.unconfirmed.1.extend(entries);
        Ok(())
    }

    /// Stops using a network's links without deleting them.
    pub(crate) async fn forget(&mut self, number: Network) -> Option<Links> {
        let place = self.networks.remove(&number)?;
        let mut desired = self.upkeep.desired().await;
        desired.switches.remove(&place.links.bridge);
        drop(desired);
        let mut taps = (*self.taps).clone();
        taps.remove(&number);
        self.taps = Arc::new(taps);
        self.filter.remove(&place.links.bridge);
        Some(place.links)
    }

    /// Deletes those of the links that weft created, whatever is attached to them.
    pub(crate) async fn unmake(&mut self, links: &Links) {
        let mut desired = self.upkeep.desired().await;
        desired.switches.remove(&links.bridge);
        drop(desired);
        for link in [&links.tap, &links.bridge] {
            if let Err(error) = ownership::remove(&self.netlink, link).await {
                self.warn(format!(
                    "the link {link} is no longer needed, but cannot be removed: {error}"
                ));
            }
        }
    }

    /// Assigns each network its current number; returns those whose number changed.
    pub(crate) fn renumber(
        &mut self,
        number: impl Fn(&NetworkKey) -> Option<Network>,
    ) -> Vec<(NetworkKey, Network)> {
        let mut taps = Taps::new();
        let mut moved = Vec::new();
        for (before, place) in std::mem::take(&mut self.networks) {
            let now = number(&place.key).unwrap_or(before);
            if now != before {
                moved.push((place.key.clone(), now));
            }
            if let Some(tap) = self.taps.get(&before) {
                taps.insert(now, tap.clone());
            }
            self.networks.insert(now, place);
        }
        if !moved.is_empty() {
            self.taps = Arc::new(taps);
        }
        moved
    }

    /// The number and the bridge of a network this host has.
    pub(crate) fn network(&self, key: &NetworkKey) -> Option<(Network, &Links)> {
        let mut places = self.networks.iter();
        let (number, place) = places.find(|(_, place)| place.key == *key)?;
        Some((*number, &place.links))
    }

    /// The bridge and the TAP of a network, if this host has it.
    pub(crate) fn links(&self, network: Network) -> Option<&Links> {
        self.networks.get(&network).map(|place| &place.links)
    }

    /// Chooses link names for a network that is new to this host, from the first of its candidate numbers whose names
    /// are free.
    ///
    /// # Errors
    /// All of them are taken.
    pub(crate) async fn fresh_links(&self, key: &NetworkKey) -> anyhow::Result<Links> {
        let note = self.note(key);
        let prefix = prefix(&self.bridge);
        for number in choices(key).take(MAX_TRIES) {
            let links = links(prefix, number);
            let mut free = true;
            for link in [&links.bridge, &links.tap] {
                let found = self
                    .netlink
                    .note(link)
                    .await
                    .context("cannot look at the links of this host")?;
                free &= found.is_none_or(|found| found == note);
            }
            if free {
                return Ok(links);
            }
        }
        bail!(
            "there are links already with each name that the network {key} may have here, such as {prefix}-…: remove those that nobody uses"
        )
    }

    /// The note that marks a network's links.
    fn note(&self, key: &NetworkKey) -> String {
        format!("{}{key}", weft_linux::bridge::note_of(&self.bridge))
    }
}

fn links(prefix: &str, number: Network) -> Links {
    let [a, b, c] = number.to_bytes();
    Links::of_bridge(format!("{prefix}-{a:02x}{b:02x}{c:02x}"))
}

/// The beginning of the default bridge's name.
fn prefix(bridge: &str) -> &str {
    let ends = bridge.char_indices().map(|(at, _)| at);
    let fitting = ends.chain([bridge.len()]).filter(|end| *end <= MAX_PREFIX);
    bridge.get(..fitting.max().unwrap_or(0)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_fit_whatever_the_bridge_is_called() {
        for (bridge, made) in [
            ("weft", "weft-3fa2c1"),
            ("a-long-bridge", "a-long--3fa2c1"),
            ("größer", "größe-3fa2c1"),
        ] {
            let links = links(prefix(bridge), Network::from_bytes([0x3f, 0xa2, 0xc1]));
            assert_eq!((&*links.bridge, links.tap), (made, format!("{made}t")));
            assert!(links.bridge.len() < 15);
        }
    }
}
