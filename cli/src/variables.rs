//! weft's environment variables: warns of unknown ones, and names the variable or file that a faulty value came from.

use clap::error::{ContextKind, ContextValue};
use clap::{Command, Error};
use weft_settings::{Settings, Source};

/// The variable with further arguments of `weft launch`, for the service.
pub const ARGS: &str = "WEFT_ARGS";
/// The variable in which the service's first process passes the line numbers and warnings of its environment file on.
pub const SOURCES: &str = "WEFT_SOURCES";
const PREFIX: &str = "WEFT_";
/// Variables that belong to no flag.
const VARIABLES_WITHOUT_FLAG: [&str; 13] = [
    ARGS,
    SOURCES,
    "WEFT_CALLED_AS_WEAVE",
    "WEFT_CIDR",
    "WEFT_CONFIG",
    "WEFT_NETWORK",
    "WEFT_NO_MULTICAST_ROUTE",
    "WEFT_NO_REWRITE_HOSTS",
    "WEFT_REVIVED",
    "WEFT_RUNC",
    "WEFT_STDIN_IS_ROUTER",
    "WEFT_WATCHED",
    "WEFT_WITHOUT_DNS",
];
/// Prefixes of the variables that tests set.
const TEST_PREFIXES: [&str; 3] = ["WEFT_TEST_", "WEFT_RELEASED", "WEFT_SEEDS"];
/// The minimum Jaro similarity of two names, from 0 to 1, for one to be suggested for the other.
const MIN_SIMILARITY: f64 = 0.8;

/// The names of all variables that weft reads.
#[derive(Debug)]
pub struct KnownVariables(Vec<String>);

impl KnownVariables {
    /// Collects the variables of all commands in this definition, and those that belong to no flag.
    pub fn of(definition: &Command) -> Self {
        let mut known: Vec<String> = VARIABLES_WITHOUT_FLAG.iter().map(|&name| name.to_owned()).collect();
        let mut commands = vec![definition];
        while let Some(command) = commands.pop() {
            let variables = command.get_arguments().filter_map(clap::Arg::get_env);
            known.extend(variables.map(|name| name.to_string_lossy().into_owned()));
            commands.extend(command.get_subcommands());
        }
        Self(known)
    }

    /// Returns a warning if the variable has weft's prefix but weft does not read it.
    pub fn warning_if_unknown(&self, name: &str) -> Option<String> {
        let is_known =
            self.0.iter().any(|known| known == name) || TEST_PREFIXES.iter().any(|start| name.starts_with(start));
        if is_known || !name.to_uppercase().starts_with(PREFIX) {
            return None;
        }
        let hint = match self.nearest(name) {
            Some(meant) => format!("did you mean {meant}?"),
            None => "`weft launch --help` lists the variables".to_owned(),
        };
        Some(format!("{name} has no effect, weft has no such variable: {hint}"))
    }

    /// Returns the known name that is most similar to `name`, if any is close.
    pub fn nearest(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .map(|known| (strsim::jaro(&normalized(known), &normalized(name)), known))
            .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
            .max_by(|(a, _), (b, _)| a.total_cmp(b))
            .map(|(_, known)| known.as_str())
    }
}

/// Returns a variable's name in upper case, without weft's prefix and underscores, for comparison.
fn normalized(name: &str) -> String {
    name.to_uppercase().trim_start_matches(PREFIX).replace('_', "")
}

/// Returns warnings about variables that look like weft's but are unknown or have no effect here, since the user relies on them.
pub fn unknown_variable_warnings(definition: &Command, set: impl Iterator<Item = String>) -> Vec<String> {
    let known = KnownVariables::of(definition);
    let set: Vec<String> = set.collect();
    set.iter()
        .filter(|name| !is_service_link(name, &set))
        .filter_map(|name| known.warning_if_unknown(name))
        .chain(unused_args())
        .collect()
}

/// Returns whether Kubernetes sets this variable for a service, such as `weft` or `weft-metrics`.
fn is_service_link(name: &str, set: &[String]) -> bool {
    let numbered = name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let has_host = name.strip_suffix("_PORT").is_some_and(|service| set.contains(&format!("{service}_SERVICE_HOST")));
    numbered || has_host || name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT")
}

/// Returns a warning if `WEFT_ARGS` is set but was not expanded into arguments.
fn unused_args() -> Option<String> {
    let words = std::env::var(ARGS).ok()?;
    let given: Vec<_> = std::env::args_os().collect();
    let given = given.join(" ".as_ref());
    if !is_left_out(&words, &given.to_string_lossy()) {
        return None;
    }
    Some(format!(
        "{ARGS} has no effect here, only weft.service reads it: pass its contents as arguments to `weft launch`"
    ))
}

/// Returns whether any of these words is missing from the arguments, whose quotes have been removed.
fn is_left_out(words: &str, given: &str) -> bool {
    !words.split_whitespace().all(|word| given.contains(&word.replace(['"', '\''], "")))
}

/// Returns whether a text contains this word, other than as a part of a longer name, number or path.
pub fn mentions(text: &str, word: &str) -> bool {
    !word.is_empty()
        && text
            .match_indices(word)
            .any(|(at, _)| !text[..at].ends_with(is_in_word) && !text[at + word.len()..].starts_with(is_in_word))
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '/')
}

/// The flags that were set by a variable or by the configuration file, each with its origin.
#[derive(Debug, Default)]
pub struct Variables(Vec<Origin>);

/// The variable or configuration key that set a flag.
#[derive(Debug)]
struct Origin {
    /// The flag; none for operands.
    flag: Option<String>,
    /// The variable, or the key with its file and line.
    place: String,
    /// The values, if they are in the configuration file and not secret.
    values: Vec<String>,
}

impl Variables {
    /// Records the origin of a flag's value.
    pub(crate) fn add(&mut self, flag: String, place: String) {
        self.0.push(Origin { flag: Some(flag), place, values: Vec::new() });
    }

    /// Records the origins of the router's settings.
    pub(crate) fn add_settings(&mut self, settings: &Settings) {
        for value in settings.values() {
            if let Some(place) = value.source.place() {
                let values =
                    if matches!(value.source, Source::File { .. }) { value.public_items() } else { Vec::new() };
                self.0.push(Origin { flag: value.definition.flag(), place, values });
            }
        }
    }

    /// Replaces the flags in a text with the variables or keys that set them. A text that has none, but quotes a value
    /// of the configuration file, gets that value's place in front.
    pub fn with_origins(&self, text: &str) -> String {
        let words: Vec<String> = text.split(' ').map(|word| self.renamed(word)).collect();
        let named = words.join(" ");
        let quoted =
            self.0.iter().find(|origin| origin.values.iter().any(|value| value.len() > 1 && mentions(text, value)));
        match quoted {
            Some(origin) if named == text => format!("{}: {text}", origin.place),
            Some(_) | None => named,
        }
    }

    fn renamed(&self, word: &str) -> String {
        self.0
            .iter()
            .find_map(|origin| {
                let rest = word.strip_prefix(origin.flag.as_deref()?)?;
                let is_whole_flag = !rest.starts_with(|c: char| c.is_alphanumeric() || c == '-');
                is_whole_flag.then(|| format!("{}{rest}", origin.place))
            })
            .unwrap_or_else(|| word.to_owned())
    }

    /// Rewrites an error to name the variable that the value came from.
    pub(crate) fn blame(&self, mut error: Error) -> Error {
        let flag = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(arg)) => arg.split([' ', '[']).next(),
            _ => None,
        };
        if let Some(origin) = flag.and_then(|flag| self.0.iter().find(|origin| origin.flag.as_deref() == Some(flag))) {
            error.insert(ContextKind::InvalidArg, ContextValue::String(origin.place.clone()));
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_weft_variables_get_a_warning() {
        let flag = clap::Arg::new("file").long("file").env("WEFT_PASSWORD_FILE");
        let definition = Command::new("weft").subcommand(Command::new("launch").arg(flag));
        let set = [
            "HOME",
            "WEFT_PASSWORD_FILE",
            "WEFT_PASSWORDFILE",
            "WEFT_PEERS",
            "WEFT_CIDR",
            "WEFT_PORT_80_TCP",
            "WEFT_METRICS_PORT",
            "WEFT_METRICS_PORT_6782_TCP_ADDR",
            "WEFT_METRICS_SERVICE_HOST",
            "WEFT_METRICS_SERVICE_PORT_HTTP",
            "WEFT_TEST_SEED",
        ];
        let notes = unknown_variable_warnings(&definition, set.iter().map(|&name| name.to_owned()));
        assert_eq!(notes.len(), 2, "{notes:?}");
        assert!(notes[0].ends_with(": did you mean WEFT_PASSWORD_FILE?"), "{notes:?}");
        assert!(notes[1].starts_with("WEFT_PEERS "), "{notes:?}");
    }

    #[test]
    fn a_misspelt_variable_gets_the_nearest_name() {
        let known =
            KnownVariables(["WEFT_PASSWORD", "WEFT_PASSWORD_FILE", "WEFT_MTU", "WEFT_ARGS"].map(str::to_owned).into());
        for (name, meant) in [
            ("WEFT_PASSWD", Some("WEFT_PASSWORD")),
            ("WEFT_PASWORD_FILE", Some("WEFT_PASSWORD_FILE")),
            ("weft_mtu", Some("WEFT_MTU")),
            ("WEFT_ARG", Some("WEFT_ARGS")),
            ("WEFT_COLOUR", None),
        ] {
            assert!(known.warning_if_unknown(name).is_some(), "{name}");
            assert_eq!(known.nearest(name), meant);
        }
    }

    #[test]
    fn weft_args_missing_from_the_command_line_are_detected() {
        let words = "--nickname='web 1' h1";
        assert!(!is_left_out(words, "weft launch --nickname=web 1 h1"));
        assert!(is_left_out(words, "weft launch") && !is_left_out("", "weft launch"));
    }

    #[test]
    fn an_error_names_the_variable_that_was_used() {
        let mut variables = Variables::default();
        variables.add("--port".to_owned(), "WEFT_PORT".to_owned());
        let message = variables.with_origins("--fastdp-port 1 is the --port of --port: no");
        assert_eq!(message, "--fastdp-port 1 is the WEFT_PORT of WEFT_PORT: no");
    }
}
