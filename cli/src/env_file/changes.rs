//! Decides what the entries of a file of variables set, and what is wrong or doubtful about them.

use std::collections::BTreeMap;

use weft_api::values::{secret, without_remark};
use weft_process::program::{PASSWORD, TOKEN};

use super::sources::{EnvFileRecord, LineWarning, Risk};
use super::syntax::{Assignment, Entry, Oddity};
use crate::variables::KnownVariables;

/// The changes that an environment file makes to the router's environment.
pub(super) struct EnvChanges {
    /// The variables to set.
    pub(super) set: BTreeMap<String, String>,
    /// The variables without effect. No process inherits them, since they may hold a secret.
    pub(super) unset: Vec<String>,
    pub(super) sources: EnvFileRecord,
}

impl EnvChanges {
    /// Evaluates the entries of the file at `path`. `inherited` gives the variables that are set already.
    ///
    /// # Errors
    /// A setting cannot be read. The text has the file and the line, and nothing of the line's value.
    pub(super) fn of(
        path: &str,
        entries: Vec<Entry>,
        known: &KnownVariables,
        inherited: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut changes = Self { set: BTreeMap::new(), unset: Vec::new(), sources: EnvFileRecord::new(path) };
        let mut last = BTreeMap::<String, Assignment>::new();
        for entry in entries {
            if let Some((line, why)) = fatal_error(&entry) {
                return Err(format!("{path}:{line}: {why}"));
            }
            match entry {
                Entry::Assignment(assignment) => changes.keep_last(&mut last, assignment),
                Entry::Other { line, .. } => changes.sources.add(LineWarning::new(
                    line,
                    Risk::PasswordMissing,
                    "this line is not NAME=VALUE: correct it, or put # in front",
                )),
            }
        }
        let mut assignments: Vec<Assignment> = last.into_values().collect();
        assignments.sort_by_key(|assignment| assignment.line);
        for assignment in assignments {
            let inherited = inherited(&assignment.name);
            changes.apply(assignment, known, inherited);
        }
        Ok(changes)
    }

    /// Adds an assignment to `last`. Of two assignments to one name the later wins, unless systemd would skip it.
    fn keep_last(&mut self, last: &mut BTreeMap<String, Assignment>, mut kept: Assignment) {
        if let Some(mut lost) = last.remove(&kept.name) {
            if lost.is_plain && !kept.is_plain {
                std::mem::swap(&mut lost, &mut kept);
            }
            if has_weft_prefix(&lost.name) && lost.value.text != kept.value.text {
                let text =
                    format!("{} has no effect, since line {} sets it too: remove one of them", lost.name, kept.line);
                self.sources.add(LineWarning::new(lost.line, Risk::None, text));
            }
        }
        last.insert(kept.name.clone(), kept);
    }

    /// Sets the variable of an assignment, unless weft does not read it or the unit overrides it.
    fn apply(&mut self, assignment: Assignment, known: &KnownVariables, inherited: Option<String>) {
        if let Some(warning) = warn_if_unused(&assignment, known) {
            self.sources.add(warning);
            if has_weft_prefix(&assignment.name) {
                self.unset.push(assignment.name);
                return;
            }
        }
        let Assignment { line, name, value, .. } = &assignment;
        if has_weft_prefix(name) {
            // A drop-in of the unit has set it, or a unit in which systemd reads the file as well.
            if inherited.is_some_and(|other| !other.is_empty() && other.trim() != value.text.trim()) {
                let text = format!(
                    "{name} has no effect, since the service's unit gives it another value: remove one of them"
                );
                self.sources.add(LineWarning::new(*line, Risk::None, text));
                return;
            }
            self.sources.lines.insert(name.clone(), *line);
            if let Some(warning) = warn_if_password_misread(&assignment) {
                self.sources.add(warning);
            }
        }
        self.set.insert(assignment.name, assignment.value.text);
    }
}

fn has_weft_prefix(name: &str) -> bool {
    name.to_uppercase().starts_with("WEFT_")
}

/// Returns the line number and an error message if an entry is malformed in a way that would lose a setting.
fn fatal_error(entry: &Entry) -> Option<(usize, &'static str)> {
    let assignment = match entry {
        Entry::Other { line, text } if text.to_uppercase().contains("WEFT_") => {
            return Some((*line, "this setting cannot be read: write it as NAME=VALUE"));
        }
        Entry::Other { .. } => return None,
        Entry::Assignment(assignment) => assignment,
    };
    let text = &assignment.value.text;
    let has_several_lines = text.trim_end().contains('\n');
    let why = if assignment.value.is_unclosed && (has_several_lines || assignment.name != PASSWORD) {
        "a quotation mark is not closed: add the second one"
    } else if has_setting(if has_several_lines { text } else { without_remark(text) })
        || text.contains(&format!("{PASSWORD}="))
    {
        "the value runs into another setting: close its quotation marks, and give each setting a line of its own"
    } else {
        return None;
    };
    Some((assignment.line, why))
}

/// Returns whether a text has `WEFT_NAME=` in it.
fn has_setting(text: &str) -> bool {
    text.split("WEFT_")
        .skip(1)
        .any(|rest| rest.trim_start_matches(|c: char| c.is_ascii_uppercase() || c == '_').starts_with('='))
}

/// Returns a warning if a variable seems to be meant for the router, but the router does not read it.
fn warn_if_unused(assignment: &Assignment, known: &KnownVariables) -> Option<LineWarning> {
    let Assignment { line, name, .. } = assignment;
    if name == TOKEN {
        let text = format!("{TOKEN} has no effect in this file: run `weft join` with it, and remove the line");
        return Some(LineWarning::new(*line, Risk::PasswordMisnamed, text));
    }
    let upper = name.to_uppercase();
    if !has_weft_prefix(name) {
        // The name is not printed: a password that ends in `=` looks like one.
        let text = format!("weft does not read this variable: the password belongs in {PASSWORD}");
        return upper.contains("PASSW").then(|| LineWarning::new(*line, Risk::PasswordMissing, text));
    }
    let text = known.warning_if_unknown(name)?;
    let is_password = known.nearest(name).is_some_and(|meant| meant.starts_with(PASSWORD))
        || ["PASS", "PW", "PSK", "SECRET"].iter().any(|part| upper.contains(part));
    let risk = if is_password { Risk::PasswordMisnamed } else { Risk::None };
    Some(LineWarning::new(*line, risk, text))
}

/// Returns a warning if the assignment sets a password that is empty, or is not read as its writer probably meant.
fn warn_if_password_misread(assignment: &Assignment) -> Option<LineWarning> {
    let Assignment { line, name, value, .. } = assignment;
    if name != PASSWORD {
        return None;
    }
    if secret(&value.text).is_empty() {
        let text = format!("{PASSWORD} is empty: fill it in, or remove the line");
        return Some(LineWarning::new(*line, Risk::PasswordMissing, text));
    }
    let problem = match value.oddity {
        _ if value.is_unclosed => "a quotation mark of the password is not closed, and is dropped",
        Some(Oddity::Backslash) => "a backslash of the password is outside quotation marks, and is dropped",
        Some(Oddity::AfterQuote) => "the password continues after its quotation marks, which are dropped",
        Some(Oddity::Comment) => "the text after # is read as a part of the password, not as a comment",
        Some(Oddity::Substitution) => "variables and commands are not expanded, so the password is taken literally",
        None => return None,
    };
    let text = format!(
        "{problem}: write the password that the other hosts use in single quotes, alone on its line, or name a file with it in {PASSWORD}_FILE"
    );
    Some(LineWarning::new(*line, Risk::PasswordAltered, text))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command};

    use super::super::syntax::entries;
    use super::*;
    use crate::LaunchArgs;

    fn evaluate(text: &str, inherited: Option<&str>) -> Result<EnvChanges, String> {
        let known = KnownVariables::of(&LaunchArgs::augment_args(Command::new("launch")));
        EnvChanges::of("f", entries(text, PASSWORD), &known, |_| inherited.map(str::to_owned))
    }

    #[test]
    fn malformed_setting_is_refused_without_quoting_the_password() {
        for text in [
            "WEFT_ARGS='h1\nWEFT_PASSWORD=hunter2\n",
            "WEFT_ARGS='h1\nWEFT_PASSWD='hunter2'\n",
            "WEFT_ARGS=h1 \\\nWEFT_PASSWORD=hunter2\n",
            "WEFT_NICKNAME=a WEFT_PASSWORD=hunter2",
            "Environment=WEFT_PASSWORD=hunter2",
            "WEFT_PASSWORD: hunter2",
        ] {
            let error = evaluate(&format!("\n{text}"), None).err().unwrap();
            assert!(error.starts_with("f:2: ") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn suspicious_line_gets_a_warning_that_omits_its_value() {
        for (text, risk) in [
            ("WEFT_PASSWD=hunter2", Risk::PasswordMisnamed),
            ("weft_password=hunter2", Risk::PasswordMisnamed),
            ("WEFT_TOKEN=hunter2", Risk::PasswordMisnamed),
            ("WEAVE_PASSWORD=hunter2", Risk::PasswordMissing),
            ("WEFT_PASSWORD=", Risk::PasswordMissing),
            ("hunter2", Risk::PasswordMissing),
            ("WEFT_PASSWORD=hunter2\\x", Risk::PasswordAltered),
            ("WEFT_PASSWORD='hunter2", Risk::PasswordAltered),
            ("WEFT_PASSWORD='hunter2'x", Risk::PasswordAltered),
            ("WEFT_PASSWORD=hunter2 # ours", Risk::PasswordAltered),
            ("WEFT_PASSWORD=$(cat hunter2)", Risk::PasswordAltered),
            ("WEFT_COLOUR=hunter2", Risk::None),
            ("WEFT_ARGS=hunter2\nWEFT_ARGS=h2", Risk::None),
        ] {
            let warnings = evaluate(text, None).unwrap().sources.warnings;
            let [warning] = warnings.as_slice() else {
                panic!("{text}: {warnings:?}");
            };
            assert_eq!((warning.line, warning.risk), (1, risk), "{text}");
            assert!(!warning.text.contains("hunter2"), "{warning:?}");
        }
    }

    #[test]
    fn ordinary_file_gets_no_warning() {
        let text = "WEFT_MTU=1400 # was WEFT_MTU=1376\nWEFT_PASSWORD='$a\\b #c'\nDOCKER_HOST=unix:///d\n";
        let changes = evaluate(text, None).unwrap();
        assert_eq!(changes.sources.warnings, []);
        assert_eq!(changes.set[PASSWORD], "$a\\b #c");
        assert_eq!(changes.set["DOCKER_HOST"], "unix:///d");
    }

    #[test]
    fn conflicting_assignments_resolve_as_in_systemd() {
        let twice = evaluate("WEFT_PASSWORD=a\nexport WEFT_PASSWORD=b", None).unwrap();
        assert_eq!(twice.set[PASSWORD], "a");
        let overridden = evaluate("WEFT_PASSWORD=a", Some("b")).unwrap();
        assert!(overridden.set.is_empty());
        assert_eq!(overridden.sources.warnings.len(), 1);
    }
}
