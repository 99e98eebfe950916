//! Chooses which of the hosts that are away are dialled. A few are enough, since any one leads to all that it reaches.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use weft_wire::PeerName;

use crate::state::KnownHost;

/// The most hosts that are sought at a time: half of the dials that discovery makes at once.
const MAX_SOUGHT: usize = 8;
/// The time for which the same hosts are sought while others wait. Each address is dialled a few times in it.
const TURN: Duration = Duration::from_secs(60);

/// Returns the hosts to dial when this one has run for `elapsed`. Each host starts after its own name, so that the
/// hosts of a site share the work.
pub(super) fn choose<'a>(
    us: PeerName,
    away: impl Iterator<Item = (&'a PeerName, &'a KnownHost)>,
    elapsed: Duration,
) -> BTreeMap<PeerName, Vec<SocketAddr>> {
    let away: Vec<_> = away.filter(|(_, host)| !host.addresses.is_empty()).collect();
    let turns = (elapsed.as_secs() / TURN.as_secs()) as usize;
    let first = away.partition_point(|(name, _)| **name < us) + turns * MAX_SOUGHT;
    let chosen = away.iter().cycle().skip(first % away.len().max(1)).take(MAX_SOUGHT);
    chosen.map(|(name, host)| (**name, host.addresses.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::KnownHosts;

    #[test]
    fn few_hosts_are_sought_at_a_time_and_each_has_its_turn() {
        for count in [0, 1, 8, 9, 200] {
            let mut away = KnownHosts::new();
            for n in 0..count {
                let addresses = vec![SocketAddr::from(([192, 0, 2, n], 6783))];
                away.insert(PeerName::from_bytes([n; 6]), KnownHost { addresses, ..KnownHost::default() });
            }
            let mut sought = BTreeMap::new();
            for turn in 0..25 {
                let chosen = choose(PeerName::from_bytes([7; 6]), away.iter(), TURN * turn);
                assert_eq!(chosen.len(), away.len().min(MAX_SOUGHT));
                sought.extend(chosen);
            }
            assert!(sought.keys().eq(away.keys()));
        }
    }
}
