//! Where weft's rules for routed traffic belong in another program's chain: after all rules about particular packets,
//! and before those that log and drop the rest.
//!
//! ```text
//!   -j DOCKER-USER
//!   -s 192.0.2.0/24 -j DROP
//!                                 ◀── here
//!   -j LOG
//!   -j REJECT
//! ```

use std::ops::Range;

/// What a rule does, as far as the place of ours depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is one of ours, or leads to an empty chain.
    Neutral,
    /// It only logs.
    Logs,
    /// It drops or rejects every packet, as a chain's policy may.
    DropsAll,
    /// It decides about some packets, or may do so.
    Decides,
}

impl Role {
    /// The role of an unconditional jump to a chain with these rules.
    pub(super) fn of_jump(target: impl IntoIterator<Item = Self>) -> Self {
        let mut role = Self::Neutral;
        for rule in target {
            match rule {
                Self::Neutral => {}
                Self::Logs => role = Self::Logs,
                Self::DropsAll | Self::Decides => return rule,
            }
        }
        role
    }
}

/// The positions in a chain at which a rule of ours is in its place. A new one is inserted at the end of the range.
pub(super) fn place(chain: &[Role]) -> Range<usize> {
    let mut reached = chain.split(|role| *role == Role::DropsAll);
    let reached = reached.next().unwrap_or_default();
    let last_decision = reached.iter().rposition(|role| *role == Role::Decides);
    let start = last_decision.map_or(0, |position| position + 1);
    let rest = reached.iter().skip(start);
    start..start + rest.take_while(|role| **role == Role::Neutral).count()
}

#[cfg(test)]
mod tests {
    use super::Role::*;
    use super::*;

    #[test]
    fn the_place_is_after_every_decision_and_before_the_catch_all() {
        assert_eq!(place(&[]), 0..0);
        assert_eq!(place(&[Neutral, Decides]), 2..2);
        assert_eq!(place(&[Logs, Decides, Neutral, Logs, Neutral]), 2..3);
        assert_eq!(place(&[Decides, DropsAll, Decides, Neutral]), 1..1);
    }

    #[test]
    fn a_jump_does_what_its_chain_does_to_every_packet() {
        assert_eq!(Role::of_jump([]), Neutral);
        assert_eq!(Role::of_jump([Logs]), Logs);
        assert_eq!(Role::of_jump([Logs, DropsAll]), DropsAll);
        assert_eq!(Role::of_jump([Decides, DropsAll]), Decides);
    }
}
