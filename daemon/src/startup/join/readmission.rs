//! Puts an ephemeral host back on the roster after an admin has removed it while it was only unreachable.
//!
//! An admin cannot tell a partition from a host that is gone. So the host keeps its token beside the control socket, which
//! a boot clears, and redeems it again while it reaches no admin. That changes nothing if it is still listed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tokio::time::sleep;
use tracing::{debug, warn};
use weft_api::types::Connect;
use weft_linux::system::files;
use weft_router::Identity;
use weft_settings::paths::token_beside;
use weft_trust::Token;

use super::applicant::{Applicant, JoinError};
use crate::daemon::Handle;

/// The interval at which the host checks whether an admin is reachable.
const READMISSION_INTERVAL: Duration = Duration::from_secs(15);

/// Keeps the token for the router with this control socket.
pub(super) fn keep_token(token: &Token, socket: &Path) -> anyhow::Result<()> {
    let path = token_beside(socket);
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = folder.and_then(|()| files::write(&path, 0o600, token.reveal().as_bytes()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Redeems the token again whenever this host may be off the roster, until the router stops.
pub(in crate::startup) async fn run(daemon: Handle, identity: Identity, socket: PathBuf) {
    let mut last_refusal = None;
    loop {
        sleep(READMISSION_INTERVAL).await;
        let Ok(may_be_unlisted) = daemon.query(|peer| peer.status().may_be_unlisted()).await else {
            return;
        };
        if !may_be_unlisted {
            continue;
        }
        let Some(token) = read_token(&socket) else {
            continue;
        };
        match (Applicant { identity: &identity, token: &token }).redeem().await {
            Ok((address, _)) => {
                let request = Connect { targets: vec![address], replace: false };
                if let Err(failure) = daemon.command(move |peer, now| peer.connect(&request, now)).await {
                    debug!(why = failure.error, "the admin that has listed this host is not dialled");
                }
            }
            Err(JoinError::Refused(why)) => {
                if last_refusal.replace(why.clone()).as_ref() != Some(&why) {
                    warn!("this ephemeral host reaches no admin, and cannot use its invitation again: {why}");
                }
            }
            Err(silence @ JoinError::Silent(_)) => debug!("{silence}"),
        }
    }
}

fn read_token(socket: &Path) -> Option<Token> {
    let bytes = files::read(token_beside(socket), files::MAX_SETTINGS_FILE_SIZE).ok()?;
    std::str::from_utf8(&bytes).ok()?.parse().ok()
}
