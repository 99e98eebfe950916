//! The layout of `weft --help`: commands under headings, which clap cannot do by itself.

use std::fmt::Write;

use clap::Command;

/// The headings of the help, each with the commands that are listed under it.
const HEADINGS: [(&str, &[&str]); 4] = [
    ("Get started", &["launch", "connect", "invite", "join", "status", "restart", "stop", "uninstall"]),
    ("Containers", &["ps", "setup", "project", "attach", "detach"]),
    (
        "Manage",
        &["host", "network", "dns", "service", "policy", "gateway", "apply", "export", "admin", "settings", "reset"],
    ),
    ("Diagnose", &["check", "events", "trace", "debug"]),
];
/// The other commands that are not hidden, which share one line.
const MORE: [&str; 7] = ["env", "password", "migrate", "probe", "lab", "completion", "version"];

/// An extension of [`Command`], so that the `#[command]` attribute can apply the grouped help layout.
pub(crate) trait Headings {
    /// Lists the subcommands under their headings.
    fn with_headings(self) -> Self;
}

impl Headings for Command {
    fn with_headings(self) -> Self {
        let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
        for (heading, names) in HEADINGS {
            let _ = writeln!(text, "\n{heading}:");
            for name in names {
                let about = self.find_subcommand(name).and_then(Command::get_about);
                let _ = writeln!(text, "  {name:<10}{}", about.cloned().unwrap_or_default());
            }
        }
        let more = MORE.join(", ");
        let _ = write!(text, "\nMore: {more}\n\nOptions:\n{{options}}{{after-help}}");
        self.help_template(text)
            .after_help("`weft COMMAND -h` summarises a command, and `weft COMMAND --help` has all its options.")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ffi::OsString;
    use std::{env, fs};

    use clap::CommandFactory;

    use super::*;
    use crate::program::Weft;
    use crate::values;

    #[test]
    fn the_help_names_every_command_that_is_not_hidden() {
        let listed = HEADINGS.iter().flat_map(|(_, names)| *names).chain(&MORE);
        let definition = Weft::command();
        let visible: BTreeSet<&str> = visible(&definition).map(Command::get_name).collect();
        assert_eq!(listed.copied().collect::<BTreeSet<_>>(), visible);
    }

    #[test]
    fn every_group_with_list_accepts_ls_and_rm() {
        let definition = Weft::command();
        let nouns = visible(&definition).filter(|noun| noun.find_subcommand("list").is_some());
        let nouns: Vec<_> =
            nouns.map(|noun| noun.find_subcommand("ls").is_some() && noun.find_subcommand("rm").is_some()).collect();
        assert!(nouns.len() >= 8 && !nouns.contains(&false), "{nouns:?}");
    }

    /// Also compares the help with its snapshot, which `UPDATE_SNAPSHOTS=1` overwrites.
    #[test]
    fn every_short_help_fits_two_screens() {
        let mut all = String::new();
        short_helps(&Weft::command(), &["weft"], &mut all);
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/snapshots/help.txt");
        if env::var_os("UPDATE_SNAPSHOTS").is_some() {
            fs::write(path, &all).unwrap();
        }
        // Lines break by the width of the terminal that runs the test.
        let snapshot = fs::read_to_string(path).unwrap();
        assert!(snapshot.split_whitespace().eq(all.split_whitespace()), "the help has changed:\n{all}");
        for help in snapshot.split("\n$ ") {
            assert!(help.lines().count() <= 50, "{help}");
        }
    }

    fn short_helps(command: &Command, path: &[&str], all: &mut String) {
        let words: Vec<OsString> = path.iter().chain(&["-h"]).map(Into::into).collect();
        let help = values::parse::<Weft>(&words).err().unwrap();
        write!(all, "\n$ {} -h\n{help}", path.join(" ")).unwrap();
        for sub in visible(command) {
            short_helps(sub, &[path, &[sub.get_name()]].concat(), all);
        }
    }

    fn visible(command: &Command) -> impl Iterator<Item = &Command> {
        command.get_subcommands().filter(|sub| !sub.is_hide_set())
    }
}
