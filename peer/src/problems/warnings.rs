//! Turns the warnings of hosts into problems: one for each code and subject, however the hosts word it.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, Subject, SubjectKind};

use super::{Host, id_of_silence, problem};
use crate::warning::MAX_NAMED;

/// The comparison of hosts covers their MTUs.
const NO_PROBLEMS: [Code; 1] = [Code::MtuDiffers];

/// The texts for one cause, each with the hosts that use it.
type Wordings<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Adds the hosts' warnings to the `problems`, except for those that follow from one of them.
pub(super) fn add_to(problems: &mut Vec<Problem>, hosts: &[&Host]) {
    let mut causes = BTreeMap::<(Subject, String), Wordings<'_>>::new();
    for host in hosts {
        for (text, diagnosis) in host.diagnosed_warnings() {
            let cause = diagnosis.caused_by.map(id_of_silence);
            if NO_PROBLEMS.contains(&diagnosis.exact())
                || diagnosis.exact().is_note()
                || problems.iter().any(|known| Some(&known.id) == cause.as_ref())
            {
                continue;
            }
            let subject = diagnosis.subject.clone().unwrap_or_else(|| SubjectKind::Host.named(host.name));
            let wordings = causes.entry((subject, diagnosis.label().to_owned())).or_default();
            wordings.entry(text).or_default().insert(&host.nickname);
        }
    }

    for ((subject, code), wordings) in causes {
        let hosts: BTreeSet<String> = wordings.values().flatten().map(ToString::to_string).collect();
        let text = describe(&wordings, hosts.len());
        let mut found = problem(Code::from_label(&code), subject, Vec::from_iter(hosts), text);
        found.code = code;
        match problems.iter_mut().find(|known| known.id == found.id) {
            // The warning about a host that was reinstalled says more than its silence does.
            Some(known) => known.problem = found.problem,
            None => problems.push(found),
        }
    }
}

/// Returns the hosts' warnings that only inform. Every host has the same review, so it is shown once.
pub(crate) fn notes(hosts: &[Host]) -> Vec<Problem> {
    let mut notes: Vec<Problem> = Vec::new();
    for host in hosts {
        for (text, diagnosis) in host.diagnosed_warnings().filter(|(_, diagnosis)| diagnosis.exact().is_note()) {
            let code = diagnosis.exact();
            if code != Code::WasOpen || notes.iter().all(|note| note.code != code.label()) {
                let subject = SubjectKind::Host.named(host.name);
                notes.push(problem(
                    code,
                    subject,
                    vec![host.nickname.clone()],
                    format!("on {}: {text}", host.nickname),
                ));
            }
        }
    }
    notes.truncate(MAX_NAMED);
    notes
}

/// Joins the texts for one cause. A text that not all `hosts` use names those that do.
fn describe(wordings: &Wordings<'_>, hosts: usize) -> String {
    let mut texts = Vec::new();
    for (text, users) in wordings.iter().take(MAX_NAMED) {
        if users.len() == hosts {
            texts.push((*text).to_owned());
        } else {
            texts.push(format!("{text} (on {})", Vec::from_iter(users.iter().copied()).join(", ")));
        }
    }
    texts.join("; also, ")
}
