//! Services and gateways change at random under running flows, and each flow is where the rules of the moment say.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use support::lab::{Lab, SOON};
use support::tasks::mirror::PORTS;
use support::{Helper, ensure, eventually, volume};

use super::gateway::{WORLD, lab};

const SERVICE: &str = "10.32.7.7";
const OUTER: [&str; 2] = ["198.18.0.77", "198.18.0.78"];
/// The addresses of `c1` and `c2`.
const BACKENDS: [&str; 2] = ["10.32.7.1", "10.32.7.2"];
/// The address of the host that has no router.
const OUTSIDER: &str = "198.18.0.4";
const BALANCES: [&str; 3] = ["random", "local", "client"];
const KINDS: usize = 10;

/// What has been asked for.
#[derive(Debug, Default)]
struct Rules {
    is_service_removed: bool,
    target: usize,
    is_unpublished: bool,
    is_published_locally: bool,
    balance: usize,
    is_drained: [bool; 2],
    is_gateway_removed: bool,
    preferred: usize,
    outer: usize,
}

impl Rules {
    fn service(&self) -> String {
        let publish = if self.is_unpublished { "" } else { "--publish 5353:53/udp" };
        let mode = if self.is_published_locally && !self.is_unpublished { "--publish-local" } else { "" };
        let balance = BALANCES[self.balance];
        let ports = format!("--port 80:8080 --port 53:{}/udp", PORTS[self.target]);
        format!(
            "weft service add web --address {SERVICE}/12 --label app=web {ports} --balance {balance} {publish} {mode}"
        )
    }

    fn gateway(&self) -> String {
        let hosts = ["host1,host2", "host2,host1"][self.preferred];
        format!("weft gateway add out --for all --address {} --host {hosts}", OUTER[self.outer])
    }

    /// Makes a change of one of the [`KINDS`]; returns the host and the command for it.
    fn change(&mut self, kind: usize, which: usize) -> (&'static str, String) {
        let host = ["host1", "host2"][which];
        match kind {
            0 => self.target ^= 1,
            1 => self.is_unpublished ^= true,
            2 if !self.is_service_removed => {
                self.is_service_removed = true;
                return (host, "weft service remove web".to_owned());
            }
            3 => self.preferred ^= 1,
            4 => self.outer ^= 1,
            5 if !self.is_gateway_removed => {
                self.is_gateway_removed = true;
                return (host, "weft gateway remove out".to_owned());
            }
            6 => {
                self.is_drained[which] ^= true;
                let word = if self.is_drained[which] { "drain" } else { "undrain" };
                return (host, format!("weft service {word} {}", BACKENDS[which]));
            }
            7 => {
                let stateful = "add table inet own; add chain inet own in { type filter hook input priority 0; }; add rule inet own in ct state new";
                return (host, format!("nft 'flush ruleset; {stateful}'"));
            }
            8 => (self.is_published_locally, self.is_unpublished) = (!self.is_published_locally, false),
            9 => self.balance = (self.balance + 1) % BALANCES.len(),
            _ => {}
        }
        if !(3..=5).contains(&kind) {
            self.is_service_removed = false;
            (host, self.service())
        } else {
            self.is_gateway_removed = false;
            (host, self.gateway())
        }
    }

    /// Whether this is what a client of the service may hear, whose host has the backend of this number, if any.
    fn serves(&self, heard: &str, own: Option<usize>, only_own: bool) -> bool {
        let mut serving: Vec<usize> = (0..2).filter(|n| !self.is_drained[*n] && !self.is_service_removed).collect();
        if only_own || BALANCES[self.balance] == "local" && own.is_some_and(|own| serving.contains(&own)) {
            serving.retain(|n| Some(*n) == own);
        }
        serving.is_empty() && heard == "-"
            || serving.iter().any(|n| heard.starts_with(&format!("{}:{} ", BACKENDS[*n], PORTS[self.target])))
    }

    fn allows(&self, place: &str, to: &str, heard: &str) -> bool {
        match to.split(':').next().unwrap() {
            WORLD if self.is_gateway_removed => heard == "-",
            WORLD => heard.ends_with(&format!(" {}", OUTER[self.outer])),
            SERVICE => self.serves(heard, (place == "c1").then_some(0), false),
            _ if self.is_unpublished => heard == "-",
            host => {
                let sees_client = heard.ends_with(&format!(" {OUTSIDER}"));
                self.serves(heard, (host == "198.18.0.1").then_some(0), self.is_published_locally)
                    && (heard == "-" || sees_client == self.is_published_locally)
            }
        }
    }
}

fn sh(lab: &Lab, host: &str, script: &str) {
    lab.ok(host, &["sh", "-ec", script]);
}

fn flows_follow(seed: u64, filters_bridged: bool) {
    let (lab, _world) = lab(&format!("flows-{seed}"), &[]);
    let seen = format!("cd /proc/sys/net/bridge; echo {} >bridge-nf-call-iptables", u8::from(filters_bridged));
    for (n, host) in (1..).zip(["host1", "host2", "host3"]) {
        let label = if n < 3 { "--label app=web" } else { "" };
        sh(
            &lab,
            host,
            &format!("weft attach {label} 10.32.7.{n}/12 netns:c{n}; [ ! -d /proc/sys/net/bridge ] || {{ {seen}; }}"),
        );
    }
    let mut rules = Rules::default();
    sh(&lab, "host3", &format!("weft expose; {}; {}", rules.service(), rules.gateway()));
    let _mirrors = [("c1", BACKENDS[0]), ("c2", BACKENDS[1]), ("host4", WORLD)]
        .map(|(place, at)| lab.helper(place, &["mirror", "serve", at]));
    let _servers = ["c1", "c2"].map(|place| lab.helper(place, &["service-serve"]));
    let (service, world) = (format!("{SERVICE}:53"), format!("{WORLD}:{}", PORTS[0]));
    let flows = [
        ("c1", &*service),
        ("c3", &service),
        ("c3", &service),
        ("host3", &service),
        ("host4", "198.18.0.1:5353"),
        ("host4", "198.18.0.3:5353"),
        ("c1", &world),
        ("c2", &world),
        ("c3", &world),
    ];
    let mut flows = flows.map(|(place, to)| (place, to, lab.helper(place, &["mirror", "ask", to])));
    let (mut random, mut kinds) = (ChaCha8Rng::seed_from_u64(seed), Vec::new());
    let mut connections: Vec<Helper> = Vec::new();
    for step in 0..=KINDS * 2 * volume() {
        eventually(&format!("at step {step}, all flows follow {rules:?}"), SOON * 2, || {
            flows.iter_mut().try_for_each(|(place, to, flow)| {
                flow.go_on();
                let heard = flow.line();
                ensure(rules.allows(place, to, &heard), format!("{place} to {to}: {heard}"))
            })
        });
        if rules.is_drained == [false; 2] && !rules.is_service_removed {
            connections
                .extend(["c3", "host3"].map(|place| lab.helper(place, &["service-stay", &format!("{SERVICE}:80")])));
        }
        // Every kind comes once in a round, in any order.
        if kinds.is_empty() {
            kinds.extend(0..KINDS);
        }
        let kind = kinds.swap_remove(random.next_u32() as usize % kinds.len());
        let (host, command) = rules.change(kind, random.next_u32() as usize % 2);
        println!("{host}: {command}");
        sh(&lab, host, &command);
    }
    for connection in connections {
        let said = connection.end();
        assert_eq!(said.len(), 1, "a TCP connection was harmed: {said:?}");
    }
}

/// `WEFT_TEST_SEED` tries other changes.
fn seed() -> u64 {
    std::env::var("WEFT_TEST_SEED").map_or(1, |seed| seed.parse().unwrap())
}

#[test]
fn flows_follow_random_changes() {
    flows_follow(seed() * 2, false);
}

#[test]
fn flows_follow_random_changes_where_bridged_frames_are_filtered() {
    flows_follow(seed() * 2 + 1, true);
}
