//! Fixed scenarios in which an operator runs commands, and reads what the peers answer, plan and warn of.
//!
//! They hold the peer's decisions. `tests/netns` has the flags, the output and the files of the same commands.

mod passwords;
mod plans;
mod projects;
mod roster;

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_api::endpoint::{AddressSpec, Attach, Interface, Names};
use weft_api::manifest::AppliedManifests;
use weft_api::roster::Change;
use weft_api::survey::Survey;
use weft_gossip::Kind;
use weft_peer::{Batch, Failure, Input, Now, Peer, Pending};
use weft_rules::manifest::Manifest;
use weft_rules::{LinkNames, Report};
use weft_wire::NetworkKey;

use crate::commands::Request;
use crate::model::port;
use crate::peer::Settings;
use crate::world::World;

/// The seconds in which a change reaches all connected hosts.
const PROPAGATION_SECS: u64 = 3;
/// The seconds in which hosts notice that one is gone, or meet one that is back, and in which problems settle.
const SETTLING_SECS: u64 = 45;

/// A simulated network, with the commands of its operator.
struct Network {
    world: World,
}

/// Returns the settings of a host, with the product's default range.
fn settings(n: usize) -> Settings {
    settings_with_range(n, "10.32.0.0/12")
}

fn settings_with_range(n: usize, range: &str) -> Settings {
    let pools = vec![range.parse().unwrap()];
    Settings { default_subnets: pools.clone(), pools, ..Settings::new(n) }
}

impl Network {
    /// Creates a network with certificates. Host 0 holds the network key, and has invited the others.
    fn invited(hosts: usize) -> Self {
        Self::invited_with(hosts, settings)
    }

    fn invited_with(hosts: usize, settings: impl Fn(usize) -> Settings) -> Self {
        let mut world = World::with_peers(0, 0);
        world.found_network(settings(0));
        for n in 1..hosts {
            world.install(Settings { psk: None, ..settings(n).to(0) });
            let token = world.invite(0, false);
            world.join(n, 0, &token).unwrap();
        }
        world.run_secs(15);
        Self { world }
    }

    /// Creates a network whose hosts share a password, and have host 0 as their target.
    fn with_password(hosts: usize) -> Self {
        let mut world = World::with_peers(0, 0);
        world.add(settings(0));
        for n in 1..hosts {
            world.add(settings(n).to(0));
        }
        world.run_secs(15);
        Self { world }
    }

    /// Runs a command that must succeed, and lets its change spread.
    fn run<T>(&mut self, n: usize, call: impl FnOnce(&mut Peer, Now) -> Result<Pending<T>, Failure>) -> T {
        let value = self.world.run_command(n, call);
        self.world.run_secs(PROPAGATION_SECS);
        value
    }

    /// Runs a command that must be refused, and returns the refusal.
    #[track_caller]
    fn refusal<T>(&mut self, n: usize, call: impl FnOnce(&mut Peer, Now) -> Result<Pending<T>, Failure>) -> Failure {
        let now = self.world.now_at(n);
        call(self.world.up(n), now).err().expect("the command is accepted")
    }

    /// Starts a stopped host from the JSON of its saved state, as the program does.
    fn start(&mut self, n: usize) {
        let disk = &mut self.world.peers[n].disk;
        disk.sections = Arc::new(serde_json::from_value(json!(*disk.sections)).unwrap());
        self.world.start(n);
    }

    fn settle(&mut self) {
        self.world.run_secs(SETTLING_SECS);
    }

    /// Attaches a new container with an address of the default subnet; returns the container's index.
    fn attach(&mut self, n: usize, name: &str, labels: &[(&str, &str)]) -> usize {
        self.attach_at(n, Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]), name, labels)
    }

    /// Attaches a new container to the network and the addresses of `request`; returns the container's index.
    fn attach_at(&mut self, n: usize, mut request: Attach, name: &str, labels: &[(&str, &str)]) -> usize {
        let c = self.world.model.add_container(n, None);
        let new = self.world.model.containers[c].clone();
        let key = request.network.clone();
        request.names = Names::Chosen(name.to_owned());
        request.interface = Some(Interface::new(new.mac, port(c), Vec::new()));
        request.labels.operator = Some(labels.iter().map(|&(key, value)| (key.into(), value.into())).collect());
        self.world
            .command(n, Request::Attach(c, None), |peer, now| Ok(peer.endpoints(now).attach(new.id, request).unwrap()));
        if key != NetworkKey::Default {
            // The simulated kernel has only the default bridge, and reports no other by itself.
            self.world.run_secs(1);
            let links = LinkNames { bridge: "weft-other".to_owned(), tap: "weft-other-tap".to_owned() };
            self.world.dispatch(n, Input::Kernel(Report::Network(key, Ok(links))));
        }
        self.world.run_until("a container gets an address", |world| world.model.address(c).is_some());
        self.world.run_secs(PROPAGATION_SECS);
        c
    }

    fn address(&self, c: usize) -> IpAddr {
        self.world.model.address(c).unwrap().into()
    }

    /// Returns whether a frame of one container arrives at the host of another.
    fn reaches(&mut self, from: usize, to: usize) -> bool {
        let frame = self.world.send_frame(from, Some(to)).unwrap();
        self.world.run_secs(1);
        let host = self.world.model.containers[to].host;
        self.world.model.deliveries(frame, host, self.world.peers[host].run) == 1
    }

    /// Runs `weft apply --dry-run`.
    fn plan(&mut self, n: usize, documents: &[Value], prunes: bool) -> Result<AppliedManifests, Failure> {
        let batch = self.batch(n, documents, prunes, false)?;
        let now = self.world.now_at(n);
        Ok(self.world.up(n).plan(&batch, now)?.outcome())
    }

    /// Runs `weft apply`, which must succeed; returns its plan.
    fn apply(&mut self, n: usize, documents: &[Value]) -> AppliedManifests {
        let plan = self.plan(n, documents, false).unwrap();
        let batch = self.batch(n, documents, false, true).unwrap();
        self.run(n, |peer, now| peer.apply(&batch, now));
        plan
    }

    /// Collects the labels for documents and gives them their addresses, as the daemon does.
    fn batch(&mut self, n: usize, documents: &[Value], prunes: bool, reserves: bool) -> Result<Batch, Failure> {
        let mut manifests = Manifest::admit(documents).unwrap();
        let mut prepared = Ok(());
        self.world.command(n, Request::Other, |peer, now| {
            peer.prepare(&manifests, now).inspect_err(|failure| prepared = Err(failure.clone()))
        });
        prepared?;
        self.world.run_until("the labels are collected", |world| world.is_idle(n));

        for manifest in &mut manifests {
            let mut addresses = Vec::new();
            for chosen in self.world.up(n).choose_addresses(manifest)? {
                if reserves {
                    self.world.run_command(n, |peer, now| peer.reserve(chosen, now));
                    addresses.push(self.world.model.last_reserved.take().unwrap());
                } else {
                    addresses.push(chosen.cidr());
                }
            }
            manifest.set_addresses(addresses);
        }
        self.world.up(n).batch(manifests, prunes)
    }

    fn remove(&mut self, n: usize, kind: Kind, name: &str) {
        self.run(n, |peer, now| peer.remove(kind, name, now));
    }

    /// Returns what a host says of a command before it runs it.
    fn consequences(&mut self, n: usize, change: &Change) -> Vec<String> {
        let now = self.world.now_at(n);
        self.world.up(n).plan_command(change, now).unwrap().consequences()
    }

    /// Returns the titles of the objects that are in force on a host, such as `policy default/db`.
    fn objects(&self, n: usize) -> Vec<String> {
        self.world.peers[n].up().export().iter().map(Manifest::title).collect()
    }

    fn lookup(&self, n: usize, name: &str) -> Vec<IpAddr> {
        self.world.peers[n].up().status().find_name(name).unwrap().addresses
    }

    /// Returns the warnings that `weft check --local` prints.
    fn warnings(&mut self, n: usize) -> Vec<String> {
        let now = self.world.now_at(n);
        let report = self.world.up(n).report(now);
        let warnings = report.diagnosed_warnings().filter(|(_, diagnosis)| !diagnosis.exact().is_note());
        warnings.map(|(text, _)| text.to_owned()).collect()
    }

    /// Asks all hosts, as `weft check` does.
    fn survey(&mut self, n: usize) -> Survey {
        self.world.run_command(n, |peer, now| peer.survey(now));
        let survey = self.world.model.last_survey.take().unwrap();
        let now = self.world.now_at(n);
        self.world.up(n).judge(survey, now)
    }

    /// Returns the texts of the problems that `weft check` finds.
    fn problems(&mut self, n: usize) -> Vec<String> {
        self.survey(n).problems.into_iter().map(|problem| problem.problem).collect()
    }

    /// Asserts that `weft check` finds problems with exactly these codes.
    #[track_caller]
    fn assert_codes(&mut self, n: usize, codes: &[&str]) {
        let problems = self.survey(n).problems;
        assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.code.as_str())), codes, "{problems:#?}");
    }

    /// Asserts that neither `weft check` nor `weft check --local` finds anything.
    #[track_caller]
    fn assert_healthy(&mut self, n: usize) {
        self.assert_codes(n, &[]);
        assert_eq!(self.warnings(n), [""; 0]);
    }
}

/// Returns a document of one of weft's own kinds.
fn document(kind: &str, name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "weft/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Returns a policy that isolates the containers with the label `app` of this value.
fn policy(name: &str, app: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": name },
        "spec": { "podSelector": { "matchLabels": { "app": app } } },
    })
}

/// Asserts that each of the `parts` is in one of the sentences.
#[track_caller]
fn assert_says(sentences: &[String], parts: &[&str]) {
    for part in parts {
        assert!(says(sentences, part), "{part:?} is not in {sentences:#?}");
    }
}

fn says(sentences: &[String], part: &str) -> bool {
    sentences.iter().any(|sentence| sentence.contains(part))
}
