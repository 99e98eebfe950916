//! Surveys: each host's description of itself, collected for `weft check`.
//!
//! The queried host sends one question to each reachable peer over the control connections, and each answers with one
//! message.
//!
//! Invariant: a peer builds its description at most once a second, and each requester gets [`MAX_OPEN`] answers in that
//! time, however many requesters there are.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tracing::debug;
use weft_api::survey::{Host, Silence, Silent, Survey};
use weft_router::SendError;
use weft_wire::PeerName;

use crate::host_message::{ANSWER, QUESTION, header, is_understood_by};
use crate::mesh::Mesh;
use crate::{Answer, Effect, Followed, Now, Ticket};

/// How long hosts have for their answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long this host's description is cached.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// Concurrent surveys; the oldest ends early if there are more.
const MAX_OPEN: usize = 16;

/// Surveys in progress, and this host's cached description.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    open: BTreeMap<Ticket, Open>,
    description: Option<(Instant, Host)>,
    /// How many answers each peer got, and since when that is counted.
    answered: (Option<Instant>, BTreeMap<PeerName, usize>),
}

/// What a host answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    #[serde(flatten)]
    pub(crate) host: Host,
    /// Release 0.2.0 does not say it.
    #[serde(default)]
    pub(crate) followed: Option<Followed>,
}

#[derive(Debug)]
struct Open {
    followed: BTreeMap<PeerName, Followed>,
    begun: Instant,
    /// The hosts that have yet to answer, with their nicknames.
    awaited: BTreeMap<PeerName, String>,
    survey: Survey,
}

impl Surveys {
    /// This host's description, unless it is too old.
    pub(crate) fn description(&self, now: Now) -> Option<Host> {
        let (_, host) = self
            .description
            .as_ref()
            .filter(|(at, _)| now.since(*at) < CACHE_LIFETIME)?;
        Some(Host {
            time_ms: millis(now.unix),
            ..host.clone()
        })
    }

    /// Caches a new description, and returns it.
    pub(crate) fn set_description(&mut self, host: Host, now: Now) -> Host {
        self.description = Some((now.instant, host.clone()));
        Host {
            time_ms: millis(now.unix),
            ..host
        }
    }

    /// Asks all reachable hosts for their descriptions.
    pub(crate) fn begin(&mut self, ticket: Ticket, own: Host, mesh: &mut Mesh, now: Now) {
        let (nicknames, reachable) = (mesh.nicknames(), mesh.reachable());
        let mut known = mesh.address_owners();
        known.extend(mesh.links().info().keys());
        known.remove(&mesh.name());
        let (mut awaited, mut silent) = (BTreeMap::new(), Vec::new());
        for name in known {
            let nickname = nicknames.get(&name).cloned().unwrap_or_default();
            let why = match mesh.links().info().get(&name) {
                _ if !reachable.contains(&name) => Silence::Unreachable,
                Some(info) if !is_understood_by(&info.version) => Silence::TooOld,
                _ => match mesh
                    .router
                    .send(name, header(QUESTION, ticket.0), now.instant)
                {
                    Ok(()) => {
                        awaited.insert(name, nickname);
                        continue;
                    }
                    Err(SendError::Busy(_)) => Silence::NoAnswer,
                    Err(_) => Silence::Unreachable,
                },
            };
            silent.push(Silent {
                name,
                nickname,
                why,
            });
        }
        let survey = Survey {
            hosts: vec![own],
            silent,
        };
        self.open.insert(
            ticket,
            Open {
                followed: BTreeMap::new(),
                begun: now.instant,
                awaited,
                survey,
            },
        );
    }

    /// Whether a peer gets an answer to one more question.
    pub(crate) fn admits(&mut self, peer: PeerName, now: Instant) -> bool {
        let (since, answered) = &mut self.answered;
        if since.is_none_or(|since| now.saturating_duration_since(since) >= CACHE_LIFETIME) {
            *since = Some(now);
            answered.clear();
        }
        let count = answered.entry(peer).or_default();
        *count += 1;
        *count <= MAX_OPEN
    }

    pub(crate) fn handle_answer(&mut self, from: PeerName, number: u64, text: &[u8], now: Now) {
        let Some(open) = self.open.get_mut(&Ticket(number)) else {
            return;
        };
        match serde_json::from_slice(text) {
            Ok(Description { host, followed })
                if host.name == from && open.awaited.remove(&from).is_some() =>
            {
                open.followed
                    .extend(followed.map(|followed| (from, followed)));
                // Assume that the answer was written half a round trip ago.
                let written = millis(now.unix.saturating_sub(now.since(open.begun) / 2));
                let ahead_ms = (host.time_ms as i64).saturating_sub(written as i64);
                open.survey.hosts.push(Host { ahead_ms, ..host });
            }
            Ok(_) => {
                debug!(peer = %from, "a survey answer describes another host, or was not asked for")
            }
            Err(error) => debug!(peer = %from, %error, "malformed survey answer"),
        }
    }

    /// The reply to a survey that is complete or has timed out.
    pub(crate) fn poll_reply(&mut self, now: Now) -> Option<Effect> {
        let is_crowded = self.open.len() > MAX_OPEN;
        let is_done = |open: &Open| {
            is_crowded || open.awaited.is_empty() || now.since(open.begun) >= ANSWER_TIMEOUT
        };
        let ticket = *self.open.iter().find(|(_, open)| is_done(open))?.0;
        let Open {
            awaited,
            mut survey,
            followed,
            ..
        } = self.open.remove(&ticket)?;
        let silent = awaited.into_iter().map(|(name, nickname)| Silent {
            name,
            nickname,
            why: Silence::NoAnswer,
        });
        survey.silent.extend(silent);
        Some(Effect::Reply(ticket, Ok(Answer::Survey(survey, followed))))
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.open
            .values()
            .map(|open| open.begun + ANSWER_TIMEOUT)
            .min()
    }
}

/// Answers a peer's question with this host's description.
pub(crate) fn answer(to: PeerName, number: u64, own: &Description, mesh: &mut Mesh, now: Now) {
    let mut answer = header(ANSWER, number);
    if serde_json::to_writer(&mut answer, own).is_ok() {
        if let Err(error) = mesh.router.send(to, answer, now.instant) {
            debug!(peer = %to, %error, "cannot answer a peer's survey question");
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks_without_end_gets_so_many_answers_and_others_theirs() {
        let (mut surveys, now) = (Surveys::default(), Now::for_test().instant);
        let [one, other] = [1, 2].map(|last| PeerName::from_bytes([2, 0, 0, 0, 0, last]));
        let answers = (0..1000).filter(|_| surveys.admits(one, now));
        assert_eq!(answers.count(), MAX_OPEN);
        assert!(surveys.admits(other, now));
        assert!(surveys.admits(one, now + CACHE_LIFETIME));
    }
}
