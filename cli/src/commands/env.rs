//! `weft env`, `weft config` and `weft docker-bridge-ip`: how a shell's `docker` commands reach weft's proxy.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use tokio::net::UnixStream;
use tokio::time::Instant;
use weft_api::routes;
use weft_attach::docker_client::{DockerError, socket};
use weft_docker::proxy::info::knows_runtime;
use weft_docker::proxy::{Daemon, socket_beside};
use weft_terminal::caller::{Caller, CommandResult};
use weft_weave::{self as weave, proxy_listeners};

use super::dns;

/// Make `docker run` in this shell use the network
///
/// Prints shell variables that send Docker commands through weft's proxy. With -e WEFT_CIDR=none a container stays off
/// the network.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  eval $(weft env)             from here on, `docker run` puts containers on the network
  eval $(weft env --restore)   and from here on it does not
  docker run --runtime=weft --net other $(weft env --dns-args) IMAGE")]
pub struct EnvArgs {
    /// Print the commands that undo it
    #[arg(long)]
    restore: bool,
    /// Print the options of `docker run` that make a container use weft's resolver
    #[arg(long, conflicts_with = "restore")]
    dns_args: bool,
}

pub(super) async fn run(caller: &mut Caller, &EnvArgs { restore, dns_args }: &EnvArgs) -> CommandResult {
    if dns_args {
        return dns::docker_args(caller).await;
    }
    let env = match env(caller.client.socket(), restore).await {
        Ok(env) => env,
        Err(error) => {
            // Make `eval $(weft env)` fail too; otherwise containers would run without their network.
            if !restore {
                caller.output.text("false\n")?;
            }
            return Err(error);
        }
    };
    caller.print_notes(&env.notes);
    caller.show(&env.variables, |_| env.shell.clone())
}

/// Prints the `-H` option that sends a `docker` command to the proxy, without a line break, like `weave config`.
pub(super) async fn config(caller: &mut Caller) -> CommandResult {
    let env = env(caller.client.socket(), false).await?;
    let host = env.variables.get("DOCKER_HOST").cloned().flatten();
    caller.show(&env.variables, |_| host.map_or_default(|host| format!("-H={host}")))
}

pub(super) async fn docker_bridge_ip(caller: &mut Caller) -> CommandResult {
    let ip =
        weave::docker_bridge_address().await.context("there is no bridge docker0 with an IPv4 address on this host")?;
    caller.show(&ip, |ip| format!("{ip}\n"))
}

/// The environment changes for a shell.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Env {
    pub(crate) shell: String,
    /// The new values of the variables; `None` for one that is unset.
    pub(crate) variables: BTreeMap<&'static str, Option<String>>,
    pub(crate) notes: Vec<String>,
}

/// Returns the changes that point a shell to the proxy of the router at this socket or, with `restore`, undo that.
pub(crate) async fn env(router: &Path, restore: bool) -> anyhow::Result<Env> {
    let proxy = socket_beside(router);
    let current = non_empty_variable(DOCKER_HOST);
    let before = non_empty_variable(ORIG_DOCKER_HOST);
    if restore {
        // The proxy's TCP port is closed without a router, so only the saved value shows that the shell points there.
        let proxy_url = match &current {
            Some(current) if weave::is_called_as_weave() && before.is_some() => current.clone(),
            Some(_) | None => url(&proxy),
        };
        return restored(&proxy_url, current.as_deref(), before);
    }

    // Only a router starts a proxy, so without one there is nothing to wait for.
    let timeout = match UnixStream::connect(router).await {
        Ok(_) => PROXY_START_TIMEOUT,
        Err(_) => Duration::ZERO,
    };
    if let Err(error) = wait_for_proxy(&proxy, timeout).await {
        let proxy = proxy.display();
        bail!(if error.kind() == ErrorKind::PermissionDenied {
            format!(
                "no permission to open {proxy}: run this as root, or as a member of the group that may use Docker's own socket"
            )
        } else {
            format!("no proxy listens on {proxy}: start the router with `weft launch`, and Docker if it is not running")
        });
    }

    let tcp_url = current.as_deref().and_then(|current| tcp_address(&proxy, current));
    let mut env = point_to_proxy(tcp_url.unwrap_or_else(|| url(&proxy)), current.as_deref(), before);
    match knows_runtime(&Daemon(proxy)).await {
        Ok(true) => {}
        Ok(false) => env.notes.push(NO_RUNTIME_NOTE.to_owned()),
        Err(error) => env.notes.push(error.to_string()),
    }
    Ok(env)
}

fn non_empty_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Waits up to `timeout` for the proxy to listen, since its router may have only just started.
async fn wait_for_proxy(proxy: &Path, timeout: Duration) -> io::Result<()> {
    let start = Instant::now();
    loop {
        match UnixStream::connect(proxy).await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            Err(error) if start.elapsed() >= timeout => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn url(socket: &Path) -> String {
    format!("unix://{}", socket.display())
}

/// Returns the proxy's TCP address, if it has one, the program runs as `weave`, and the shell reaches Docker over TCP.
fn tcp_address(proxy: &Path, docker_host: &str) -> Option<String> {
    if !weave::is_called_as_weave() {
        return None;
    }
    let docker = docker_host.strip_prefix("tcp://")?;
    let address = proxy_listeners(proxy)?.into_iter().find(|at| at.starts_with("tcp://"))?;
    let host = docker.rsplit_once(':').map_or(docker, |(host, _)| host);
    let host = weave::variable("PROXY_HOST").unwrap_or_else(|| host.to_owned());
    Some(address.replace("//0.0.0.0:", &format!("//{host}:")))
}

fn point_to_proxy(proxy_url: String, current: Option<&str>, before: Option<String>) -> Env {
    // If the variable already points to our proxy, keep the value saved earlier.
    let before = match current {
        Some(current) if current == proxy_url => before,
        other => other.map(str::to_owned),
    };
    let shell = match &before {
        Some(before) => format!("export {DOCKER_HOST}={} {ORIG_DOCKER_HOST}={}\n", quoted(&proxy_url), quoted(before)),
        None => format!("export {DOCKER_HOST}={}\n", quoted(&proxy_url)),
    };
    Env {
        shell,
        variables: BTreeMap::from([(DOCKER_HOST, Some(proxy_url)), (ORIG_DOCKER_HOST, before)]),
        notes: Vec::new(),
    }
}

fn restored(proxy_url: &str, current: Option<&str>, before: Option<String>) -> anyhow::Result<Env> {
    ensure!(current == Some(proxy_url), "nothing to restore: DOCKER_HOST does not lead to weft's proxy");
    let shell = match &before {
        Some(before) => format!("export {DOCKER_HOST}={}; unset {ORIG_DOCKER_HOST}\n", quoted(before)),
        None => format!("unset {DOCKER_HOST} {ORIG_DOCKER_HOST}\n"),
    };
    Ok(Env { shell, variables: BTreeMap::from([(DOCKER_HOST, before), (ORIG_DOCKER_HOST, None)]), notes: Vec::new() })
}

/// Returns advice for restoring a shell that points to this router's proxy, once that has stopped; none for other shells.
pub(crate) fn restore_advice(router: &Path) -> Option<String> {
    let proxy_url = url(&socket_beside(router));
    if std::env::var(DOCKER_HOST).ok()? != proxy_url {
        return None;
    }
    let weft = if router == Path::new(routes::DEFAULT_SOCKET) {
        "weft".to_owned()
    } else {
        format!("weft --socket {}", quoted(&router.to_string_lossy()))
    };
    Some(format!("this shell looks for Docker at weft's proxy, which has stopped: run `eval $({weft} env --restore)`"))
}

/// Returns the Docker socket for this process. If `weft env` pointed the shell at a proxy that is gone, uses the previous one.
///
/// # Errors
/// Docker is on another host.
pub(crate) fn docker_socket(proxy: &Path) -> Result<PathBuf, DockerError> {
    let now = std::env::var(DOCKER_HOST).ok();
    let before = std::env::var(ORIG_DOCKER_HOST).ok();
    choose_socket(proxy, now.as_deref(), before.as_deref())
}

fn choose_socket(proxy: &Path, now: Option<&str>, before: Option<&str>) -> Result<PathBuf, DockerError> {
    let requested = socket(now)?;
    if requested != proxy || std::os::unix::net::UnixStream::connect(proxy).is_ok() {
        return Ok(requested);
    }
    // The proxy's Docker was on this host, wherever the shell pointed before.
    Ok(socket(before).unwrap_or_else(|_| PathBuf::from(DOCKER_SOCKET)))
}

/// Quotes a word for a shell, if necessary.
fn quoted(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "/:._-@%+=".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

const DOCKER_HOST: &str = "DOCKER_HOST";
const ORIG_DOCKER_HOST: &str = "ORIG_DOCKER_HOST";
pub(crate) const DOCKER_SOCKET: &str = "/var/run/docker.sock";
/// The time that the proxy of a newly started router may take to listen.
const PROXY_START_TIMEOUT: Duration = Duration::from_secs(10);
const NO_RUNTIME_NOTE: &str = "dockerd does not know the runtime \"weft\" yet: containers are attached a moment after they start; run `weft setup docker` once to attach them before they start";
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY_URL: &str = "unix:///run/weft/docker.sock";

    fn shell(current: Option<&str>, before: Option<&str>) -> String {
        point_to_proxy(PROXY_URL.to_owned(), current, before.map(str::to_owned)).shell
    }

    #[test]
    fn env_points_docker_host_to_the_proxy_and_saves_the_old_value() {
        let lead = format!("export DOCKER_HOST={PROXY_URL}");
        assert_eq!(shell(None, None), format!("{lead}\n"));
        let other = "tcp://h:2375";
        let kept = format!("{lead} ORIG_DOCKER_HOST={other}\n");
        assert_eq!(shell(Some(other), None), kept);
        assert_eq!(shell(Some(PROXY_URL), Some(other)), kept);
        let odd = format!("{lead} ORIG_DOCKER_HOST='unix:///a b'\\''c'\n");
        assert_eq!(shell(Some("unix:///a b'c"), None), odd);
    }

    #[test]
    fn restore_sets_docker_host_to_the_saved_value() {
        let back = |current, before: Option<&str>| {
            restored(PROXY_URL, current, before.map(str::to_owned)).map(|env| env.shell)
        };
        assert_eq!(back(Some(PROXY_URL), None).unwrap(), "unset DOCKER_HOST ORIG_DOCKER_HOST\n");
        assert_eq!(
            back(Some(PROXY_URL), Some("tcp://h:2375")).unwrap(),
            "export DOCKER_HOST=tcp://h:2375; unset ORIG_DOCKER_HOST\n"
        );
        assert!(back(None, Some("x")).is_err() && back(Some("tcp://h"), None).is_err());
    }

    #[test]
    fn docker_is_found_though_the_proxy_is_gone() {
        let dir = tempfile::TempDir::new().unwrap();
        let proxy = dir.path().join("docker.sock");
        let proxy_url = format!("unix://{}", proxy.display());
        let choose_socket = |now, before| choose_socket(&proxy, Some(now), before).unwrap();
        let usual = Path::new(DOCKER_SOCKET);
        assert_eq!(choose_socket(&proxy_url, None), usual);
        assert_eq!(choose_socket(&proxy_url, Some("tcp://h:2375")), usual);
        assert_eq!(choose_socket(&proxy_url, Some("unix:///d.sock")), Path::new("/d.sock"));
        assert_eq!(choose_socket("unix:///d.sock", None), Path::new("/d.sock"));
        let _listening = std::os::unix::net::UnixListener::bind(&proxy).unwrap();
        assert_eq!(choose_socket(&proxy_url, None), proxy);
    }
}
