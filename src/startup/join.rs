//! Redeems an invitation before the router starts, and saves the certificate and the network's settings.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_api::{CallError, Client};
use weft_peer::state::TrustState;
use weft_peer::{Joined, Joining};
use weft_router::Identity;
use weft_trust::{Fingerprint, Token};
use weft_wire::control::{Refusal, RefusalReason};

use crate::host::clock::now;
use crate::host::random;
use crate::process::stop::wait_until_stopped;
use crate::state::{Launched, State, Store};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than an admin host waits for its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Joins the token's network with the state in `dir`. Returns whether the invitation was needed; a running router is
/// stopped in that case.
///
/// # Errors
/// The invitation is refused, nobody answers, or this host is in another network.
pub async fn join(client: &Client, token: &Token, dir: &Path) -> anyhow::Result<bool> {
    let state = match crate::state::peek(dir) {
        Some(state) => state,
        // The key is saved first, so that the invitation serves this host again if the answer is lost.
        None => update(dir, |_| ()).await?,
    };
    let identity = state.identity().with_context(|| format!("the key in {} is damaged", dir.display()))?;
    if state.trust.as_ref().is_some_and(|trust| !is_of(trust, token)) {
        bail!(
            "the invitation is for another network than the one that this host is in: to move it there, run `weft reset` first"
        );
    }
    let report = client.status().await.ok();
    let is_connected = report.as_ref().is_some_and(|it| it.router.peers.len() > 1);
    match (state.trust.is_some(), is_connected) {
        // A host that runs and that nobody admits may need another certificate.
        (true, _) if is_connected || report.is_none() => return Ok(false),
        (false, true) => {
            bail!("this host is connected to a network without certificates: to leave that, run `weft reset` first")
        }
        _ => {}
    }
    let (address, Joined { trust, settings }) = redeem(&identity, token).await?;
    match client.stop().await {
        Ok(()) => wait_until_stopped(client).await?,
        Err(CallError::NotRunning { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Launched::adopting(settings, true).save(dir).context("cannot save the network's settings")?;
    let enter = |state: &mut State| {
        let network_key = state.trust.take().and_then(|before| before.network_key);
        state.trust = Some(TrustState { network_key, ..trust });
        if !state.targets.contains(&address) {
            state.targets.push(address);
        }
    };
    update(dir, enter).await.map(|_| true)
}

fn is_of(trust: &TrustState, token: &Token) -> bool {
    Fingerprint::of(&trust.network_keys) == token.network
}

/// Changes the state, which is that of a new host if there is none.
async fn update(dir: &Path, change: impl FnOnce(&mut State)) -> anyhow::Result<State> {
    let store = Store::open_when_free(dir).await?;
    let mut state = match store.load()? {
        Some(state) => state,
        None => State::new(&Identity::generate(&mut ChaCha20Rng::from_seed(random::seed()?))),
    };
    change(&mut state);
    store.save(&state)?;
    Ok(state)
}

/// Asks at all addresses of the token in the order in which they answer; returns the one that has admitted this host.
async fn redeem(identity: &Identity, token: &Token) -> anyhow::Result<(String, Joined)> {
    let mut dials = JoinSet::new();
    for address in token.addresses.clone() {
        dials.spawn(async { (timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await, address) });
    }
    let (mut refusals, mut failures) = (Vec::new(), Vec::new());
    while let Some(Ok((dialled, address))) = dials.join_next().await {
        let asked = async { timeout(ANSWER_TIMEOUT, ask(dialled??, identity, token)).await? };
        match asked.await {
            Ok(joined) => return Ok((address, joined)),
            Err(error) => match error.downcast::<Refusal>() {
                Ok(refusal) => refusals.push((refusal.reason != RefusalReason::Invitation, refusal, address)),
                Err(error) => failures.push(format!("{address}: {error}")),
            },
        }
    }
    // The word of the invitation's own network counts most.
    let why = match refusals.into_iter().min_by_key(|(is_of_stranger, ..)| *is_of_stranger) {
        Some((_, refusal, address)) => format!("{address} refuses: {refusal}"),
        None if now().unix_seconds() >= token.expires => "the invitation has expired".to_owned(),
        None => bail!(
            "no host of the invitation answers ({}): is weft running there, and its TCP port open? The invitation is still good",
            failures.join("; ")
        ),
    };
    Err(anyhow!("{why}. `weft invite` on an admin host prints a new one"))
}

async fn ask(mut stream: TcpStream, identity: &Identity, token: &Token) -> anyhow::Result<Joined> {
    let (mut joining, mut buffer) = (Joining::new(identity, token, random::seed()?), [0; 4096]);
    loop {
        stream.write_all(&joining.take_output()).await?;
        let len = stream.read(&mut buffer).await?;
        let bytes = buffer.get(..len).filter(|bytes| !bytes.is_empty());
        if let Some(joined) = joining.handle_bytes(bytes.context("it has closed the connection")?)? {
            return Ok(joined);
        }
    }
}
