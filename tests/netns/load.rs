//! Traffic that goes on while an operator changes something: each container sends the next one a datagram every 2 ms,
//! and one TCP stream runs.

use support::Helper;
use support::lab::{Lab, PROPAGATION_TIMEOUT};

/// The number of hosts in the lab, each with one container.
pub(super) const HOSTS: u16 = 5;
/// The longest allowed gap between two datagrams, in milliseconds: ten times what the restart of a router takes on an
/// idle machine.
const MAX_PAUSE_MS: u64 = 5000;

/// The helper tasks that send and receive the background traffic.
pub(super) struct Load {
    server: Helper,
    stream: Helper,
    receivers: Vec<Helper>,
    senders: Vec<Helper>,
}

impl Load {
    /// Attaches the containers with `program`, whose routers must be running, and starts the traffic.
    pub(super) fn start(lab: &Lab, program: &str) -> Self {
        for n in 1..=HOSTS {
            let cidr = format!("{}/24", address(n));
            let target = format!("netns:c{n}");
            lab.ok(&format!("host{n}"), &[program, "attach", &cidr, &target]);
        }
        for n in 1..=HOSTS {
            lab.wait_for_ping(&format!("c{n}"), &next_address(n), PROPAGATION_TIMEOUT);
        }
        Self {
            server: lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]),
            stream: lab.helper("c1", &["flow", &address(3), "7000"]),

            senders: (1..=HOSTS)
                .map(|n| lab.helper(&format!("c{n}"), &["numbers-say", &next_address(n), "7001"]))
                .collect(),
            receivers: (1..=HOSTS).map(|n| lab.helper(&format!("c{n}"), &["pause-hear", "7001"])).collect(),
        }
    }

    /// Stops the traffic, and asserts that the stream arrived intact and that no container missed datagrams for long.
    #[track_caller]
    pub(super) fn stop_and_verify(self) {
        let pauses: Vec<u64> = self.receivers.into_iter().map(|receiver| receiver.end()[0].parse().unwrap()).collect();
        for sender in self.senders {
            sender.end();
        }
        let sent = self.stream.end();
        assert_eq!(self.server.wait(), sent);
        println!("the longest pauses in ms: {pauses:?}");
        assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE_MS), "{pauses:?}");
    }
}

/// Returns the address of container `n`.
fn address(n: u16) -> String {
    format!("10.2.1.{n}")
}

/// Returns the address of the container that container `n` sends to.
fn next_address(n: u16) -> String {
    address(n % HOSTS + 1)
}
