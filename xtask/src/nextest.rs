//! Builds, lists and runs tests with cargo-nextest, which `.config/nextest.toml` sets up.
//!
//! Only [`build`] needs cargo. The other steps read what it has recorded, and so can run under `sudo`.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, thread};

use serde_json::Value;

use crate::capture::stdout_of;
use crate::needs::{Need, Provisions, Variables};
use crate::packages::cargo_subcommand;
use crate::step::cargo;
use crate::{built, command, failed_at, project_root, write_file};

/// The files in the target folder that describe the test programs and the workspace.
const PROGRAMS: &str = "nextest/programs.json";
const WORKSPACE: &str = "nextest/workspace.json";
/// The link to nextest in the target folder, since nextest is not in the `PATH` of `sudo`.
const LINK: &str = "nextest/cargo-nextest";
/// The number of tests that run side by side beyond one per processor, since they mostly wait.
const EXTRA_JOBS: usize = 6;

/// A test that a plain `cargo test` ignores for what it needs.
#[derive(Debug)]
pub struct Test {
    pub program: PathBuf,
    /// The folder of the program's package, in which it expects to run.
    pub folder: PathBuf,
    pub name: String,
    pub needs: Vec<Need>,
}

/// Builds the test programs that cargo's arguments select, and records them for the other steps.
pub fn build(selection: &str) -> Result<(), String> {
    let nextest = cargo_subcommand("cargo-nextest")?;
    let list = format!("nextest list --locked --list-type binaries-only --message-format json {selection}");
    write_file(&built(PROGRAMS)?, cargo("build", &list).output()?)?;
    let workspace = stdout_of(command("cargo").args(["metadata", "--locked", "--no-deps", "--format-version=1"]))?;
    write_file(&built(WORKSPACE)?, workspace)?;
    let link = built(LINK)?;
    let _ = fs::remove_file(&link);
    symlink(nextest, &link).map_err(failed_at(&link))?;
    // The user must be able to delete the report that root writes.
    let reports = built("nextest/default")?;
    fs::create_dir_all(&reports).map_err(failed_at(&reports))
}

/// Builds one of the test programs in `tests/`, and returns its path.
pub fn build_program(name: &str) -> Result<PathBuf, String> {
    build(&format!("--test {name}"))?;
    let record = built(PROGRAMS)?;
    let programs = parse(&fs::read_to_string(&record).map_err(failed_at(&record))?)?;
    path_in(&programs["rust-binaries"][format!("weft::{name}")], "binary-path")
}

/// Returns the filter for the tests in a list, which has a test's name on each line and comments after `#`.
pub(crate) fn filter_of_list(list: &str) -> Result<String, String> {
    let path = project_root().join(list);
    let text = fs::read_to_string(&path).map_err(failed_at(&path))?;
    let names: Vec<&str> = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let filter = filter_of_names(names.iter().copied());
    let found = matching(&filter)?;
    match names.iter().find(|name| !found.iter().any(|found| found == *name)) {
        Some(unknown) => Err(format!("{list} names {unknown}, but there is no such test")),
        None => Ok(filter),
    }
}

/// Returns the filter for the tests with one of these words in their name.
pub fn filter_of_words(words: &[impl AsRef<str>]) -> String {
    any_of(words.iter().map(|word| format!("test(~{0})", word.as_ref())))
}

/// Returns the filter for the tests with exactly these names.
pub(crate) fn filter_of_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    any_of(names.map(|name| format!("test(={name})")))
}

fn any_of(filters: impl Iterator<Item = String>) -> String {
    format!("(none(){})", filters.map(|filter| format!(" | {filter}")).collect::<String>())
}

/// Lists the tests with needs that match a filter.
pub fn with_needs(filter: &str) -> Result<Vec<Test>, String> {
    let mut list = nextest("list", filter)?;
    let list = parse(&stdout_of(list.args(["--run-ignored=only", "--message-format=json"]))?)?;
    let mut tests = Vec::new();
    for suite in list["rust-suites"].as_object().into_iter().flat_map(|suites| suites.values()) {
        let cases = suite["testcases"].as_object().into_iter().flatten();
        let names: Vec<&String> =
            cases.filter(|(_, case)| case["filter-match"]["status"] == "matches").map(|(name, _)| name).collect();
        if names.is_empty() {
            continue;
        }
        let program = path_in(suite, "binary-path")?;
        // Only the test program knows why it ignores a test, and says so when it is asked to run that test.
        let output = stdout_of(command(&program).arg("--exact").args(&names))?;
        let reasons = reasons_to_ignore(&output);
        for name in names {
            let reason = reasons.get(name.as_str()).ok_or(format!("{name} is ignored without a reason"))?;
            let needs = Need::parse_list(reason).map_err(|why| format!("{name}: {why}"))?;
            tests.push(Test { program: program.clone(), folder: path_in(suite, "cwd")?, name: name.clone(), needs });
        }
    }
    Ok(tests)
}

fn reasons_to_ignore(output: &str) -> BTreeMap<&str, &str> {
    output.lines().filter_map(|line| line.strip_prefix("test ")?.split_once(" ... ignored, ")).collect()
}

/// Runs the tests without needs that match a filter.
pub(crate) fn run_without_needs(filter: &str) -> Result<(), String> {
    run(nextest("run", filter)?.arg("--profile=without-needs"))
}

/// Runs the tests with needs that match a filter.
pub(crate) fn run_with_needs(filter: &str) -> Result<(), String> {
    meet_needs_and_run(filter, "--run-ignored=only", Vec::new())
}

/// Runs all tests that match a filter, with these variables.
pub(crate) fn run_all(filter: &str, variables: Variables) -> Result<(), String> {
    meet_needs_and_run(filter, "--run-ignored=all", variables)
}

/// Runs the tests whose needs this machine can meet, and names the others.
fn meet_needs_and_run(filter: &str, run_ignored: &str, variables: Variables) -> Result<(), String> {
    let tests = with_needs(filter)?;
    let provisions = Provisions::make(tests.iter().flat_map(|test| test.needs.iter().copied()));
    let left_out: Vec<(&str, Need)> =
        tests.iter().filter_map(|test| Some((test.name.as_str(), provisions.first_unmet(&test.needs)?))).collect();
    let runnable = format!("({filter}) - {}", filter_of_names(left_out.iter().map(|(name, _)| *name)));
    let outcome = run(nextest("run", &runnable)?.arg(run_ignored).envs(variables).envs(provisions.variables.clone()));
    outcome.and(provisions.report(&left_out))
}

/// Returns the names of all tests that match a filter.
pub(crate) fn matching(filter: &str) -> Result<Vec<String>, String> {
    let list = stdout_of(nextest("list", filter)?.args(["--run-ignored=all", "--message-format=oneline"]))?;
    Ok(list.lines().filter_map(|line| line.split_once(' ')).map(|(_program, name)| name.to_owned()).collect())
}

fn run(nextest: &mut Command) -> Result<(), String> {
    if env::var_os("NEXTEST_TEST_THREADS").is_none() {
        let jobs = thread::available_parallelism().map_or(1, NonZeroUsize::get) + EXTRA_JOBS;
        nextest.arg(format!("--test-threads={jobs}"));
    }
    let status = nextest.arg("--no-tests=pass").status().map_err(|error| format!("cargo-nextest: {error}"))?;
    if status.success() { Ok(()) } else { Err("the tests that are named above have failed".to_owned()) }
}

fn nextest(action: &str, filter: &str) -> Result<Command, String> {
    let mut nextest = command(built(LINK)?);
    nextest.args(["nextest", action, "--filterset", filter]);
    nextest.arg("--binaries-metadata").arg(built(PROGRAMS)?).arg("--cargo-metadata").arg(built(WORKSPACE)?);
    Ok(nextest)
}

fn parse(json: &str) -> Result<Value, String> {
    serde_json::from_str(json).map_err(|error| format!("cannot read the list of cargo-nextest: {error}"))
}

fn path_in(program: &Value, field: &str) -> Result<PathBuf, String> {
    program[field].as_str().map(PathBuf::from).ok_or(format!("cargo-nextest lists a program without {field}"))
}
