//! The tokio runtime, of which each thread that needs one has its own.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// A runtime with timers and sockets, whose tasks all run on the thread that drives it.
pub fn new() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Runs a future to its end on a new runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(new()?.block_on(work))
}
