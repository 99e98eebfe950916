//! The project's folders and files, and commands that run in it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// Returns the project's top folder.
pub fn project_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the path of a file in cargo's target folder, which holds this program as `debug/xtask`.
pub fn built(relative_path: &str) -> Result<PathBuf, String> {
    let xtask = own_program()?;
    let target = xtask.ancestors().nth(2).ok_or("xtask is not in a target folder")?;
    Ok(target.join(relative_path))
}

pub(crate) fn own_program() -> Result<PathBuf, String> {
    env::current_exe().map_err(|e| format!("cannot find the path of xtask: {e}"))
}

/// Returns a function for `map_err` that puts the path in front of an I/O error.
pub fn failed_at(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Writes a file, and creates the folders above it.
pub fn write_file(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), String> {
    fs::create_dir_all(path.parent().unwrap_or(path)).and_then(|()| fs::write(path, contents)).map_err(failed_at(path))
}

/// Waits for the lock on a file, and holds it until the result is dropped.
pub fn lock(path: &Path) -> Result<File, String> {
    let file = File::create(path).map_err(failed_at(path))?;
    file.lock().map_err(failed_at(path))?;
    Ok(file)
}

/// Builds a command without the variables that cargo sets for xtask's own package. With them, some crates and all their
/// dependents would be rebuilt whenever cargo is run by hand in between.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // xtask may be run from any folder of the project.
    command.current_dir(project_root());
    let names = env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| is_package_variable(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command
}

fn is_package_variable(name: &str) -> bool {
    name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
}

/// Formats a command as it would be typed, without quoting.
pub fn command_line(command: &Command) -> String {
    let words: Vec<_> =
        [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_string_lossy()).collect();
    words.join(" ")
}
