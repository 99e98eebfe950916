//! The origin of flag values that were not on the command line.

use clap::error::{ContextKind, ContextValue};
use clap::{Command, Error};

/// The command whose arguments are the router's settings.
pub(crate) const LAUNCH: &str = "launch";

/// What weft.service gives `weft launch` as arguments.
const ARGS: &str = "WEFT_ARGS";
/// Variables that belong to no flag.
const OTHERS: [&str; 11] = [
    ARGS,
    "WEFT_CALLED_AS_WEAVE",
    "WEFT_CIDR",
    "WEFT_CONFIG",
    "WEFT_NETWORK",
    "WEFT_NO_MULTICAST_ROUTE",
    "WEFT_NO_REWRITE_HOSTS",
    "WEFT_REVIVED",
    "WEFT_RUNC",
    "WEFT_WATCHED",
    "WEFT_WITHOUT_DNS",
];
/// Prefixes of the variables that Kubernetes sets for a service named `weft`, and that tests set.
const NOT_MEANT_FOR_US: [&str; 4] = ["WEFT_SERVICE_", "WEFT_PORT_", "WEFT_TEST_", "WEFT_RELEASED"];

/// Notes on variables that look like weft's but are unknown or have no effect here, since the user relies on them.
pub fn unknown(definition: &Command, set: impl Iterator<Item = String>) -> Vec<String> {
    let mut known: Vec<String> = OTHERS.iter().map(|&name| name.to_owned()).collect();
    let mut commands = vec![definition];
    while let Some(command) = commands.pop() {
        let variables = command.get_arguments().filter_map(clap::Arg::get_env);
        known.extend(variables.map(|name| name.to_string_lossy().into_owned()));
        commands.extend(command.get_subcommands());
    }
    let letters = |name: &str| name.replace('_', "");
    set.filter(|name| {
        let foreign = NOT_MEANT_FOR_US.iter().any(|start| name.starts_with(start));
        name.starts_with("WEFT_") && !foreign && !known.contains(name)
    })
    .map(|name| {
        let meant = known.iter().find(|known| letters(known) == letters(&name));
        let hint = match meant {
            Some(meant) => format!("{meant} is"),
            None => "`weft launch --help` lists those that are".to_owned(),
        };
        format!("{name} has no effect, weft has no such variable: {hint}")
    })
    .chain(unused_args())
    .collect()
}

/// A note if `WEFT_ARGS` is set but was not expanded into arguments.
fn unused_args() -> Option<String> {
    let words = std::env::var(ARGS).ok()?;
    let given: Vec<_> = std::env::args_os().collect();
    let given = given.join(" ".as_ref());
    is_left_out(&words, &given.to_string_lossy()).then(|| {
        format!("{ARGS} has no effect here, only weft.service reads it: pass its contents as arguments to `weft launch`")
    })
}

/// Whether any of these words is missing from the arguments, whose quotes have been removed.
fn is_left_out(words: &str, given: &str) -> bool {
    let mut words = words.split_whitespace();
    !words.all(|word| given.contains(&word.replace(['"', '\''], "")))
}

/// The flags that were set by a variable or by the configuration file, each with its origin.
#[derive(Debug, Default)]
pub struct Variables(Vec<(String, String)>);

impl Variables {
    /// Records the origin of a flag's value.
    pub(crate) fn add(&mut self, flag: String, origin: String) {
        self.0.push((flag, origin));
    }

    /// Where the value of a flag comes from, unless it was typed.
    pub(crate) fn origin(&self, flag: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(given, _)| given == flag)
            .map(|(_, origin)| origin.as_str())
    }

    /// Replaces the flags in a text with the variables that set them.
    pub fn named(&self, text: &str) -> String {
        let named = |word: &str| {
            self.0
                .iter()
                .find_map(|(flag, variable)| {
                    let rest = word.strip_prefix(flag.as_str())?;
                    let whole = !rest.starts_with(|c: char| c.is_alphanumeric() || c == '-');
                    whole.then(|| format!("{variable}{rest}"))
                })
                .unwrap_or_else(|| word.to_owned())
        };
        text.split(' ').map(named).collect::<Vec<_>>().join(" ")
    }

    /// Rewrites an error to name the variable that the value came from.
    pub(crate) fn blame(&self, mut error: Error) -> Error {
        let blamed = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(arg)) => arg
                .split([' ', '['])
                .next()
                .and_then(|flag| self.origin(flag)),
            _ => None,
        };
        if let Some(variable) = blamed {
            let variable = ContextValue::String(variable.to_owned());
            error.insert(ContextKind::InvalidArg, variable);
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_that_nobody_reads_are_named() {
        let flag = clap::Arg::new("file")
            .long("file")
            .env("WEFT_PASSWORD_FILE");
        let definition = Command::new("weft").subcommand(Command::new("launch").arg(flag));
        let set = [
            "HOME",
            "WEFT_PASSWORD_FILE",
            "WEFT_PASSWORDFILE",
            "WEFT_PEERS",
            "WEFT_CIDR",
            "WEFT_PORT_80_TCP",
        ];
        let notes = unknown(&definition, set.iter().map(|&name| name.to_owned()));
        assert_eq!(notes.len(), 2, "{notes:?}");
        assert!(notes[0].ends_with(": WEFT_PASSWORD_FILE is"), "{notes:?}");
        assert!(notes[1].starts_with("WEFT_PEERS "), "{notes:?}");
    }

    #[test]
    fn words_that_are_no_arguments_are_noticed() {
        let words = "--nickname='web 1' h1";
        assert!(!is_left_out(words, "weft launch --nickname=web 1 h1"));
        assert!(is_left_out(words, "weft launch") && !is_left_out("", "weft launch"));
    }

    #[test]
    fn an_error_names_the_variable_that_was_used() {
        let variables = Variables(vec![("--port".to_owned(), "WEFT_PORT".to_owned())]);
        let message = variables.named("--fastdp-port 1 is the --port of --port: no");
        assert_eq!(message, "--fastdp-port 1 is the WEFT_PORT of WEFT_PORT: no");
    }
}
