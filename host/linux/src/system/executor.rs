//! Single-threaded tokio runtimes. Each thread that needs a runtime has its own.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// Creates a runtime with timers and sockets, whose tasks all run on the thread that drives it.
pub fn new() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Runs a future to completion on a new runtime.
pub fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    Ok(new()?.block_on(work))
}
