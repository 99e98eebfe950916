//! Tells scripts whether a command has changed anything. A change of objects has a plan that says so. For commands
//! that set up a host in many steps, what they may change is compared before and after.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use weft_api::Client;
use weft_docker::setup::DAEMON_JSON;
use weft_linux::system::files;
use weft_terminal::caller::{Caller, CommandResult};

use super::ClientCommand;
use super::admin::AdminCommand;
use super::dns::DnsCommand;
use super::gateway::GatewayCommand;
use super::host::HostCommand;
use super::network::NetworkCommand;
use super::policy::PolicyCommand;
use super::service::ServiceCommand;
use super::setup::SetupCommand;
use crate::commands::weave::WeaveCommand;

/// What a command may change.
enum Subject {
    /// The addresses, names and labels of this host's containers.
    Containers,
    /// The hosts, their rights and their ranges.
    Hosts,
    /// The settings of the router, and whether it runs.
    Router,
    /// These files, and the entries of these directories.
    Files(Vec<PathBuf>),
    /// Nothing is compared: the command counts as a change, unless its plan says otherwise.
    Own,
}

/// Runs a command. With `--json`, the result of one that may change something gets the key `changed`.
pub(super) async fn run(command: ClientCommand, caller: &mut Caller) -> CommandResult {
    let subject = if caller.output.is_json() { Subject::of(&command) } else { None };
    let Some(subject) = subject else {
        return command.dispatch(caller).await;
    };
    let before = subject.read(&caller.client).await;
    caller.output.hold_result();
    let done = command.dispatch(caller).await;
    let is_changed = before.is_none() || before != subject.read(&caller.client).await;
    let released = caller.output.release_result(is_changed, done.is_ok());
    done?;
    Ok(released?)
}

impl Subject {
    /// Returns `None` for a command that changes nothing, or prints `changed` itself.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands only read")]
    fn of(command: &ClientCommand) -> Option<Self> {
        use ClientCommand as C;
        Some(match command {
            C::Policy(PolicyCommand::Apply(_) | PolicyCommand::Remove { .. })
            | C::Service(ServiceCommand::Add(_) | ServiceCommand::Remove { .. })
            | C::Gateway(GatewayCommand::Add(_) | GatewayCommand::Remove { .. }) => Self::Own,
            C::Attach(_) | C::Detach(_) | C::Service(ServiceCommand::Drain { .. } | ServiceCommand::Undrain { .. }) => {
                Self::Containers
            }
            C::Dns(args) if matches!(args.command, Some(DnsCommand::Add(_) | DnsCommand::Remove(_))) => {
                Self::Containers
            }
            C::Host(HostCommand::List | HostCommand::Paths(_))
            | C::Admin(AdminCommand::Show | AdminCommand::Export { .. }) => return None,
            C::Connect(_)
            | C::Host(_)
            | C::Admin(_)
            | C::Invite(_)
            | C::Network(NetworkCommand::RemoveRange(_) | NetworkCommand::Wait) => Self::Hosts,
            C::Password(args) if args.is_change() => Self::Hosts,
            C::Settings(args) if args.is_change() => Self::Router,
            C::Stop(_) => Self::Router,
            C::Reset(args) => Self::Files(vec![args.state_dir.clone()]),
            C::Uninstall(_) => Self::Own,
            C::Migrate(args) if !args.dry_run => Self::Own,
            C::Setup(args) => Self::of_setup(args.what.as_ref()?)?,
            C::Weave(command) => return Self::of_weave(command),
            _ => return None,
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other commands only read")]
    fn of_weave(command: &WeaveCommand) -> Option<Self> {
        use WeaveCommand as W;
        Some(match command {
            W::Forget(_) | W::Rmpeer(_) | W::Prime => Self::Hosts,
            W::Expose(_) | W::Hide(_) | W::DnsAdd(_) | W::DnsRemove(_) => Self::Containers,
            W::SetupCni(args) => Self::of_setup(&SetupCommand::Cni(args.clone()))?,
            W::AttachBridge(_) => Self::Own,
            _ => return None,
        })
    }

    fn of_setup(command: &SetupCommand) -> Option<Self> {
        Some(Self::Files(match command {
            SetupCommand::Compose(_) => return None,
            SetupCommand::Docker(args) => vec![args.config.clone()],
            SetupCommand::Cni(args) => vec![args.bin_dir.clone(), args.conf_dir.clone()],
            SetupCommand::Kubernetes(args) => vec![args.bin_dir.clone(), args.conf_dir.clone()],
            SetupCommand::Nomad(args) => vec![args.bin_dir.clone(), args.conf_dir.clone()],
            SetupCommand::Podman(args) => vec![args.driver_dir.clone()],
            SetupCommand::Weave(args) => vec![args.bin_dir.clone(), DAEMON_JSON.into()],
            SetupCommand::DockerPlugin(_) => return Some(Self::Own),
        }))
    }

    /// Returns the present state; `None` if it cannot be read.
    async fn read(&self, client: &Client) -> Option<Value> {
        match self {
            Self::Containers => {
                let mut local = client.containers().await.ok()?.containers;
                local.retain(|container| container.port.is_some());
                Some(json!([local, client.endpoints().await.ok()?, client.manifests().await.ok()]))
            }
            Self::Hosts => {
                let report = client.status().await.ok()?;
                let shares: Vec<_> = report
                    .all_pools()
                    .flat_map(|pool| pool.owners.iter().map(|owner| (pool.range, owner.peer)))
                    .collect();
                let rights =
                    json!([client.trust().await.ok(), client.roster().await.ok(), client.passwords().await.ok()]);
                Some(json!([report.router.targets, report.router.down, report.pools.len(), shares, rights]))
            }
            Self::Router => Some(
                client.settings().await.into_iter().flat_map(|all| all.settings).map(|setting| setting.value).collect(),
            ),
            Self::Files(paths) => {
                Some(paths.iter().flat_map(|path| entries(path)).map(|path| fingerprint(&path)).collect())
            }
            Self::Own => None,
        }
    }
}

fn entries(path: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    all.push(path.to_owned());
    all.sort();
    all
}

/// Hashes a file's name, length and target, and its text if it is short.
fn fingerprint(path: &Path) -> u64 {
    let length = path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len());
    let text = length.and_then(|_| files::read(path, files::MAX_SETTINGS_FILE_SIZE).ok());
    let mut hasher = DefaultHasher::new();
    (path, length, path.read_link().ok(), text).hash(&mut hasher);
    hasher.finish()
}
