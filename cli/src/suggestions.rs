//! Suggestions for unknown commands.
//!
//! clap suggests any similar spelling. It would answer `weft restart` with `reset`, which destroys the network, so
//! destructive commands are never suggested.

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Commands that users know from other tools, and their equivalents here.
const USUAL: [(&[&str], &str); 7] = [
    (
        &["restart"],
        "`weft stop`, then `weft launch`; or `systemctl restart weft`",
    ),
    (&["start", "up", "run"], "`weft launch`"),
    (&["down", "kill"], "`weft stop`"),
    (
        &["rm", "remove", "delete", "del"],
        "`weft detach CONTAINER` takes a container off the network, `weft forget HOST` stops connecting to a host",
    ),
    (
        &["ls", "list"],
        "`weft ps` lists containers, `weft status` the rest",
    ),
    (&["join", "add"], "`weft connect HOST`"),
    (
        &["log", "logs"],
        "`journalctl -u weft`, or /var/lib/weft/weft.log",
    ),
];
const DESTRUCTIVE: [&str; 6] = ["reset", "revoke", "rmpeer", "rmrange", "stop", "forget"];

/// An error that names the equivalent of an unknown command, where clap's suggestion would mislead.
pub(crate) fn for_unknown_command(error: &Error) -> Option<Error> {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    let usual = USUAL
        .iter()
        .find(|(names, _)| names.contains(&typed.as_str()));
    let proposed = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::String(one)) => std::slice::from_ref(one),
        Some(ContextValue::Strings(some)) => some.as_slice(),
        _ => &[],
    };
    let misleads = proposed
        .iter()
        .any(|name| DESTRUCTIVE.contains(&name.as_str()));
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
        let error = Weft::command().try_get_matches_from(["weft", typed]);
        let error = error.unwrap_err();
        for_unknown_command(&error).unwrap_or(error).to_string()
    }

    #[test]
    fn no_typing_error_is_answered_with_a_command_that_destroys() {
        let typed = [
            "restart", "delete", "remove", "rm", "rest", "rese", "revok", "rmper", "sto", "forge",
        ];
        for typed in typed {
            let answer = answer(typed);
            let proposes = |name: &&str| answer.contains(&format!("'{name}'"));
            assert!(!DESTRUCTIVE.iter().any(proposes), "{typed}: {answer}");
        }
        assert!(answer("restart").contains("weft launch"));
        assert!(answer("statu").contains("'status'"));
    }
}
