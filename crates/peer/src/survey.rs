//! Surveys: what each host says of itself, collected for `weft check`, `weft ps --all` and `weft trace`.
//!
//! The queried host sends one question to each reachable peer over the control connections, and each answers with one
//! message. Release 0.2.0 answers every question with its description alone.
//!
//! Invariant: a peer builds its description at most once a second, and each requester gets [`MAX_OPEN`] answers in that
//! time, however many requesters there are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tracing::debug;
use weft_api::codes::{SurveyWithCodes, WithCodes};
use weft_api::inspection::Inspect;
use weft_api::survey::{Host, Silence, Silent};
use weft_router::SendError;
use weft_wire::PeerName;

use crate::host_message::{ANSWER, QUESTION, REMOVED, header, is_understood_by};
use crate::mesh::Mesh;
use crate::{Answer, Asker, Details, Effect, Now, Ticket};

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
    description: Option<(Instant, WithCodes<Host>)>,
    /// How many answers each peer got, and since when that is counted.
    answered: (Option<Instant>, BTreeMap<PeerName, usize>),
}

/// What a question asks for in place of the host's connections and warnings.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Topic {
    Containers,
    Inspection(Inspect),
}

/// What a host answers.
#[derive(Debug, Serialize, Deserialize)]
struct Description {
    #[serde(flatten)]
    host: WithCodes<Host>,
    #[serde(flatten)]
    details: Details,
}

#[derive(Debug)]
struct Open {
    details: BTreeMap<PeerName, Details>,
    begun: Instant,
    /// The hosts that have yet to answer, with their nicknames.
    awaited: BTreeMap<PeerName, String>,
    survey: SurveyWithCodes,
}

impl Surveys {
    /// This host's description, unless it is too old.
    pub(crate) fn description(&self, now: Now) -> Option<WithCodes<Host>> {
        let (_, host) = self.description.as_ref().filter(|(at, _)| now.since(*at) < CACHE_LIFETIME)?;
        Some(dated(host.clone(), now))
    }

    /// Caches a new description, and returns it.
    pub(crate) fn set_description(&mut self, host: WithCodes<Host>, now: Now) -> WithCodes<Host> {
        self.description = Some((now.instant, host.clone()));
        dated(host, now)
    }

    /// Asks those of these hosts that are reachable.
    pub(crate) fn begin(
        &mut self,
        (ticket, own): (Ticket, WithCodes<Host>),
        (hosts, topic): (BTreeSet<PeerName>, Option<Topic>),
        mesh: &mut Mesh,
        now: Now,
    ) {
        let (nicknames, reachable) = (mesh.nicknames(), mesh.reachable());
        let topic = topic.and_then(|topic| serde_json::to_vec(&topic).ok());
        let question = [header(QUESTION, ticket.0), topic.unwrap_or_default()].concat();
        let (mut awaited, mut silent) = (BTreeMap::new(), Vec::new());
        for name in hosts {
            let nickname = nicknames.get(&name).cloned().unwrap_or_default();
            let why = match mesh.links().info().get(&name) {
                _ if !reachable.contains(&name) => Silence::Unreachable,
                Some(info) if !is_understood_by(&info.version) => Silence::TooOld,
                _ => match mesh.router.send(name, question.clone(), now.instant) {
                    Ok(()) => {
                        awaited.insert(name, nickname);
                        continue;
                    }
                    Err(SendError::Busy(_)) => Silence::NoAnswer,
                    Err(_) => Silence::Unreachable,
                },
            };
            silent.push(Silent { name, nickname, why });
        }
        let mut survey = SurveyWithCodes::default();
        survey.hosts.push(own);
        survey.silent = silent;
        self.open.insert(ticket, Open { details: BTreeMap::new(), begun: now.instant, awaited, survey });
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
            Ok(Description { mut host, details }) if host.name == from && open.awaited.remove(&from).is_some() => {
                open.details.insert(from, details);
                // Assume that the answer was written half a round trip ago.
                let written = millis(now.unix.saturating_sub(now.since(open.begun) / 2));
                host.ahead_ms = (host.time_ms as i64).saturating_sub(written as i64);
                open.survey.hosts.push(host);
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
        let is_done = |open: &Open| is_crowded || open.awaited.is_empty() || now.since(open.begun) >= ANSWER_TIMEOUT;
        let ticket = *self.open.iter().find(|(_, open)| is_done(open))?.0;
        let Open { awaited, mut survey, details, .. } = self.open.remove(&ticket)?;
        let silent = awaited.into_iter().map(|(name, nickname)| Silent { name, nickname, why: Silence::NoAnswer });
        survey.silent.extend(silent);
        Some(Effect::Reply(ticket, Ok(Answer::Survey(survey, details))))
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.open.values().map(|open| open.begun + ANSWER_TIMEOUT).min()
    }
}

/// Tells a peer this host's description and the `details` that it has asked for.
pub(crate) fn answer(asker: Asker, mut host: WithCodes<Host>, details: Details, mesh: &mut Mesh, now: Now) {
    if details.followed.is_none() {
        (host.connections, host.targets, host.pending, host.warnings) = Default::default();
        host.codes = None;
    }
    let mut answer = header(ANSWER, asker.number);
    if serde_json::to_writer(&mut answer, &Description { host, details }).is_ok() {
        if let Err(error) = mesh.router.send(asker.peer, answer, now.instant) {
            debug!(peer = %asker.peer, %error, "cannot answer a peer's survey question");
        }
    }
}

/// Tells all hosts within reach that one was removed, where no change of the ring does.
pub(crate) fn announce_removal(mesh: &mut Mesh, removed: PeerName, now: Now) {
    let name = serde_json::to_vec(&removed).unwrap_or_default();
    let notice = [header(REMOVED, 0), name].concat();
    for peer in mesh.reachable() {
        let info = mesh.links().info().get(&peer);
        if info.is_some_and(|info| is_understood_by(&info.version)) {
            // A host that misses it forgets within a day.
            let _ = mesh.router.send(peer, notice.clone(), now.instant);
        }
    }
}

fn dated(mut host: WithCodes<Host>, now: Now) -> WithCodes<Host> {
    host.time_ms = millis(now.unix);
    host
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
