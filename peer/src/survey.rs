//! Surveys: each host's description of itself, collected for `weft check`, `weft ps --all` and `weft trace`.
//!
//! The queried host sends one question to each reachable peer over the control connections, and each answers with one
//! message.
//!
//! Invariant: a peer builds its description at most once a second, and each requester gets [`MAX_OPEN_SURVEYS`] answers
//! in that time, however many requesters there are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tracing::debug;
use weft_api::inspection::Inspect;
use weft_api::survey::{Host, Silence, Silent, Survey};
use weft_gossip::PeerInfo;
use weft_router::SendError;
use weft_wire::PeerName;

use crate::host_message::{self, ANSWER, QUESTION};
use crate::mesh::Mesh;
use crate::{Effect, Now, ReplyData, SurveyDetails, SurveyRequester, Ticket};

/// The time that hosts have to answer a survey.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which this host's description is cached, and the window in which each peer's questions are counted.
const DESCRIPTION_CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// The maximum number of concurrent surveys. The oldest ends early if there are more.
const MAX_OPEN_SURVEYS: usize = 16;

/// Surveys in progress, and this host's cached description.
#[derive(Debug, Default)]
pub(crate) struct Surveys {
    open: BTreeMap<Ticket, OpenSurvey>,
    description: Option<(Instant, Host)>,
    /// The start of the window in which questions are being counted.
    window_start: Option<Instant>,
    /// The number of questions that each peer has sent in that window.
    questions: BTreeMap<PeerName, usize>,
}

/// The data that a survey question asks for in place of the host's connections and warnings.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Topic {
    Containers,
    Inspection(Inspect),
    /// The progress of the host's kernel, and which of these backends are out of service.
    Progress(Vec<IpAddr>),
}

/// The JSON body of a host's answer to a survey question.
#[derive(Debug, Serialize, Deserialize)]
struct SurveyAnswer {
    #[serde(flatten)]
    host: Host,
    #[serde(flatten)]
    details: SurveyDetails,
}

/// A survey that is waiting for answers.
#[derive(Debug)]
struct OpenSurvey {
    details: BTreeMap<PeerName, SurveyDetails>,
    started: Instant,
    /// The hosts that have yet to answer, with their nicknames.
    awaited: BTreeMap<PeerName, String>,
    survey: Survey,
}

impl Surveys {
    /// Returns this host's cached description, unless it has expired.
    pub(crate) fn cached_description(&self, now: Now) -> Option<Host> {
        let (_, host) = self.description.as_ref().filter(|(at, _)| now.since(*at) < DESCRIPTION_CACHE_LIFETIME)?;
        Some(with_current_time(host.clone(), now))
    }

    /// Caches a new description, and returns it.
    pub(crate) fn cache_description(&mut self, host: Host, now: Now) -> Host {
        self.description = Some((now.instant, host.clone()));
        with_current_time(host, now)
    }

    /// Starts a survey: sends the question to each of the `hosts` that is reachable. `own` is this host's description.
    pub(crate) fn start(
        &mut self,
        ticket: Ticket,
        own: Host,
        hosts: BTreeSet<PeerName>,
        topic: Option<Topic>,
        mesh: &mut Mesh,
        now: Now,
    ) {
        let nicknames = mesh.nicknames();
        let reachable = mesh.reachable();
        let question = match topic {
            Some(topic) => host_message::encode(QUESTION, ticket.0, &topic),
            None => Ok(host_message::header(QUESTION, ticket.0)),
        };

        let mut survey = Survey::default();
        survey.hosts.push(own);
        let mut awaited = BTreeMap::new();
        for name in hosts {
            let nickname = nicknames.get(&name).cloned().unwrap_or_default();
            let sent = match &question {
                Ok(question) if reachable.contains(&name) => send_question(name, question, mesh, now),
                Ok(_) => Err(Silence::Unreachable),
                Err(_) => Err(Silence::NoAnswer),
            };
            match sent {
                Ok(()) => {
                    awaited.insert(name, nickname);
                }
                Err(why) => survey.silent.push(Silent { name, nickname, why }),
            }
        }
        self.open.insert(ticket, OpenSurvey { details: BTreeMap::new(), started: now.instant, awaited, survey });
    }

    /// Counts a peer's question, and returns whether it is within the peer's rate limit.
    pub(crate) fn allow_question(&mut self, peer: PeerName, now: Instant) -> bool {
        if self.window_start.is_none_or(|start| now.saturating_duration_since(start) >= DESCRIPTION_CACHE_LIFETIME) {
            self.window_start = Some(now);
            self.questions.clear();
        }
        let count = self.questions.entry(peer).or_default();
        *count += 1;
        *count <= MAX_OPEN_SURVEYS
    }

    pub(crate) fn handle_answer(&mut self, from: PeerName, number: u64, text: &[u8], now: Now) {
        let Some(open) = self.open.get_mut(&Ticket(number)) else {
            return;
        };
        match serde_json::from_slice(text) {
            Ok(SurveyAnswer { mut host, details }) if host.name == from && open.awaited.remove(&from).is_some() => {
                open.details.insert(from, details);
                // Assume that the answer was written half a round trip ago.
                let written = millis(now.unix.saturating_sub(now.since(open.started) / 2));
                host.ahead_ms = (host.time_ms as i64).saturating_sub(written as i64);
                open.survey.hosts.push(host);
            }
            Ok(_) => {
                debug!(peer = %from, "a survey answer describes another host, or was not asked for")
            }
            Err(error) => debug!(peer = %from, %error, "malformed survey answer"),
        }
    }

    /// Returns the reply to the next survey that is complete or has timed out.
    pub(crate) fn poll_reply(&mut self, now: Now) -> Option<Effect> {
        let has_too_many = self.open.len() > MAX_OPEN_SURVEYS;
        let (&ticket, _) = self
            .open
            .iter()
            .find(|(_, open)| has_too_many || open.awaited.is_empty() || now.since(open.started) >= SURVEY_TIMEOUT)?;
        let OpenSurvey { awaited, mut survey, details, .. } = self.open.remove(&ticket)?;
        let silent = awaited.into_iter().map(|(name, nickname)| Silent { name, nickname, why: Silence::NoAnswer });
        survey.silent.extend(silent);
        Some(Effect::Reply(ticket, Ok(ReplyData::Survey(survey, details))))
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.open.values().map(|open| open.started + SURVEY_TIMEOUT).min()
    }
}

/// Sends a survey question to a reachable host, or returns the reason why the host will not answer.
fn send_question(host: PeerName, question: &[u8], mesh: &mut Mesh, now: Now) -> Result<(), Silence> {
    if mesh.links().info().get(&host).is_some_and(PeerInfo::is_too_old) {
        return Err(Silence::TooOld);
    }
    match mesh.router.send(host, question.to_vec(), now.instant) {
        Ok(()) => Ok(()),
        Err(SendError::Busy(_)) => Err(Silence::NoAnswer),
        Err(_) => Err(Silence::Unreachable),
    }
}

/// Sends a peer this host's description and the `details` that it has asked for.
pub(crate) fn answer(requester: SurveyRequester, host: Host, details: SurveyDetails, mesh: &mut Mesh, now: Now) {
    if let Ok(answer) = host_message::encode(ANSWER, requester.number, &SurveyAnswer { host, details })
        && let Err(error) = mesh.router.send(requester.peer, answer, now.instant)
    {
        debug!(peer = %requester.peer, %error, "cannot answer a peer's survey question");
    }
}

/// Sends a notice to the `hosts`. Nothing repeats a notice that is lost.
pub(crate) fn notify(hosts: BTreeSet<PeerName>, kind: u8, body: &impl Serialize, mesh: &mut Mesh, now: Now) {
    let Ok(notice) = host_message::encode(kind, 0, body) else {
        return;
    };
    for host in hosts {
        let _ = mesh.router.send(host, notice.clone(), now.instant);
    }
}

fn with_current_time(mut host: Host, now: Now) -> Host {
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
    fn survey_questions_are_rate_limited_per_peer() {
        let mut surveys = Surveys::default();
        let now = Now::for_test().instant;
        let flooding = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let other = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

        let answers = (0..1000).filter(|_| surveys.allow_question(flooding, now));
        assert_eq!(answers.count(), MAX_OPEN_SURVEYS);
        assert!(surveys.allow_question(other, now));
        assert!(surveys.allow_question(flooding, now + DESCRIPTION_CACHE_LIFETIME));
    }
}
