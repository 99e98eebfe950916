//! The program when invoked as `weave`, so that scripts for Weave Net run unchanged.
//!
//! One table maps the variables, another the names that differ. The behaviour is weft's own: the program runs itself
//! again under its own name, with the mapped variables in its environment.

use std::ffi::{OsStr, OsString};
use std::process::Command;

use weft_plugin::network::DOCKER_NETWORK;

/// The name that scripts invoke.
pub const NAME: &str = "weave";
/// The Weave Net release whose commands and output are emulated.
pub(crate) const VERSION: &str = "2.8.1";
/// Set when the program was invoked as `weave`.
const CALLED: &str = "WEFT_CALLED_AS_WEAVE";

/// Weave Net's variables and weft's.
const VARIABLES: [(&str, &str); 9] = [
    ("WEAVE_HTTP_ADDR", "WEFT_HTTP_ADDR"),
    ("WEAVE_PASSWORD", "WEFT_PASSWORD"),
    ("WEAVE_PORT", "WEFT_PORT"),
    ("WEAVE_MTU", "WEFT_MTU"),
    ("WEAVE_NO_FASTDP", "WEFT_NO_FASTDP"),
    ("WEAVE_STATUS_ADDR", "WEFT_STATUS_ADDR"),
    ("WEAVE_CONN_LIMIT", "WEFT_CONN_LIMIT"),
    ("WEAVE_IPALLOC_RANGE", "WEFT_IPALLOC_RANGE"),
    ("WEAVE_CNI_PLUGIN_DIR", "WEFT_CNI_BIN_DIR"),
];
/// The defaults that scripts implicitly rely on.
const DEFAULTS: [(&str, &str); 3] = [
    ("WEFT_HTTP_ADDR", "127.0.0.1:6784"),
    ("WEFT_BRIDGE", "weave"),
    ("WEFT_DNS_DOMAIN", "weave.local."),
];
/// The proxy's additional listen address when Docker is reached over TCP.
const PROXY_PORT: &str = "tcp://0.0.0.0:12375";
/// Commands that Weave Net has removed; the error names their replacements.
const REMOVED: [&str; 9] = [
    "run",
    "start",
    "restart",
    "launch-router",
    "launch-proxy",
    "launch-plugin",
    "stop-router",
    "stop-proxy",
    "stop-plugin",
];
/// Holders that are not containers, with their names in weft and in Weave Net.
const HOLDERS: [(&str, &str); 2] = [
    ("weft:expose", "weave:expose"),
    ("weft:extern", "weave:extern"),
];
/// Weave Net's names for the Docker plugin; the first is also the name of its network.
const DRIVERS: [&str; 2] = [NAME, "weavemesh"];

/// The error for `weave WORDS`, if that command has been removed.
pub fn removed(words: &[OsString]) -> Option<String> {
    let command = words.iter().find(|word| *word != "--local")?.to_str()?;
    REMOVED.contains(&command).then(|| {
        format!(
            "there is no `weave {command}` any more: `weave launch` starts all parts, `weave stop` ends them, and `eval $(weave env)` has `docker run` put containers on the network"
        )
    })
}

/// The invocation of `program` that is equivalent to `weave WORDS`.
pub fn command(
    program: &OsStr,
    words: &[OsString],
    variable: impl Fn(&str) -> Option<OsString>,
) -> Command {
    let given = |name: &str| variable(name).filter(|value| !value.is_empty());
    // In Weave Net, `--local` runs the command without starting a container, as weft always does.
    let words = match words.split_first() {
        Some((first, rest)) if first == "--local" => rest,
        Some(_) | None => words,
    };
    let ours = words.iter().map(|word| match word.to_str() {
        // A bare `setup` pulls images, of which weft has none, and installs the CNI plugin.
        Some("setup") if words.len() == 1 => "setup-cni".into(),
        // The one long option that may have a single hyphen.
        Some(word) if word.starts_with("-iprange") => format!("-{word}").into(),
        Some(word) => holder(word).into(),
        None => word.clone(),
    });
    let mut command = Command::new(program);
    command.args(ours).env(CALLED, "1");
    let is_launch = words.first().is_some_and(|word| word == "launch");
    let by_tcp = |host: OsString| host.to_string_lossy().starts_with("tcp://");
    if is_launch && given("DOCKER_HOST").is_some_and(by_tcp) && !words.iter().any(is_listener) {
        command.args(["-H", PROXY_PORT]);
    }
    let defaults = { DEFAULTS.into_iter() }.map(|(name, value)| (name, OsString::from(value)));
    let named = VARIABLES.into_iter();
    let named = named.filter_map(|(theirs, ours)| Some((ours, given(theirs)?)));
    // Weave Net's variables come after the defaults, and so override them.
    for (name, value) in defaults.chain(named) {
        if given(name).is_none() {
            command.env(name, value);
        }
    }
    command
}

fn is_listener(word: &OsString) -> bool {
    word.as_encoded_bytes().starts_with(b"-H")
}

/// Whether the program was invoked as `weave`.
pub fn is_called() -> bool {
    std::env::var_os(CALLED).is_some()
}

/// A container as scripts know it.
pub(crate) fn container(id: &str) -> String {
    let holder = HOLDERS.iter().find(|(ours, _)| is_called() && id == *ours);
    holder.map_or(id, |(_, theirs)| theirs).to_owned()
}

/// Whether a host with this bridge also uses Weave Net's names, in Docker and in the metrics: either Weave Net scripts
/// launched weft there, or weft replaced Weave Net.
pub fn is_heir(bridge: &str) -> bool {
    is_called() || bridge == NAME
}

/// Makes a command behave as if invoked as `weave`.
pub fn call(command: &mut Command) {
    command.env(CALLED, "1");
}

/// Translates a Weave Net holder name to weft's.
pub fn holder(theirs: &str) -> &str {
    let holder = HOLDERS.iter().find(|(_, known)| theirs == *known);
    holder.map_or(theirs, |(ours, _)| ours)
}

/// The name of the Docker network that is created automatically.
pub fn docker_network(weave: bool) -> &'static str {
    match weave {
        true => NAME,
        false => DOCKER_NETWORK,
    }
}

/// Additional names of the Docker plugin.
pub fn drivers(weave: bool) -> &'static [&'static str] {
    match weave {
        true => &DRIVERS,
        false => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_variables_are_translated_and_weft_s_own_win() {
        let environment = |name: &str| match name {
            "WEAVE_PASSWORD" => Some("theirs".into()),
            "WEAVE_PORT" => Some("7000".into()),
            "WEFT_PORT" => Some("7001".into()),
            "WEFT_BRIDGE" => Some("".into()),
            _ => None,
        };
        assert!(
            removed(&["--local".into(), "run".into()]).is_some_and(|why| why.contains("weave env"))
        );
        let words = ["--local", "ps", "weave:expose"].map(OsString::from);
        assert_eq!(removed(&words), None);
        let command = command("weft".as_ref(), &words, environment);
        let args: Vec<&OsStr> = command.get_args().collect();
        assert_eq!(args, ["ps", "weft:expose"]);
        let set: Vec<_> = command
            .get_envs()
            .filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?)))
            .collect();
        let expected = [
            ("WEFT_BRIDGE", "weave"),
            (CALLED, "1"),
            ("WEFT_DNS_DOMAIN", "weave.local."),
            ("WEFT_HTTP_ADDR", "127.0.0.1:6784"),
            ("WEFT_PASSWORD", "theirs"),
        ];
        for pair in expected {
            assert!(set.contains(&pair), "{pair:?} in {set:?}");
        }
        assert_eq!(set.len(), expected.len());
        let setup = super::command("weft".as_ref(), &["setup".into()], |_| None);
        assert_eq!(setup.get_args().collect::<Vec<_>>(), ["setup-cni"]);
    }
}
