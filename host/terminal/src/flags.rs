//! The flags of the router's settings, made from their definitions, and parsers for flags of other commands.
//!
//! clap only splits these flags from each other and prints their help. `weft_settings` checks their values.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{
    FalseyValueParser, PathBufValueParser, PossibleValue, PossibleValuesParser, TypedValueParser, ValueParser,
};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use weft_api::types::LogLevel;
use weft_settings::{Arity, Definition, Flags, Keyword, Syntax, Visibility, parse, table};

/// Returns the clap arguments of `weft launch`, one for each setting.
pub fn launch_arguments() -> impl Iterator<Item = Arg> {
    table::SECTIONS.iter().flat_map(|&(heading, definitions)| {
        definitions.iter().map(move |definition| argument(definition).help_heading(heading))
    })
}

/// Returns the clap arguments that `weft launch` passes on to the proxy.
pub fn proxy_arguments() -> impl Iterator<Item = Arg> {
    table::PROXY.iter().map(argument)
}

/// Returns the settings that were given on the command line, ignoring variables and defaults.
pub fn from_command_line(matches: &ArgMatches) -> Flags {
    let mut flags = Flags::new();
    for definition in table::definitions() {
        if let Ok(Some(values)) = matches.try_get_raw(definition.name)
            && matches.value_source(definition.name) == Some(ValueSource::CommandLine)
        {
            flags.insert(definition.name, values.map(OsString::from).collect());
        }
    }
    flags
}

/// Returns a parser for the path of a socket, which may be written as in DOCKER_HOST.
pub fn socket() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(parse::socket_path)
}

/// Returns a parser for a log level, which also lists the levels in the help.
pub fn log_level() -> impl TypedValueParser<Value = LogLevel> {
    keywords(table::LOG_LEVELS).try_map(|text| parse::log_level(&text))
}

fn argument(definition: &Definition) -> Arg {
    let name = definition.name;
    let mut arg = Arg::new(name)
        .aliases(definition.alias)
        .env(definition.variable)
        .hide_env_values(definition.syntax == Syntax::Secret)
        .hide(definition.visibility == Visibility::Hidden)
        .hide_short_help(definition.visibility != Visibility::Common)
        .help(definition.help);
    if let Some(details) = definition.details {
        arg = arg.long_help(format!("{}\n\n{details}", definition.help));
    }
    arg = match definition.flag() {
        Some(flag) if flag.starts_with("--") => arg.long(name),
        Some(_) => arg.short(name.chars().next()),
        None => arg.num_args(1..),
    };

    let parser = match definition.syntax {
        Syntax::Switch => return arg.action(ArgAction::SetTrue).value_parser(FalseyValueParser::new()),
        Syntax::Keyword(words) => keywords(words).into(),
        // Shells complete file names for this parser.
        Syntax::Path => ValueParser::path_buf(),
        Syntax::Plain | Syntax::Name | Syntax::Secret | Syntax::Text => ValueParser::os_string(),
    };
    arg = arg.value_name(definition.value_name).value_parser(parser).default_value(definition.default);
    match definition.arity {
        Arity::One => arg.action(ArgAction::Set),
        Arity::Implied => arg.action(ArgAction::Set).num_args(0..=1).require_equals(true).default_missing_value("true"),
        Arity::Repeated => arg.action(ArgAction::Append),
        Arity::List => arg.action(ArgAction::Append).value_delimiter(','),
    }
}

fn keywords(words: &[Keyword]) -> PossibleValuesParser {
    PossibleValuesParser::new(
        words.iter().map(|word| PossibleValue::new(word.name).aliases(word.alias).help(word.help)),
    )
}
