//! What two routers tell each other before their hellos: their certificates, and the settings of their networks.
//!
//! A new host that was told no settings adopts those of the first target that it reaches. It does so before the
//! connection is up, so that the network never hears of the range that it had by default.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_trust::{Binary, Certificate};
use weft_wire::control::{Control, Hello, Introduction, RefusalReason};

use super::Router;
use crate::neighbours::link::Origin;
use crate::{ConnId, Event};

/// The settings that all hosts of a network share, by the names of their flags.
#[derive(Debug, Clone, Default)]
pub struct NetworkSettings {
    /// As this host has them.
    pub values: BTreeMap<String, String>,
    /// Those for which it would take a target's value.
    pub adoptable: BTreeSet<String>,
}

impl NetworkSettings {
    /// The name of the containers' MTU.
    pub const MTU: &str = "mtu";
    /// The name of the address ranges.
    pub const RANGES: &str = "ipalloc-range";
    /// The name of the default subnet.
    pub const SUBNET: &str = "ipalloc-default-subnet";
    /// The name of the domain of containers.
    pub const DOMAIN: &str = "dns-domain";
}

impl Router {
    /// The settings that neighbours are told.
    pub fn settings(&self) -> &NetworkSettings {
        &self.settings
    }

    /// Changes them, for the connections to come.
    pub fn settings_mut(&mut self) -> &mut NetworkSettings {
        &mut self.settings
    }

    /// Sends our introduction, if there is anything to say.
    pub(super) fn introduce(&mut self, conn: ConnId, now: Instant) {
        let introduction = Introduction {
            certificate: self.member().map(|member| member.certificate.emit()).unwrap_or_default(),
            settings: self.settings.values.clone().into_iter().collect(),
        };
        if introduction != Introduction::default() {
            self.send_control(conn, &Control::Introduction(introduction), now);
        }
    }

    pub(super) fn take_introduction(&mut self, conn: ConnId, introduction: Introduction, now: Instant) {
        if let Some(link) = self.conns.links.get_mut(&conn) {
            link.certificate = Certificate::parse(&introduction.certificate).ok().map(Box::new);
        }
        self.adopt(conn, introduction.settings, now);
    }

    /// Release 0.2.0 sends no introduction, but its hello has some of the settings.
    pub(super) fn adopt_from_hello(&mut self, conn: ConnId, hello: &Hello, now: Instant) {
        if self.conns.links.get(&conn).is_some_and(|link| !link.reads_introductions) {
            let settings =
                [(NetworkSettings::MTU, hello.mtu.to_string()), (NetworkSettings::RANGES, hello.pools.join(","))];
            let given = settings.into_iter().filter(|(_, value)| !value.is_empty());
            self.adopt(conn, given.map(|(name, value)| (name.to_owned(), value)).collect(), now);
        }
    }

    fn adopt(&mut self, conn: ConnId, mut theirs: Vec<(String, String)>, now: Instant) {
        let is_target = self.conns.links.get(&conn).is_some_and(|link| matches!(link.origin, Origin::Target(_)));
        theirs.retain(|(name, _)| self.settings.adoptable.contains(name));
        if is_target && theirs.iter().any(|(name, value)| self.settings.values.get(name) != Some(value)) {
            self.stopping = true;
            self.refuse_all(RefusalReason::Unneeded, "it starts again with the network's settings", now);
            self.events.push_back(Event::Adopt(theirs.into_iter().collect()));
        }
    }
}
