//! The test programs that cargo has built, and the tests in them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::capture::stdout_of;
use crate::needs::Need;
use crate::step::cargo;
use crate::{command, project_root};

/// A test program that cargo has built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The folder of the program's package, in which it expects to run.
    pub(crate) folder: PathBuf,
}

/// One test of a program.
#[derive(Debug)]
pub(crate) struct Test {
    pub(crate) program: Program,
    pub(crate) name: String,
    /// What the test needs, according to the reason for which `cargo test` ignores it.
    pub(crate) needs: Vec<Need>,
}

/// Builds the test programs that cargo's arguments select, and returns cargo's messages for [`programs`].
pub(crate) fn build(selection: &str) -> Result<String, String> {
    cargo("build", &format!("test --locked --no-run --message-format json-render-diagnostics {selection}")).output()
}

/// Builds one of the programs in `tests/`.
pub(crate) fn build_program(name: &str) -> Result<Program, String> {
    programs(&build(&format!("--test {name}"))?).pop().ok_or(format!("cargo did not build {name}"))
}

/// Returns the test programs that cargo's JSON messages name.
pub(crate) fn programs(messages: &str) -> Vec<Program> {
    messages.lines().filter_map(Program::from_message).collect()
}

/// Splits tests into those that a list in the project names, and the others. The list has a test on each line, and
/// comments after `#`.
pub(crate) fn split_by_list(tests: Vec<Test>, list: &str) -> Result<(Vec<Test>, Vec<Test>), String> {
    let path = project_root().join(list);
    let text = std::fs::read_to_string(&path).map_err(crate::failed_at(&path))?;
    let names: Vec<&str> = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    if let Some(unknown) = names.iter().find(|name| !tests.iter().any(|test| test.name == **name)) {
        return Err(format!("{list} names {unknown}, but there is no such test"));
    }
    Ok(tests.into_iter().partition(|test| names.contains(&test.name.as_str())))
}

impl Program {
    /// Returns the test program that one of cargo's JSON messages names, if any.
    pub(crate) fn from_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        if message["profile"]["test"] != true {
            return None;
        }
        Some(Self {
            name: message["target"]["name"].as_str()?.to_owned(),
            path: message["executable"].as_str()?.into(),
            folder: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }

    /// Builds a command that runs the program as cargo would.
    pub(crate) fn command(&self) -> Command {
        let mut command = command(&self.path);
        command.current_dir(&self.folder);
        command
    }

    /// Lists the program's tests, without measurements.
    pub(crate) fn tests(&self) -> Result<Vec<Test>, String> {
        let reasons = self.reasons_to_ignore()?;
        let mut tests = Vec::new();
        for name in self.list(&[])? {
            let needs = match reasons.get(&name).map(String::as_str) {
                None => Vec::new(),
                Some("a measurement") => continue,
                Some(reason) => Need::parse_list(reason).map_err(|why| format!("{name}: {why}"))?,
            };
            tests.push(Test { program: self.clone(), name, needs });
        }
        Ok(tests)
    }

    fn list(&self, flags: &[&str]) -> Result<Vec<String>, String> {
        let listed = stdout_of(self.command().arg("--list").args(flags))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Returns the reason of each ignored test. The harness prints it only when it is asked to run that test.
    fn reasons_to_ignore(&self) -> Result<BTreeMap<String, String>, String> {
        let ignored = self.list(&["--ignored"])?;
        if ignored.is_empty() {
            return Ok(BTreeMap::new());
        }
        let output = stdout_of(self.command().arg("--exact").args(&ignored))?;
        let mut reasons = BTreeMap::new();
        for name in ignored {
            let prefix = format!("test {name} ... ignored, ");
            let reason = output.lines().find_map(|line| line.strip_prefix(&prefix));
            let reason = reason.ok_or(format!("{name} is ignored without a reason"))?;
            reasons.insert(name, reason.to_owned());
        }
        Ok(reasons)
    }
}

impl Test {
    /// Returns the test's name behind that of its program.
    pub(crate) fn full_name(&self) -> String {
        format!("{}::{}", self.program.name, self.name)
    }

    /// Returns whether the test's full name contains any of these words.
    pub(crate) fn matches(&self, words: &[impl AsRef<str>]) -> bool {
        words.iter().any(|word| self.full_name().contains(word.as_ref()))
    }

    /// Returns whether the test is in a module `timed`, because it bounds time or loss or keeps the machine busy.
    pub(crate) fn is_timed(&self) -> bool {
        self.name.split("::").any(|module| module == "timed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_executables_with_the_test_profile_are_test_programs() {
        let messages = [artifact_message(false), artifact_message(true), "{}".to_owned()].join("\n");
        assert_eq!(programs(&messages), [Program { name: "weft".into(), path: "/p/x".into(), folder: "/p".into() }]);
    }

    #[test]
    fn a_list_that_names_an_unknown_test_is_refused() {
        let error = split_by_list(Vec::new(), "tests/netns/features.txt").unwrap_err();
        assert!(error.contains("there is no such test"), "{error}");
    }

    fn artifact_message(is_test: bool) -> String {
        format!(
            r#"{{"manifest_path":"/p/Cargo.toml","target":{{"name":"weft","test":true}},"profile":{{"test":{is_test}}},"executable":"/p/x"}}"#
        )
    }
}
