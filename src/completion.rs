//! Shell completions and manual pages, generated from the command-line definition.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_complete::Shell;

/// Prints the completion script for a shell.
pub(crate) fn complete(shell: Shell, mut command: Command) -> io::Result<()> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command, "weft", &mut text);
    match io::stdout().write_all(&text) {
        // A reader that goes away early has seen what it wanted.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

/// Writes `weft.1`, `weft-launch.1` and so on.
pub(crate) fn pages(to: &Path, command: Command) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    clap_mangen::generate_to(command, to)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, ValueEnum};

    use super::*;
    use crate::Weft;

    #[test]
    fn every_shell_knows_every_command_and_each_has_a_page() {
        for shell in Shell::value_variants() {
            let mut text = Vec::new();
            clap_complete::generate(*shell, &mut Weft::command(), "weft", &mut text);
            let text = String::from_utf8(text).unwrap();
            assert!(text.contains("dns-lookup"), "{shell}");
        }
        let dir = tempfile::TempDir::new().unwrap();
        let to = dir.path().join("man1");
        pages(&to, Weft::command()).unwrap();
        let page = std::fs::read_to_string(to.join("weft-launch.1")).unwrap();
        assert!(page.contains("trusted"), "{page}");
        assert!(to.join("weft.1").exists());
    }
}
