//! Lists an ephemeral host again that an admin has removed while it was only cut off.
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

use super::applicant::{Applicant, Unanswered};
use crate::daemon::Handle;

/// The pause between two looks at whether an admin is within reach.
const INTERVAL: Duration = Duration::from_secs(15);

/// Keeps the token for the router with this control socket.
pub(super) fn keep_token(token: &Token, socket: &Path) -> anyhow::Result<()> {
    let path = token_beside(socket);
    let folder = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = folder.and_then(|()| files::write(&path, 0o600, token.reveal().as_bytes()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Runs beside the router of an ephemeral host, until that ends.
pub(in crate::startup) async fn run(daemon: Handle, identity: Identity, socket: PathBuf) {
    let mut last_refusal = None;
    loop {
        sleep(INTERVAL).await;
        let Ok(may_be_unlisted) = daemon.query(|peer| peer.status().may_be_unlisted()).await else {
            return;
        };
        let Some(token) = may_be_unlisted.then(|| read_token(&socket)).flatten() else {
            continue;
        };
        match (Applicant { identity: &identity, token: &token }).redeem().await {
            Ok((address, _)) => {
                let request = Connect { targets: vec![address], replace: false };
                if let Err(failure) = daemon.command(move |peer, now| peer.connect(&request, now)).await {
                    debug!(why = failure.error, "the admin that has listed this host is not dialled");
                }
            }
            Err(Unanswered::Refused(why)) => {
                if last_refusal.replace(why.clone()).as_ref() != Some(&why) {
                    warn!("this ephemeral host reaches no admin, and cannot use its invitation again: {why}");
                }
            }
            Err(silence @ Unanswered::Silent(_)) => debug!("{silence}"),
        }
    }
}

fn read_token(socket: &Path) -> Option<Token> {
    let bytes = files::read(token_beside(socket), files::MAX_SETTINGS).ok()?;
    std::str::from_utf8(&bytes).ok()?.parse().ok()
}
