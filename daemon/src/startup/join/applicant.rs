//! Redeems an invitation at the admin hosts that its token names.

use std::time::Duration;

use anyhow::Context;
use thiserror::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use weft_api::types::DEFAULT_PORT;
use weft_linux::system::host_lookup::look_up;
use weft_peer::{Joined, Joining, Verdict};
use weft_router::{Identity, Target};
use weft_trust::{Certificate, Token};
use weft_wire::Backoff;
use weft_wire::control::{Refusal, RefusalReason};

use crate::daemon::streams::connect_one;
use crate::host::clock::now;
use crate::host::random;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The connect timeout of an inquiry, which delays the start of a host that may need no answer.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that an admin host has for its verdict: longer than it waits for its disk.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(15);
/// The first and the longest pause of a host that waits for an admin.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_RETRY_PAUSE: Duration = Duration::from_secs(15);

/// A host that applies to join a network with an invitation's token.
#[derive(Clone, Copy)]
pub(super) struct Applicant<'a> {
    pub(super) identity: &'a Identity,
    pub(super) token: &'a Token,
}

/// The reason why no admin has admitted this host or given a verdict.
#[derive(Debug, Error)]
pub(super) enum JoinError {
    #[error("{0}. `weft invite` on an admin host prints a new one")]
    Refused(String),
    #[error("no host of the invitation answers ({0}): is weft running there, and its TCP port open?")]
    Silent(String),
}

impl Applicant<'_> {
    /// Redeems the token; returns the address of the admin that has admitted this host, and its answer.
    pub(super) async fn redeem(self) -> Result<(String, Joined), JoinError> {
        match self.ask_all(None, CONNECT_TIMEOUT).await {
            Ok((address, Verdict::Admitted(joined))) => Ok((address, *joined)),
            Ok((address, Verdict::Revoked | Verdict::Unknown)) => Err(JoinError::Refused(format!("{address} refuses"))),
            Err(JoinError::Silent(_)) if now().unix_seconds() >= self.token.expires => {
                Err(JoinError::Refused("the invitation has expired".to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Redeems the token, and tries again for as long as it is valid and no admin answers.
    pub(super) async fn redeem_with_retries(self, report: impl FnOnce(&str)) -> Result<(String, Joined), JoinError> {
        let mut backoff = Backoff::doubling(FIRST_RETRY_PAUSE, LONGEST_RETRY_PAUSE);
        let mut report = Some(report);
        loop {
            match self.redeem().await {
                Err(silence @ JoinError::Silent(_)) => {
                    if let Some(report) = report.take() {
                        report(&format!("{silence} The invitation is still good: trying again until it expires"));
                    }
                    sleep(backoff.next_pause()).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Asks whether a certificate is still accepted, without using the token up.
    pub(super) async fn inquire(self, certificate: &Certificate) -> Result<(String, Verdict), JoinError> {
        self.ask_all(Some(certificate), INQUIRY_TIMEOUT).await
    }

    /// Asks at all addresses of the token in the order in which they answer, until one gives a verdict.
    async fn ask_all(
        self,
        certificate: Option<&Certificate>,
        connect_timeout: Duration,
    ) -> Result<(String, Verdict), JoinError> {
        let mut dials = JoinSet::new();
        for address in self.token.addresses.clone() {
            dials.spawn(async move { (timeout(connect_timeout, connect(&address)).await, address) });
        }
        let mut refusals = Vec::new();
        let mut failures = Vec::new();
        while let Some(Ok((dialled, address))) = dials.join_next().await {
            let asked = async { timeout(VERDICT_TIMEOUT, self.ask(dialled??, certificate)).await? };
            match asked.await {
                Ok(verdict) => return Ok((address, verdict)),
                Err(error) => match error.downcast::<Refusal>() {
                    Ok(refusal) => refusals.push((refusal, address)),
                    Err(error) if error.is::<Elapsed>() => failures.push(format!("{address}: no answer")),
                    Err(error) => failures.push(format!("{address}: {error}")),
                },
            }
        }
        // A refusal by the invitation's own network takes precedence.
        match refusals.into_iter().min_by_key(|(refusal, _)| refusal.reason != RefusalReason::Invitation) {
            Some((refusal, address)) => Err(JoinError::Refused(format!("{address} refuses: {refusal}"))),
            None => Err(JoinError::Silent(failures.join("; "))),
        }
    }

    async fn ask(self, mut stream: TcpStream, certificate: Option<&Certificate>) -> anyhow::Result<Verdict> {
        let mut joining = Joining::new(self.identity, self.token, certificate, random::seed()?);
        let mut buffer = [0; 4096];
        loop {
            stream.write_all(&joining.take_output()).await?;
            let len = stream.read(&mut buffer).await?;
            let bytes = buffer.get(..len).filter(|bytes| !bytes.is_empty());
            if let Some(verdict) = joining.handle_bytes(bytes.context("it has closed the connection")?)? {
                return Ok(verdict);
            }
        }
    }
}

/// Connects to an address of a token, which is resolved as the router will resolve it once it is a target.
async fn connect(address: &str) -> anyhow::Result<TcpStream> {
    let target: Target = address.parse()?;
    let addresses = look_up(&target.host, target.port.unwrap_or(DEFAULT_PORT)).await?;
    let mut outcome = Err(std::io::ErrorKind::AddrNotAvailable.into());
    for address in addresses {
        outcome = connect_one(address, None, false).await;
        if outcome.is_ok() {
            break;
        }
    }
    Ok(outcome?)
}
