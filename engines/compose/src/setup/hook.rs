//! The lines in a project's own files that make Compose load weft's.
//!
//! They are appended, as a YAML document of their own or as a further assignment, so nothing of the user's is parsed or
//! rewritten.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::Context;
use weft_api::compose::OVERRIDE_FILES;
use weft_api::values::{unquoted, without_remark};

use super::files::{self, Edit};
use super::folder::{FILE, Form, INCLUDE};
use super::storage::absolute;

/// The names of a project's main file, in the order in which Compose looks for them, each with its override file.
const MAIN_FILES: [(&str, &str); 4] = [
    ("compose.yaml", "compose.override.yaml"),
    ("compose.yml", "compose.override.yml"),
    ("docker-compose.yml", "docker-compose.override.yml"),
    ("docker-compose.yaml", "docker-compose.override.yaml"),
];
const DOCUMENT_START: &str = "--- # Added by `weft setup compose`.\n";
/// The file of a project that lists its files, and so has no override file.
pub(super) const VARIABLES: &str = ".env";
const ASSIGNMENT: &str =
    "# Added by `weft setup compose`.\nCOMPOSE_FILE=${COMPOSE_FILE}${COMPOSE_PATH_SEPARATOR:-:}compose.weft.yaml\n";

/// The file of the project that gets weft's lines.
#[derive(Debug)]
pub(super) struct Hook {
    pub(super) file: &'static str,
    pub(super) first_file: PathBuf,
    /// The folder of the project's first file, in which Compose looks for included files.
    pub(super) project_directory: PathBuf,
}

impl Hook {
    /// Returns the hook for the project in the working directory.
    pub(super) fn find() -> anyhow::Result<Self> {
        let variables = files::read_text(VARIABLES)?.unwrap_or_default();
        if let Some(list) = variables.lines().find_map(listed_files) {
            let first = Path::new(list.split([':', ';', ',']).next().unwrap_or_default());
            let project_directory = first.parent().unwrap_or(first).to_owned();
            return Ok(Self { file: VARIABLES, first_file: first.to_owned(), project_directory });
        }
        let (main, of_main_file) = MAIN_FILES.into_iter().find(|(main, _)| Path::new(main).exists()).context(
            "there is no compose.yaml here: run this in the project's folder, or name its files in .env as COMPOSE_FILE",
        )?;
        let file = existing_overrides().next().unwrap_or(of_main_file);
        Ok(Self { file, first_file: main.into(), project_directory: PathBuf::new() })
    }

    /// Returns the project's folder as it stands in the paths that Compose prints.
    pub(super) fn absolute_directory(&self) -> anyhow::Result<PathBuf> {
        let real = env::current_dir().context("cannot find the working directory")?;
        // Compose keeps the symbolic links by which the shell has come here.
        let of_shell = env::var_os("PWD").map(PathBuf::from);
        let of_shell = of_shell.filter(|path| path.is_absolute() && fs::canonicalize(path).is_ok_and(|to| to == real));
        Ok(absolute(&of_shell.unwrap_or(real), &self.project_directory))
    }

    /// Returns a note for each override file that Compose does not load.
    pub(super) fn hidden_overrides(&self) -> Vec<String> {
        if self.file == VARIABLES {
            return Vec::new();
        }
        let hidden = existing_overrides().skip(1);
        hidden.map(|file| format!("Compose ignores {file}: move its lines to the start of {}", self.file)).collect()
    }

    /// Appends the lines that load the folder, in place of those for a single file.
    pub(super) fn add(&self, edit: &mut Edit) -> anyhow::Result<()> {
        let text = files::read(self.file)?.unwrap_or_default();
        let lines = lines_for(self.file, Form::Folder);
        if without(&text, &lines).is_some() {
            return Ok(());
        }
        edit.write(Path::new(self.file), &with(&without_any(self.file, &text).unwrap_or(text), &lines))
    }
}

/// Removes the lines from all files that may have them, and a file that has no others.
pub(super) fn remove_all(edit: &mut Edit) -> anyhow::Result<()> {
    for file in OVERRIDE_FILES.into_iter().chain([VARIABLES]) {
        match files::read(file)?.and_then(|text| without_any(file, &text)) {
            Some(rest) if rest.is_empty() => edit.remove(Path::new(file))?,
            Some(rest) => edit.write(Path::new(file), &rest)?,
            None => {}
        }
    }
    Ok(())
}

fn existing_overrides() -> impl Iterator<Item = &'static str> {
    OVERRIDE_FILES.into_iter().filter(|file| Path::new(file).exists())
}

/// Returns the value that a line of `.env` gives to `COMPOSE_FILE`.
fn listed_files(line: &str) -> Option<&str> {
    let (name, value) = line.trim_start_matches('\u{feff}').split_once(['=', ':'])?;
    let words: Vec<_> = name.split_whitespace().collect();
    matches!(words[..], ["COMPOSE_FILE"] | ["export", "COMPOSE_FILE"]).then(|| unquoted(without_remark(value)))
}

fn lines_for(file: &str, form: Form) -> String {
    match form {
        _ if file == VARIABLES => ASSIGNMENT.to_owned(),
        Form::SingleFile => format!("{DOCUMENT_START}include: [{FILE}]\n"),
        Form::Folder => format!("{DOCUMENT_START}{INCLUDE}"),
    }
}

/// Returns a file's text without the lines of either form; `None` if it has none.
fn without_any(file: &str, text: &[u8]) -> Option<Vec<u8>> {
    [Form::Folder, Form::SingleFile].into_iter().find_map(|form| without(text, &lines_for(file, form)))
}

/// Appends a line break and the lines, in the text's own encoding.
fn with(text: &[u8], lines: &str) -> Vec<u8> {
    let gap = if text.is_empty() { "" } else { "\n" };
    [text, &encoded_like(text, &format!("{gap}{lines}"))].concat()
}

/// Undoes [`with`]; `None` if the text does not have the lines.
fn without(text: &[u8], lines: &str) -> Option<Vec<u8>> {
    let ours = encoded_like(text, lines);
    let (before, rest) = text.split_at(text.windows(ours.len()).position(|window| window == ours)?);
    let after = rest.strip_prefix(ours.as_slice())?;
    if after.is_empty() {
        return Some(before.strip_suffix(encoded_like(text, "\n").as_slice()).unwrap_or(before).to_vec());
    }
    // What the user has added to our document stays in one of its own, since it may repeat keys.
    let start = if lines.starts_with(DOCUMENT_START) && !before.is_empty() { "---\n" } else { "" };
    Some([before, &encoded_like(text, start), after].concat())
}

fn encoded_like(text: &[u8], lines: &str) -> Vec<u8> {
    let lines = if text.contains(&b'\r') { lines.replace('\n', "\r\n") } else { lines.to_owned() };
    match text {
        [0xff, 0xfe, ..] => lines.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        [0xfe, 0xff, ..] => lines.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => lines.into_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OVERRIDE: &str = OVERRIDE_FILES[0];

    #[test]
    fn removing_the_lines_restores_every_byte() {
        for text in [&b""[..], b"a: 1", b"a: 1\n", b"a: \xe4\r\n\r\n", b"\xff\xfea\0:\0\r\0\n\0"] {
            assert_eq!(without_any(OVERRIDE, text), None);
            for form in [Form::SingleFile, Form::Folder] {
                assert_eq!(without_any(OVERRIDE, &with(text, &lines_for(OVERRIDE, form))).as_deref(), Some(text));
            }
        }
    }

    #[test]
    fn lines_that_were_added_later_stay() {
        let edited = [with(b"a: 1", &lines_for(OVERRIDE, Form::Folder)), b"a: 2\n".to_vec()].concat();
        assert_eq!(without_any(OVERRIDE, &edited).unwrap(), b"a: 1\n---\na: 2\n");
    }

    #[test]
    fn the_lines_of_release_0_5_0_are_recognised_and_written_the_same() {
        for (form, recorded) in [
            (Form::Folder, include_str!("../../../../tests/released/0.5.0/compose/folder/compose.override.yaml")),
            (Form::SingleFile, include_str!("../../../../tests/released/0.5.0/compose/single/compose.override.yaml")),
        ] {
            assert!(recorded.contains(weft_api::compose::HOOK_COMMENT));
            assert_eq!(without_any(OVERRIDE, recorded.as_bytes()).unwrap(), b"");
            assert_eq!(with(b"", &lines_for(OVERRIDE, form)), recorded.as_bytes());
        }
    }
}
