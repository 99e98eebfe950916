//! The command line of a router that replaces another: that one's, with the changes given to `weft restart`.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Error};

use crate::values::lenient;
use crate::variables::LAUNCH;

/// Flags that were about the one launch, and are not kept.
const OF_LAUNCH: [&str; 2] = ["foreground", "no_resume"];

/// The arguments that launch a router to take over from the one with the command line `before`. A flag that is among the
/// `changes`, or whose variable is set, replaces the earlier one.
///
/// # Errors
/// One of the two has a flag that `weft launch` does not.
pub fn words(definition: &Command, before: &[OsString], changes: &[OsString]) -> Result<Vec<OsString>, Error> {
    let parse = |words: Vec<OsString>| {
        let mut matches = lenient(definition.clone()).try_get_matches_from(words)?;
        Ok::<_, Error>(matches.remove_subcommand().map(|(_, launch)| launch).unwrap_or_default())
    };
    let old = parse(before.to_vec())?;
    let new = parse([&["weft".into(), LAUNCH.into()], changes].concat())?;
    let is_given = |id: &str| matches!(new.value_source(id), Some(ValueSource::CommandLine | ValueSource::EnvVariable));
    let (mut words, mut peers) = (vec![LAUNCH.into(), "--takeover".into()], vec!["--".into()]);
    for arg in definition.find_subcommand(LAUNCH).into_iter().flat_map(Command::get_arguments) {
        let id = arg.get_id().as_str();
        // A password file would win over a new password.
        let is_replaced = is_given(id) || (id == "password_file" && is_given("password"));
        let values = match id {
            "takeover" => Vec::new(),
            _ if is_replaced => typed(&new, id).map(|value| absolute(arg, value)).collect(),
            _ if OF_LAUNCH.contains(&id) => Vec::new(),
            _ => typed(&old, id).collect(),
        };
        let flag = arg.get_long().map(|long| format!("--{long}="));
        match flag.or_else(|| arg.get_short().map(|short| format!("-{short}="))) {
            Some(flag) => words.extend(values.iter().map(|value| [flag.as_ref(), value.as_os_str()].join("".as_ref()))),
            None => peers.extend(values),
        }
    }
    Ok([words, peers].concat())
}

/// The values that a flag has on the command line.
fn typed(matches: &ArgMatches, id: &str) -> impl Iterator<Item = OsString> {
    let is_typed = matches.value_source(id) == Some(ValueSource::CommandLine);
    matches.get_raw(id).filter(|_| is_typed).into_iter().flatten().map(Into::into)
}

/// A new path leads from the caller's directory, and the new router runs in that of the old one.
fn absolute(arg: &Arg, value: OsString) -> OsString {
    match arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        true => std::path::absolute(&value).map_or(value, Into::into),
        false => value,
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::LaunchArgs;

    #[derive(Parser)]
    enum Weft {
        Launch(LaunchArgs),
    }

    fn relaunched(before: &str, changes: &str) -> String {
        let list = |text: &str| text.split_whitespace().map(Into::into).collect::<Vec<_>>();
        let words = super::words(&Weft::command(), &list(before), &list(changes)).unwrap();
        words.join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn what_is_not_given_again_stays() {
        assert_eq!(
            relaunched("weft launch --foreground --no-resume --mtu 1400 --nickname a host1", "--nickname b"),
            "launch --takeover --nickname=b --mtu=1400 -- host1"
        );
    }

    #[test]
    fn lists_and_switches_are_replaced_whole() {
        assert_eq!(
            relaunched(
                "weft launch --takeover --no-dns --trusted-subnets 10.0.0.0/8 --trusted-subnets 11.0.0.0/8 host1",
                "--no-dns=false --trusted-subnets 12.0.0.0/8 host2"
            ),
            "launch --takeover --trusted-subnets=12.0.0.0/8 --no-dns=false -- host2"
        );
    }
}
