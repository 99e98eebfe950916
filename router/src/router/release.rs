//! Refuses the routers of releases before 0.5.0. They speak the same protocol, so only their `Hello` tells them apart.
//!
//! Only a new connection is judged. One from a handover keeps the `Hello` of its first day, although the neighbour may
//! have been upgraded since.

use weft_wire::control::{Hello, Refusal, RefusalReason};

/// What an operator must do about a host whose release is too old. It follows the host's name.
pub const TOO_OLD: &str = "runs a weft older than 0.5.0: upgrade it to 0.5.0 first";
/// The major and minor version of the oldest release that may connect.
const OLDEST: (u64, u64) = (0, 5);

/// Refuses a `Hello` that names a release before the oldest supported one. A version of another form is no reason.
pub(super) fn check(hello: &Hello) -> Result<(), Refusal> {
    let mut numbers = hello.version.split(['.', '-']).map_while(|part| part.parse::<u64>().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) if (major, minor) < OLDEST => Err(refusal(hello.nickname.as_str())),
        _ => Ok(()),
    }
}

/// Returns the refusal for a host whose release is too old.
pub(super) fn refusal(host: &str) -> Refusal {
    Refusal::new(RefusalReason::Version, format!("{host} {TOO_OLD}"))
}
