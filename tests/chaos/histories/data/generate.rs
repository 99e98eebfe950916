//! Draws a history with data from a seed: rounds of right and wrong commands, most around an outage, and a judgement.

use std::collections::VecDeque;

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use super::{Outage, Situation};
use crate::histories::site::HOSTS;

const STEPS_PER_ROUND: usize = 14;
/// The lines that may start a second or an older database, or remove the traces of the first. `N` is any host.
const LINES: [&str; 20] = [
    "up",
    "pull; up",
    "checkout 0; up",
    "place; up",
    "place N; up",
    "place N; up",
    "roll_back N; up",
    "roll_back N; up",
    "compose -f compose.yaml up -d",
    "rm -f compose.override.yaml; up",
    "compose up -d --scale db=1",
    "run_database",
    "up_through N",
    "docker stop shop-db-1",
    "docker start shop-db-1",
    "compose down",
    "docker stop shop-db-1; docker container prune -f",
    "discard",
    "weft restart",
    "reboot",
];

/// The source of one history.
pub(in crate::histories) struct Generator {
    rng: ChaCha20Rng,
    rounds_left: usize,
    steps_in_round: usize,
    /// The steps that must come next.
    plan: VecDeque<String>,
}

impl Generator {
    pub(in crate::histories) fn new(seed: u64, rounds: usize) -> Self {
        let rng = ChaCha20Rng::seed_from_u64(seed);
        let mut this = Self { rng, rounds_left: rounds, steps_in_round: 0, plan: VecDeque::new() };
        let first = this.pick(&Vec::from_iter(1..=HOSTS));
        let placed = this.pick(&["", " placed"]);
        this.plan.push_back(format!("{first} begin{placed}"));
        this.plan.extend((1..=HOSTS).filter(|host| *host != first).map(|host| format!("{host} pull; up")));
        this
    }

    pub(in crate::histories) fn next_step(&mut self, situation: &Situation) -> Option<String> {
        if self.rounds_left == 0 {
            return None;
        }
        if self.plan.is_empty() && self.steps_in_round >= STEPS_PER_ROUND {
            self.rounds_left -= 1;
            self.steps_in_round = 0;
            return Some("judge".to_owned());
        }
        if self.plan.is_empty() {
            self.draw(situation);
        }
        self.steps_in_round += 1;
        self.plan.pop_front()
    }

    fn draw(&mut self, situation: &Situation) {
        let usable = Vec::from_iter((1..=HOSTS).filter(|host| situation.is_usable(*host)));
        let host = self.pick(&usable);
        let home = situation.home;
        match (self.rng.next_u32() % 100, situation.outage) {
            (0..15, None) => {
                let victim = self.pick(&[home, home, host]);
                let (word, _) = self.pick(&Outage::ALL);
                self.plan.push_back(format!("{victim} {word}"));
                // The other routers notice only an outage that lasts.
                let witness = victim % HOSTS + 1;
                let seconds = self.pick(&[0, 2, 10]);
                self.plan.extend((seconds > 0).then(|| format!("{witness} sleep {seconds}")));
            }
            (0..10, Some((victim, _))) => self.plan.push_back(format!("{victim} recover")),
            (10..15, Some((victim, Outage::Docker))) => self.plan.push_back(format!("{victim} weft restart")),
            (15..22, _) if host != home && situation.is_usable(home) => {
                self.plan.push_back(format!("{host} move"));
                if self.pick(&[true, false]) {
                    self.plan.push_back(format!("{home} docker start shop-db-1; sleep 2"));
                }
                self.plan.extend(usable.iter().map(|host| format!("{host} pull; up")));
            }
            (22..26, _) | (26..34, Some(_)) => {
                self.plan.push_back(format!("{host} take"));
                self.plan.push_back(format!("{host} place {host}; up"));
            }
            (34..36, _) => self.plan.push_back(format!("{host} take")),
            _ => {
                let other = self.pick(&usable);
                let line = self.pick(&LINES).replace('N', &other.to_string());
                self.plan.push_back(format!("{host} {line}"));
            }
        }
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.rng.next_u32() as usize % among.len()]
    }
}
