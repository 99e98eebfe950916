//! Suggestions for unknown commands.
//!
//! clap suggests any similar spelling. It would answer `weft rest` with `reset`, which destroys the network, so
//! destructive commands are never suggested.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

/// Commands that users know from other tools, and their equivalents here.
const USUAL: [(&[&str], &str); 6] = [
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
const DESTRUCTIVE: [&str; 7] = ["reset", "revoke", "rmpeer", "rmrange", "stop", "down", "forget"];

/// An error that names the equivalent of an unknown command, where clap's suggestion would mislead. Within a
/// group such as `weft policy`, it lists the group's commands.
pub(crate) fn for_unknown_command(error: &Error, definition: &Command, words: &[OsString]) -> Option<Error> {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let before = words.iter().skip(1).take_while(|word| *word != typed.as_str());
    let group = before.filter_map(|word| definition.find_subcommand(word)).find(|group| group.has_subcommands());
    if let Some(group) = group {
        let shown = group.get_subcommands().filter(|command| !command.is_hide_set());
        let names: Vec<_> = shown.map(Command::get_name).collect();
        let (group, names) = (group.get_name(), names.join(", "));
        let text = format!("`weft {group}` has no command `{typed}`, but these: {names}\n");
        return Some(Error::raw(ErrorKind::InvalidSubcommand, text));
    }
    let usual = USUAL.iter().find(|(names, _)| names.contains(&typed.as_str()));
    let proposed = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::String(one)) => std::slice::from_ref(one),
        Some(ContextValue::Strings(some)) => some.as_slice(),
        _ => &[],
    };
    let misleads = proposed.iter().any(|name| DESTRUCTIVE.contains(&name.as_str()));
    let hint = match usual {
        Some((_, does)) => *does,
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
    fn within_a_group_its_own_commands_are_named() {
        let answer = answer("policy del db");
        assert!(answer.contains("remove") && !answer.contains("detach"), "{answer}");
    }

    #[test]
    fn no_typing_error_is_answered_with_a_command_that_destroys() {
        let typed = ["dow", "delete", "remove", "rm", "rest", "rese", "revok", "rmper", "sto", "forge"];
        for typed in typed {
            let answer = answer(typed);
            let proposes = |name: &&str| answer.contains(&format!("'{name}'"));
            assert!(!DESTRUCTIVE.iter().any(proposes), "{typed}: {answer}");
        }
        assert!(answer("start").contains("weft launch"));
        assert!(answer("statu").contains("'status'"));
    }
}
