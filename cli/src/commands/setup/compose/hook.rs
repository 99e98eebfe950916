//! The lines in a project's own files that make Compose load weft's.
//!
//! They are appended, as a YAML document of their own or as a further assignment, so nothing of the user's is parsed or
//! rewritten.

use std::path::Path;

use anyhow::ensure;

use super::files;

/// The names of a project's main file.
const MAIN_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The names of the override file. Compose loads only the first that exists.
const OVERRIDES: [&str; 4] =
    ["compose.override.yml", NEW_OVERRIDE, "docker-compose.override.yml", "docker-compose.override.yaml"];
const NEW_OVERRIDE: &str = "compose.override.yaml";
const INCLUDE: &str = "--- # Added by `weft setup compose`.\ninclude: [compose.weft.yaml]\n";
/// The hook of a project that lists its files in `.env`, and so has no override file.
const IN_VARIABLES: Hook = Hook {
    file: ".env",
    lines: "# Added by `weft setup compose`.\nCOMPOSE_FILE=${COMPOSE_FILE}${COMPOSE_PATH_SEPARATOR:-:}compose.weft.yaml\n",
};

/// A file of the project, and the lines that it needs.
#[derive(Debug)]
pub(super) struct Hook {
    pub(super) file: &'static str,
    lines: &'static str,
}

impl Hook {
    /// Returns the hook for the project in the working directory.
    pub(super) fn find() -> anyhow::Result<Self> {
        let variables = files::read(IN_VARIABLES.file)?.unwrap_or_default();
        if String::from_utf8_lossy(&variables).lines().any(sets_compose_file) {
            return Ok(IN_VARIABLES);
        }
        ensure!(
            MAIN_FILES.iter().any(|file| Path::new(file).exists()),
            "there is no compose.yaml here: run this in the project's folder, or name its files in .env as COMPOSE_FILE"
        );
        let file = OVERRIDES.into_iter().find(|file| Path::new(file).exists()).unwrap_or(NEW_OVERRIDE);
        Ok(Self { file, lines: INCLUDE })
    }

    /// Appends the lines, unless the file has them.
    pub(super) fn add(&self) -> anyhow::Result<()> {
        let text = files::read(self.file)?.unwrap_or_default();
        if without(&text, self.lines).is_some() {
            return Ok(());
        }
        files::write(self.file, &with(&text, self.lines))
    }

    fn remove(&self) -> anyhow::Result<()> {
        match files::read(self.file)?.and_then(|text| without(&text, self.lines)) {
            Some(rest) if rest.is_empty() => files::remove(self.file),
            Some(rest) => files::write(self.file, &rest),
            None => Ok(()),
        }
    }
}

/// Removes the lines from all files that may have them, and a file that has no others.
pub(super) fn remove_all() -> anyhow::Result<()> {
    OVERRIDES.into_iter().try_for_each(|file| Hook { file, lines: INCLUDE }.remove())?;
    IN_VARIABLES.remove()
}

fn sets_compose_file(line: &str) -> bool {
    let name = line.trim_start_matches('\u{feff}').split(['=', ':']).next().unwrap_or_default();
    matches!(name.split_whitespace().collect::<Vec<_>>()[..], ["COMPOSE_FILE"] | ["export", "COMPOSE_FILE"])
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
    let start = if lines == INCLUDE && !before.is_empty() { "---\n" } else { "" };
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

    #[test]
    fn removing_the_lines_restores_every_byte() {
        for text in [&b""[..], b"a: 1", b"a: 1\n", b"a: \xe4\r\n\r\n", b"\xff\xfea\0:\0\r\0\n\0"] {
            assert_eq!(without(text, INCLUDE), None);
            assert_eq!(without(&with(text, INCLUDE), INCLUDE).as_deref(), Some(text));
        }
    }

    #[test]
    fn lines_that_were_added_later_stay() {
        let edited = [with(b"a: 1", INCLUDE), b"a: 2\n".to_vec()].concat();
        assert_eq!(without(&edited, INCLUDE).unwrap(), b"a: 1\n---\na: 2\n");
    }
}
