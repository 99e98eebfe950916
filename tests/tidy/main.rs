//! Checks the rules that the compiler does not: which crate may use which, and the conventions of source and manual.

mod circles;
mod layers;

use std::fs;
use std::path::{Path, PathBuf};

/// Words that mark unfinished work.
const UNFINISHED: &[&str] = &["TO\u{44}O", "FI\u{58}ME", "XX\u{58}", "unimpl\u{65}mented!", "#[ign\u{6f}re"];

#[test]
fn every_source_file_starts_with_a_module_comment() {
    let undocumented: Vec<_> = sources()
        .into_iter()
        .filter(|path| {
            let text = fs::read_to_string(path).unwrap();
            !text.lines().find(|line| !line.starts_with("#!")).is_some_and(|line| line.starts_with("//!"))
        })
        .collect();
    assert!(undocumented.is_empty(), "no //! line at the top of {undocumented:?}");
}

#[test]
fn every_library_but_linux_forbids_unsafe_code() {
    for path in sources().iter().filter(|path| path.ends_with("src/lib.rs")) {
        let text = fs::read_to_string(path).unwrap();
        assert_eq!(text.contains("#![forbid(unsafe_code)]"), !path.ends_with("linux/src/lib.rs"), "{path:?}");
    }
}

#[test]
fn sources_have_no_unfinished_work_markers_or_unexplained_ignored_tests() {
    let mut found = Vec::new();
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        for (number, line) in text.lines().enumerate() {
            let reason = line.trim().strip_circumfix("#[ign\u{6f}re = \"", "\"]");
            // `cargo xtask docker-bench` runs the measurement, and `cargo xtask test` refuses a need that it does not
            // know.
            let is_run_by_xtask =
                reason.is_some_and(|reason| reason == "a measurement" || reason.starts_with("needs "));
            if !is_run_by_xtask && UNFINISHED.iter().any(|word| line.contains(word)) {
                found.push(format!("{}:{}: {line}", path.display(), number + 1));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn every_test_named_in_the_faults_page_exists() {
    let page = fs::read_to_string(root().join("docs/internals/faults.md")).unwrap();
    let quoted = page.split('`').skip(1).step_by(2);
    let named: Vec<_> = quoted.filter(|word| word.contains('_') && !word.contains(' ')).collect();
    assert!(named.len() > 30, "the page is not what this test reads");
    let texts: Vec<_> = sources().into_iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut missing = Vec::new();
    for name in named {
        let definition = format!("fn {name}(");
        if !texts.iter().any(|text| text.contains(&definition)) {
            missing.push(name);
        }
    }
    assert!(missing.is_empty(), "no such tests: {missing:?}");
}

#[test]
fn every_link_of_the_manual_leads_to_a_page_and_a_heading() {
    let mut broken = Vec::new();
    for page in files(".md") {
        let text = fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains(':')) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.clone() } else { page.with_file_name(path) };
            if !target.exists() || !(anchor.is_empty() || has_anchor(&target, anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

fn has_anchor(page: &Path, wanted: &str) -> bool {
    anchors(&fs::read_to_string(page).unwrap()).any(|anchor| anchor == wanted)
}

/// Returns the anchors of a page's headings, as GitHub generates them.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    page.lines().filter(|line| line.starts_with('#')).map(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    })
}

#[test]
fn the_systemd_unit_restarts_weft_without_a_start_limit() {
    let unit = fs::read_to_string(root().join("dist/weft.service")).unwrap();
    // systemd ignores a setting that is in another section than its own.
    let (general, service) = unit.split_once("\n[Service]\n").unwrap();
    assert!(general.lines().any(|line| line == "StartLimitIntervalSec=0"));
    assert!(service.lines().any(|line| line == "Restart=on-failure"));
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<PathBuf> {
    files(".rs")
}

fn files(suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                folders.push(path);
            } else if name.ends_with(suffix) {
                found.push(path);
            }
        }
    }
    assert!(found.len() > 20, "the sources are not where this test looks");
    found
}
