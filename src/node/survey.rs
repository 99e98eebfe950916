//! Surveys: each host's description of itself, collected for `weft check`.
//!
//! The queried host sends one request to each reachable peer over the control connections, and each replies with one
//! message. Only the caller waits for the replies.
//!
//! ```text
//!  '?' (1) | 0: question, 1: answer (1) | number of the survey (8) | the host as JSON, in an answer
//!  '?' (1) | 2: hosts are shut out (1) | 0 (8) | who, and the new password, as JSON
//!  '?' (1) | 3: the sender's standing (1) | 0 (8) | its passwords, as JSON
//! ```
//!
//! Invariant: a peer builds its description at most once a second, and each requester gets [`MAX_OPEN`] replies in that
//! time, however many requesters there are.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::mpsc;
use tracing::debug;
use weft_api::survey::{Host, Located, Place, Silence, Silent};
use weft_peer::{HOST_MESSAGE, REVOCATION};
use weft_router::SendError;
use weft_wire::{NetworkKey, PeerName};

use super::Node;
use crate::survey::Asked;

const QUESTION: u8 = 0;
const ANSWER: u8 = 1;
/// What [`super::rejoin`] sends; a survey never has it.
pub(super) const STANDING: u8 = 3;
/// The first release that answers.
const SINCE: (u64, u64) = (0, 2);
/// How long this host's description is cached.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// Concurrent surveys; the oldest is evicted.
const MAX_OPEN: usize = 16;
/// The most connections, targets, waiting containers and warnings in one description, so that it fits one message.
const MAX_LISTED: usize = 512;

/// Surveys in progress, and this host's cached description.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    last: u64,
    open: BTreeMap<u64, Open>,
    described: Option<(Instant, Host)>,
    /// How many answers each peer got, and since when that is counted.
    answered: (Option<Instant>, BTreeMap<PeerName, usize>),
}

impl Surveys {
    /// Whether a peer gets an answer to one more question.
    fn answers(&mut self, peer: PeerName, now: Instant) -> bool {
        let (since, answered) = &mut self.answered;
        if since.is_none_or(|since| now.saturating_duration_since(since) >= CACHE_LIFETIME) {
            *since = Some(now);
            answered.clear();
        }
        let count = answered.entry(peer).or_default();
        *count += 1;
        *count <= MAX_OPEN
    }
}

#[derive(Debug)]
struct Open {
    begun: Instant,
    answers: mpsc::Sender<Host>,
}

impl Node {
    /// Asks all reachable hosts, including this one, for their descriptions.
    pub(super) fn survey(&mut self) -> Asked {
        let now = Instant::now();
        let us = self.config.name;
        let nicknames = self.nicknames();
        let nickname = |peer: &PeerName| nicknames.get(peer).cloned().unwrap_or_default();
        let reachable = self.peer.reachable();
        let mut known = self.address_owners();
        known.extend(self.peer.links().info().keys());

        let number = self.surveys.last.wrapping_add(1);
        self.surveys.last = number;
        let mut asked = BTreeMap::from([(us, nickname(&us))]);
        let mut silent = Vec::new();
        for peer in known.into_iter().filter(|peer| *peer != us) {
            let why = match self.peer.links().info().get(&peer) {
                _ if !reachable.contains(&peer) => Silence::Unreachable,
                Some(info) if !answers(&info.version) => Silence::TooOld,
                _ => match self.peer.router.send(peer, header(QUESTION, number), now) {
                    Ok(()) => {
                        asked.insert(peer, nickname(&peer));
                        continue;
                    }
                    Err(SendError::Busy(_)) => Silence::NoAnswer,
                    Err(_) => Silence::Unreachable,
                },
            };
            let nickname = nickname(&peer);
            silent.push(Silent {
                name: peer,
                nickname,
                why,
            });
        }

        let (answers, heard) = mpsc::channel(asked.len());
        // There is room for one answer of each.
        let _ = answers.try_send(self.describe(now));
        self.surveys
            .open
            .retain(|_, open| !open.answers.is_closed());
        if self.surveys.open.len() >= MAX_OPEN {
            self.surveys.open.pop_first();
        }
        let begun = now;
        self.surveys.open.insert(number, Open { begun, answers });
        Asked {
            answers: heard,
            asked,
            silent,
        }
    }

    /// Handles a message from another host.
    pub(super) fn on_survey(&mut self, from: PeerName, body: &[u8]) {
        let Some((kind, number, text)) = parse(body) else {
            return debug!(peer = %from, "malformed host message");
        };
        let now = Instant::now();
        match kind {
            QUESTION if !self.surveys.answers(from, now) => {
                debug!(peer = %from, "a peer sends survey requests too often");
            }
            QUESTION => {
                let mut answer = header(ANSWER, number);
                let host = self.describe(now);
                if serde_json::to_writer(&mut answer, &host).is_ok() {
                    if let Err(error) = self.peer.router.send(from, answer, now) {
                        debug!(peer = %from, %error, "cannot answer a peer's survey request");
                    }
                }
            }
            REVOCATION => self.on_revocation(from, text),
            STANDING => self.on_standing(from, text),
            _ => self.take_answer(from, number, text, now),
        }
    }

    fn take_answer(&self, from: PeerName, number: u64, text: &[u8], now: Instant) {
        let Some(open) = self.surveys.open.get(&number) else {
            return;
        };
        match serde_json::from_slice::<Host>(text) {
            Ok(host) if host.name == from => {
                // Assume that the reply was written half a round trip ago.
                let passed = millis(now.saturating_duration_since(open.begun)) / 2;
                let written = unix_ms().saturating_sub(passed);
                let ahead_ms = (host.time_ms as i64).saturating_sub(written as i64);
                let _ = open.answers.try_send(Host { ahead_ms, ..host });
            }
            Ok(_) => debug!(peer = %from, "a peer's survey reply describes another host"),
            Err(error) => debug!(peer = %from, %error, "malformed survey reply"),
        }
    }

    /// This host's description.
    fn describe(&mut self, now: Instant) -> Host {
        let fresh = self.surveys.described.take();
        let fresh = fresh.filter(|(at, _)| now.saturating_duration_since(*at) < CACHE_LIFETIME);
        let (at, host) = fresh.unwrap_or_else(|| (now, self.description()));
        self.surveys.described = Some((at, host.clone()));
        Host {
            time_ms: unix_ms(),
            ..host
        }
    }

    fn description(&self) -> Host {
        let pools = self.peer.ipam.iter().map(|pool| self.ipam_report(pool));
        let connections = self.connections();
        let mut host = Host {
            name: self.config.name,
            nickname: self.config.nickname.to_string(),
            version: self.config.version.to_owned(),
            time_ms: 0,
            ahead_ms: 0,
            mtu: self.config.mesh.mtu,
            port: self.config.mesh.port,
            names: format!("{:016x}", self.peer.names().checksum()),
            pending: pools.flat_map(|pool| pool.pending).collect(),
            targets: self.target_status(&connections),
            connections,
            warnings: self.own_warnings(),
        };
        host.connections.truncate(MAX_LISTED);
        host.targets.truncate(MAX_LISTED);
        host.pending.truncate(MAX_LISTED);
        host.warnings.truncate(MAX_LISTED);
        host
    }

    /// Where containers with this address are, in whatever network.
    pub(super) fn locate(&self, address: IpAddr) -> Located {
        let nicknames = self.nicknames();
        let mut places = Vec::new();
        for key in std::iter::once(&NetworkKey::Default).chain(self.networks.keys()) {
            let number = self.networks.number(key).unwrap_or_default();
            let links = self.host.network(key);
            for (location, mac) in self.peer.macs().bindings().holders(number, address) {
                let peer = location.peer().unwrap_or(self.config.name);
                places.push(Place {
                    network: key.clone(),
                    bridge: links.map(|(_, links)| links.bridge.clone()),
                    mac,
                    peer,
                    nickname: nicknames.get(&peer).cloned().unwrap_or_default(),
                    reachable: self.reach(peer),
                    address,
                });
            }
        }
        Located { places }
    }

    /// Why containers of this host may be without the network, if they may be.
    pub(super) fn not_ready(&self) -> Option<String> {
        if let Some(why) = &self.persisted.failure {
            return Some(format!("the state cannot be written: {why}"));
        }
        if self.peer.ipam.iter().any(|a| !a.status().leased) {
            return Some("no lease: too few electors acknowledge what this host owns".to_owned());
        }
        self.lost()
            .into_iter()
            .next()
            .filter(|why| *why == super::status::ALONE)
    }
}

/// Whether a release answers questions.
pub(super) fn answers(version: &str) -> bool {
    let mut parts = version
        .split(['.', '-'])
        .map(|part| part.parse::<u64>().ok());
    let release = parts.next().flatten().zip(parts.next().flatten());
    release.is_some_and(|release| release >= SINCE)
}

pub(super) fn header(kind: u8, number: u64) -> Vec<u8> {
    [&[HOST_MESSAGE, kind], number.to_be_bytes().as_slice()].concat()
}

fn parse(body: &[u8]) -> Option<(u8, u64, &[u8])> {
    let ([HOST_MESSAGE, kind], rest) = body.split_first_chunk()? else {
        return None;
    };
    let (number, text) = rest.split_first_chunk()?;
    Some((*kind, u64::from_be_bytes(*number), text))
}

fn unix_ms() -> u64 {
    let passed = SystemTime::now().duration_since(UNIX_EPOCH);
    passed.map_or(0, millis)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_that_know_the_question_are_asked() {
        for (version, expected) in [
            ("0.1.0", false),
            ("0.2.0", true),
            ("0.2.0-rc.1", true),
            ("0.10.3", true),
            ("1.0.0", true),
            ("", false),
            ("nightly", false),
        ] {
            assert_eq!(answers(version), expected, "{version}");
        }
    }

    #[test]
    fn who_asks_without_end_gets_so_many_answers_and_others_theirs() {
        let (mut surveys, now) = (Surveys::default(), Instant::now());
        let [one, other] = [1, 2].map(|last| PeerName::from_bytes([2, 0, 0, 0, 0, last]));
        let answers = (0..1000).filter(|_| surveys.answers(one, now));
        assert_eq!(answers.count(), MAX_OPEN);
        assert!(surveys.answers(other, now));
        assert!(surveys.answers(one, now + CACHE_LIFETIME));
    }

    #[test]
    fn a_message_is_read_back_and_those_of_allocators_are_left_alone() {
        let message = [header(ANSWER, 7), b"{}".to_vec()].concat();
        assert_eq!(parse(&message), Some((ANSWER, 7, b"{}".as_slice())));
        assert_eq!(parse(&[3, 4, 10, 0, 0, 0, 8, 1, 0, 0]), None);
        assert_eq!(parse(&message[..9]), None);
        assert_eq!(parse(b""), None);
    }
}
