//! Suggestions for unknown commands.
//!
//! clap suggests any similar spelling. It would answer `weft rest` with `reset`, which destroys the network, so
//! destructive commands are never suggested.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

/// Commands that users know from other tools, and their equivalents here.
const EQUIVALENTS: [(&[&str], &str); 6] = [
    (&["start", "run"], "`weft launch`"),
    (&["kill"], "`weft stop`"),
    (
        &["rm", "remove", "delete", "del"],
        "`weft detach CONTAINER` takes a container off the network, `weft host remove HOST` removes a dead host",
    ),
    (&["ls", "list"], "`weft ps` lists containers, `weft host list` hosts"),
    (&["add"], "`weft host connect HOST`"),
    (&["log", "logs"], "`journalctl -u weft`, or /var/lib/weft/weft.log"),
];
const DESTRUCTIVE: [&str; 5] = ["reset", "rmpeer", "stop", "down", "forget"];

/// Returns an error that names the equivalent of an unknown command, where clap's suggestion would mislead. Within a
/// group such as `weft policy`, it lists the group's commands.
pub(crate) fn for_unknown_command(error: &Error, definition: &Command, words: &[OsString]) -> Option<Error> {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };

    let group = words
        .iter()
        .skip(1)
        .take_while(|word| *word != typed.as_str())
        .filter_map(|word| definition.find_subcommand(word))
        .find(|command| command.has_subcommands());
    if let Some(group) = group {
        let names: Vec<_> =
            group.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let text =
            format!("`weft {}` has no command `{typed}`; its commands are: {}\n", group.get_name(), names.join(", "));
        return Some(Error::raw(ErrorKind::InvalidSubcommand, text));
    }

    let equivalent = EQUIVALENTS.iter().find(|(names, _)| names.contains(&typed.as_str()));
    let proposed = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::String(name)) => std::slice::from_ref(name),
        Some(ContextValue::Strings(names)) => names.as_slice(),
        _ => &[],
    };
    let misleads = proposed.iter().any(|name| DESTRUCTIVE.contains(&name.as_str()));
    let hint = match equivalent {
        Some((_, advice)) => *advice,
        None if misleads => "`weft --help` lists the commands",
        None => return None,
    };
    let text = format!("there is no command `{typed}`: {hint}\n");
    Some(Error::raw(ErrorKind::InvalidSubcommand, text))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::ClientCommand;

    #[derive(Parser)]
    struct Weft {
        #[command(subcommand)]
        _command: ClientCommand,
    }

    fn answer(typed: &str) -> String {
        let words: Vec<_> = ["weft"].into_iter().chain(typed.split(' ')).map(OsString::from).collect();
        let error = Weft::command().try_get_matches_from(&words).unwrap_err();
        for_unknown_command(&error, &Weft::command(), &words).unwrap_or(error).to_string()
    }

    #[test]
    fn unknown_subcommand_lists_the_commands_of_its_group() {
        let answer = answer("policy del db");
        assert!(answer.contains("remove") && !answer.contains("detach"), "{answer}");
    }

    #[test]
    fn typos_never_suggest_a_destructive_command() {
        let typed = ["dow", "delete", "remove", "rm", "rest", "rese", "revok", "rmper", "sto", "forge"];
        for typed in typed {
            let answer = answer(typed);
            assert!(!DESTRUCTIVE.iter().any(|name| answer.contains(&format!("'{name}'"))), "{typed}: {answer}");
        }
        assert!(answer("start").contains("weft launch"));
        assert!(answer("statu").contains("'status'"));
    }
}
