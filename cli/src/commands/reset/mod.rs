//! `weft reset`: removes everything that weft stores or created on this host.
//!
//! The order ensures that nothing is lost: address space is handed over while the router still runs, and its state is
//! deleted last, once it is unused and the links are gone.

mod certificate;
mod docker;
mod foreign_state;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use clap::Args;
use weft_api::{CallError, Client, ContainerId, routes};
use weft_attach::HOST_PREFIX;
use weft_attach::list::list;
use weft_docker::JOBS_FILE;
use weft_docker::compose_folder::ComposeFolder;
use weft_docker::discovery;
use weft_docker::driver::{ADDRESS_BOOK_FILE, AssignedAddresses};
use weft_docker::proxy::{Daemon, place, socket_beside};
use weft_docker::runtime::late;
use weft_docker::setup::{DAEMON_JSON, users_of_runtime};
use weft_linux::container::{docker_ports, gateway_bridge};
use weft_linux::firewall::forward;
use weft_linux::resolver_address::remove_dns_address;
use weft_linux::switch::bridge::network_alias_prefix;
use weft_linux::switch::{bridge_link, docker_bridges, ownership};
use weft_linux::system::busy_resources::retry_while_busy;
use weft_linux::system::files::{self, try_lock};
use weft_linux::system::socket;
use weft_linux::{Netlink, reconcile};
use weft_process::stop::wait_until_stopped;
use weft_settings::parse::Ifname;
use weft_settings::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR, runtime_copy_beside, token_beside};
use weft_terminal::caller::{Caller, CommandResult, is_interactive};
use weft_terminal::flags::socket;
use weft_terminal::output::{Output, joined};

use crate::commands::env::{DOCKER_SOCKET, docker_socket, restore_advice};
use crate::commands::setup::docker::still_used;
use crate::service::{self, Configuration};
use certificate::Membership;
use docker::remove_plugin;
pub(super) use docker::stop_plugin;

/// Leave the network and delete this host's state
///
/// Hands this host's addresses to another host, stops the router, and deletes its state, key and bridge.
/// Containers lose the network. The host's certificate is revoked; a network key that no other host holds is kept in a
/// file.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft reset   before the host is decommissioned")]
pub struct ResetArgs {
    /// Do not ask, and reset even if the router is not running
    ///
    /// Its addresses are not handed over then: run `weft host remove` on another host.
    #[arg(long)]
    pub force: bool,
    /// Only replace the identity, on a host that was cloned from another
    ///
    /// Nothing is handed over. The old state is kept as cloned-SECONDS.json.
    #[arg(long)]
    pub identity: bool,
    /// The state directory, as given to `weft launch`
    #[arg(long, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// The bridge, as given to `weft launch`
    #[arg(long, env = "WEFT_BRIDGE", value_name = "NAME", default_value = "weft")]
    pub bridge: Ifname,
    /// The TAP device, as given to `weft launch`
    #[arg(long, env = "WEFT_TAP", value_name = "NAME", default_value = "weft-tap")]
    pub tap: Ifname,
    /// The VXLAN device, as given to `weft launch`
    #[arg(long, env = "WEFT_VXLAN", value_name = "NAME", default_value = "weft-vx")]
    pub vxlan: Ifname,
    /// The Docker plugin's socket, as given to `weft launch`
    #[arg(long, env = "WEFT_PLUGIN_SOCKET", value_name = "PATH", default_value = DEFAULT_PLUGIN_SOCKET, value_parser = socket())]
    pub plugin_socket: PathBuf,
}

pub(super) async fn run(caller: &mut Caller, args: &ResetArgs) -> CommandResult {
    if is_interactive()
        && !args.force
        && let Some(attached) = attached(&caller.client).await
    {
        caller.output.note(&format!("these containers lose the network: {attached}"));
        caller.confirm()?;
    }
    confirm_departure(caller, args).await?;
    let notes = reset(&caller.client, &mut caller.output, args).await?;
    caller.print_notes(&notes);
    Ok(())
}

/// On a terminal, asks for confirmation if this host is the only holder of the network key, or the last admin.
pub(super) async fn confirm_departure(caller: &mut Caller, args: &ResetArgs) -> CommandResult {
    if args.force || args.identity || !is_interactive() {
        return Ok(());
    }
    let Some(warning) =
        Membership::find(&caller.client, &args.state_dir).await.and_then(|membership| membership.warning())
    else {
        return Ok(());
    };
    caller.output.note(warning);
    caller.confirm()
}

/// Returns the names of the containers that have an interface on the network as one text, if there are any.
async fn attached(client: &Client) -> Option<String> {
    let listed = list(client, &[]).await.ok()?.into_iter().map(|attached| attached.container);
    let containers: BTreeSet<String> = listed.filter(|name| name != ContainerId::EXPOSE).collect();
    if containers.is_empty() { None } else { Some(joined(containers, ", ")) }
}

/// Refuses to go on without the router, if that would lose addresses.
pub(super) fn ensure_nothing_to_hand_over(args: &ResetArgs) -> CommandResult {
    let state = args.state_dir.join(STATE_FILE);
    if state.exists() && !foreign_state::is_foreign(&state) && !args.force {
        bail!(
            "weft is not running, so this host's addresses ({}) cannot be handed to another: start it first (`weft launch`, or `systemctl start weft` if it is a service), or run `weft reset --force` and then `weft host remove` on another host",
            args.state_dir.display()
        );
    }
    Ok(())
}

/// Resets the host; returns notes for the user.
pub(crate) async fn reset(client: &Client, output: &mut Output, args: &ResetArgs) -> anyhow::Result<Vec<String>> {
    let membership = Membership::find(client, &args.state_dir).await;
    let mut notes = hand_over_and_stop(client, args).await?;
    if !args.identity || membership.is_some() {
        notes.extend(disable_service(client.socket(), args)?);
    }
    if membership.is_some() {
        files::remove_if_present(&token_beside(client.socket()))?;
    }
    late::forget_all(client.socket());
    AssignedAddresses::of(client).clear()?;
    notes.extend(forget_joined(client.socket()).await?);
    // Remove the socket that a killed router left behind. This fails if the file is not ours.
    let _ = socket::remove(client.socket());
    files::remove_if_present(&routes::failure_beside(client.socket()))?;

    let lock = lock(&args.state_dir).await?;
    let proxy = socket_beside(client.socket());
    let docker = docker_socket(&proxy);
    notes.extend(remove_plugin(&args.plugin_socket, args.bridge.as_str(), docker).await?);
    ComposeFolder::beside(client.socket()).remove()?;
    discovery::remove_sockets(client.socket())?;
    // The proxy outlives the router. Our own Docker calls may have used it up to this point.
    place::remove_proxy(&proxy);
    notes.extend(restore_advice(client.socket()));
    notes.extend(remove_links(args).await?);

    if foreign_state::is_foreign(&args.state_dir.join(STATE_FILE)) {
        let dir = args.state_dir.display();
        notes.push(format!("{dir} stays as it is: the {STATE_FILE} in it is another program's"));
    } else {
        if args.identity {
            let kept = set_aside(&args.state_dir)?;
            output.record_change(kept.is_some());
            notes.extend(kept);
        } else {
            notes.extend(certificate::keep_keys(&args.state_dir, membership.as_ref())?);
        }
        output.record_change(remove_state(&args.state_dir)?);
    }
    // The runtime's copy lists containers that are off the network now, and nothing reads it without them.
    let _ = fs::remove_file(runtime_copy_beside(client.socket()));
    drop(lock);

    let daemon = Daemon::from(Path::new(DOCKER_SOCKET));
    let users = users_of_runtime(Path::new(DAEMON_JSON), &daemon).await;
    notes.extend(still_used(&users));
    Ok(notes)
}

/// Disables the service, which would start a new network at the next boot, and deletes the settings that were saved for
/// it. A clone keeps them, since it stays in its network.
fn disable_service(socket: &Path, args: &ResetArgs) -> anyhow::Result<Option<String>> {
    if !service::is_enabled(socket, &args.state_dir) {
        return Ok(None);
    }
    service::control("disable", service::UNIT).context("the service cannot be disabled")?;
    if !args.identity {
        Configuration::without_saved_values()?.save()?;
    }
    Ok(Some("weft no longer starts at boot, until this host joins a network again".to_owned()))
}

/// Hands the address space over, unless it is another host's, and stops the router.
pub(crate) async fn hand_over_and_stop(client: &Client, args: &ResetArgs) -> anyhow::Result<Vec<String>> {
    if args.identity {
        return match client.stop().await {
            Ok(()) => wait_until_stopped(client).await.map(|()| Vec::new()),
            Err(CallError::NotRunning { .. }) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        };
    }

    let router = client.status().await.ok().map(|report| report.router);
    let is_alone = !router.iter().flat_map(|router| &router.connections).any(|link| link.peer.is_some());
    let membership = Membership::find(client, &args.state_dir).await;
    let certificate_note = membership.as_ref().and_then(Membership::remaining_certificate);
    let note = match client.reset_prepare().await {
        Ok(handed) => match handed.heir {
            Some(heir) => {
                let known = router.iter().flat_map(|router| &router.peers).find(|peer| peer.name == heir);
                let heir = known.map_or_else(|| heir.to_string(), |peer| peer.nickname.clone());
                format!("this host's addresses belong to {heir} from here on")
            }
            None if is_alone => "no other host was there to take this host's addresses".to_owned(),
            None => "this host had no addresses that others could take".to_owned(),
        },
        Err(CallError::NotRunning { .. }) => {
            super::stop::remove_stale_pid_file(client);
            return ensure_nothing_to_hand_over(args).map(|()| Vec::from_iter(certificate_note));
        }
        Err(error @ CallError::Refused { .. }) if args.force => {
            format!("this host's addresses were not handed over: {error}")
        }
        Err(error) => return Err(error.into()),
    };

    let is_revoked = membership.is_some() && client.depart().await?.is_revoked;
    client.stop().await?;
    wait_until_stopped(client).await?;
    let mut notes = vec![note];
    notes.extend(if is_revoked { Some("this host's certificate has ended".to_owned()) } else { certificate_note });
    Ok(notes)
}

/// Locks the state directory as a router would, so that none uses it meanwhile; none if it does not exist. Waits for a
/// router that is exiting.
async fn lock(state_dir: &Path) -> anyhow::Result<Option<File>> {
    let path = state_dir.join(LOCK_FILE);
    let lock = match File::options().write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.with_context(|| format!("cannot open {}", path.display()))?,
    };
    let locked =
        retry_while_busy(is_held, || if try_lock(&lock)? { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) });
    match locked.await {
        Ok(()) => Ok(Some(lock)),
        Err(error) if is_held(&error) => {
            bail!("a router still uses {}, on another socket: stop it first", state_dir.display())
        }
        Err(error) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
    }
}

fn is_held(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}

/// Keeps the next router from rejoining the bridges that were joined to ours. Other programs may use the list's file
/// name too, so it is recognized by its content, or by being in weft's own directory.
async fn forget_joined(socket: &Path) -> anyhow::Result<Option<String>> {
    let list = bridge_link::list_beside(socket);
    let Ok(text) = fs::read_to_string(&list) else {
        // A link to a list that was never written, or is gone.
        if fs::read_link(&list).is_ok_and(|to| to.ends_with(bridge_link::LIST_FILE)) {
            delete(&list)?;
        }
        return Ok(None);
    };
    let folder = list.parent().and_then(Path::file_name).unwrap_or_default();
    let links = Netlink::new()?.list_links("").await?;
    if !folder.to_string_lossy().starts_with("weft") && !text.lines().all(|line| links.iter().any(|link| link == line))
    {
        let list = list.display();
        return Ok(Some(format!("{list} stays: it lists no bridges")));
    }
    delete(&list)?;
    Ok(None)
}

/// Deletes the bridge, its TAP, the VXLAN and its guard, the host's ends of container interfaces (and so the
/// containers' ends), and the rules for the resolver, for an exposed host and in the host's packet filter. Reports the
/// links that are kept because weft did not create them.
pub(super) async fn remove_links(args: &ResetArgs) -> anyhow::Result<Vec<String>> {
    let links = Netlink::new()?;
    for bridge in docker_bridges::joined(&links).await? {
        forward::remove(&bridge);
    }
    let ends = docker_ports::with_own_ports(&links, HOST_PREFIX).await?;
    reconcile::remove_container_tables(&links, &ends).await;
    for prefix in [HOST_PREFIX, bridge_link::NEAR_PREFIX] {
        for link in links.list_links(prefix).await? {
            links.del_link(&link).await?;
        }
    }
    let bridge = args.bridge.as_str();
    for link in &links.list_links_by_alias_prefix(&network_alias_prefix(bridge)).await? {
        links.del_link(link).await?;
    }
    docker_ports::give_up_all(&links).await?;

    let mut notes = Vec::new();
    // Close the VXLAN's port before removing its guard.
    for link in [args.vxlan.as_str(), bridge, args.tap.as_str()] {
        if !ownership::remove(&links, link).await? {
            notes.push(format!("the link {link} stays: weft did not make it; `ip link delete {link}` removes it"));
        }
    }

    forward::ip_forwarding::disable().context(
        "cannot disable the IP forwarding that weft has enabled: set this setting to 0 on the host, and reset again",
    )?;
    reconcile::remove_tables()?;
    if !links.exists(gateway_bridge::BRIDGE).await? {
        gateway_bridge::remove_tables()?;
    }
    reconcile::restore_host_timeout(&args.state_dir.join(reconcile::HOST_TIMEOUT_FILE));
    // Most hosts have no such file.
    let _ = std::fs::remove_file(args.state_dir.join(reconcile::PRECEDENCE_FILE));
    reconcile::remove_routing_rules(&links, bridge).await?;
    // The rules are identified by their table; the address was removed with the bridge.
    remove_dns_address(&links, bridge, Ipv4Addr::UNSPECIFIED).await?;
    forward::remove(bridge);
    // The router may have exited before it removed the rules of a network that it had left.
    for other in forward::bridges() {
        if !links.exists(&other).await? {
            forward::remove(&other);
        }
    }
    Ok(notes)
}

/// Moves aside a state file that is a copy of another host's; reports where it is kept.
fn set_aside(state_dir: &Path) -> anyhow::Result<Option<String>> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH);
    let name = format!("cloned-{}.json", seconds.map_or(0, |elapsed| elapsed.as_secs()));
    let to = state_dir.join(name);
    let kept = to.display();
    match fs::rename(state_dir.join(STATE_FILE), &to) {
        Ok(()) => Ok(Some(format!("the other host's state is kept as {kept}"))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot set aside the state as {kept}")),
    }
}

/// Deletes our files, and the directory if nothing else is in it. Returns whether there were any files.
fn remove_state(state_dir: &Path) -> anyhow::Result<bool> {
    let not_listed = || format!("cannot list {}", state_dir.display());
    let entries = match fs::read_dir(state_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries.with_context(not_listed)?,
    };
    let mut had_files = false;
    for entry in entries {
        let entry = entry.with_context(not_listed)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let ours = STATE_FILES.contains(&&*name);
        if ours || STATE_FILE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            delete(&entry.path())?;
            had_files = true;
        }
    }
    // Files that are not ours, or a mount point: the directory stays.
    let in_use = [ErrorKind::DirectoryNotEmpty, ErrorKind::ResourceBusy];
    match fs::remove_dir(state_dir) {
        Err(error) if in_use.contains(&error.kind()) => {}
        removed => removed.with_context(|| format!("cannot delete {}", state_dir.display()))?,
    }
    Ok(had_files)
}

fn delete(file: &Path) -> anyhow::Result<()> {
    fs::remove_file(file).with_context(|| format!("cannot delete {}", file.display()))
}

/// The router's state file. This name and the following ones are defined by the daemon, in `state/store.rs`,
/// `kubernetes/cache.rs`, `state/neighbours.rs` and `startup/log_file.rs`.
const STATE_FILE: &str = "state.json";
/// The file that a router keeps locked while it runs.
const LOCK_FILE: &str = "lock";
/// All of a router's files, including its Kubernetes cache, its neighbours' last addresses, the joined bridges, how it
/// was launched, its history and its events.
const STATE_FILES: [&str; 8] = [
    STATE_FILE,
    LOCK_FILE,
    "events.json",
    "kubernetes.json",
    "neighbours.json",
    bridge_link::LIST_FILE,
    "launched.json",
    "history.json",
];
/// Name prefixes of the other files: leftovers of a router killed while writing, backups of an edited state, the
/// current and previous log of a background router, and the plugin's records of addresses and jobs.
const STATE_FILE_PREFIXES: [&str; 5] = [".state", "before-edit-", "weft.log", ADDRESS_BOOK_FILE, JOBS_FILE];

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use weft_linux::net::netns::{NetNs, run_in};
    use weft_linux::sockets::tap::Tap;
    use weft_linux::switch::bridge::enslave_tap;

    use super::*;

    fn files(dir: &Path, names: &[&str]) {
        for name in names {
            fs::write(dir.join(name), "").unwrap();
        }
    }

    #[test]
    fn reset_deletes_weft_files_and_keeps_foreign_ones() {
        let dir = tempfile::TempDir::new().unwrap();
        let ours = dir.path().join("ours");
        fs::create_dir(&ours).unwrap();
        files(
            &ours,
            &[
                "state.json",
                "kubernetes.json",
                "neighbours.json",
                "lock",
                ".state.new",
                ".state-kubernetes",
                "before-edit-1800000000.json",
                "weft.log",
                "weft.log.1",
            ],
        );
        assert!(remove_state(&ours).unwrap());
        assert!(!ours.exists());
        assert!(!remove_state(&ours).unwrap());

        let mixed = dir.path().join("mixed");
        fs::create_dir(&mixed).unwrap();
        files(&mixed, &["state.json", "notes.txt"]);
        remove_state(&mixed).unwrap();
        assert!(mixed.join("notes.txt").exists());
        assert!(!mixed.join("state.json").exists());
    }

    #[tokio::test(start_paused = true)]
    async fn state_that_a_router_uses_is_left_alone_until_it_has_exited() {
        let dir = tempfile::TempDir::new().unwrap();
        assert!(lock(dir.path()).await.unwrap().is_none());
        files(dir.path(), &["lock"]);
        let held = lock(dir.path()).await.unwrap();
        assert!(held.is_some());
        let error = lock(dir.path()).await.unwrap_err().to_string();
        assert!(error.contains("stop it first"), "{error}");
        // A process that another test starts holds the lock too, until it runs its program; that takes real time.
        tokio::time::resume();
        tokio::spawn(async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            drop(held);
        });
        assert!(lock(dir.path()).await.unwrap().is_some());
    }

    #[test]
    #[ignore = "needs root"]
    fn reset_deletes_weft_links_and_keeps_foreign_ones() {
        let args = ResetArgs {
            force: false,
            identity: false,
            state_dir: PathBuf::new(),
            bridge: "weft".parse().unwrap(),
            tap: "weft-tap".parse().unwrap(),
            vxlan: "weft-vx".parse().unwrap(),
            plugin_socket: PathBuf::new(),
        };
        let test = async {
            let links = Netlink::new().unwrap();
            for bridge in ["weft", "docker0"] {
                links.add_bridge(bridge).await.unwrap();
            }
            links.add_veth("weftpl012345678", "ethwe").await.unwrap();
            drop(Tap::attach("weft-tap").unwrap());
            for link in ["weft", "weft-tap"] {
                links.set_alias(link, &weft_linux::switch::bridge::default_network_alias("weft")).await.unwrap();
            }
            enslave_tap(&links, "weft-tap", "weft").await.unwrap();
            let dns = Ipv4Addr::new(169, 254, 67, 83);
            let pool = "10.32.0.0/12".parse().unwrap();
            links.set_up("weft").await.unwrap();
            weft_linux::resolver_address::add_dns_address(&links, &["weft"], dns, &[pool]).await.unwrap();
            assert!(remove_links(&args).await.unwrap().is_empty());
            assert_eq!(links.list_links("").await.unwrap(), ["docker0", "lo"]);
            assert!(remove_links(&args).await.unwrap().is_empty());
            // The user's own bridge, with the name that weft's would have.
            links.rename("docker0", "weft").await.unwrap();
            let notes = remove_links(&args).await.unwrap();
            assert!(notes[0].contains("weft stays"), "{notes:?}");
            assert_eq!(links.list_links("").await.unwrap(), ["lo", "weft"]);
        };
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test);
        };
        run_in(&NetNs::create().unwrap(), run).unwrap();
    }

    #[tokio::test]
    async fn the_joined_file_is_deleted_only_if_it_lists_bridges() {
        let dir = tempfile::TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let list = dir.path().join("joined");
        assert_eq!(forget_joined(&socket).await.unwrap(), None);
        fs::write(&list, "alice 2024\nbob 2025\n").unwrap();
        let note = forget_joined(&socket).await.unwrap().unwrap();
        assert!(note.contains("joined stays"), "{note}");
        assert!(list.exists());
        fs::write(&list, "lo\n").unwrap();
        assert_eq!(forget_joined(&socket).await.unwrap(), None);
        assert!(!list.exists());
        std::os::unix::fs::symlink("/nonexistent/joined", &list).unwrap();
        assert_eq!(forget_joined(&socket).await.unwrap(), None);
        assert!(!list.is_symlink());
    }

    #[tokio::test]
    async fn a_stale_plugin_socket_is_removed_but_a_regular_file_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let socket = dir.path().join("weft.sock");
        let end = async || {
            let docker = dir.path().join("docker.sock");
            remove_plugin(&socket, "weft", Ok(docker)).await.unwrap()
        };
        assert!(end().await.is_empty());
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        end().await;
        assert!(!socket.exists());
        files(dir.path(), &["weft.sock"]);
        let notes = end().await;
        assert!(notes[0].contains("stays"), "{notes:?}");
        assert!(socket.exists());
    }

    #[tokio::test]
    async fn without_a_router_only_force_gives_addresses_up() {
        let dir = tempfile::TempDir::new().unwrap();
        let client = Client::new(dir.path().join("weft.sock"));
        let mut args = ResetArgs {
            force: false,
            identity: false,
            state_dir: dir.path().to_owned(),
            bridge: "weft".parse().unwrap(),
            tap: "weft-tap".parse().unwrap(),
            vxlan: "weft-vx".parse().unwrap(),
            plugin_socket: PathBuf::new(),
        };
        assert!(hand_over_and_stop(&client, &args).await.unwrap().is_empty());
        files(dir.path(), &["state.json"]);
        let error = hand_over_and_stop(&client, &args).await.unwrap_err();
        assert!(error.to_string().contains("weft reset --force"), "{error}");
        args.force = true;
        assert!(hand_over_and_stop(&client, &args).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn resetting_the_identity_hands_nothing_over_and_keeps_the_cloned_state() {
        let dir = tempfile::TempDir::new().unwrap();
        let client = Client::new(dir.path().join("weft.sock"));
        let args = ResetArgs {
            force: false,
            identity: true,
            state_dir: dir.path().to_owned(),
            bridge: "weft".parse().unwrap(),
            tap: "weft-tap".parse().unwrap(),
            vxlan: "weft-vx".parse().unwrap(),
            plugin_socket: PathBuf::new(),
        };
        assert_eq!(set_aside(dir.path()).unwrap(), None);
        files(dir.path(), &["state.json"]);
        assert!(hand_over_and_stop(&client, &args).await.unwrap().is_empty());
        let kept = set_aside(dir.path()).unwrap().unwrap();
        remove_state(dir.path()).unwrap();
        let left: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left.len(), 1, "{left:?}");
        assert!(kept.contains(&left[0].display().to_string()), "{kept}");
    }
}
