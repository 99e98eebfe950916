//! `weft connect` and `weft forget`: the peers that the router dials.

use clap::Args;
use weft_api::types::Connect;

use crate::caller::{Caller, Done};
use crate::commands::launch::greeting::{is_named, outcomes};

/// Connect to more peers
///
/// Waits up to 3 seconds and says how it went. Success means that they are tried until they answer;
/// `weft status connections` shows how that goes. They are kept until `weft forget`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft connect host3")]
pub struct ConnectArgs {
    /// Forget all other peers that were given before
    #[arg(long)]
    pub replace: bool,
    /// Peers, as HOST[:PORT]; a host name is looked up anew at every try, and without a port it is this router's own
    #[arg(value_name = "PEER", required = true, value_delimiter = ',')]
    pub peers: Vec<String>,
}

/// Stop connecting to peers; open connections stay up
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft forget host3")]
pub struct ForgetArgs {
    /// Peers, written as they were given to `launch` or `connect`
    #[arg(value_name = "PEER", required = true, value_delimiter = ',')]
    pub(super) peers: Vec<String>,
}

/// Makes the router dial peers, and reports whether they answer.
pub(super) async fn connect(caller: &mut Caller, args: ConnectArgs) -> Done {
    let (targets, replace) = (args.peers.clone(), args.replace);
    caller.client.connect(&Connect { targets, replace }).await?;
    let outcomes = outcomes(&caller.client, &args.peers).await?;
    caller.explain(&outcomes);
    Ok(())
}

pub(super) async fn forget(caller: &mut Caller, peers: Vec<String>) -> Done {
    let known = caller.client.status().await?.router.target_status;
    for peer in &peers {
        let named = std::slice::from_ref(peer);
        if !known.iter().any(|target| is_named(target, named)) {
            let note = format!(
                "{peer} was not among the peers to connect to: `weft status targets` lists them"
            );
            caller.output.note(&note);
        }
    }
    Ok(caller.client.forget(peers).await?)
}
