//! Services and gateways change at random under running flows, and each flow must follow the current rules.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use support::lab::PROPAGATION_TIMEOUT;
use support::tasks::mirror::PORTS;
use support::{Helper, ensure, eventually, volume};

use super::gateway::{WORLD, lab_with_world};

const SERVICE: &str = "10.32.7.7";
const GATEWAY_ADDRESSES: [&str; 2] = ["198.18.0.77", "198.18.0.78"];
/// The addresses of the backends `c1` and `c2`.
const BACKENDS: [&str; 2] = ["10.32.7.1", "10.32.7.2"];
/// The address of the host that has no router.
const OUTSIDER: &str = "198.18.0.4";
const BALANCES: [&str; 3] = ["random", "local", "client"];
/// The number of kinds of change that [`Rules::change`] can make.
const CHANGE_KINDS: usize = 10;

/// The current configuration of the service and the gateway. Each number is an index into the list of alternatives.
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
    gateway_address: usize,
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
        format!("weft gateway add out --for all --address {} --host {hosts}", GATEWAY_ADDRESSES[self.gateway_address])
    }

    /// Makes a change of one of the [`CHANGE_KINDS`], and returns the host and the command that apply it.
    fn change(&mut self, kind: usize, host_index: usize) -> (&'static str, String) {
        let host = ["host1", "host2"][host_index];
        match kind {
            0 => self.target ^= 1,
            1 => self.is_unpublished ^= true,
            2 if !self.is_service_removed => {
                self.is_service_removed = true;
                return (host, "weft service remove web".to_owned());
            }
            3 => self.preferred ^= 1,
            4 => self.gateway_address ^= 1,
            5 if !self.is_gateway_removed => {
                self.is_gateway_removed = true;
                return (host, "weft gateway remove out".to_owned());
            }
            6 => {
                self.is_drained[host_index] ^= true;
                let action = if self.is_drained[host_index] { "drain" } else { "undrain" };
                return (host, format!("weft service {action} {}", BACKENDS[host_index]));
            }
            7 => {
                let stateful = "add table inet own; add chain inet own in { type filter hook input priority 0; }; add rule inet own in ct state new";
                return (host, format!("nft 'flush ruleset; {stateful}'"));
            }
            8 => {
                self.is_published_locally ^= true;
                self.is_unpublished = false;
            }
            9 => self.balance = (self.balance + 1) % BALANCES.len(),
            _ => {}
        }

        let is_gateway_change = (3..=5).contains(&kind);
        if is_gateway_change {
            self.is_gateway_removed = false;
            (host, self.gateway())
        } else {
            self.is_service_removed = false;
            (host, self.service())
        }
    }

    /// Returns whether a client of the service may get this reply, where `-` is no reply. `own` is the backend on the
    /// client's host, if any; with `only_own`, no other backend may answer.
    fn allows_service_reply(&self, reply: &str, own: Option<usize>, only_own: bool) -> bool {
        let mut serving: Vec<usize> = (0..2).filter(|n| !self.is_drained[*n] && !self.is_service_removed).collect();
        let prefers_own = BALANCES[self.balance] == "local" && own.is_some_and(|own| serving.contains(&own));
        if only_own || prefers_own {
            serving.retain(|n| Some(*n) == own);
        }
        if serving.is_empty() {
            return reply == "-";
        }
        serving.iter().any(|n| reply.starts_with(&format!("{}:{} ", BACKENDS[*n], PORTS[self.target])))
    }

    /// Returns whether a flow from `node` to `to` may get this reply under the current rules.
    fn allows(&self, node: &str, to: &str, reply: &str) -> bool {
        match to.split(':').next().unwrap() {
            WORLD if self.is_gateway_removed => reply == "-",
            WORLD => reply.ends_with(&format!(" {}", GATEWAY_ADDRESSES[self.gateway_address])),
            SERVICE => self.allows_service_reply(reply, (node == "c1").then_some(0), false),
            _ if self.is_unpublished => reply == "-",
            host => {
                let sees_client = reply.ends_with(&format!(" {OUTSIDER}"));
                self.allows_service_reply(reply, (host == "198.18.0.1").then_some(0), self.is_published_locally)
                    && (reply == "-" || sees_client == self.is_published_locally)
            }
        }
    }
}

fn assert_flows_follow_changes(seed: u64, filters_bridged: bool) {
    let (lab, _world) = lab_with_world(&format!("flows-{seed}"), &[]);
    let set_bridge_filter =
        format!("cd /proc/sys/net/bridge; echo {} >bridge-nf-call-iptables", u8::from(filters_bridged));
    for (n, host) in (1..).zip(["host1", "host2", "host3"]) {
        let label = if n < 3 { "--label app=web" } else { "" };
        lab.sh(host,
            &format!(
                "weft attach {label} 10.32.7.{n}/12 netns:c{n}; [ ! -d /proc/sys/net/bridge ] || {{ {set_bridge_filter}; }}"
            ),
        );
    }

    let mut rules = Rules::default();
    lab.sh("host3", &format!("weft expose; {}; {}", rules.service(), rules.gateway()));
    let _mirrors = [("c1", BACKENDS[0]), ("c2", BACKENDS[1]), ("host4", WORLD)]
        .map(|(node, at)| lab.helper(node, &["mirror", "serve", at]));
    let _servers = ["c1", "c2"].map(|node| lab.helper(node, &["service-serve"]));
    let service = format!("{SERVICE}:53");
    let world = format!("{WORLD}:{}", PORTS[0]);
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
    let mut flows = flows.map(|(node, to)| (node, to, lab.helper(node, &["mirror", "ask", to])));
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut kinds = Vec::new();
    let mut connections: Vec<Helper> = Vec::new();

    for step in 0..=CHANGE_KINDS * 2 * volume() {
        eventually(&format!("at step {step}, all flows follow {rules:?}"), PROPAGATION_TIMEOUT * 2, || {
            flows.iter_mut().try_for_each(|(node, to, flow)| {
                flow.start_round();
                let reply = flow.line();
                ensure(rules.allows(node, to, &reply), format!("{node} to {to}: {reply}"))
            })
        });
        if rules.is_drained == [false; 2] && !rules.is_service_removed {
            connections
                .extend(["c3", "host3"].map(|node| lab.helper(node, &["service-stay", &format!("{SERVICE}:80")])));
        }
        // Every kind comes once in a round, in any order.
        if kinds.is_empty() {
            kinds.extend(0..CHANGE_KINDS);
        }
        let kind = kinds.swap_remove(random.next_u32() as usize % kinds.len());
        let (host, command) = rules.change(kind, random.next_u32() as usize % 2);
        println!("{host}: {command}");
        lab.sh(host, &command);
    }

    for connection in connections {
        let reports = connection.end();
        assert_eq!(reports.len(), 1, "a TCP connection was harmed: {reports:?}");
    }
}

/// Returns the seed of the random changes: `WEFT_TEST_SEED`, or 1.
fn seed() -> u64 {
    std::env::var("WEFT_TEST_SEED").map_or(1, |seed| seed.parse().unwrap())
}

#[test]
#[ignore = "needs root"]
fn flows_follow_random_changes() {
    assert_flows_follow_changes(seed() * 2, false);
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn flows_follow_random_changes_where_bridged_frames_are_filtered() {
    assert_flows_follow_changes(seed() * 2 + 1, true);
}
