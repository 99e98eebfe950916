//! The arguments of `weft migrate`.

use clap::Subcommand;

/// The steps of a move.
#[derive(Debug, Clone, Subcommand)]
pub enum Step {
    /// First, on one host: run weft beside Weave Net, and carry frames between the two
    ///
    /// Containers of this host stay with Weave Net until `finish`. After a restart of the host, run it again.
    Start,
    /// Then on each other host, one after the other: have weft take over from Weave Net
    ///
    /// Running containers keep their addresses, MACs and names, and notice a pause of about a second.
    Move {
        /// The host where `start` was run, as HOST[:PORT]
        #[arg(value_name = "FIRST_HOST")]
        first: String,
    },
    /// On a host that was moved: go back to Weave Net
    Back,
    /// Last, on the first host, when all others are moved: move it too
    Finish,
    /// Keep the names of both networks alike; started by `start`
    #[command(hide = true)]
    Names,
}
