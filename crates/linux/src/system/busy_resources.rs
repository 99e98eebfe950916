//! Waits for resources that an exiting router still holds.
//!
//! A router that stops closes its control socket before it exits, and the kernel releases a process's locks, devices
//! and ports one by one, some after the process appears to be gone. So a command right after `weft stop` or `kill -9`
//! would report that a router is running. Invariant: only *busy* resources are waited for, and never longer than
//! [`RELEASE_TIMEOUT`]; any other error is returned at once.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How long an exiting process may hold its resources. Any longer, and the holder is alive.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

/// Acquires a resource as soon as it is free.
///
/// # Errors
/// The error from `take`: at once if it is not `taken`, otherwise after the timeout.
pub async fn retry_while_busy<T, E>(
    taken: impl Fn(&E) -> bool,
    mut take: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match take() {
            Err(error) if taken(&error) && began.elapsed() < RELEASE_TIMEOUT => sleep(POLL).await,
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    enum Refusal {
        Taken,
        Other,
    }

    async fn after(refusals: usize, refusal: fn() -> Refusal) -> (Result<(), Refusal>, Duration) {
        let (began, mut left) = (Instant::now(), refusals);
        let take = || {
            let refused = left > 0;
            left = left.saturating_sub(1);
            if refused { Err(refusal()) } else { Ok(()) }
        };
        let done = retry_while_busy(|error| *error == Refusal::Taken, take).await;
        (done, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_is_taken_is_waited_for_and_not_for_ever() {
        assert_eq!(after(0, || Refusal::Taken).await, (Ok(()), Duration::ZERO));
        let (done, waited) = after(50, || Refusal::Taken).await;
        assert_eq!((done, waited), (Ok(()), 50 * POLL));
        let (done, waited) = after(1, || Refusal::Other).await;
        assert_eq!((done, waited), (Err(Refusal::Other), Duration::ZERO));
        let (done, waited) = after(usize::MAX, || Refusal::Taken).await;
        assert_eq!((done, waited), (Err(Refusal::Taken), RELEASE_TIMEOUT));
    }
}
