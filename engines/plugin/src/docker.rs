//! Follows the Docker daemon, which serves its API only after it has started its containers, and not while it stops them.
//!
//! ```text
//!   Away ──▶ Opening ──▶ Starting ──▶ Serving
//!    ▲          └──────────────────────▲ │
//!    └───────────────────────────────────┘
//! ```

use std::time::{Duration, Instant};

use crate::Plugin;
use crate::io::Effect;

/// The time without an answer after which Docker is taken to be starting its containers.
pub(crate) const STARTING_SILENCE: Duration = Duration::from_secs(2);
/// The pause between two attempts to reach Docker.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The last known state of the Docker daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DockerState {
    /// Docker is not being watched, as by the plugin of a swarm.
    Unwatched,
    /// Docker is not serving its API.
    Away { retry_at: Instant },
    /// The shell is connecting to Docker.
    Opening { since: Instant },
    /// Docker accepts connections and does not answer, as while it starts its containers.
    Starting,
    /// Docker has answered, but may be stopping.
    Serving,
}

impl DockerState {
    pub(crate) fn poll_timeout(self) -> Option<Instant> {
        match self {
            Self::Away { retry_at } => Some(retry_at),
            Self::Opening { since } => Some(since + STARTING_SILENCE),
            Self::Unwatched | Self::Starting | Self::Serving => None,
        }
    }

    /// Ends the pause between two attempts to reach Docker.
    pub(crate) const fn hurry(&mut self, now: Instant) {
        if let Self::Away { retry_at } = self {
            *retry_at = now;
        }
    }
}

impl Plugin {
    /// Starts to watch Docker.
    pub const fn watch_docker(&mut self, now: Instant) {
        self.docker = DockerState::Away { retry_at: now };
    }

    /// Records that Docker has answered, and starts the chores.
    pub fn handle_docker_serving(&mut self, now: Instant) {
        self.docker = DockerState::Serving;
        self.schedule.start(now);
        self.resume_calls(now);
    }

    /// Records that Docker cannot be reached, or has ended its events. No guess at an address outlasts a dockerd.
    pub fn handle_docker_away(&mut self, now: Instant) {
        self.docker = DockerState::Away { retry_at: now + RETRY_DELAY };
        self.schedule.stop();
        self.failed_starts.stop();
        self.table.handle_docker_away();
    }

    /// Goes to the next state, if the time of this one is over.
    pub(crate) fn follow_docker(&mut self, now: Instant) {
        if self.docker.poll_timeout().is_none_or(|due| now < due) {
            return;
        }
        if let DockerState::Away { .. } = self.docker {
            self.docker = DockerState::Opening { since: now };
            self.effects.push_back(Effect::OpenDocker);
        } else {
            self.docker = DockerState::Starting;
            self.resume_calls(now);
        }
    }
}
