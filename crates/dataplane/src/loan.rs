//! Passes the right to read a TAP queue from its capture thread to a receive thread, and back.
//!
//! A thread that blocks in a read is woken by every frame, even by one that another thread then takes. So the capture
//! thread waits here while the receive thread polls its queue.
//!
//! Invariant: one thread at a time reads a queue. It sends all that it has read before it passes the queue on, so
//! frames stay in order.

use std::mem;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Requested,
    /// The receive thread has the queue with this number.
    Lent(usize),
}

/// Where one receive thread borrows a queue, from whichever capture thread comes first.
#[derive(Default)]
pub(super) struct Loan {
    state: Mutex<State>,
    returned: Condvar,
}

impl Loan {
    /// For a capture thread: if a queue is requested, lends this one, blocks until it is returned, and returns `true`.
    pub(super) fn lend(&self, queue: usize) -> bool {
        let mut state = self.state();
        if !matches!(*state, State::Requested) {
            return false;
        }
        *state = State::Lent(queue);
        let is_lent = |state: &mut State| matches!(*state, State::Lent(lent) if lent == queue);
        drop(self.returned.wait_while(state, is_lent));
        true
    }

    /// For the receive thread: asks for a queue, and returns its number once it has one.
    pub(super) fn request(&self) -> Option<usize> {
        let mut state = self.state();
        if let State::Lent(queue) = *state {
            return Some(queue);
        }
        *state = State::Requested;
        None
    }

    /// For the receive thread: returns the queue, or withdraws the request.
    pub(super) fn release(&self) {
        let before = mem::take(&mut *self.state());
        if let State::Lent(_) = before {
            self.returned.notify_all();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn nothing_is_lent_without_a_request() {
        let loan = Loan::default();
        assert!(!loan.lend(0));
        assert_eq!(loan.request(), None);
        loan.release();
        assert!(!loan.lend(0));
    }

    #[test]
    fn the_first_lender_waits_until_its_queue_is_returned() {
        let loan = Loan::default();
        assert_eq!(loan.request(), None);
        thread::scope(|scope| {
            let lender = scope.spawn(|| loan.lend(2));
            while loan.request().is_none() {
                thread::yield_now();
            }
            assert!(!loan.lend(1));
            assert_eq!(loan.request(), Some(2));
            assert!(!lender.is_finished());
            loan.release();
            assert!(lender.join().unwrap());
        });
    }
}
