//! Finds the files of the setup that Git would leave out of a commit.
//!
//! Many repositories ignore the override file. A checkout without it loads none of weft's files, and starts all services.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use weft_terminal::output::joined;

use super::hook::VARIABLES;

/// Returns a sentence if Git ignores any of these files, or a file in one of these folders. The paths are relative to
/// `directory`.
pub(super) fn describe_ignored(directory: &Path, paths: &[&Path]) -> Option<String> {
    let ignored = Vec::from_iter(paths.iter().filter(|path| is_any_ignored(directory, path)));
    if ignored.is_empty() {
        return None;
    }
    let mut remedies = Vec::new();
    let to_add = ignored.iter().filter(|path| path.as_os_str() != VARIABLES);
    let to_add = joined(to_add.map(|path| path.display()), " ");
    if !to_add.is_empty() {
        remedies.push(format!("run `git add -f {to_add}`"));
    }
    // That file mostly has secrets, which must not be committed.
    if ignored.iter().any(|path| path.as_os_str() == VARIABLES) {
        remedies.push(format!("run `weft setup compose` in each checkout, which adds weft's line to its {VARIABLES}"));
    }
    Some(format!(
        "Git ignores {}, without which a checkout on another host lacks weft's settings: {}",
        joined(ignored.iter().map(|path| path.display()), " and "),
        joined(remedies, ", and ")
    ))
}

/// Asks Git, which counts no tracked file as ignored. Without Git or a repository, nothing is ignored.
fn is_any_ignored(directory: &Path, path: &Path) -> bool {
    let mut git = Command::new("git");
    git.current_dir(directory).args(["check-ignore", "--"]).args(files_in(directory, path));
    git.stdin(Stdio::null()).output().is_ok_and(|output| output.status.success())
}

fn files_in(directory: &Path, path: &Path) -> Vec<PathBuf> {
    match directory.join(path).read_dir() {
        Ok(entries) => entries.flatten().flat_map(|entry| files_in(directory, &path.join(entry.file_name()))).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn ignored_files_are_named_until_they_are_tracked() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::create_dir_all(directory.join(".weft/shop")).unwrap();
        for (name, text) in [
            (".gitignore", "*.override.yaml\n.env\n*.json\n"),
            ("compose.override.yaml", ""),
            (".env", ""),
            (".weft/.gitignore", "!.env\n"),
            (".weft/shop/.env", ""),
            (".weft/placement.json", ""),
        ] {
            fs::write(directory.join(name), text).unwrap();
        }
        let paths = ["compose.override.yaml", "compose.weft.yaml", ".weft"].map(Path::new);
        assert_eq!(describe_ignored(directory, &paths), None);

        git(directory, &["init"]);
        let note = describe_ignored(directory, &paths).unwrap();
        assert!(note.ends_with("run `git add -f compose.override.yaml .weft`"), "{note}");
        git(directory, &["add", "-f", "compose.override.yaml", ".weft/placement.json"]);
        assert_eq!(describe_ignored(directory, &paths), None);

        let note = describe_ignored(directory, &[Path::new(".env")]).unwrap();
        assert!(note.starts_with("Git ignores .env") && !note.contains("git add"), "{note}");
    }

    fn git(directory: &Path, arguments: &[&str]) {
        assert!(Command::new("git").current_dir(directory).args(arguments).output().unwrap().status.success());
    }
}
