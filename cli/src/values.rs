//! Parses the command line and the variables of its flags.
//!
//! [`parse`] first splits the words and checks nothing. The router's settings are taken from that as [`Flags`], for
//! `weft_settings` to merge. Every other value is cleaned (see [`spelling`]), and clap then parses the cleaned values
//! strictly, all as flags, so that a variable and its flag cannot behave differently. An empty value counts as not given.
//! A new flag needs only its definition: a delimiter makes it a list, and a value named `TEXT` is taken verbatim.
//!
//! For `weft reset`, which must find what `weft launch` created, the configuration file supplies what no flag or
//! variable sets.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::ValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Error, Parser};
use weft_api::values::one_line;
use weft_settings::file::ConfigFile;
use weft_settings::{Flags, SettingsError, Syntax, spelling};
use weft_terminal::flags;

use crate::suggestions;
use crate::variables::Variables;

/// The command whose arguments are the router's settings.
pub(crate) const LAUNCH: &str = "launch";
const PROXY: &str = "proxy";
const RESET: &str = "reset";

/// A parsed command line.
pub(crate) struct ParsedCommand<P> {
    /// The arguments.
    pub(crate) parsed: P,
    /// The origins of the arguments that came from variables or the configuration file.
    pub(crate) variables: Variables,
    /// The settings among the arguments of `weft launch` and of the proxy.
    pub(crate) flags: Flags,
}

/// Reads a command line and the environment.
///
/// # Errors
/// Any clap error; its text names the variable if one was used. A request for help is an error too.
pub(crate) fn parse<P: Parser>(words: &[OsString]) -> Result<ParsedCommand<P>, Error> {
    parse_with(words, ConfigFile::read)
}

fn parse_with<P: Parser>(
    words: &[OsString],
    read_file: impl FnOnce() -> anyhow::Result<ConfigFile>,
) -> Result<ParsedCommand<P>, Error> {
    let mut variables = Variables::default();
    let mut flags = Flags::new();
    let definition = P::command();
    let clean = match lenient(definition.clone()).try_get_matches_from(words) {
        Ok(matches) => {
            let mut file = ConfigFile::default();
            match matches.subcommand() {
                Some((LAUNCH | PROXY, matches)) => flags = flags::from_command_line(matches),
                Some((RESET, _)) => file = read_file().map_err(|error| usage_error(&SettingsError::File(error)))?,
                Some(_) | None => {}
            }
            clean(&definition, &matches, &file, &mut variables)?
        }
        // Let the strict parser report the error.
        Err(_) => None,
    };
    let matches = match &clean {
        Some(clean) => {
            strict(definition.clone(), &|_| false).try_get_matches_from(words.first().into_iter().chain(clean))
        }
        None => strict(definition.clone(), &uses_variable).try_get_matches_from(words),
    };
    let parsed = matches.and_then(|mut matches| P::from_arg_matches_mut(&mut matches)).map_err(|error| {
        let error = help(definition.clone(), words)
            .or_else(|| suggestions::for_unknown_command(&error, &definition, words))
            .unwrap_or_else(|| variables.blame(error));
        escaped(error, clean.as_deref().unwrap_or(words))
    })?;
    Ok(ParsedCommand { parsed, variables, flags })
}

/// Converts an error in the settings to a clap error, so that it is printed like any other error in the arguments.
pub(crate) fn usage_error(error: &SettingsError) -> Error {
    let hint =
        if matches!(error, SettingsError::Invalid { .. }) { "\nFor more information, try '--help'.\n" } else { "" };
    Error::raw(ErrorKind::ValueValidation, format!("{}\n{hint}", one_line(&error.to_string())))
}

/// Escapes the words that an error quotes. clap prints them as they are, among lines of its own.
fn escaped(error: Error, words: &[OsString]) -> Error {
    if !error.use_stderr() {
        return error;
    }
    let original = error.to_string();
    let mut text = original.clone();
    for word in words {
        for part in word.to_string_lossy().split(['=', ',']) {
            if !part.trim().is_empty() {
                text = text.replace(part, &one_line(part));
            }
        }
    }
    if text == original {
        return error;
    }
    Error::raw(error.kind(), text.trim_start_matches("error: "))
}

/// Returns the short help, without variables, if the last word is `-h`. This also works for commands where Weave Net's
/// `-h NAME` uses that letter.
fn help(definition: Command, words: &[OsString]) -> Option<Error> {
    fn hide_variables(command: Command) -> Command {
        command.mut_args(|arg| arg.hide_env(true)).mut_subcommands(hide_variables)
    }
    let (_, before) = words.split_last().filter(|(last, _)| *last == "-h")?;
    let definition = hide_variables(definition);
    ["-h", "--help"].into_iter().find_map(|flag| {
        let words = before.iter().cloned().chain([flag.into()]);
        let error = definition.clone().try_get_matches_from(words).err()?;
        (error.kind() == ErrorKind::DisplayHelp).then_some(error)
    })
}

/// Returns the command definition without any check of values. Switches may have a value, as in `--no-dns=false`.
pub(crate) fn lenient(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let action = arg.get_action().clone();
        if matches!(action, ArgAction::Set | ArgAction::Append) {
            arg.value_parser(ValueParser::os_string()).value_delimiter(None)
        } else if matches!(action, ArgAction::SetTrue) {
            arg.action(ArgAction::Set)
                .value_parser(ValueParser::os_string())
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
        } else {
            arg
        }
    });
    command.mut_subcommands(lenient)
}

/// Returns the command definition with case-insensitive keywords, and only the variables that `keeps_variable` accepts.
fn strict(command: Command, keeps_variable: &dyn Fn(&Arg) -> bool) -> Command {
    let command = command.mut_args(|arg| {
        let keywords = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        let arg = if keywords { arg.ignore_case(true) } else { arg };
        if keeps_variable(&arg) { arg } else { arg.env(None::<&'static str>) }
    });
    command.mut_subcommands(|sub| strict(sub, keeps_variable))
}

/// Returns false if an argument's variable is set but empty. An unset variable is kept, so that the help names it.
fn uses_variable(arg: &Arg) -> bool {
    let value = arg.get_env().and_then(std::env::var_os);
    value.is_none_or(|value| !value.is_empty())
}

/// Returns the equivalent command line with cleaned values and without the settings of `weft launch`. Returns `None`
/// for a command that passes its trailing arguments on verbatim.
fn clean(
    definition: &Command,
    matches: &ArgMatches,
    file: &ConfigFile,
    variables: &mut Variables,
) -> Result<Option<Vec<OsString>>, Error> {
    let mut words = Vec::new();
    let mut operands = Vec::new();
    for arg in definition.get_arguments() {
        if arg.is_trailing_var_arg_set() || arg.is_last_set() {
            return Ok(None);
        }
        let id = arg.get_id().as_str();
        let source = match matches.try_contains_id(id) {
            Ok(true) => matches.value_source(id),
            Ok(false) | Err(_) => None,
        };
        let by_variable = source == Some(ValueSource::EnvVariable);
        let is_given = by_variable || source == Some(ValueSource::CommandLine);

        let mut values = Vec::new();
        if is_given {
            values = cleaned(arg, matches.try_get_raw(id).ok().flatten().into_iter().flatten())?;
        }
        let mut place = None;
        if by_variable {
            place = arg.get_env().map(|name| name.to_string_lossy().into_owned());
        }
        if values.is_empty()
            && let Some((texts, source)) = arg.get_long().and_then(|key| file.get(key))
        {
            values = cleaned(arg, texts.iter().map(OsString::as_os_str))?;
            place = source.place();
        }

        let flag = match arg.get_long() {
            Some(long) => Some(format!("--{long}")),
            None => arg.get_short().map(|short| format!("-{short}")),
        };
        if let (Some(flag), Some(place)) = (&flag, place) {
            variables.add(flag.clone(), place);
        }
        let Some(flag) = flag else {
            operands.extend(values);
            continue;
        };
        for value in values {
            words.push(word(arg, &flag, &value, by_variable));
        }
    }

    if let Some((name, matches)) = matches.subcommand() {
        words.push(name.into());
        let Some(sub) = definition.find_subcommand(name) else {
            return Ok(None);
        };
        if name != LAUNCH {
            match clean(sub, matches, file, variables)? {
                Some(more) => words.extend(more),
                None => return Ok(None),
            }
        }
    }
    if !operands.is_empty() {
        words.push("--".into());
        words.extend(operands);
    }
    words.retain(|word| !word.is_empty());
    Ok(Some(words))
}

/// Formats a flag with its value as one argument, which is empty for a switch that is off.
fn word(arg: &Arg, flag: &str, value: &OsStr, by_variable: bool) -> OsString {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        let mut word = OsString::from(format!("{flag}="));
        word.push(value);
        return word;
    }
    match spelling::switch(value, by_variable) {
        Some(true) => flag.into(),
        Some(false) => OsString::new(),
        // Let the strict parser reject the value.
        None => format!("{flag}={}", value.to_string_lossy().to_lowercase()).into(),
    }
}

/// Cleans the raw values of an argument, and splits those of a list. See [`spelling::clean`].
fn cleaned<'a>(arg: &Arg, raw: impl Iterator<Item = &'a OsStr>) -> Result<Vec<OsString>, Error> {
    let mut values = Vec::new();
    for raw in raw {
        let Some(more) = spelling::clean(raw, syntax(arg), arg.get_value_delimiter().is_some()) else {
            let name = arg.get_env().map_or_else(|| arg.get_id().as_str().into(), OsStr::to_string_lossy);
            return Err(usage_error(&SettingsError::NotUtf8(name.into_owned())));
        };
        values.extend(more);
    }
    Ok(values)
}

fn syntax(arg: &Arg) -> Syntax {
    let kind = arg.get_value_parser().type_id();
    if arg.is_hide_env_values_set() {
        Syntax::Secret
    } else if arg.get_value_names().unwrap_or_default().iter().any(|name| name.as_str() == "TEXT") {
        Syntax::Text
    } else if kind == TypeId::of::<PathBuf>() {
        Syntax::Path
    } else if kind == TypeId::of::<String>() || kind == TypeId::of::<(String, String)>() {
        Syntax::Name
    } else {
        Syntax::Plain
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::Subcommand;

    use super::*;
    use crate::{ClientCommand, GlobalArgs, LaunchArgs};

    #[derive(Debug, Parser)]
    struct Weft {
        #[command(flatten)]
        global: GlobalArgs,
        #[command(subcommand)]
        command: Words,
    }

    #[derive(Debug, Subcommand)]
    enum Words {
        Launch(LaunchArgs),
        #[command(flatten)]
        Client(ClientCommand),
    }

    fn parse_arguments(words: &[&str]) -> Result<Weft, Error> {
        let words: Vec<_> = ["weft"].iter().chain(words).map(OsString::from).collect();
        parse_with(&words, || Ok(ConfigFile::default())).map(|command| command.parsed)
    }

    #[test]
    fn reset_reads_missing_flags_from_the_configuration_file() {
        let words = ["weft", "reset", "--tap=typed"].map(OsString::from);
        let file = || ConfigFile::parse("weft.toml".as_ref(), "tap = 'other'\nvxlan = 'blue'\n");
        let Words::Client(ClientCommand::Reset(args)) = parse_with::<Weft>(&words, file).unwrap().parsed.command else {
            panic!("reset");
        };
        assert_eq!((args.tap.as_str(), args.vxlan.as_str()), ("typed", "blue"));
    }

    #[test]
    fn free_text_and_operands_are_left_as_they_are() {
        let words = ["report", "--format", " {{a}},\"{{b}}\" "];
        let parsed = format!("{:?}", parse_arguments(&words).unwrap().command);
        assert!(parsed.contains(&format!("format: {:?}", Some(words[2]))));
        let words = ["attach", "10.0.0.1/8", "netns:a,b", "--timeout", "2 min"];
        let Words::Client(ClientCommand::Attach(args)) = parse_arguments(&words).unwrap().command else {
            panic!("attach");
        };
        assert_eq!(args.operands.len(), 2);
        assert_eq!(args.timeout, Some(Duration::from_secs(120)));
    }

    #[test]
    fn the_control_socket_may_be_written_as_in_docker_host() {
        let weft = parse_arguments(&["--socket=unix:///run/x.sock", "status"]).unwrap();
        assert_eq!(weft.global.socket, PathBuf::from("/run/x.sock"));
    }

    #[test]
    fn trailing_short_h_prints_help() {
        for words in [["expose", "-h"], ["dns-add", "-h"], ["launch", "-h"]] {
            let error = parse_arguments(&words).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{words:?}");
        }
    }

    #[test]
    fn weave_net_command_lines_parse() {
        for script in [
            "launch --no-restart --plugin=false --proxy=false -H tcp://0.0.0.0:12375 --tlsverify h1",
            "launch --without-dns --no-multicast-route --no-default-ipalloc --token x",
            "attach --rewrite-hosts --add-host a:1.2.3.4 --no-multicast-route c1",
            "dns-args -h web --name c1",
            "setup",
            "config",
            "docker-bridge-ip",
            "status peers",
        ] {
            let words: Vec<&str> = script.split(' ').collect();
            assert!(parse_arguments(&words).is_ok(), "{script}: {:?}", parse_arguments(&words));
        }
    }
}
