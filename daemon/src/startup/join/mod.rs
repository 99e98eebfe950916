//! Brings a host into a network before its router starts, from whatever state it is in.
//!
//! | the state has | what happens |
//! | --- | --- |
//! | another machine's marks | it is set aside, and the host applies with a new key |
//! | no certificate | the host applies, and drops the address rings that are not the network's |
//! | a certificate | an admin says whether it is accepted; the token is used only if it is not |
//!
//! Invariant: a refusal that follows from the state alone comes before the token is used.

mod applicant;
pub(super) mod readmission;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use weft_api::types::Connect;
use weft_api::{CallError, Client};
use weft_ipam::{RingId, SavedPool};
use weft_peer::state::{MachineMatch as Ownership, TrustState};
use weft_peer::{Joined, Verdict};
use weft_process::stop::wait_until_stopped;
use weft_trust::Token;

use self::applicant::{Applicant, JoinError};
use super::loaded_state::{copied_certificate, new_state};
use crate::host::machine_identity;
use crate::state::{Launched, PoolState, State, Store, known_hosts};

/// The result of joining a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The host has a new certificate or new network keys, and its router is stopped.
    Joined,
    /// The host was in the network, and now dials the invitation's host too.
    AlreadyMember,
}

/// Joins the token's network with the state in `dir`. A new host keeps trying until the token expires, and passes the
/// reason to `report`.
///
/// # Errors
/// The invitation is refused or has expired, or this host is revoked or in another network.
pub async fn join(client: &Client, token: &Token, dir: &Path, mut report: impl FnMut(&str)) -> anyhow::Result<Outcome> {
    let state = own_state(dir, &mut report).await?;
    let identity = state.identity().with_context(|| format!("the key in {} is damaged", dir.display()))?;
    let applicant = Applicant { identity: &identity, token };

    let admission = match &state.trust {
        Some(trust) => return_to_network(applicant, trust, client, dir).await?,
        None if is_connected(client).await == Some(true) => {
            bail!("this host is connected to a network without certificates: to leave that, run `weft reset` first")
        }
        None => Some(applicant.redeem_with_retries(&mut report).await?),
    };
    let trust = admission.as_ref().map(|(_, joined)| &joined.trust).or(state.trust.as_ref());
    if trust.is_some_and(TrustState::is_ephemeral) {
        readmission::keep_token(token, client.socket())?;
    }
    let Some((address, joined)) = admission else {
        return Ok(Outcome::AlreadyMember);
    };
    match client.stop().await {
        Ok(()) => wait_until_stopped(client).await?,
        Err(CallError::NotRunning { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Launched::adopting(joined.settings.clone(), true).save(dir).context("cannot save the network's settings")?;
    let store = Store::open_when_free(dir).await?;
    let mut state = store.load()?.unwrap_or(state);
    if state.trust.is_none() && !keep_own_rings(&mut state, &joined.rings)? {
        state.targets.clear();
        known_hosts::forget(dir).context("cannot forget the hosts of the former network")?;
    }
    store_admission(&mut state, address, joined);
    store.save(&state)?;
    Ok(Outcome::Joined)
}

/// Returns this machine's state, creating one if there is none or it is a copy. A new key is saved at once, so that the
/// invitation is valid for this host again if the answer is lost.
async fn own_state(dir: &Path, report: &mut impl FnMut(&str)) -> anyhow::Result<State> {
    if let Some(state) = crate::state::peek(dir) {
        if machine_identity::settled(&state.machine.clone().unwrap_or_default()).await.1 != Ownership::Another {
            return Ok(state);
        }
        if state.trust.as_ref().is_some_and(|trust| trust.network_key.is_some()) {
            bail!("{}", copied_certificate(&state));
        }
    }
    let store = Store::open_when_free(dir).await?;
    if store.load()?.is_some() {
        let kept = store.set_aside()?;
        // No launch may take this for a host that never was in a network, and start one of its own.
        Launched::with_password().save(dir)?;
        report(&format!(
            "the state is a copy of another host's, and is kept as {}; this one gets a new key",
            kept.display()
        ));
    }
    let mut state = new_state()?;
    state.machine = Some(machine_identity::read());
    store.save(&state)?;
    Ok(state)
}

/// Returns the new admission that a host with a certificate needs, if any.
async fn return_to_network(
    applicant: Applicant<'_>,
    trust: &TrustState,
    client: &Client,
    dir: &Path,
) -> anyhow::Result<Option<(String, Joined)>> {
    let is_same_network = trust.has_name(applicant.token.network);
    match applicant.inquire(&trust.certificate).await {
        Ok((_, Verdict::Revoked)) => bail!(
            "this host was revoked: `weft host revoke --undo` on an admin host takes it back, or `weft reset --force` here gives it a new identity, with which it can join"
        ),
        // All hosts that this one knows may have moved or been revoked.
        Ok((address, Verdict::Admitted(_))) if is_same_network => add_target(address, client, dir).await.map(|()| None),
        // This host has missed the replacement of the network key.
        Ok((address, Verdict::Admitted(joined))) => Ok(Some((address, *joined))),
        _ if !is_same_network => bail!(
            "the invitation is for another network than the one that this host is in: to move it there, run `weft reset` first"
        ),
        Ok((_, Verdict::Unknown)) => Ok(Some(applicant.redeem().await?)),
        // An admin without a roster answers no inquiry. A router that nobody admits may need another certificate.
        Err(JoinError::Refused(_)) if is_connected(client).await == Some(false) => Ok(Some(applicant.redeem().await?)),
        Err(_) => Ok(None),
    }
}

/// Returns whether the router knows another host; `None` while it does not run.
async fn is_connected(client: &Client) -> Option<bool> {
    client.status().await.ok().map(|report| report.router.peers.len() > 1)
}

/// Makes the router dial an address, now or when it starts.
async fn add_target(address: String, client: &Client, dir: &Path) -> anyhow::Result<()> {
    match client.connect(&Connect { targets: vec![address.clone()], replace: false }).await {
        Err(CallError::NotRunning { .. }) => {}
        connected => return Ok(connected?),
    }
    if crate::state::peek(dir).is_some_and(|state| !state.targets.contains(&address)) {
        let store = Store::open_when_free(dir).await?;
        if let Some(mut state) = store.load()? {
            state.targets.push(address);
            store.save(&state)?;
        }
    }
    Ok(())
}

/// Drops the rings of a former network, which could win over those of this one. Containers claim their addresses anew.
/// Returns whether any ring is the network's, as on a host that was left out of a conversion.
fn keep_own_rings(state: &mut State, rings: &BTreeMap<String, Option<RingId>>) -> anyhow::Result<bool> {
    let mut has_own_ring = false;
    for (range, pool) in std::mem::take(&mut state.pools) {
        let saved = pool.saved()?;
        let network_ring = rings.get(&range);
        if saved.ring.as_ref().is_some_and(|ring| network_ring == Some(&Some(ring.id))) {
            has_own_ring = true;
            state.pools.insert(range, pool);
        } else if !saved.allocations.is_empty() && network_ring.is_some() {
            let without_ring = SavedPool {
                ring: None,
                acceptor: Default::default(),
                votes: Default::default(),
                quarantines: Vec::new(),
                ..saved
            };
            state.pools.insert(range, PoolState::new(&without_ring));
        }
    }
    Ok(has_own_ring)
}

/// Stores the certificate, keys and settings from the admin at this address, and makes that admin a target.
fn store_admission(state: &mut State, address: String, Joined { trust, settings, .. }: Joined) {
    state.trust = Some(match state.trust.take() {
        Some(mut before) => {
            before.set_keys(trust.network_keys);
            TrustState { certificate: trust.certificate, psks: trust.psks, converting: None, ..before }
        }
        None => trust,
    });
    state.network_settings = settings;
    if !state.targets.contains(&address) {
        state.targets.push(address);
    }
}
