//! `weft env` and `weft setup docker`: how Docker's commands and dockerd learn of weft.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::net::UnixStream;
use tokio::time::Instant;
use weft_api::{Client, routes};
use weft_engines::docker::{DockerError, socket};
use weft_engines::managed::{self, Managed};
use weft_engines::proxy::{Daemon, socket_beside};
use weft_engines::setup::dockerd::{self, Dockerd};
use weft_engines::setup::{self, DaemonSettings, Resolver, Setup, Undo, stand_in};

use crate::args::setup::{SetupDockerArgs, SetupDockerPluginArgs};

/// The environment changes for a shell.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Env {
    pub(crate) shell: String,
    /// The variables as they will be; none = not set.
    pub(crate) variables: BTreeMap<&'static str, Option<String>>,
    pub(crate) notes: Vec<String>,
}

/// What `weft env` prints.
pub(crate) async fn env(router: &Path, restore: bool) -> anyhow::Result<Env> {
    let proxy = socket_beside(router);
    let now = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (current, before) = (now(HOST), now(BEFORE));
    if restore {
        return restored(&proxy, current.as_deref(), before);
    }
    // Only a router starts a proxy, so without one there is nothing to wait for.
    let timeout = match UnixStream::connect(router).await {
        Ok(_) => PROXY_TIMEOUT,
        Err(_) => Duration::ZERO,
    };
    if let Err(error) = listens(&proxy, timeout).await {
        let proxy = proxy.display();
        bail!(match error.kind() == ErrorKind::PermissionDenied {
            true => format!(
                "no permission to open {proxy}: run this as root, or as a member of the group that may use Docker's own socket"
            ),
            false => format!(
                "no proxy listens on {proxy}: start the router with `weft launch`, and Docker if it is not running"
            ),
        });
    }
    let mut env = led_to(&proxy, current.as_deref(), before);
    match Daemon(proxy).knows_runtime().await {
        Ok(true) => {}
        Ok(false) => env.notes.push(NO_RUNTIME.to_owned()),
        Err(error) => env.notes.push(error.to_string()),
    }
    Ok(env)
}

/// Waits up to `timeout` for the proxy to listen, since its router may have only just started.
async fn listens(proxy: &Path, timeout: Duration) -> io::Result<()> {
    let begin = Instant::now();
    loop {
        match UnixStream::connect(proxy).await {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
            Err(error) if begin.elapsed() >= timeout => return Err(error),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn led_to(proxy: &Path, current: Option<&str>, before: Option<String>) -> Env {
    let ours = format!("unix://{}", proxy.display());
    // If the variable already points to our proxy, keep the value saved earlier.
    let before = match current {
        Some(current) if current == ours => before,
        other => other.map(str::to_owned),
    };
    let shell = match &before {
        Some(before) => format!(
            "export {HOST}={} {BEFORE}={}\n",
            quoted(&ours),
            quoted(before)
        ),
        None => format!("export {HOST}={}\n", quoted(&ours)),
    };
    Env {
        shell,
        variables: BTreeMap::from([(HOST, Some(ours)), (BEFORE, before)]),
        notes: Vec::new(),
    }
}

fn restored(proxy: &Path, current: Option<&str>, before: Option<String>) -> anyhow::Result<Env> {
    ensure!(
        current == Some(&format!("unix://{}", proxy.display())),
        "nothing to restore: DOCKER_HOST does not lead to weft's proxy"
    );
    let shell = match &before {
        Some(before) => format!("export {HOST}={}; unset {BEFORE}\n", quoted(before)),
        None => format!("unset {HOST} {BEFORE}\n"),
    };
    Ok(Env {
        shell,
        variables: BTreeMap::from([(HOST, before), (BEFORE, None)]),
        notes: Vec::new(),
    })
}

/// Advice for restoring a shell that points to this router's proxy, once that has stopped; none for other shells.
pub(crate) fn way_back(router: &Path) -> Option<String> {
    let ours = format!("unix://{}", socket_beside(router).display());
    (std::env::var(HOST).ok()? == ours).then(|| {
        let weft = match router == Path::new(routes::DEFAULT_SOCKET) {
            true => "weft".to_owned(),
            false => format!("weft --socket {}", quoted(&router.to_string_lossy())),
        };
        format!("this shell looks for Docker at weft's proxy, which has ended: `eval $({weft} env --restore)`")
    })
}

/// The Docker socket for this process. If `weft env` pointed the shell at a proxy that is gone, uses the previous one.
///
/// # Errors
/// Docker is on another host.
pub(crate) fn way_to_docker(proxy: &Path) -> Result<PathBuf, DockerError> {
    let [now, before] = [HOST, BEFORE].map(|name| std::env::var(name).ok());
    way(proxy, now.as_deref(), before.as_deref())
}

fn way(proxy: &Path, now: Option<&str>, before: Option<&str>) -> Result<PathBuf, DockerError> {
    let asked = socket(now)?;
    if asked != proxy || std::os::unix::net::UnixStream::connect(proxy).is_ok() {
        return Ok(asked);
    }
    // The proxy's Docker was on this host, wherever the shell pointed before.
    Ok(socket(before).unwrap_or_else(|_| PathBuf::from(DOCKER_SOCKET)))
}

/// Quotes a word for a shell, if necessary.
fn quoted(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/:._-@%+=".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Runs `weft setup docker`; returns notes for the user.
pub(crate) async fn setup(args: &SetupDockerArgs, router: &Client) -> anyhow::Result<Vec<String>> {
    let config = &args.config;
    let dockerd = Dockerd::find(Path::new(PID_FILE), config);
    if dockerd.is_none() && dockerd::is_elsewhere(Path::new(DOCKER_SOCKET), config) {
        bail!(
            "Docker answers on {DOCKER_SOCKET}, but no dockerd that reads {} runs here, as in a container: run this on the host itself, with the program weft there",
            config.display()
        );
    }
    let program = std::env::current_exe().context("cannot tell where this program is")?;
    if args.uninstall {
        return uninstall(config, router, dockerd, &program).await;
    }
    if args.undo {
        let mut undone = undo(config, router, dockerd).await?;
        undone.notes.extend(still_used(&undone.users));
        return Ok(undone.notes);
    }
    let resolver = match args.dns {
        true => Some(resolver(router).await?),
        false => None,
    };
    let wanted = DaemonSettings {
        runtime: &setup::link(&program)?,
        default: args.default_runtime,
        resolver: resolver.as_ref(),
    };
    let flags = dockerd.map(Dockerd::flags).unwrap_or_default();
    let installed = setup::install(config, wanted, &flags)?;
    let taken = match taken(dockerd, config).await {
        Ok(taken) => taken,
        Err(error) => {
            installed.give_up()?;
            return Err(error);
        }
    };
    let mut notes = vec![written(config, &installed.done), taken.to_owned()];
    if args.dns {
        notes.push(READ_AT_START.to_owned());
    }
    Ok(notes)
}

/// What remains after the setup is undone.
struct Undone {
    notes: Vec<String>,
    /// The containers that still use the runtime.
    users: Vec<String>,
    /// Whether dockerd has stopped giving the runtime to new containers.
    forgotten: bool,
}

/// Undoes the setup, except for what containers need in order to start.
async fn undo(config: &Path, router: &Client, dockerd: Option<Dockerd>) -> anyhow::Result<Undone> {
    // Without a router, assume the default resolver.
    let resolver = resolver(router).await.unwrap_or_else(|_| Resolver {
        address: USUAL_RESOLVER,
        domain: USUAL_DOMAIN.to_owned(),
        others: setup::servers_of_host(),
        searched: Vec::new(),
    });
    let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
    let users = setup::users_of_runtime(config, &daemon).await;
    let undo = Undo::plan(config, &resolver, !users.is_empty())?;
    let told = match undo.write_for_reload()? {
        true => forgotten(dockerd, &daemon, !users.is_empty()).await,
        false => Ok(None),
    };
    let told = match told {
        Ok(told) => told,
        Err(error) => {
            undo.give_up()?;
            return Err(error);
        }
    };
    let other_servers = undo.other_servers();
    let mut notes = vec![written(config, &undo.finish()?)];
    notes.extend(told.map(str::to_owned));
    if let Some(others) = other_servers {
        if dockerd.is_some() {
            notes.push(ASKED_UNTIL_RESTART.to_owned());
        }
        if !others.is_empty() {
            notes.push(format!(
                "`dns` in {} still names {}: delete them there if they are not yours",
                config.display(),
                others.join(", ")
            ));
        }
    }
    let forgotten = told != Some(FORGOTTEN_LATER);
    Ok(Undone {
        notes,
        users,
        forgotten,
    })
}

/// Undoes the setup for a program that is about to be deleted: containers that use the runtime fall back to runc.
async fn uninstall(
    config: &Path,
    router: &Client,
    dockerd: Option<Dockerd>,
    program: &Path,
) -> anyhow::Result<Vec<String>> {
    let place = stand_in::place(config, program);
    let undone = undo(config, router, dockerd).await;
    let is_done = |undone: &Undone| undone.users.is_empty() && undone.forgotten;
    if undone.as_ref().is_ok_and(is_done) {
        stand_in::unlink(&place, program)?;
        return undone.map(|undone| undone.notes);
    }
    // Whatever went wrong, dockerd must not look for a program that is gone.
    stand_in::leave(&place, program)?;
    let Undone {
        mut notes, users, ..
    } = undone?;
    if !users.is_empty() {
        notes.push(format!(
            "these containers were made with weft's runtime, and start with runc alone from here on: {}. {} sees to that: delete it when they are gone",
            users.join(", "),
            place.display()
        ));
    }
    Ok(notes)
}

/// What to do about containers that have weft's runtime.
pub(crate) fn still_used(users: &[String]) -> Option<String> {
    let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("weft"));
    let runtime = stand_in::place(Path::new(setup::DAEMON_JSON), &program);
    (!users.is_empty() && !stand_in::is_script(&runtime)).then(|| {
        format!(
            "these containers were made with weft's runtime and cannot start without it, so dockerd must know it and {} must stay: {}. They start without a router too. When you have removed them (`docker rm`), or recreated them without weft: `weft setup docker --undo`. If weft is to go before them: `weft setup docker --uninstall`",
            program.display(),
            users.join(", ")
        )
    })
}

fn written(config: &Path, done: &Setup) -> String {
    let config = config.display();
    match done {
        Setup::Unchanged => format!("{config} is as it should be"),
        Setup::Written(None) => format!("wrote {config}"),
        Setup::Written(Some(copy)) => {
            format!("wrote {config}; as it was it is in {}", copy.display())
        }
        Setup::Removed => format!("removed {config}: nothing else was in it"),
    }
}

async fn resolver(router: &Client) -> anyhow::Result<Resolver> {
    let network = router.network().await?;
    match (network.dns, network.domain) {
        (Some(address), Some(domain)) => Ok(Resolver {
            address,
            others: setup::servers_of_host(),
            searched: setup::domains_of_host(&domain),
            domain,
        }),
        (None, _) | (_, None) => bail!(
            "DNS is switched off on this router: start it without --no-dns, or leave --dns out"
        ),
    }
}

/// Runs `weft setup docker-plugin`; returns a note for the user.
pub(crate) async fn setup_plugin(
    args: &SetupDockerPluginArgs,
    router: &Path,
) -> anyhow::Result<String> {
    let name = &args.name;
    let done = if args.undo {
        managed::undo(name).await?
    } else {
        managed::install(name, router).await?
    };
    let use_it = format!(
        "on a manager, `docker network create -d {name}:latest --ipam-driver {name}:latest --attachable NETWORK`"
    );
    Ok(match done {
        Managed::Made => {
            format!("Docker runs the plugin {name}; when it does on all nodes: {use_it}")
        }
        Managed::Enabled => format!("Docker runs the plugin {name} again"),
        Managed::Unchanged => {
            format!("Docker runs a plugin {name} already; to replace it, remove it first (--undo)")
        }
        Managed::Removed => format!("Docker no longer has the plugin {name}"),
        Managed::Absent => format!("Docker has no plugin {name}"),
    })
}

/// Reloads a running dockerd, and waits until it knows the runtime.
async fn taken(dockerd: Option<Dockerd>, config: &Path) -> anyhow::Result<&'static str> {
    let Some(dockerd) = dockerd else {
        return Ok("dockerd is not running; it reads this when it starts");
    };
    dockerd.reload().context(NOT_RELOADED)?;
    let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
    let begin = Instant::now();
    while begin.elapsed() < RELOAD_TIMEOUT {
        if daemon.knows_runtime().await? {
            return Ok(KNOWN);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "dockerd did not take the runtime from {}, which is as it was again: its log says why; it may have been started with --add-runtime or another --config-file",
        config.display()
    )
}

/// Reloads a running dockerd, and waits until our runtime is no longer the default and, unless `kept`, is unregistered.
async fn forgotten(
    dockerd: Option<Dockerd>,
    daemon: &Daemon,
    kept: bool,
) -> anyhow::Result<Option<&'static str>> {
    let Some(dockerd) = dockerd else {
        return Ok(None);
    };
    dockerd.reload().context(NOT_RELOADED)?;
    let begin = Instant::now();
    while begin.elapsed() < RELOAD_TIMEOUT {
        let known = daemon.knows_runtime().await?;
        if !daemon.has_runtime_as_default().await? && known == kept {
            return Ok((!kept).then_some(FORGOTTEN));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Some(FORGOTTEN_LATER))
}

const HOST: &str = "DOCKER_HOST";
const BEFORE: &str = "ORIG_DOCKER_HOST";
const NOT_RELOADED: &str = "cannot make dockerd reload its configuration";
const NO_RUNTIME: &str = "dockerd does not know the runtime \"weft\" yet: containers get on the network a moment after they started; run `weft setup docker` once, and they are on it before";
const KNOWN: &str =
    "dockerd knows the runtime: `docker run --runtime=weft` puts a container on the network";
const FORGOTTEN: &str = "dockerd no longer has the runtime";
const FORGOTTEN_LATER: &str = "dockerd has not applied this yet, and will at its next start; until then containers may get weft's runtime";
const READ_AT_START: &str = "dockerd reads the resolver when it starts: restart it, and new containers find names of other hosts";
const ASKED_UNTIL_RESTART: &str = "dockerd reads the resolver when it starts: restart it, or containers keep asking weft's, which takes seconds for each name where no router runs";
const USUAL_RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
const USUAL_DOMAIN: &str = "weft.local";
const PID_FILE: &str = "/var/run/docker.pid";
pub(crate) const DOCKER_SOCKET: &str = "/var/run/docker.sock";
/// How long the proxy of a router that was just started may take to listen.
const PROXY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long dockerd may take to read its configuration: milliseconds, and many seconds on a busy host.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY: &str = "/run/weft/docker.sock";
    const OURS: &str = "unix:///run/weft/docker.sock";

    fn shell(current: Option<&str>, before: Option<&str>) -> String {
        led_to(Path::new(PROXY), current, before.map(str::to_owned)).shell
    }

    #[test]
    fn a_shell_is_led_to_the_proxy_and_what_was_before_is_kept() {
        let lead = format!("export DOCKER_HOST={OURS}");
        assert_eq!(shell(None, None), format!("{lead}\n"));
        let other = "tcp://h:2375";
        let kept = format!("{lead} ORIG_DOCKER_HOST={other}\n");
        assert_eq!(shell(Some(other), None), kept);
        assert_eq!(shell(Some(OURS), Some(other)), kept);
        let odd = format!("{lead} ORIG_DOCKER_HOST='unix:///a b'\\''c'\n");
        assert_eq!(shell(Some("unix:///a b'c"), None), odd);
    }

    #[test]
    fn a_shell_gets_back_what_it_had() {
        let back = |current, before: Option<&str>| {
            let env = restored(Path::new(PROXY), current, before.map(str::to_owned));
            env.map(|env| env.shell)
        };
        assert_eq!(
            back(Some(OURS), None).unwrap(),
            "unset DOCKER_HOST ORIG_DOCKER_HOST\n"
        );
        assert_eq!(
            back(Some(OURS), Some("tcp://h:2375")).unwrap(),
            "export DOCKER_HOST=tcp://h:2375; unset ORIG_DOCKER_HOST\n"
        );
        assert!(back(None, Some("x")).is_err() && back(Some("tcp://h"), None).is_err());
    }
    #[test]
    fn docker_is_found_though_the_proxy_is_gone() {
        let dir = tempfile::TempDir::new().unwrap();
        let proxy = dir.path().join("docker.sock");
        let ours = format!("unix://{}", proxy.display());
        let way = |now, before| way(&proxy, Some(now), before).unwrap();
        let usual = Path::new(DOCKER_SOCKET);
        assert_eq!(way(&ours, None), usual);
        assert_eq!(way(&ours, Some("tcp://h:2375")), usual);
        assert_eq!(way(&ours, Some("unix:///d.sock")), Path::new("/d.sock"));
        assert_eq!(way("unix:///d.sock", None), Path::new("/d.sock"));
        let _listening = std::os::unix::net::UnixListener::bind(&proxy).unwrap();
        assert_eq!(way(&ours, None), proxy);
    }
}
