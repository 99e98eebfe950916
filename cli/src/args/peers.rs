//! The arguments of commands about other hosts: `connect` and `revoke`.

use std::path::PathBuf;

use clap::Args;

/// Arguments of `connect`.
#[derive(Debug, Clone, Args)]
pub struct ConnectArgs {
    /// Forget all other peers that were given before
    #[arg(long)]
    pub replace: bool,
    /// Peers, as HOST[:PORT]; a host name is looked up anew at every try, and without a port it is this router's own
    #[arg(value_name = "PEER", required = true, value_delimiter = ',')]
    pub peers: Vec<String>,
}

/// Arguments of `revoke`.
#[derive(Debug, Clone, Args)]
pub struct RevokeArgs {
    /// Names or nicknames of hosts; see `weft status peers`
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// Read the new password from the first line of this file [default: make one]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Also shut out hosts that cannot be given the new password
    #[arg(long)]
    pub force: bool,
}
