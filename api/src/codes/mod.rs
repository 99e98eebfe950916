//! The codes of reasons and warnings, by which programs tell them apart. The texts are for people and may be reworded.
//!
//! The structs of the report and the survey are released and cannot gain fields, so [`WithCodes`] adds the key `codes`
//! beside theirs. Routers of release 0.2.0 send no codes, and `classify` is the only function that reads their texts.

mod code;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

pub use self::code::Code;
use crate::Report;
use crate::monitoring::{Load, Problem, Subject};
use crate::report::{Connection, OPEN_WARNING, TargetStatus};
use crate::survey::{Host, Silent, Survey};

/// A [`Report`] or a [`Host`] with the codes of its texts. As JSON it has one more key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WithCodes<T> {
    /// The report or host.
    #[serde(flatten)]
    pub value: T,
    /// The codes of the value's texts; `None` from a router of release 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub codes: Option<Codes>,
    /// The problems that the host sees, from release 0.4.0 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
}

impl<T> WithCodes<T> {
    /// Adds codes to a report or host.
    pub fn new(value: T, codes: Codes) -> Self {
        Self { value, codes: Some(codes), problems: None }
    }

    fn warning(&self, index: usize, text: &str) -> Diagnosis {
        let sent = self.codes.as_ref().and_then(|codes| codes.warnings.get(index).cloned());
        sent.unwrap_or_else(|| classify(text))
    }
}

impl WithCodes<Report> {
    /// Returns the report's warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.warnings.iter().enumerate().map(|(index, text)| (text.as_str(), self.warning(index, text)))
    }
}

impl WithCodes<Host> {
    /// Returns the host's warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.warnings.iter().enumerate().map(|(index, text)| (text.as_str(), self.warning(index, text)))
    }

    /// Returns the connections that have an `info`, each with its diagnosis.
    pub fn diagnosed_connections(&self) -> impl Iterator<Item = (&Connection, Diagnosis)> {
        let sent = self.codes.as_ref().map(|codes| codes.connections.as_slice());
        let connections = self.connections.iter().enumerate();
        connections.filter_map(move |(index, connection)| Some((connection, reason(sent, index, &connection.info)?)))
    }

    /// Returns the targets that have an `info`, each with its diagnosis.
    pub fn diagnosed_targets(&self) -> impl Iterator<Item = (&TargetStatus, Diagnosis)> {
        let sent = self.codes.as_ref().map(|codes| codes.targets.as_slice());
        let targets = self.targets.iter().enumerate();
        targets.filter_map(move |(index, target)| Some((target, reason(sent, index, &target.info)?)))
    }
}

impl<T> From<T> for WithCodes<T> {
    fn from(value: T) -> Self {
        Self { value, codes: None, problems: None }
    }
}

impl<T> Deref for WithCodes<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for WithCodes<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

/// A [`Survey`] with the codes of its hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SurveyWithCodes {
    /// The hosts that answered, starting with the one that asked.
    pub hosts: Vec<WithCodes<Host>>,
    /// Known hosts that did not answer.
    pub silent: Vec<Silent>,
    /// The advice on how to end each host of the roster that is down.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remedies: BTreeMap<PeerName, String>,
    /// The addresses at which each silent host is tried.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<PeerName, Vec<SocketAddr>>,
    /// The findings that may be intended, and so are no problems.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Problem>,
    /// The problems of the whole network, from release 0.4.0 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<Problem>>,
}

impl From<Survey> for SurveyWithCodes {
    fn from(Survey { hosts, silent }: Survey) -> Self {
        Self { hosts: hosts.into_iter().map(WithCodes::from).collect(), silent, ..Self::default() }
    }
}

/// The diagnoses of one host. Each list has the order and the length of the list that it describes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Codes {
    /// The diagnosis of each warning.
    pub warnings: Vec<Diagnosis>,
    /// The diagnosis of each connection; `None` where its `info` is empty.
    pub connections: Vec<Option<Diagnosis>>,
    /// The diagnosis of each target's status; `None` where its `info` is empty.
    pub targets: Vec<Option<Diagnosis>>,
    /// A checksum of the host's policies, services and gateways, in a survey from release 0.4.0 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<String>,
    /// The host's traffic, in a survey from release 0.4.0 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
}

/// The machine-readable form of a warning, or of the reason for a connection's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The kind of reason or warning.
    pub code: Code,
    /// The other host, for the codes that mention one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of the exact code, if `code` stands in for one that release 0.4.0 lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcode: Option<String>,
    /// What a warning is about, from release 0.5.0 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
    /// The host whose absence explains the warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<PeerName>,
}

impl Diagnosis {
    /// Creates a diagnosis that concerns another host.
    pub fn about(code: Code, host: impl Into<String>) -> Self {
        Self { host: Some(host.into()), ..code.into() }
    }

    /// Creates a diagnosis that is more exact than its `code`.
    pub fn refining(code: Code, subcode: &str) -> Self {
        Self { subcode: Some(subcode.to_owned()), ..code.into() }
    }

    /// Returns the most exact code.
    pub fn exact(&self) -> Code {
        self.subcode.as_deref().map_or(self.code, Code::from_label)
    }

    /// Returns the most exact code as text.
    pub fn label(&self) -> &str {
        self.subcode.as_deref().unwrap_or(self.code.label())
    }
}

impl From<Code> for Diagnosis {
    fn from(exact: Code) -> Self {
        let code = exact.nearest_frozen();
        let subcode = (code != exact).then(|| exact.label().to_owned());
        Self { code, host: None, subcode, subject: None, caused_by: None }
    }
}

/// Returns the diagnosis of the connection or target at `index`, or `None` if its `info` is empty.
fn reason(sent: Option<&[Option<Diagnosis>]>, index: usize, info: &str) -> Option<Diagnosis> {
    if info.is_empty() {
        return None;
    }
    let diagnosis = sent.and_then(|diagnoses| diagnoses.get(index)?.clone());
    Some(diagnosis.unwrap_or_else(|| classify(info)))
}

/// Derives a diagnosis from a text of release 0.2.0, which sends no codes. Only texts that a command acts on are
/// recognized. The strings are those of that release, and must never change.
fn classify(text: &str) -> Diagnosis {
    if let Some(via) = text.strip_prefix("control over ") {
        return Diagnosis::about(Code::Relayed, via);
    }
    let code = if text == OPEN_WARNING {
        Code::NoPassword
    } else if text.starts_with("the state found at the start is another host's") {
        Code::StateCopied
    } else if text.starts_with("the state cannot be written") {
        Code::StateUnwritable
    } else if text.contains(" has MTU ") {
        Code::MtuDiffers
    } else if text.contains("not needed any more") {
        Code::Unneeded
    } else if text.contains("connection limit reached") {
        Code::Limit
    } else if text.starts_with("waiting for a UDP heartbeat") {
        Code::AwaitingHeartbeat
    } else {
        Code::Other
    };
    Diagnosis::from(code)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_code_is_documented_under_its_name_in_json() {
        let manual = include_str!("../../../docs/reference/api.md");
        for code in Code::all() {
            assert_eq!(json!(code), json!(code.label()));
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }

    #[test]
    #[expect(deprecated, reason = "the list is what old clients know")]
    fn every_code_travels_as_one_that_old_clients_know() {
        for code in Code::all() {
            let diagnosis = Diagnosis::from(*code);
            assert!(Code::ALL.contains(&diagnosis.code) && diagnosis.exact() == *code, "{code}");
        }
        assert_eq!(json!(Diagnosis::from(Code::RangeFull)), json!({ "code": "limit", "subcode": "range_full" }));
    }

    #[test]
    fn a_sent_code_takes_precedence_over_the_warnings_text() {
        let mut sent = host(&[OPEN_WARNING, "new"]);
        sent["codes"] =
            json!({ "warnings": [{ "code": "host_down", "host": "h2" }, { "code": "of_a_later_release" }] });
        assert_eq!(diagnoses(sent), [Diagnosis::about(Code::HostDown, "h2"), Code::Other.into()]);
    }

    #[test]
    fn the_texts_of_a_router_without_codes_are_classified() {
        let sent = host(&[OPEN_WARNING, "02:00:00:00:00:02 (h2) has MTU 1300 and we have 1376", "the disk is full"]);
        assert_eq!(diagnoses(sent), [Code::NoPassword, Code::MtuDiffers, Code::Other].map(Diagnosis::from));
        assert_eq!(classify("control over h3"), Diagnosis::about(Code::Relayed, "h3"));
        assert_eq!(classify("connection limit reached (peer says: full)").code, Code::Limit);
    }

    #[test]
    fn a_client_that_knows_no_codes_can_still_parse_a_host_with_codes() {
        let plain: Host = serde_json::from_value(host(&["the disk is full"])).unwrap();
        let codes = Codes { warnings: vec![Code::StateUnwritable.into()], ..Codes::default() };
        let sent = json!(WithCodes::new(plain.clone(), codes));
        assert_eq!(sent["codes"]["warnings"], json!([{ "code": "state_unwritable" }]));
        assert_eq!(serde_json::from_value::<Host>(sent).unwrap(), plain);
    }

    fn host(warnings: &[&str]) -> Value {
        json!({
            "name": "02:00:00:00:00:01", "nickname": "h1", "version": "0.2.0", "time_ms": 0, "mtu": 1376,
            "connections": [], "targets": [], "names": "", "pending": [], "warnings": warnings,
        })
    }

    fn diagnoses(sent: Value) -> Vec<Diagnosis> {
        let host: WithCodes<Host> = serde_json::from_value(sent).unwrap();
        host.diagnosed_warnings().map(|(_, diagnosis)| diagnosis).collect()
    }
}
