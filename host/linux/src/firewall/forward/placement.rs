//! Finds the position of weft's rules for routed traffic in another program's chain: after all rules about particular
//! packets, and before those that log and drop the rest.
//!
//! ```text
//!   -j DOCKER-USER
//!   -s 192.0.2.0/24 -j DROP
//!                                 ◀── here
//!   -j LOG
//!   -j REJECT
//! ```

use std::ops::Range;

/// The effect of a rule, as far as it decides where weft's rules belong in the same chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The rule is one of weft's, or jumps to an empty chain.
    Neutral,
    /// The rule only logs or counts.
    Logs,
    /// The rule drops or rejects every packet, as a chain's policy may.
    DropsAll,
    /// The rule accepts or drops some packets, or may do so.
    Decides,
}

impl Role {
    /// Returns the role of an unconditional jump to a chain with these rules.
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

/// Returns the positions in a chain at which one of weft's rules is correctly placed. A new rule is inserted at the end
/// of the range.
pub(super) fn valid_positions(chain: &[Role]) -> Range<usize> {
    let reached = chain.split(|role| *role == Role::DropsAll).next().unwrap_or_default();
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
    fn rules_belong_after_every_decision_and_before_the_catch_all() {
        assert_eq!(valid_positions(&[]), 0..0);
        assert_eq!(valid_positions(&[Neutral, Decides]), 2..2);
        assert_eq!(valid_positions(&[Logs, Decides, Neutral, Logs, Neutral]), 2..3);
        assert_eq!(valid_positions(&[Decides, DropsAll, Decides, Neutral]), 1..1);
    }

    #[test]
    fn an_unconditional_jump_takes_the_role_of_its_target_chain() {
        assert_eq!(Role::of_jump([]), Neutral);
        assert_eq!(Role::of_jump([Logs]), Logs);
        assert_eq!(Role::of_jump([Logs, DropsAll]), DropsAll);
        assert_eq!(Role::of_jump([Decides, DropsAll]), Decides);
    }
}
