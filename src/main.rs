//! `weft`: the router, command line and OCI runtime in one program.

use std::process::ExitCode;

fn main() -> ExitCode {
    weft_cli::main(weft_commit::commit!())
}
