//! Parses flags and environment variables.
//!
//! [`parse`] reads the command line twice. The first pass checks nothing and cleans each value (see
//! [`weft_api::values`]); an empty value counts as not given. The second pass parses the cleaned values strictly, all
//! as flags, so that a variable and its flag cannot behave differently. A new flag needs only its definition: a
//! delimiter makes it a list, a value named `TEXT` is taken verbatim, and an empty value is kept if the help says what
//! `""` does.
//!
//! For `weft launch` and `weft reset`, the configuration file (`config_file`) supplies what no flag or variable sets.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Error, Parser};
use weft_api::types::Setting;
use weft_api::values::{decoded_variable, listed, one_line, secret, unquoted, without_remark};
use weft_wire::control::Suite;

use crate::config_file::ConfigFile;
use crate::variables::{LAUNCH, Origin, Variables};
use crate::{settings, suggestions};

/// A parsed command line.
#[derive(Debug)]
pub struct ParsedCommand<P> {
    /// The arguments.
    pub parsed: P,
    /// Where some of them came from.
    pub variables: Variables,
    /// All settings of `weft launch`, if that was asked for.
    pub settings: Vec<Setting>,
}

/// Reads a command line and the environment.
///
/// # Errors
/// Any clap error; its text names the variable if one was used. A request for help is an error too.
pub fn parse<P: Parser>(words: &[OsString]) -> Result<ParsedCommand<P>, Error> {
    parse_with(words, ConfigFile::read)
}

/// As [`parse`], but without the configuration file.
///
/// # Errors
/// As there.
pub fn parse_without_file<P: Parser>(words: &[OsString]) -> Result<ParsedCommand<P>, Error> {
    parse_with(words, || Ok(ConfigFile::default()))
}

fn parse_with<P: Parser>(
    words: &[OsString],
    file: impl FnOnce() -> anyhow::Result<ConfigFile>,
) -> Result<ParsedCommand<P>, Error> {
    let mut variables = Variables::default();
    let definition = P::command();
    let clean = match lenient(definition.clone()).try_get_matches_from(words) {
        Ok(matches) => {
            let file = config_file(&definition, &matches, file)?;
            clean(&definition, &matches, &file, &mut variables)?
        }
        // Let the strict parser report the error.
        Err(_) => None,
    };
    let matches = match &clean {
        Some(clean) => {
            strict(definition.clone(), &|_| false).try_get_matches_from(words.first().into_iter().chain(clean))
        }
        None => strict(definition.clone(), &counts).try_get_matches_from(words),
    };
    let (parsed, settings) = matches
        .and_then(|mut matches| {
            let settings = settings::all(&definition, &matches, &variables);
            Ok((P::from_arg_matches_mut(&mut matches)?, settings))
        })
        .map_err(|error| {
            let error = help(definition.clone(), words)
                .or_else(|| suggestions::for_unknown_command(&error, &definition, words))
                .unwrap_or_else(|| variables.blame(error));
            escaped(error, clean.as_deref().unwrap_or(words))
        })?;
    Ok(ParsedCommand { parsed, variables, settings })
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

/// The configuration file; it applies to `weft launch`, and to `weft reset`, which must find what `launch` created.
fn config_file(
    definition: &Command,
    matches: &ArgMatches,
    read: impl FnOnce() -> anyhow::Result<ConfigFile>,
) -> Result<ConfigFile, Error> {
    let launch = definition.find_subcommand(LAUNCH);
    let counts = matches.subcommand_name().is_some_and(|name| [LAUNCH, RESET].contains(&name));
    let Some(launch) = launch.filter(|_| counts) else {
        return Ok(ConfigFile::default());
    };
    let mut file = read()
        .and_then(|file| file.check(launch.get_arguments()).map(|()| file))
        .map_err(|error| Error::raw(ErrorKind::Io, one_line(&format!("{error:#}")) + "\n"))?;
    let given = matches.subcommand().and_then(|(_, matches)| matches.try_get_raw("password").ok()?);
    let is_password = |text: &OsStr| !secret(&text.to_string_lossy()).is_empty();
    if given.into_iter().flatten().any(is_password) {
        // Where both are in one place the file with the password wins.
        file.leave_out("password-file");
    }
    Ok(file)
}

/// The short help for a trailing `-h`, which leaves out the variables. It also serves commands where Weave Net's
/// `-h NAME` uses that letter.
fn help(definition: Command, words: &[OsString]) -> Option<Error> {
    fn brief(command: Command) -> Command {
        let command = command.mut_args(|arg| arg.hide_env(true));
        command.mut_subcommands(brief)
    }
    let (_, before) = words.split_last().filter(|(last, _)| *last == "-h")?;
    let definition = brief(definition);
    ["-h", "--help"].into_iter().find_map(|flag| {
        let words = before.iter().cloned().chain([flag.into()]);
        let error = definition.clone().try_get_matches_from(words).err()?;
        (error.kind() == ErrorKind::DisplayHelp).then_some(error)
    })
}

/// The definition without any check of values; switches may have one, as in `--no-dns=false`.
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

/// The definition with keywords in any case, and only those variables that count.
fn strict(command: Command, variable_counts: &dyn Fn(&Arg) -> bool) -> Command {
    let command = command.mut_args(|arg| {
        let keywords = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        let arg = if keywords { arg.ignore_case(true) } else { arg };
        if variable_counts(&arg) { arg } else { arg.env(None::<&'static str>) }
    });
    command.mut_subcommands(|sub| strict(sub, variable_counts))
}

/// Whether the variable of an argument counts; one that is not set is named in help texts.
fn counts(arg: &Arg) -> bool {
    let value = arg.get_env().and_then(std::env::var_os);
    value.is_none_or(|value| !value.is_empty()) || empty_means_something(arg)
}

/// The equivalent command line with cleaned values; none if the words are a command to run.
fn clean(
    definition: &Command,
    matches: &ArgMatches,
    file: &ConfigFile,
    variables: &mut Variables,
) -> Result<Option<Vec<OsString>>, Error> {
    let (mut words, mut operands) = (Vec::new(), Vec::new());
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
        let raw = matches.try_get_raw(id).ok().flatten().filter(|_| is_given).into_iter().flatten();
        let mut values = all_cleaned(arg, raw.map(OsStr::new))?;
        let variable = arg.get_env().filter(|_| by_variable);
        let mut origin = variable.map(|name| Origin::variable(&name.to_string_lossy()));
        if values.is_empty() {
            if let Some((texts, place)) = file.get(arg) {
                values = all_cleaned(arg, texts.iter().map(OsStr::new))?;
                origin = Some(place);
            }
        }
        let long = arg.get_long().map(|long| format!("--{long}"));
        let short = || arg.get_short().map(|short| format!("-{short}"));
        let flag = long.or_else(short);
        if let Some(origin) = origin {
            let named = flag.clone().unwrap_or_else(|| id.to_owned());
            variables.add(named, origin);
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
        match clean(sub, matches, file, variables)? {
            Some(more) => words.extend(more),
            None => return Ok(None),
        }
    }
    if !operands.is_empty() {
        words.push("--".into());
        words.extend(operands);
    }
    words.retain(|word| !word.is_empty());
    Ok(Some(words))
}

/// A flag with its value; nothing for a switch that is off.
fn word(arg: &Arg, flag: &str, value: &OsStr, by_variable: bool) -> OsString {
    if !matches!(arg.get_action(), ArgAction::SetTrue) {
        let mut word = OsString::from(format!("{flag}="));
        word.push(value);
        return word;
    }
    let text = value.to_string_lossy().to_lowercase();
    match text.as_str() {
        "false" | "f" | "no" | "n" | "off" | "0" | "disable" | "disabled" | "none" | "never" => OsString::new(),
        "true" | "t" | "yes" | "y" | "on" | "1" | "enable" | "enabled" | "always" => flag.into(),
        _ if by_variable => flag.into(),
        // Let the strict parser reject the value.
        _ => format!("{flag}={text}").into(),
    }
}

fn all_cleaned<'a>(arg: &Arg, raw: impl Iterator<Item = &'a OsStr>) -> Result<Vec<OsString>, Error> {
    raw.map(|raw| cleaned(arg, raw)).collect::<Result<Vec<_>, _>>().map(|all| all.concat())
}

/// The values that one raw value stands for.
fn cleaned(arg: &Arg, raw: &OsStr) -> Result<Vec<OsString>, Error> {
    let kept = |value: OsString| {
        let keep = !value.is_empty() || empty_means_something(arg);
        Ok(keep.then_some(value).into_iter().collect())
    };
    let kind = arg.get_value_parser().type_id();
    let is_path = kind == TypeId::of::<PathBuf>();
    let text = match raw.to_str() {
        None if is_path => return kept(raw.to_owned()),
        Some(text) => text.to_owned(),
        None => decoded_variable(raw.as_bytes()).ok_or_else(|| cut(arg))?,
    };
    // Only secrets hide their values.
    if arg.is_hide_env_values_set() {
        return kept(secret(&text).into());
    }
    if is_free_text(arg) {
        return kept(text.into());
    }
    // Names, paths and labels may have anything in them.
    let open = [TypeId::of::<String>(), TypeId::of::<(String, String)>()];
    let text = if is_path || open.iter().any(|open| kind == *open) { text.as_str() } else { without_remark(&text) };
    if arg.get_value_delimiter().is_none() {
        return kept(unquoted(text).into());
    }
    let values: Vec<OsString> = listed(text).map(OsString::from).collect();
    if values.is_empty() {
        return kept(OsString::new());
    }
    Ok(values)
}

fn cut(arg: &Arg) -> Error {
    let named = arg.get_env().map(OsStr::to_string_lossy).unwrap_or_else(|| arg.get_id().as_str().into());
    Error::raw(
        ErrorKind::InvalidUtf8,
        format!("{named} holds UTF-16 text that a shell has truncated: save the file as UTF-8\n"),
    )
}

fn is_free_text(arg: &Arg) -> bool {
    let names = arg.get_value_names().unwrap_or_default();
    names.iter().any(|name| name.as_str() == "TEXT")
}

fn empty_means_something(arg: &Arg) -> bool {
    arg.get_help().map(ToString::to_string).is_some_and(|help| help.contains("\"\""))
}

const RESET: &str = "reset";

/// Reads an IP address, in brackets or not.
pub(crate) fn address(text: &str) -> Result<IpAddr, String> {
    match endpoint(text) {
        Some((ip, None)) => Ok(ip),
        Some((ip, Some(_))) => Err(format!("{text} has a port: give {ip} alone")),
        None => Err(format!("{text} is not an IP address")),
    }
}

/// Reads an IP address with or without a port: `10.0.0.1:80`, `[fd00::1]:80`, `[fd00::1]`, `fd00::1`.
pub(crate) fn endpoint(text: &str) -> Option<(IpAddr, Option<u16>)> {
    if let Ok(with_port) = text.parse::<SocketAddr>() {
        return Some((with_port.ip(), Some(with_port.port())));
    }
    let inner = text.strip_prefix('[').and_then(|t| t.strip_suffix(']'));
    let ip = inner.unwrap_or(text).parse().ok()?;
    Some((ip, None))
}

/// Parses an integer with an optional unit; `what` describes it for errors, as in `abc is no number of bytes`.
pub(crate) fn number<N: TryFrom<u64>>(
    what: &'static str,
    units: &'static [&'static str],
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<N, String> + Clone + Send + Sync {
    move |text| {
        let (digits, unit) = split_unit(text);
        let unit_fits = unit.is_empty() || units.contains(&unit.to_lowercase().as_str());
        let number = digits.parse().ok().filter(|_| unit_fits);
        let Some(number) = number else {
            return Err(format!("{text} is not a {what}"));
        };
        range
            .contains(&number)
            .then(|| N::try_from(number).ok())
            .flatten()
            .ok_or_else(|| format!("{text} is out of range: give a {what} from {} to {}", range.start(), range.end()))
    }
}

/// Reads the name of a cipher.
pub(crate) fn cipher(text: &str) -> Result<Suite, String> {
    let is_it = |suite: &Suite| suite.label().eq_ignore_ascii_case(text);
    Suite::ALL.into_iter().find(is_it).ok_or_else(|| {
        let names = Suite::ALL.map(Suite::label).join(", ");
        format!("{text} is not a known cipher: choose from {names}")
    })
}

/// Reads a time: `30`, `30s`, `2 min`, `1m30s`, `1.5s`, `500ms`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    time(text).filter(|time| !time.is_zero()).ok_or_else(|| format!("{text} is not a duration, such as 30s or 2m"))
}

/// Parses a duration in whole seconds, which may be zero.
pub(crate) fn seconds(most: u32) -> impl Fn(&str) -> Result<u32, String> + Clone + Send + Sync {
    move |text| {
        let whole = time(text).filter(|time| time.subsec_nanos() == 0);
        let seconds = whole.ok_or_else(|| format!("{text} is not a number of seconds"))?;
        u32::try_from(seconds.as_secs())
            .ok()
            .filter(|seconds| *seconds <= most)
            .ok_or_else(|| format!("{text} is out of range: give at most {most} seconds"))
    }
}

/// Parses a sequence of numbers with units; a lone number means seconds.
fn time(text: &str) -> Option<Duration> {
    let (mut sum, mut rest) = (Duration::ZERO, text);
    loop {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (number, behind) = rest.split_at(end.unwrap_or(rest.len()));
        let behind = behind.trim_start();
        let end = behind.find(|c: char| !c.is_alphabetic());
        let (unit, behind) = behind.split_at(end.unwrap_or(behind.len()));
        let seconds = match unit.to_lowercase().as_str() {
            "" if number == text => 1.0,
            "ms" | "msec" | "millisecond" | "milliseconds" => 0.001,
            "s" | "sec" | "second" | "seconds" => 1.0,
            "m" | "min" | "minute" | "minutes" => 60.0,
            "h" | "hour" | "hours" => 3600.0,
            _ => return None,
        };
        let part = number.parse::<f64>().ok()? * seconds;
        sum = sum.checked_add(Duration::try_from_secs_f64(part).ok()?)?;
        rest = behind.trim_start();
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

fn split_unit(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit());
    let (digits, unit) = text.split_at(end.unwrap_or(text.len()));
    (digits, unit.trim_start())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Subcommand};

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
        Launch(Box<LaunchArgs>),
        #[command(flatten)]
        Client(ClientCommand),
    }

    fn asked(words: &[&str]) -> Result<Weft, Error> {
        let words: Vec<_> = ["weft"].iter().chain(words).map(OsString::from).collect();
        parse_with(&words, || Ok(ConfigFile::default())).map(|asked| asked.parsed)
    }

    fn launch(words: &[&str]) -> String {
        let words = [&["launch"], words].concat();
        match asked(&words).unwrap().command {
            Words::Launch(args) => format!("{args:?}"),
            Words::Client(_) => panic!("launch is no call"),
        }
    }

    /// All arguments of `launch` that take a value.
    fn settings() -> Vec<Arg> {
        let mut command = Weft::command();
        command.build();
        let launch = command.find_subcommand("launch").unwrap();
        let takes = |arg: &&Arg| matches!(arg.get_action(), ArgAction::Set | ArgAction::Append) && !arg.is_positional();
        launch.get_arguments().filter(takes).cloned().collect()
    }

    #[test]
    fn the_file_says_what_is_not_typed() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("weft.toml");
        let text = "peers = ['h1', 'h2:6800']\nno-dns = true\nport = 7000\nmtu = 1300\npassword = 'secret'\n";
        std::fs::write(&path, text).unwrap();
        let words = ["weft", "launch", "--mtu=1400"].map(OsString::from);
        let asked = parse_with::<Weft>(&words, || ConfigFile::open(&path)).unwrap();
        let Words::Launch(args) = asked.parsed.command else {
            panic!("launch is no call");
        };
        assert_eq!(args.peers, ["h1", "h2:6800"]);
        assert_eq!((args.dns.no_dns, args.mesh.port, args.mesh.mtu), (true, 7000, 1400));
        let at = |key: &str| format!("{key} in {}", path.display());
        for (name, value, from) in [
            ("peers", "h1,h2:6800", at("peers")),
            ("no-dns", "true", at("no-dns")),
            ("mtu", "1400", "command line".to_owned()),
            ("password", "(not shown)", at("password")),
            ("log-level", "info", "default".to_owned()),
        ] {
            let setting = asked.settings.iter().find(|s| s.name == name).unwrap();
            assert_eq!((setting.value.as_str(), &setting.from), (value, &from), "{name}");
        }
        for (wrong, message) in [
            ("socket = '/run/x'", "socket is not a setting"),
            ("port = 0", "port in "),
            ("port = ", "weft.toml"),
            ("[port]", "port is neither"),
        ] {
            std::fs::write(&path, wrong).unwrap();
            let error = parse_with::<Weft>(&words, || ConfigFile::open(&path)).unwrap_err();
            assert!(error.to_string().contains(message), "{wrong}: {error}");
        }
    }

    /// What is launched by these words, where the configuration file has this text.
    fn launch_with_file(words: &[&str], text: &str) -> LaunchArgs {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("weft.toml");
        std::fs::write(&path, text).unwrap();
        let words: Vec<_> = ["weft", "launch"].iter().chain(words).map(OsString::from).collect();
        let asked = parse_with::<Weft>(&words, || ConfigFile::open(&path)).unwrap();
        match asked.parsed.command {
            Words::Launch(args) => *args,
            Words::Client(_) => panic!("launch is no call"),
        }
    }

    #[test]
    fn what_is_given_empty_is_as_the_file_says() {
        for empty in ["", " ", "\r\n"] {
            let words = ["password", "port", "no-dns"].map(|flag| format!("--{flag}={empty}"));
            let words = words.each_ref().map(String::as_str);
            let file = "password = 'secret'\nport = 7000\nno-dns = true\n";
            let args = launch_with_file(&words, file);
            let password = args.identity.password().unwrap().unwrap();
            assert_eq!(password.as_str(), "secret", "{empty:?}");
            assert_eq!((args.mesh.port, args.dns.no_dns), (7000, true), "{empty:?}");
        }
        let args = launch_with_file(&["--status-addr=", "--no-dns=false"], "no-dns = true");
        assert_eq!((args.host.status_addr.0, args.dns.no_dns), (None, false));
    }

    #[test]
    fn a_password_that_is_typed_wins_over_both_kinds_in_the_file() {
        let file = "password = 'other'\npassword-file = '/nonexistent'\n";
        let args = launch_with_file(&["--password=secret"], file);
        let password = args.identity.password().unwrap().unwrap();
        assert_eq!(password.as_str(), "secret");
        let args = launch_with_file(&["--password="], file);
        assert!(args.identity.password().is_err());
    }

    #[test]
    fn names_and_paths_may_have_anything_in_them() {
        let given = launch(&["--nickname=web #prod", "--state-dir=/srv/weft #a"]);
        assert!(given.contains("web #prod") && given.contains("/srv/weft #a"));
    }

    #[test]
    fn an_empty_value_of_any_flag_means_the_default() {
        let default = launch(&[]);
        let settings = settings();
        assert!(settings.len() > 20);
        for arg in settings.iter().filter(|arg| !empty_means_something(arg)) {
            let Some(long) = arg.get_long() else { continue };
            for empty in ["", " ", "\r\n", "\u{feff}", "\"\""] {
                // Free text may be blank.
                if empty.is_empty() || !is_free_text(arg) {
                    assert_eq!(launch(&[&format!("--{long}={empty}")]), default, "{long}");
                }
            }
        }
    }

    #[test]
    fn what_surrounds_a_value_of_any_flag_makes_no_difference() {
        for arg in settings() {
            let (Some(long), [value]) = (arg.get_long(), arg.get_default_values()) else {
                continue;
            };
            let value = value.to_str().unwrap();
            for written in [format!(" {value}\r\n"), format!("\u{feff}{value}"), format!("\"{value}\"")] {
                assert_eq!(launch(&[&format!("--{long}={written}")]), launch(&[]), "{long}");
            }
        }
    }

    #[test]
    fn lists_keywords_and_units_are_written_in_many_ways() {
        for (clean, others) in [
            (
                &["--trusted-subnets=10.0.0.0/8,fd00::/8"][..],
                &["--trusted-subnets= 10.0.0.0/8 ; FD00::/8", "--trusted-subnets=10.0.0.0/8\nfd00::/8"][..],
            ),
            (&["--trusted-subnets=10.0.0.0/8,fd00::/8"], &["--trusted-subnets=[\"10.0.0.0/8\", \"fd00::/8\"]"]),
            (&["--log-level=warning"], &["--log-level=WARN", "--log-level=Warning "]),
            (&["--log-level=error"], &["--log-level=err"]),
            (&["--log-level=debug"], &["--log-level=trace"]),
            (
                &["--dns-fallback-timeout=90"],
                &["--dns-fallback-timeout=1m30s", "--dns-fallback-timeout=1.5 min", "--dns-fallback-timeout=90000ms"],
            ),
            (&["--dns-ttl=60"], &["--dns-ttl=1m", "--dns-ttl=60s"]),
            (&["--status-addr=0.0.0.0:7000"], &["--status-addr=:7000", "--status-addr=*:7000"]),
            (&["--status-addr=127.0.0.1"], &["--status-addr=localhost", "--status-addr=localhost:6782"]),
            (&["--name=3a:01:02:03:04:05"], &["--name=3A-01-02-03-04-05"]),
            (&["--nickname=web 1"], &["--nickname=\"web 1\""]),
            (&["--plugin-socket=/run/x.sock"], &["--plugin-socket=unix:///run/x.sock"]),
            (&["--ipalloc-init=seed=::1,::2"], &["--ipalloc-init=SEED = ::1 ::2"]),
            (&["--mtu=1400"], &["--mtu=1400 Bytes", "--mtu=1400b"]),
            (&["--status-addr="], &["--status-addr=off", "--status-addr=None"]),
            (&["--host=fd00::1"], &["--host=[fd00::1]"]),
            (&["--no-dns"], &["--no-dns=true", "--no-dns=YES"]),
            (&[], &["--no-dns=false", "--no-dns=0", "--nickname="]),
            (&[], &["--no-dns=false # they need names", "--port= # as usual"]),
            (&["--port=7000"], &["--port=7000 # not the usual one"]),
            (&["h1", "h2"], &["h1,h2", "h1; h2 "]),
        ] {
            for other in others {
                assert_eq!(launch(&[other]), launch(clean), "{other:?}");
            }
        }
    }

    #[test]
    fn a_mistake_is_told_in_words() {
        for (word, message) in [
            ("--mtu=abc", "abc is not a number of bytes"),
            ("--mtu=70000", "from 576 to 65000"),
            ("--port=http", "http is not a port"),
            ("--name=foo", "use --nickname"),
            ("--no-dns=perhaps", "--no-dns"),
            ("--dns-fallback-timeout=1m30", "1m30 is not a duration"),
            ("--dns-fallback-timeout=0.0s", "0.0s is not a duration"),
            ("--plugin-socket=tcp://127.0.0.1:2375", "is not a local socket"),
            ("--ipalloc-range=10.0.0.0/33", "an IPv4 prefix is /0 to /32"),
        ] {
            let error = asked(&["launch", word]).unwrap_err().to_string();
            assert!(error.contains(message), "{word}: {error}");
        }
    }

    #[test]
    fn free_text_and_operands_are_left_as_they_are() {
        let words = ["report", "--format", " {{a}},\"{{b}}\" "];
        let parsed = format!("{:?}", asked(&words).unwrap().command);
        assert!(parsed.contains(&format!("format: {:?}", Some(words[2]))));
        let words = ["attach", "10.0.0.1/8", "netns:a,b", "--timeout", "2 min"];
        let Words::Client(ClientCommand::Attach(args)) = asked(&words).unwrap().command else {
            panic!("attach");
        };
        assert_eq!(args.operands.len(), 2);
        assert_eq!(args.timeout, Some(Duration::from_secs(120)));
    }

    #[test]
    fn the_control_socket_may_be_written_as_in_docker_host() {
        let asked = asked(&["--socket=unix:///run/x.sock", "status"]).unwrap();
        assert_eq!(asked.global.socket, PathBuf::from("/run/x.sock"));
    }

    #[test]
    fn a_last_h_asks_for_help() {
        for words in [["expose", "-h"], ["dns-add", "-h"], ["launch", "-h"]] {
            let error = asked(&words).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{words:?}");
        }
    }

    #[test]
    fn a_script_of_weave_net_is_understood() {
        for script in [
            "launch --no-restart --plugin=false --proxy=false -H tcp://0.0.0.0:12375 --tlsverify h1",
            "launch --without-dns --no-multicast-route --no-default-ipalloc --token x",
            "attach --rewrite-hosts --add-host a:1.2.3.4 --no-multicast-route c1",
            "dns-args -h web --name c1",
            "setup",
            "config",
            "docker-bridge-ip",
            "peers",
        ] {
            let words: Vec<&str> = script.split(' ').collect();
            assert!(asked(&words).is_ok(), "{script}: {:?}", asked(&words));
        }
    }
}
