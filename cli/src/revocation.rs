//! `weft revoke`: bans hosts permanently.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};
use weft_api::types::{Revoke, Revoked, TakenOver};
use weft_api::{CallError, Client};

use crate::args::peers::RevokeArgs;
use crate::caller::{Caller, Done};
use crate::output::lines;
use crate::passwords::given_or_fresh;

/// How long the remaining hosts may take to switch passwords, and the revoked one to become unreachable.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

#[derive(Serialize)]
struct Outcome {
    /// The new password's id.
    id: String,
    /// Only if this command generated it.
    password: Option<String>,
    /// How many hosts accept it.
    hosts: usize,
    /// How many addresses of the revoked hosts were reclaimed.
    addresses: u64,
}

impl Caller {
    pub(crate) async fn revoke(&mut self, args: RevokeArgs) -> Done {
        let (password, made) = given_or_fresh(args.password_file.as_deref())?;
        let request = Revoke {
            hosts: args.hosts,
            password,
            force: args.force,
        };
        let revoked = self.client.revoke(&request).await?;
        let deadline = Instant::now() + TIMEOUT;
        // The new password has to be shown, whatever becomes of the router from here on.
        let followed = until_followed(&self.client, &revoked, deadline).await;
        let hosts = followed.unwrap_or_default();
        let (all, id) = (revoked.hosts, revoked.id);
        let mut notes = vec![match hosts >= all {
            true => format!("the {all} hosts that stay have the new password, {id}"),
            false => format!(
                "{hosts} of {all} hosts have the new password, {id}; launch the others with it: `weft status peers` shows who is missing"
            ),
        }];
        let mut addresses = 0;
        for host in &request.hosts {
            match take_over(&self.client, host, deadline).await {
                Ok(taken) => addresses += taken.addresses,
                Err(error) => notes.push(format!(
                    "the addresses of {host} are not free yet ({error}): run `weft rmpeer {host}` later"
                )),
            }
        }
        notes.push(
            "put the new password where each host reads its own from, such as /etc/default/weft"
                .to_owned(),
        );
        self.explain(&notes);
        let outcome = Outcome {
            id,
            password: made,
            hosts,
            addresses,
        };
        self.show(&outcome, |outcome| lines(&outcome.password))
    }
}

/// Waits until all remaining hosts have the new password, or until `deadline`; returns how many have it.
async fn until_followed(
    client: &Client,
    revoked: &Revoked,
    deadline: Instant,
) -> Result<usize, CallError> {
    loop {
        let passwords = client.passwords().await?.passwords;
        let new = passwords.iter().find(|password| password.id == revoked.id);
        let hosts = new.map_or(0, |new| new.hosts);
        if hosts >= revoked.hosts || Instant::now() >= deadline {
            return Ok(hosts);
        }
        sleep(POLL).await;
    }
}

/// Takes over a host's addresses once it is unreachable.
async fn take_over(client: &Client, host: &str, deadline: Instant) -> Result<TakenOver, CallError> {
    loop {
        match client.take_over(host).await {
            Err(error) if error.is_conflict() && Instant::now() < deadline => sleep(POLL).await,
            answer => return answer,
        }
    }
}
