//! The program when invoked as `weave`, so that scripts for Weave Net run unchanged.
//!
//! One table maps the variables, another the names that differ. The behaviour is weft's own: the program runs itself
//! again under its own name, with the mapped variables in its environment.

use std::ffi::{OsStr, OsString};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;

use weft_linux::Netlink;
use weft_linux::system::executor::block_on;
use weft_settings::weave::{CALLED_AS_WEAVE, NAME, to_weft_holder};

use super::docker_host::{ClientOptions, DockerHost, listening_on_loopback};

/// The Weave Net release whose commands and output are emulated.
pub const VERSION: &str = "2.8.1";
/// The default socket of Weave Net's proxy.
pub const PROXY_SOCKET: &str = "/var/run/weave/weave.sock";
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// Weave Net's environment variables, each with weft's equivalent.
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
const DEFAULTS: [(&str, &str); 3] =
    [("WEFT_HTTP_ADDR", "127.0.0.1:6784"), ("WEFT_BRIDGE", "weave"), ("WEFT_DNS_DOMAIN", "weave.local.")];
/// The proxy's port when Docker is reached over TCP.
const PROXY_PORT: u16 = 12375;
/// First words that act on no host, or on this one whatever `DOCKER_HOST` says.
const LOCAL_COMMANDS: [&str; 6] = ["--local", "help", "--help", "-h", "version", "--version"];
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

/// Returns the error message for `weave WORDS`, if that command has been removed.
pub fn removed(words: &[OsString]) -> Option<String> {
    let command = first_command(words)?;
    if !REMOVED.contains(&command) {
        return None;
    }
    Some(format!(
        "there is no `weave {command}` any more: `weave launch` starts all parts, and `weave stop` stops them. After `eval $(weave env)`, `docker run` puts containers on the network"
    ))
}

/// The settings for a `weave` command that depend on this host and its Docker.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HostSettings {
    /// The proxy's address, for a launch that names none.
    listener: Option<String>,
    /// A note that explains why the proxy has no TCP port, though Weave Net would open one.
    pub note: Option<&'static str>,
    /// Docker's socket, if it is not the usual one.
    docker_socket: Option<String>,
    /// True if `DOCKER_HOST` must be unset, so that this host's Docker is reached at its socket.
    drops_docker_host: bool,
    /// The address of Docker's bridge, which containers may have as their name server.
    resolver: Option<IpAddr>,
}

impl HostSettings {
    /// Derives the settings from `DOCKER_HOST` and from this host's interfaces.
    ///
    /// # Errors
    /// The variable names a Docker that weft cannot use; the text says what to do.
    pub fn of(words: &[OsString], variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, String> {
        let mut surroundings = Self::from_docker_host(words, &variable)?;
        if first_command(words) != Some("launch") {
            return Ok(surroundings);
        }
        let names_socket = has_flag(words, "--docker-") || variable("WEFT_DOCKER_SOCKET").is_some();
        if surroundings.drops_docker_host && !names_socket && !Path::new(DOCKER_SOCKET).exists() {
            return Err(format!(
                "weft reaches this host's Docker at its socket, not over TCP, and {DOCKER_SOCKET} is not there: start dockerd with `-H unix://{DOCKER_SOCKET}` as well"
            ));
        }
        if !has_flag(words, "-H") {
            surroundings.listener.get_or_insert_with(|| format!("unix://{PROXY_SOCKET}"));
        }
        if !has_flag(words, "--dns-listen-address") {
            surroundings.resolver = block_on(docker_bridge_address()).ok().flatten();
        }
        Ok(surroundings)
    }

    /// Derives the settings that depend on `DOCKER_HOST`. Without `-H`, the proxy gets a TCP port only on a loopback
    /// address at which Docker already listens without TLS, so that the port grants no new access.
    fn from_docker_host(words: &[OsString], variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, String> {
        let Some(first) = words.first() else {
            return Ok(Self::default());
        };
        let is_local = LOCAL_COMMANDS.iter().any(|word| first == word);
        let options = ClientOptions::of(|name| Some(non_empty(variable(name))?.to_string_lossy().into_owned()));
        if !is_local && let Some(context) = &options.context {
            return Err(format!(
                "the Docker context {context} may be another machine, and weft acts only where it runs: run the command on that machine, or use `weave --local` if this one is meant"
            ));
        }
        let Some((source, value)) = options.host else {
            return Ok(Self::default());
        };

        let command = first_command(words);
        let mut surroundings = Self::default();
        if let Some(path) = value.strip_prefix("unix://") {
            let is_proxy = [PROXY_SOCKET, "/weft/docker.sock"].iter().any(|proxy| path.ends_with(proxy));
            if !is_proxy {
                surroundings.docker_socket = Some(path.to_owned());
            }
            return Ok(surroundings);
        }
        // `env` and `config` derive their output from the variable.
        surroundings.drops_docker_host = !matches!(command, Some("env" | "config"));
        match DockerHost::resolve(&value) {
            DockerHost::Remote if !is_local => {
                return Err(format!(
                    "{source}{value} is not this machine, and weft acts only where it runs: run the command on that machine, or use `weave --local` if this one is meant"
                ));
            }
            DockerHost::LocalPort(addresses) if command == Some("launch") && !has_flag(words, "-H") => {
                let open = if options.has_tls { None } else { listening_on_loopback(&addresses) };
                surroundings.listener = open.map(|ip| format!("tcp://{}", SocketAddr::new(ip, PROXY_PORT)));
                if open.is_none() {
                    surroundings.note = Some(
                        "the proxy has no TCP port: for one, give -H tcp://IP:12375, with --tlsverify, --tlscacert, --tlscert and --tlskey",
                    );
                }
            }
            DockerHost::Local | DockerHost::LocalPort(_) | DockerHost::Remote => {}
        }
        Ok(surroundings)
    }

    /// Builds the invocation of `program` that is equivalent to `weave WORDS` on this host.
    pub fn command(&self, program: &OsStr, words: &[OsString]) -> Command {
        // Only peers follow `--`.
        let end = words.iter().position(|word| word == "--");
        let (flags, peers) = words.split_at(end.unwrap_or(words.len()));
        let listener = Vec::from_iter(self.listener.iter().map(|address| format!("-H={address}").into()));
        let words = [flags, &listener, peers].concat();
        let mut command = command(program, &words, |name| std::env::var_os(name));
        if self.drops_docker_host {
            command.env_remove("DOCKER_HOST");
        }
        let resolver = self.resolver.map(|ip| ip.to_string());
        for (name, value) in [("WEFT_DOCKER_SOCKET", &self.docker_socket), ("WEFT_DNS_ALSO_LISTEN", &resolver)] {
            if let (Some(value), None) = (value, variable(name)) {
                command.env(name, value);
            }
        }
        command
    }
}

/// Returns the IPv4 address of Docker's bridge.
pub async fn docker_bridge_address() -> Option<IpAddr> {
    let bridge = variable("DOCKER_BRIDGE").unwrap_or_else(|| "docker0".to_owned());
    let addresses = Netlink::new().ok()?.list_addresses(&bridge).await.ok()?;
    addresses.into_iter().map(|cidr| cidr.addr()).find(IpAddr::is_ipv4)
}

/// Translates the words and variables of `weave WORDS`.
fn command(program: &OsStr, words: &[OsString], variable: impl Fn(&str) -> Option<OsString>) -> Command {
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
        Some(word) => to_weft_holder(word).into(),
        None => word.clone(),
    });
    let mut command = Command::new(program);
    command.args(ours).env(CALLED_AS_WEAVE, "1");

    let defaults = DEFAULTS.into_iter().map(|(name, value)| (name, OsString::from(value)));
    let named = VARIABLES.into_iter().filter_map(|(theirs, ours)| Some((ours, non_empty(variable(theirs))?)));
    // Weave Net's variables come after the defaults, and so override them.
    for (name, value) in defaults.chain(named) {
        if non_empty(variable(name)).is_none() {
            command.env(name, value);
        }
    }
    command
}

fn non_empty(value: Option<OsString>) -> Option<OsString> {
    value.filter(|value| !value.is_empty())
}

fn first_command(words: &[OsString]) -> Option<&str> {
    words.iter().find(|word| *word != "--local")?.to_str()
}

fn has_flag(words: &[OsString], prefix: &str) -> bool {
    words.iter().any(|word| word.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

/// Returns an environment variable of this process, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the name of the container with Weave Net's router.
pub fn container_name() -> String {
    variable("WEAVE_CONTAINER_NAME").unwrap_or_else(|| NAME.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_variables_are_translated_and_weft_variables_win() {
        let environment = |name: &str| match name {
            "WEAVE_PASSWORD" => Some("theirs".into()),
            "WEAVE_PORT" => Some("7000".into()),
            "WEFT_PORT" => Some("7001".into()),
            "WEFT_BRIDGE" => Some("".into()),
            _ => None,
        };
        assert!(removed(&["--local".into(), "run".into()]).is_some_and(|why| why.contains("weave env")));
        let words = ["--local", "ps", "weave:expose"].map(OsString::from);
        assert_eq!(removed(&words), None);
        let command = command("weft".as_ref(), &words, environment);
        let args: Vec<&OsStr> = command.get_args().collect();
        assert_eq!(args, ["ps", "weft:expose"]);
        let set: Vec<_> =
            command.get_envs().filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?))).collect();
        let expected = [
            ("WEFT_BRIDGE", "weave"),
            (CALLED_AS_WEAVE, "1"),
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
            HostSettings::from_docker_host(&words, |name| match name {
                "DOCKER_HOST" => Some(host.into()),
                "DOCKER_TLS_VERIFY" => Some(tls.into()),
                _ => None,
            })
            .map(|port| port.listener.unwrap_or_default())
        };
        assert_eq!(follow("launch", &open, "").unwrap(), "tcp://127.0.0.1:12375");
        assert_eq!(follow("launch", &open, "1").unwrap(), "");
        assert_eq!(follow("launch -H unix:///a", &open, "").unwrap(), "");
        assert_eq!(follow("launch", "unix:///run/docker.sock", "").unwrap(), "");
        for host in ["tcp://203.0.113.7:2376", "203.0.113.7", "ssh://root@203.0.113.7"] {
            for line in ["launch", "reset --force", "stop"] {
                let why = follow(line, host, "").unwrap_err();
                assert!(why.contains("is not this machine"), "{why}");
            }
            assert_eq!(follow("--local launch", host, "").unwrap(), "");
        }
    }
}
