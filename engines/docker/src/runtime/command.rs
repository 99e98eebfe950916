//! Parses the parts of runc's command line that weft needs: the subcommand, the bundle and the log file.
//!
//! Invariant: arguments are only read. Anything not understood is left for runc to reject.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A parsed runc command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RuncCommand {
    name: Option<String>,
    /// The container's id; parsed only for `start`.
    id: Option<String>,
    bundle: Option<PathBuf>,
    log: Option<PathBuf>,
}

impl RuncCommand {
    pub(super) fn parse(arguments: &[OsString]) -> Self {
        let mut command = Self::default();
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let Some((flag, value)) = parse_flag(argument) else {
                if command.name.is_some() {
                    if command.starts() {
                        command.id = argument.to_str().map(str::to_owned);
                    }
                    break;
                }
                command.name = argument.to_str().map(str::to_owned);
                if !command.creates() && !command.restores() && !command.starts() {
                    break;
                }
                continue;
            };
            let flags_with_value =
                if command.name.is_none() { &GLOBAL_FLAGS_WITH_VALUE[..] } else { &COMMAND_FLAGS_WITH_VALUE[..] };
            if !flags_with_value.contains(&flag.as_str()) {
                continue;
            }
            let value = value.or_else(|| rest.next().map(PathBuf::from));
            match flag.as_str() {
                "log" => command.log = value,
                "bundle" | "b" => command.bundle = value,
                _ => {}
            }
        }
        command
    }

    /// Returns the bundle's directory if the command is `create` or `run`.
    pub(super) fn bundle_to_create(&self) -> Option<&Path> {
        let bundle = self.bundle.as_deref().unwrap_or(Path::new("."));
        self.creates().then_some(bundle)
    }

    /// Returns the bundle's directory if the command is `restore`, as for `docker start --checkpoint`.
    pub(super) fn bundle_to_restore(&self) -> Option<&Path> {
        let bundle = self.bundle.as_deref().unwrap_or(Path::new("."));
        self.restores().then_some(bundle)
    }

    /// Returns the container's id and bundle if the command is `start`. containerd puts runc's log in the bundle.
    pub(super) fn container_to_start(&self) -> Option<(&str, &Path)> {
        let id = self.id.as_deref()?;
        let bundle = self.log()?.parent()?;
        bundle.ends_with(id).then_some((id, bundle))
    }

    /// Returns the path of runc's log file.
    pub(super) fn log(&self) -> Option<&Path> {
        self.log.as_deref()
    }

    fn starts(&self) -> bool {
        self.name.as_deref() == Some("start")
    }

    fn restores(&self) -> bool {
        self.name.as_deref() == Some("restore")
    }

    fn creates(&self) -> bool {
        matches!(self.name.as_deref(), Some("create" | "run"))
    }
}

/// Splits `--name=value` or `--name` into the name and the optional value. runc accepts one dash or two.
fn parse_flag(argument: &OsString) -> Option<(String, Option<PathBuf>)> {
    let bytes = argument.as_bytes().strip_prefix(b"-")?;
    let bytes = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let mut parts = bytes.splitn(2, |byte| *byte == b'=');
    let name = String::from_utf8_lossy(parts.next()?).into_owned();
    let value = parts.next().map(|value| PathBuf::from(std::ffi::OsStr::from_bytes(value)));
    Some((name, value))
}

/// runc's flags before the subcommand that take a value.
const GLOBAL_FLAGS_WITH_VALUE: [&str; 5] = ["log", "log-format", "root", "criu", "rootless"];
/// The flags of runc's `create`, `run` and `restore` that take a value.
const COMMAND_FLAGS_WITH_VALUE: [&str; 10] = [
    "bundle",
    "b",
    "console-socket",
    "pid-file",
    "preserve-fds",
    "image-path",
    "work-path",
    "parent-path",
    "manage-cgroups-mode",
    "empty-ns",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> RuncCommand {
        let words: Vec<_> = text.split_whitespace().map(OsString::from).collect();
        RuncCommand::parse(&words)
    }

    #[test]
    fn the_bundle_of_a_start_command_is_derived_from_the_log_path() {
        let command = parse("--root /r --log /m/c1/log.json --log-format json start c1");
        assert_eq!(command.container_to_start(), Some(("c1", Path::new("/m/c1"))));
        assert_eq!(parse("--log /var/log/runc.log start c1").container_to_start(), None);
        assert_eq!(parse("--log /m/c1/log.json kill c1 9").container_to_start(), None);
    }

    #[test]
    fn a_checkpoint_is_restored_from_a_bundle() {
        let command = parse("--root /r restore --image-path /i --detach --bundle /b c1");
        assert_eq!(command.bundle_to_restore(), Some(Path::new("/b")));
        assert_eq!(command.bundle_to_create(), None);
        assert_eq!(parse("start c1").bundle_to_restore(), None);
    }

    #[test]
    fn containerds_create_command_is_parsed() {
        let command = parse(
            "--root /var/run/docker/runtime-runc/moby --log /b/log.json --log-format json \
             --systemd-cgroup create --bundle /b --pid-file /b/init.pid --console-socket /c ff70",
        );
        assert_eq!(command.bundle_to_create(), Some(Path::new("/b")));
        assert_eq!(command.log(), Some(Path::new("/b/log.json")));
    }

    #[test]
    fn every_spelling_of_the_bundle_flag_is_parsed() {
        for text in ["create -b /b c1", "create --bundle=/b c1", "-root=/r create -bundle /b c1", "run -b /b c1"] {
            assert_eq!(parse(text).bundle_to_create(), Some(Path::new("/b")), "{text}");
        }
        assert_eq!(parse("create c1").bundle_to_create(), Some(Path::new(".")));
    }

    #[test]
    fn other_commands_create_nothing_whatever_their_arguments_are() {
        for text in [
            "",
            "--version",
            "--root create state c1",
            "--log create delete create",
            "exec c1 create --bundle /b",
            "start create",
            "--debug kill create 9",
        ] {
            assert_eq!(parse(text).bundle_to_create(), None, "{text}");
        }
    }
}
