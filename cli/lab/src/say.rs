//! The lab's output: results to standard output, progress to standard error. A closed pipe is not an error.

use std::io::{self, Write};

/// Prints a result.
///
/// # Errors
/// If the write fails for any reason other than a closed pipe.
pub(crate) fn line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Prints progress or an error.
pub(crate) fn progress(text: &str) {
    // There is nowhere left to report that this failed.
    let _ = writeln!(io::stderr().lock(), "{text}");
}
