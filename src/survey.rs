//! Collects other hosts' replies to a survey; only the caller waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout_at;
use weft_api::survey::{Host, Silence, Silent, Survey};
use weft_wire::PeerName;

/// How long hosts have for their answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Who was asked, and who could not be.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) answers: mpsc::Receiver<Host>,
    pub(crate) asked: BTreeMap<PeerName, String>,
    pub(crate) silent: Vec<Silent>,
}

impl Asked {
    /// Waits until all hosts have replied or the timeout expires.
    pub(crate) async fn gather(mut self) -> Survey {
        let deadline = tokio::time::Instant::now() + ANSWER_TIMEOUT;
        let mut hosts = Vec::new();
        while !self.asked.is_empty() {
            let Ok(Some(host)) = timeout_at(deadline, self.answers.recv()).await else {
                break;
            };
            if self.asked.remove(&host.name).is_some() {
                hosts.push(host);
            }
        }
        let missing = self.asked.into_iter().map(|(name, nickname)| Silent {
            name,
            nickname,
            why: Silence::NoAnswer,
        });
        self.silent.extend(missing);
        Survey {
            hosts,
            silent: self.silent,
        }
    }
}
