//! `weft join`: redeems an invitation, saves the certificate and the network's settings, and starts the router.
//!
//! The token ends with this process: the router is another one, and starts from the state as after any reboot.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_api::values::decoded;
use weft_api::{CallError, Client};
use weft_cli::commands::launch::{Password, greeting};
use weft_cli::commands::stop::wait_until_stopped;
use weft_cli::{GlobalArgs, LaunchArgs, Output, service};
use weft_linux::system::executor::block_on;
use weft_linux::system::files;
use weft_peer::state::TrustState;
use weft_peer::{Joined, Joining};
use weft_router::Identity;
use weft_trust::{Fingerprint, Token};
use weft_wire::control::{Refusal, RefusalReason};

use crate::config::Config;
use crate::host::clock::now;
use crate::host::random;
use crate::process::program::TOKEN;
use crate::state::{Launched, State, Store};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than an admin host waits for its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Add this host to a network, by the line that `weft invite` printed
///
/// The host gets a certificate and the network's settings, and weft starts: as a service where there is systemd. On a
/// host that has joined already it only starts weft, and leaves the invitation unused.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  weft join weft1_…                    as printed
  weft join - </run/secrets/weft       the token from a file
  weft join weft1_… --foreground       as the first process of a container")]
pub struct JoinArgs {
    /// What `weft invite` printed; - reads it from standard input
    #[arg(value_name = "TOKEN", env = TOKEN, hide_env_values = true)]
    pub token: Password,
    /// Flags for `weft launch`; with any, no service is set up
    #[arg(value_name = "LAUNCH_ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

/// Runs `weft join`. `launch` is what its further arguments, the variables and the configuration file say.
///
/// # Errors
/// The invitation is refused or nobody answers, and nothing has changed; or the router does not start.
pub fn run(global: &GlobalArgs, args: &JoinArgs, launch: &LaunchArgs) -> anyhow::Result<()> {
    let token: Token = match args.token.as_str() {
        "-" => {
            let bytes = files::read_from(io::stdin(), files::MAX_SETTINGS)
                .context("cannot read the invitation from standard input")?;
            decoded(&bytes).parse()?
        }
        text => text.parse()?,
    };
    // All that can be known to fail comes first, since the invitation may serve only once.
    Config::check(launch)?;
    if !weft_linux::has_net_admin() {
        bail!("weft needs the right to change the network (CAP_NET_ADMIN): run it as root");
    }
    if launch.identity.name.is_some() {
        bail!("a host that joins by invitation is named after its key: leave --name out, and use --nickname");
    }
    let client = Client::new(&global.socket);
    let mut output = Output::new(global.json);
    if block_on(join(&client, &token, &launch.host.state_dir))?? {
        output.note(&format!("this host has joined the network {}", token.network));
    } else {
        output.note("this host is in that network already");
        if block_on(client.network())?.is_ok() {
            return Ok(());
        }
    }
    if args.arguments.is_empty() && service::is_available(&global.socket, &launch.host.state_dir) {
        service::enable()?;
        service::control("restart", service::UNIT).context("this host has joined, but its service does not start")?;
        greeting::greet(global);
        return Ok(());
    }
    let error = Command::new("/proc/self/exe")
        .arg0("weft")
        .args(global.json.then_some("--json"))
        .arg("launch")
        .args(&args.arguments)
        .env("WEFT_SOCKET", &global.socket)
        .env_remove(TOKEN)
        .exec();
    Err(error).context("this host has joined, but its router cannot be launched")
}

/// Returns whether the invitation was needed.
async fn join(client: &Client, token: &Token, dir: &Path) -> anyhow::Result<bool> {
    let state = match State::peek(dir) {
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
