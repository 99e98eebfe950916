//! The codes of reasons and warnings, by which programs tell them apart. The texts are for people and may be reworded.
//!
//! A [`Report`](crate::Report) and each [`Host`](crate::survey::Host) of a survey have [`Codes`] beside their texts.

mod code;
mod subject;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

pub use self::code::Code;
pub use self::subject::{Subject, SubjectKind};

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
    /// A checksum of the host's policies, services and gateways, in a survey.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<String>,
    /// The host's traffic, in a survey.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
}

impl Codes {
    /// Pairs the texts of warnings with their diagnoses. A text without one has the code [`Code::Other`].
    pub(crate) fn diagnose_warnings<'a>(&'a self, texts: &'a [String]) -> impl Iterator<Item = (&'a str, Diagnosis)> {
        texts.iter().enumerate().map(|(index, text)| {
            let diagnosis = self.warnings.get(index).cloned();
            (text.as_str(), diagnosis.unwrap_or_else(|| Code::Other.into()))
        })
    }
}

/// The traffic that a router has carried in the last seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Load {
    /// The rate of both directions together, in Mbit/s.
    pub mbits: u64,
    /// The share of broadcast and multicast among the frames, in percent.
    pub flooded_percent: u64,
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
    /// The name of the exact code, if that is a subcode, for which `code` stands in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcode: Option<String>,
    /// What a warning is about. The reason for a connection's state has no subject.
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
        let code = exact.nearest_main();
        let subcode = (code != exact).then(|| exact.label().to_owned());
        Self { code, host: None, subcode, subject: None, caused_by: None }
    }
}

/// Returns the diagnosis of the connection or target at `index`, or `None` if its `info` is empty.
pub(crate) fn reason(diagnoses: &[Option<Diagnosis>], index: usize, info: &str) -> Option<Diagnosis> {
    if info.is_empty() {
        return None;
    }
    let diagnosis = diagnoses.get(index).cloned().flatten();
    Some(diagnosis.unwrap_or_else(|| Code::Other.into()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::survey::Host;

    #[test]
    fn every_code_is_documented_under_its_name_in_json() {
        let manual = include_str!("../../../../docs/reference/api.md");
        for code in Code::all() {
            assert_eq!(json!(code), json!(code.label()));
            assert!(manual.contains(&format!("`{code}`")), "{code}");
        }
    }

    #[test]
    fn a_subcode_travels_beside_a_main_code() {
        for code in Code::all() {
            let diagnosis = Diagnosis::from(*code);
            assert_eq!(diagnosis.exact(), *code);
            assert_eq!(Diagnosis::from(diagnosis.code).subcode, None, "{code}");
        }
        assert_eq!(json!(Diagnosis::from(Code::RangeFull)), json!({ "code": "limit", "subcode": "range_full" }));
    }

    #[test]
    fn a_warning_with_an_unknown_code_or_none_is_kept_as_other() {
        let host: Host = serde_json::from_value(json!({
            "name": "02:00:00:00:00:01", "nickname": "h1", "version": "0.5.0", "time_ms": 0, "mtu": 1376, "port": 6783,
            "connections": [], "targets": [], "names": "", "pending": [], "warnings": ["a", "b", "c"],
            "codes": { "warnings": [{ "code": "host_down", "host": "h2" }, { "code": "of_a_later_release" }] },
        }))
        .unwrap();
        let diagnoses: Vec<_> = host.diagnosed_warnings().map(|(_, diagnosis)| diagnosis).collect();
        assert_eq!(diagnoses, [Diagnosis::about(Code::HostDown, "h2"), Code::Other.into(), Code::Other.into()]);
    }
}
