//! Shell completions and manual pages, generated from the command-line definition.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_complete::Shell;

/// Prints the completion script for a shell.
pub(crate) fn complete(shell: Shell, command: &Command) -> io::Result<()> {
    match io::stdout().write_all(&script(shell, command)) {
        // A closed pipe is not an error: the reader has all that it wants.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        done => done,
    }
}

/// Generates the completion script. Removes hidden commands first, since the generator would offer them too.
fn script(shell: Shell, command: &Command) -> Vec<u8> {
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let mut offered =
        Command::new("weft").version(env!("CARGO_PKG_VERSION")).args(command.get_arguments()).subcommands(visible);
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut offered, "weft", &mut text);
    text
}

/// Writes the manual pages `weft.1`, `weft-launch.1` and so on.
pub(crate) fn pages(to: &Path, command: Command) -> io::Result<()> {
    std::fs::create_dir_all(to)?;
    clap_mangen::generate_to(command, to)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, ValueEnum};

    use super::*;
    use crate::program::Weft;

    #[test]
    fn every_shell_offers_the_visible_commands_and_each_has_a_page() {
        for shell in Shell::value_variants() {
            let text = String::from_utf8(script(*shell, &Weft::command())).unwrap();
            assert!(text.contains("remove-range"), "{shell}");
            assert!(!text.contains("rmpeer"), "{shell}");
        }
        let dir = tempfile::TempDir::new().unwrap();
        let to = dir.path().join("man1");
        pages(&to, Weft::command()).unwrap();
        let page = std::fs::read_to_string(to.join("weft-launch.1")).unwrap();
        assert!(page.contains("trusted"), "{page}");
        assert!(to.join("weft.1").exists());
    }
}
