//! `weft prime`, `weft rmpeer` and `weft rmrange`: address ranges and their owners.

use anyhow::bail;
use clap::Args;
use serde::Serialize;
use weft_api::Cidr;

use crate::caller::{Caller, Done};
use crate::output::lines;
use crate::status;
use crate::weave_name;

/// Wait until the address range is divided among the peers
///
/// Run it once on a new cluster if the first container must not wait for that.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft prime")]
pub struct PrimeArgs;

/// Take over the addresses of peers that are gone for good
///
/// Use this only if the router, the containers and the state directory of each of these peers will never come back.
/// This peer takes over their addresses at once, and they stop being electors. If one does come back, its
/// containers lose the addresses that were given out again. Without this command the electors take a dead peer over
/// a day after they last heard of it.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft rmpeer host3   host3 has burnt down")]
pub struct RmpeerArgs {
    /// Names or nicknames of peers; see `weft status ipam`
    #[arg(value_name = "PEER", required = true)]
    pub(super) peers: Vec<String>,
}

/// Remove address ranges that no container uses, such as one that was mistyped
///
/// A range made by `net:SUBNET` or by Docker goes by itself a day after it was used last. One of
/// --ipalloc-range goes when no host is launched with it any more.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft rmrange 10.50.0.0/16")]
pub struct RmrangeArgs {
    /// Address ranges, as `weft status ipam` shows them
    #[arg(value_name = "SUBNET", required = true)]
    ranges: Vec<Cidr>,
}

pub(super) async fn prime(caller: &Caller) -> Done {
    Ok(caller.client.prime().await?)
}

pub(super) async fn rmrange(caller: &mut Caller, args: RmrangeArgs) -> Done {
    for range in args.ranges {
        caller.client.remove_pool(range).await?;
    }
    Ok(())
}

/// Tries every peer, even if an earlier one fails.
pub(super) async fn rmpeer(caller: &mut Caller, peers: &[String]) -> Done {
    #[derive(Serialize)]
    struct TakenOver<'a> {
        peer: &'a str,
        addresses: u64,
    }
    let mut taken = Vec::new();
    for peer in peers {
        match caller.client.take_over(peer).await {
            Ok(answer) => taken.push(TakenOver {
                peer,
                addresses: answer.addresses,
            }),
            Err(error) if weave_name::is_called() && error.is_not_found() => {
                taken.push(TakenOver { peer, addresses: 0 });
            }
            Err(error) if peers.len() == 1 => return Err(error.into()),
            Err(error) => caller.output.error(&error.to_string(), error.hint()),
        }
    }
    let line = |taken: &TakenOver<'_>| {
        let count = status::count(taken.addresses);
        format!("{count} IPs taken over from {}", taken.peer)
    };
    caller.show(&taken, |taken| lines(taken.iter().map(line)))?;
    let (failed, asked) = (peers.len() - taken.len(), peers.len());
    if failed > 0 {
        bail!("{failed} of {asked} peers could not be taken over");
    }
    Ok(())
}
