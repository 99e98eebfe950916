//! Tells scripts whether a command has changed anything.
//!
//! The router says so of each call, which the client remembers. A step that changes this host by itself calls
//! `Output::record_change`.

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

/// Runs a command. With `--json`, the result of one that may change something gets the key `changed`.
pub(super) async fn run(command: ClientCommand, caller: &mut Caller) -> CommandResult {
    if !caller.output.is_json() || !may_change(&command) {
        return command.dispatch(caller).await;
    }
    let always_counts = matches!(command, ClientCommand::Uninstall(_) | ClientCommand::Migrate(_));
    caller.output.hold_result();
    let done = command.dispatch(caller).await;
    let released = caller.output.release_result(always_counts || caller.client.has_changed(), done.is_ok());
    done?;
    Ok(released?)
}

/// Returns false for a command that changes nothing, or prints `changed` itself.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other commands only read")]
fn may_change(command: &ClientCommand) -> bool {
    use {ClientCommand as C, WeaveCommand as W};
    match command {
        C::Attach(_) | C::Detach(_) | C::Connect(_) | C::Invite(_) | C::Stop(_) | C::Reset(_) | C::Uninstall(_) => true,
        C::Policy(command) => matches!(command, PolicyCommand::Apply(_) | PolicyCommand::Remove { .. }),
        C::Gateway(command) => matches!(command, GatewayCommand::Add(_) | GatewayCommand::Remove { .. }),
        C::Service(command) => matches!(
            command,
            ServiceCommand::Add(_)
                | ServiceCommand::Remove { .. }
                | ServiceCommand::Drain { .. }
                | ServiceCommand::Undrain { .. }
        ),
        C::Dns(args) => matches!(args.command, Some(DnsCommand::Add(_) | DnsCommand::Remove(_))),
        C::Host(command) => !matches!(command, HostCommand::List | HostCommand::Paths(_)),
        C::Admin(command) => !matches!(command, AdminCommand::Show | AdminCommand::Export { .. }),
        C::Network(command) => matches!(command, NetworkCommand::RemoveRange(_) | NetworkCommand::Wait),
        C::Password(args) => args.is_change(),
        C::Settings(args) => args.is_change(),
        C::Migrate(args) => !args.dry_run,
        C::Setup(args) => !matches!(args.what, None | Some(SetupCommand::Compose(_))),
        C::Weave(W::Forget(_) | W::Rmpeer(_) | W::Prime | W::SetupCni(_)) => true,
        C::Weave(W::Expose(_) | W::Hide(_) | W::AttachBridge(_) | W::DnsAdd(_) | W::DnsRemove(_)) => true,
        _ => false,
    }
}
