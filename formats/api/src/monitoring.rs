//! What is wrong with a network, what has happened in it, and who uses its lines.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::codes::{Code, Diagnosis};
pub use crate::codes::{Load, Subject, SubjectKind};

/// One cause of trouble, as `weft check`, `weft status`, the status page and the metrics show it.
///
/// The code that notices the trouble calls [`Problem::new`]. The router adds the hosts, the id and the time.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// The affected hosts.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// A description of the problem, with its remedy.
    pub problem: String,
    /// The kind of problem; see [`Diagnosis::label`].
    pub code: String,
    /// A text that is the same on all hosts for as long as the problem lasts.
    #[serde(default)]
    pub id: String,
    /// The time at which the problem was first seen, in Unix seconds; `None` until a router has dated it.
    pub since: Option<u64>,
    /// What the problem is about; `None` only in a journal that a release before 0.5.0 has saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
    /// The other host that the text mentions. In JSON, only the problem's [`Diagnosis`] has it.
    #[serde(skip)]
    pub other_host: Option<String>,
    /// The host whose absence explains the problem. In JSON, only the problem's [`Diagnosis`] has it.
    #[serde(skip)]
    pub caused_by: Option<PeerName>,
}

impl Problem {
    /// Creates a problem. The text ends with the remedy.
    pub fn new(code: Code, subject: Subject, text: impl Into<String>) -> Self {
        Self { code: code.label().to_owned(), subject: Some(subject), problem: text.into(), ..Self::default() }
    }

    /// Creates a problem that concerns the router as a whole.
    pub fn of_router(code: Code, text: impl Into<String>) -> Self {
        Self::new(code, SubjectKind::Router.named(""), text)
    }

    /// Creates a problem that concerns the other host with this name.
    pub fn of_host(code: Code, host: &str, text: impl Into<String>) -> Self {
        Self::new(code, SubjectKind::Host.named(host), text).mentioning(host)
    }

    /// Records the other host that the text mentions.
    #[must_use]
    pub fn mentioning(self, host: &str) -> Self {
        Self { other_host: Some(host.to_owned()), ..self }
    }

    /// Records the host whose absence explains the problem, if there is one.
    #[must_use]
    pub fn caused_by(self, host: Option<PeerName>) -> Self {
        Self { caused_by: host, ..self }
    }

    /// Returns the problem's code; [`Code::Other`] for a code of a later release.
    pub fn code(&self) -> Code {
        Code::from_label(&self.code)
    }

    /// Returns the entry that describes this problem in the codes of a host's warnings.
    pub fn diagnosis(&self) -> Diagnosis {
        let code = self.code();
        let mut diagnosis = if code == Code::Other { Diagnosis::refining(code, &self.code) } else { code.into() };
        diagnosis.subject.clone_from(&self.subject);
        diagnosis.host.clone_from(&self.other_host);
        diagnosis.caused_by = self.caused_by;
        diagnosis
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)
    }
}

/// An item of the response to `GET /events/{after}`: something that a host has seen happen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// A number that is greater than that of all earlier events on this host.
    pub number: u64,
    /// The time, in Unix seconds.
    pub time: u64,
    /// `host`, `path`, `gateway`, `object`, `usage` or `problem`.
    pub kind: String,
    /// The host or object that the event is about.
    pub subject: String,
    /// What has happened to the subject.
    pub text: String,
    /// The admin that has signed the change of an object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// An item of the response to `GET /traffic`: the totals of one interface of a local container since it was attached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ContainerTraffic {
    /// The container's name.
    pub name: String,
    /// The interface's addresses.
    pub addresses: Vec<IpAddr>,
    /// The bytes that the container has sent.
    pub sent_bytes: u64,
    /// The packets that the container has sent.
    pub sent_packets: u64,
    /// The bytes that the container has received.
    pub received_bytes: u64,
    /// The packets that the container has received.
    pub received_packets: u64,
}
