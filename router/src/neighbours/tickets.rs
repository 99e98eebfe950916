//! The tickets that admit the [data streams](weft_wire::data_stream) of one connection.
//!
//! A ticket crosses the network in clear when it is used. So each use has a new one issued, and only the newest few are
//! valid: enough for streams that are dialled at once, and too few for an eavesdropper to crowd them out.

use std::collections::VecDeque;

use rand_core::Rng;
use serde::{Deserialize, Serialize};
use weft_wire::data_stream::Ticket;

/// The data stream tickets that the two ends of a connection have issued.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tickets {
    issued: VecDeque<Ticket>,
    /// The newest ticket that the neighbour has sent.
    pub(crate) theirs: Option<Ticket>,
}

impl Tickets {
    pub(crate) fn issue(&mut self, rng: &mut impl Rng) -> Ticket {
        let ticket = Ticket(rng.next_u64());
        self.issued.truncate(MAX_VALID_TICKETS - 1);
        self.issued.push_front(ticket);
        ticket
    }

    pub(crate) fn admits(&self, ticket: Ticket) -> bool {
        self.issued.contains(&ticket)
    }
}

/// The number of the newest tickets that are valid.
const MAX_VALID_TICKETS: usize = 4;
