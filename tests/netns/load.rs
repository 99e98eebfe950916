//! Traffic that goes on while an operator changes something: each container sends the next one a datagram every 2 ms,
//! and one TCP stream runs.

use support::Helper;
use support::lab::{Lab, SOON};

/// Hosts of the lab, each with one container.
pub(super) const HOSTS: u16 = 5;
/// How long a container may hear nothing of another, in milliseconds: ten times what the restart of a router takes on a
/// machine with nothing else to do.
const MAX_PAUSE: u64 = 5000;

/// The traffic, while it runs.
pub(super) struct Load {
    server: Helper,
    stream: Helper,
    receivers: Vec<Helper>,
    senders: Vec<Helper>,
}

impl Load {
    /// Attaches the containers by `program`, whose routers run, and starts the traffic.
    pub(super) fn start(lab: &Lab, program: &str) -> Self {
        let address = |n: u16| format!("10.2.1.{n}");
        let next = |n: u16| address(n % HOSTS + 1);
        for n in 1..=HOSTS {
            let (cidr, target) = (format!("{}/24", address(n)), format!("netns:c{n}"));
            lab.ok(&format!("host{n}"), &[program, "attach", &cidr, &target]);
        }
        for n in 1..=HOSTS {
            lab.pings(&format!("c{n}"), &next(n), SOON);
        }
        let receiver = |n| lab.helper(&format!("c{n}"), &["pause-hear", "7001"]);
        let sender = |n| lab.helper(&format!("c{n}"), &["numbers-say", &next(n), "7001"]);
        Self {
            server: lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]),
            stream: lab.helper("c1", &["flow", &address(3), "7000"]),
            receivers: (1..=HOSTS).map(receiver).collect(),
            senders: (1..=HOSTS).map(sender).collect(),
        }
    }

    /// Ends it. The stream must have arrived whole, and no container may have missed datagrams for long.
    #[track_caller]
    pub(super) fn ends_unharmed(self) {
        for sender in self.senders {
            sender.end();
        }
        let pause = |receiver: Helper| receiver.end()[0].parse().unwrap();
        let pauses: Vec<u64> = self.receivers.into_iter().map(pause).collect();
        let sent = self.stream.end();
        assert_eq!(self.server.wait(), sent);
        println!("the longest pauses in ms: {pauses:?}");
        assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE), "{pauses:?}");
    }
}
