//! The program when invoked as `weave`, so that scripts for Weave Net run unchanged.
//!
//! One table maps the variables, another the names that differ. The behaviour is weft's own: the program runs itself
//! again under its own name, with the mapped variables in its environment.

mod docker_host;

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::process::Command;

use weft_engines::docker::driver::DOCKER_NETWORK;

use docker_host::{DockerHost, listening_on_loopback};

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
/// The proxy's port when Docker is reached over TCP.
const PROXY_PORT: u16 = 12375;
/// First words that act on no host, or on this one whatever `DOCKER_HOST` says.
const LOCAL: [&str; 6] = ["--local", "help", "--help", "-h", "version", "--version"];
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

/// What `DOCKER_HOST` adds to `weave WORDS`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProxyPort {
    /// Further arguments.
    pub words: Vec<String>,
    /// Why there are none, though Weave Net would open the port.
    pub note: Option<&'static str>,
}

/// Applies `DOCKER_HOST` to `weave WORDS`. Unasked, the proxy gets a port only at a loopback address at which Docker
/// is served without TLS already, where it gives nobody anything new.
///
/// # Errors
/// The variable names another machine; the text says what to do.
pub fn follow_docker_host(
    words: &[OsString],
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<ProxyPort, String> {
    let given = |name: &str| variable(name).filter(|value| !value.is_empty());
    let (Some(value), Some(first)) = (given("DOCKER_HOST"), words.first()) else {
        return Ok(ProxyPort::default());
    };
    let value = value.to_string_lossy();
    let command = words.iter().find(|word| *word != "--local");
    let may_listen = command.is_some_and(|word| word == "launch") && !words.iter().any(is_listener);
    match DockerHost::resolve(&value) {
        DockerHost::Remote if !LOCAL.iter().any(|word| first == word) => Err(format!(
            "DOCKER_HOST={value} is not this machine, and weft acts only where it runs: run the command on that machine, or use `weave --local` if this one is meant"
        )),
        DockerHost::LocalPort(addresses) if may_listen => {
            let has_tls = given("DOCKER_TLS_VERIFY").is_some() || given("DOCKER_TLS").is_some();
            Ok(
                match listening_on_loopback(&addresses).filter(|_| !has_tls) {
                    Some(ip) => ProxyPort {
                        words: vec![format!("-H=tcp://{}", SocketAddr::new(ip, PROXY_PORT))],
                        note: None,
                    },
                    None => ProxyPort {
                        words: Vec::new(),
                        note: Some(
                            "the proxy has no TCP port: for one, give -H tcp://IP:12375, with --tlsverify, --tlscacert, --tlscert and --tlskey",
                        ),
                    },
                },
            )
        }
        DockerHost::Local | DockerHost::LocalPort(_) | DockerHost::Remote => {
            Ok(ProxyPort::default())
        }
    }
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
    let defaults = DEFAULTS
        .into_iter()
        .map(|(name, value)| (name, OsString::from(value)));
    let named = VARIABLES
        .into_iter()
        .filter_map(|(theirs, ours)| Some((ours, given(theirs)?)));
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
    HOLDERS
        .iter()
        .find(|(ours, _)| is_called() && id == *ours)
        .map_or(id, |(_, theirs)| theirs)
        .to_owned()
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
    HOLDERS
        .iter()
        .find(|(_, known)| theirs == *known)
        .map_or(theirs, |(ours, _)| ours)
}

/// The name of the Docker network that is created automatically.
pub fn docker_network(weave: bool) -> &'static str {
    if weave { NAME } else { DOCKER_NETWORK }
}

/// Additional names of the Docker plugin.
pub fn drivers(weave: bool) -> &'static [&'static str] {
    if weave { &DRIVERS } else { &[] }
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

    #[test]
    fn docker_host_opens_a_port_only_where_docker_is_open_already() {
        let docker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = format!("tcp://{}", docker.local_addr().unwrap());
        let follow = |line: &str, host: &str, tls: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            follow_docker_host(&words, |name| match name {
                "DOCKER_HOST" => Some(host.into()),
                "DOCKER_TLS_VERIFY" => Some(tls.into()),
                _ => None,
            })
            .map(|port| port.words.concat())
        };
        assert_eq!(
            follow("launch", &open, "").unwrap(),
            "-H=tcp://127.0.0.1:12375"
        );
        assert_eq!(follow("launch", &open, "1").unwrap(), "");
        assert_eq!(follow("launch -H unix:///a", &open, "").unwrap(), "");
        assert_eq!(follow("launch", "unix:///run/docker.sock", "").unwrap(), "");
        for host in [
            "tcp://203.0.113.7:2376",
            "203.0.113.7",
            "ssh://root@203.0.113.7",
        ] {
            for line in ["launch", "reset --force", "stop"] {
                let why = follow(line, host, "").unwrap_err();
                assert!(why.contains("is not this machine"), "{why}");
            }
            assert_eq!(follow("--local launch", host, "").unwrap(), "");
        }
    }
}
