//! Events for the caller, in an order that bounds the data queued for neighbours.
//!
//! Outgoing bytes overtake incoming messages. So the reply to one message enters its stream's bounded queue before the
//! next message is handled, and little waits here however many requests arrive at once.

use std::collections::VecDeque;

use crate::Event;

/// The events that an empty queue keeps room for, after a burst has made it grow.
const MAX_IDLE_CAPACITY: usize = 32;

/// Events that the caller has not been given yet.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    /// Bytes for neighbours, and the events that must take effect before those bytes arrive.
    urgent: VecDeque<Event>,
    others: VecDeque<Event>,
}

impl EventQueue {
    pub(super) fn push_back(&mut self, event: Event) {
        let is_urgent = matches!(
            event,
            Event::Transmit { .. }
                | Event::InstallReceive { .. }
                | Event::RetireReceive { .. }
                | Event::FastDatapath { .. }
        );
        if is_urgent {
            self.urgent.push_back(event);
        } else {
            self.others.push_back(event);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Event> {
        let event = self.urgent.pop_front().or_else(|| self.others.pop_front());
        if event.is_none() {
            self.urgent.shrink_to(MAX_IDLE_CAPACITY);
            self.others.shrink_to(MAX_IDLE_CAPACITY);
        }
        event
    }
}

impl Extend<Event> for EventQueue {
    fn extend<T: IntoIterator<Item = Event>>(&mut self, events: T) {
        for event in events {
            self.push_back(event);
        }
    }
}
