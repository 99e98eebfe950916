//! Waits for resources that an exiting router still holds.
//!
//! A router that stops closes its control socket before it exits, and the kernel releases a process's locks, devices
//! and ports one by one, some after the process appears to be gone. So a command right after `weft stop` or `kill -9`
//! would report that a router is running. Invariant: only *busy* resources are waited for, and never longer than
//! [`RESOURCE_RELEASE_TIMEOUT`]; any other error is returned at once.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The time that an exiting process may take to release its resources. A process that holds them longer is taken to be
/// still running.
pub const RESOURCE_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts to acquire a busy resource; short enough that a user does not notice it.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Acquires a resource as soon as it is free.
///
/// # Errors
/// The error from `acquire`: after the timeout if `is_busy` is true for it, otherwise at once.
pub async fn retry_while_busy<T, E>(
    is_busy: impl Fn(&E) -> bool,
    mut acquire: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match acquire() {
            Err(error) if is_busy(&error) && started.elapsed() < RESOURCE_RELEASE_TIMEOUT => {
                sleep(BUSY_RETRY_INTERVAL).await
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    enum Refusal {
        Busy,
        Other,
    }

    async fn acquire_after(refusals: usize, refusal: fn() -> Refusal) -> (Result<(), Refusal>, Duration) {
        let started = Instant::now();
        let mut refusals_left = refusals;
        let result = retry_while_busy(
            |error| *error == Refusal::Busy,
            || {
                if refusals_left == 0 {
                    return Ok(());
                }
                refusals_left -= 1;
                Err(refusal())
            },
        )
        .await;
        (result, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_resource_is_retried_and_only_until_the_timeout() {
        assert_eq!(acquire_after(0, || Refusal::Busy).await, (Ok(()), Duration::ZERO));
        let (result, waited) = acquire_after(50, || Refusal::Busy).await;
        assert_eq!((result, waited), (Ok(()), 50 * BUSY_RETRY_INTERVAL));
        let (result, waited) = acquire_after(1, || Refusal::Other).await;
        assert_eq!((result, waited), (Err(Refusal::Other), Duration::ZERO));
        let (result, waited) = acquire_after(usize::MAX, || Refusal::Busy).await;
        assert_eq!((result, waited), (Err(Refusal::Busy), RESOURCE_RELEASE_TIMEOUT));
    }
}
