//! The closing messages of `launch` and `connect`: which peers were reached, and what to do next.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::report::{Connection, Overlay, Reach, Router, TargetStatus};
use weft_api::{Called, Client, Report};
use weft_linux::system::executor::block_on;
use weft_terminal::output::Output;

use crate::GlobalArgs;

/// Prints to standard error the status of a newly started router, and how other hosts can join it.
pub fn greet(global: &GlobalArgs, has_password: bool) {
    let client = Client::new(&global.socket);
    // If the router exits meanwhile, the reason is in its log.
    if let Ok(Ok(report)) = block_on(wait_for_targets(&client, is_answered)) {
        let mut output = Output::new(global.json);
        for warning in warnings(&report) {
            output.note(warning);
        }
        if let Some(line) = announcement(&report, has_password) {
            output.announce(&line);
        }
    }
}

/// Waits briefly for the named peers, and returns the outcome for each.
pub(crate) async fn outcomes(client: &Client, named: &[String]) -> Called<Vec<String>> {
    let report = wait_for_targets(client, |router| {
        let mut targets = router.target_status.iter().filter(|target| is_named(target, named));
        // A host that has just joined may adopt its network's settings, and start again.
        targets.all(|target| is_settled(target) && (!target.connected || is_answered(router)))
    })
    .await?;
    Ok(report.router.target_status.iter().filter(|target| is_named(target, named)).map(outcome).collect())
}

/// Waits for the targets until the condition holds. One that has not named this host gets a moment more: it may have, and
/// then dials back.
async fn wait_for_targets(client: &Client, condition: impl Fn(&Router) -> bool) -> Called<Report> {
    let report = wait_for_report(client, FIRST_CONNECTION_TIMEOUT, &condition).await?;
    let refusing = not_naming(&report);
    if refusing.is_empty() {
        return Ok(report);
    }
    wait_for_report(client, DIAL_BACK_TIMEOUT, |router| {
        let mut targets = router.target_status.iter().filter(|target| is_named(target, &refusing));
        targets.all(|target| target.connected) && condition(router)
    })
    .await
}

/// Returns the targets that refuse this host because they have not named it.
pub(crate) fn not_naming(report: &Report) -> Vec<String> {
    (report.router.targets.iter().zip(&report.codes.targets))
        .filter(|(_, diagnosis)| diagnosis.as_ref().is_some_and(|diagnosis| diagnosis.exact() == Code::NotNamed))
        .map(|(target, _)| target.clone())
        .collect()
}

/// Returns whether a target is among `named`, ignoring case, brackets and a trailing dot.
pub(crate) fn is_named(target: &TargetStatus, named: &[String]) -> bool {
    let target = normalized(&target.target);
    named.iter().any(|named| normalized(named) == target)
}

fn normalized(target: &str) -> String {
    target.trim_matches(['[', ']']).replace(".:", ":").trim_end_matches('.').to_lowercase()
}

fn outcome(target: &TargetStatus) -> String {
    let name = &target.target;
    match (target.connected, target.info.as_str()) {
        (true, _) => format!("connected to {name}"),
        (false, "") => format!("not yet: {name} has not answered; it is tried again"),
        (false, _) if target.ourselves => format!("{name} is this host itself"),
        (false, why) => format!("not yet: {why}; it is tried again"),
    }
}

/// Returns the router's warnings, except those that `launch` has already printed in its own words.
fn warnings(report: &Report) -> Vec<&str> {
    report
        .diagnosed_warnings()
        .filter(|(_, diagnosis)| diagnosis.code != Code::StateCopied)
        .map(|(text, _)| text)
        .collect()
}

/// Returns the line that says that weft is up, or `None` if the router has targets and reaches none.
fn announcement(report: &Report, has_password: bool) -> Option<String> {
    let router = &report.router;
    let connected: Vec<&str> = router
        .target_status
        .iter()
        .filter(|target| is_reached(router, target))
        .map(|target| target.target.as_str())
        .collect();
    let nickname = &router.nickname;
    if !connected.is_empty() {
        Some(format!("weft is up on {nickname}, connected to {}", connected.join(", ")))
    } else if router.target_status.iter().all(|target| target.ourselves) {
        // Nodes of a cluster find each other.
        let next = match report.kubernetes {
            Some(_) => "it connects to the other nodes of the cluster".to_owned(),
            None => invitation(router, has_password),
        };
        Some(format!("weft is up on {nickname}; {next}"))
    } else {
        None
    }
}

/// Returns advice on the command with which another host joins.
fn invitation(router: &Router, has_password: bool) -> String {
    if router.certificates {
        return "`weft invite` prints the line that adds a host".to_owned();
    }
    if !has_password {
        return "`weft connect HOST` or `weft invite` adds a host".to_owned();
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .map_or_else(|_| router.nickname.clone(), |name| name.trim().to_owned());
    let port = match router.port {
        weft_api::types::DEFAULT_PORT => String::new(),
        port => format!(":{port}"),
    };
    format!("on other hosts, with the same password: weft launch {host}{port}")
}

/// Polls the router, and returns its report once the condition holds or the timeout has passed.
pub(crate) async fn wait_for_report(
    client: &Client,
    timeout: Duration,
    condition: impl Fn(&Router) -> bool,
) -> Called<Report> {
    let started = Instant::now();
    loop {
        match client.status().await {
            Ok(report) if condition(&report.router) => return Ok(report),
            last if started.elapsed() >= timeout => return last,
            // A router that has adopted its network's settings starts again.
            Ok(_) | Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether some peer is connected and has announced itself, or no connection is expected for now.
fn is_answered(router: &Router) -> bool {
    let targets = &router.target_status;
    if !targets.iter().any(|target| target.connected) {
        return targets.iter().all(is_settled);
    }
    if targets.iter().any(|target| target.connected && !is_reached(router, target)) {
        return false;
    }
    if router.connections.iter().any(|connection| awaits_fast_datapath(router, connection)) {
        return false;
    }
    // A peer's version comes by gossip, together with the settings that there may be warnings about.
    router.peers.iter().filter(|peer| peer.name != router.name).any(|peer| peer.version.is_some())
}

/// Returns whether a connection over a trusted subnet lacks the fast datapath so far.
fn awaits_fast_datapath(router: &Router, connection: &Connection) -> bool {
    let Ok(address) = connection.address.parse::<SocketAddr>() else {
        return false;
    };
    let is_trusted = router.trusted_subnets.iter().any(|subnet| subnet.contains(address.ip()));
    is_trusted && connection.overlay == Some(Overlay::Udp)
}

/// Returns whether frames flow to a target, which is a little later than its connection is made.
fn is_reached(router: &Router, target: &TargetStatus) -> bool {
    let peer = router.peers.iter().find(|peer| Some(peer.name) == target.peer);
    target.connected && peer.is_some_and(|peer| peer.reachable != Reach::Unreachable)
}

fn is_settled(target: &TargetStatus) -> bool {
    target.connected || (!target.dialling && !target.info.is_empty())
}

/// The time that `launch` and `connect` wait for peers to answer, before they report the outcome so far.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a host that has refused this one dials back, if it has named it. It first asks its other targets.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use weft_status::testing::fresh;

    use super::*;

    fn target(target: &str) -> TargetStatus {
        TargetStatus {
            target: target.to_owned(),
            connected: false,
            dialling: false,
            ourselves: false,
            peer: None,
            info: String::new(),
        }
    }

    /// Returns a router whose one target, h2, is connected and reachable.
    fn joined() -> Router {
        let mut router = weft_status::testing::busy().router;
        let other = router.peers.iter().find(|peer| peer.reachable == Reach::Direct);
        router.target_status =
            vec![TargetStatus { connected: true, peer: other.map(|peer| peer.name), ..target("h2") }];
        router
    }

    #[test]
    fn the_outcome_of_each_target_is_described() {
        let h1 = target("h1");
        let gone = "cannot resolve h1".to_owned();
        for (target, message) in [
            (TargetStatus { connected: true, ..h1.clone() }, "connected to h1"),
            (TargetStatus { info: gone, ..h1.clone() }, "not yet: cannot resolve h1; it is tried again"),
            (h1, "not yet: h1 has not answered; it is tried again"),
        ] {
            assert_eq!(outcome(&target), message);
        }
    }

    #[test]
    fn a_launch_waits_for_the_settings_of_a_peer_that_is_connected() {
        let mut router = joined();
        for (version, answered) in [(None, false), (Some("0.1.0"), true)] {
            for peer in &mut router.peers {
                peer.version = version.map(str::to_owned);
            }
            assert_eq!(is_answered(&router), answered);
        }
    }

    #[test]
    fn a_peer_is_found_however_it_was_typed() {
        for typed in ["h1", "H1.", "h1."] {
            assert!(is_named(&target("h1"), &[typed.to_owned()]), "{typed}");
        }
        assert!(is_named(&target("h1:7000"), &["h1.:7000".to_owned()]));
        assert!(is_named(&target("fd00::1"), &["[FD00::1]".to_owned()]));
        assert!(!is_named(&target("h1"), &["h2".to_owned()]));
    }

    #[test]
    fn a_first_router_says_how_others_join_and_a_second_whom_it_joined() {
        let mut report = fresh();
        report.warnings = vec!["the range overlaps".to_owned()];
        assert_eq!(warnings(&report), ["the range overlaps"]);
        let line = announcement(&report, false).unwrap();
        assert!(line.contains("weft invite"), "{line}");
        report.router = joined();
        assert!(announcement(&report, false).unwrap().ends_with("connected to h2"));
        for peer in &mut report.router.peers {
            peer.reachable = Reach::Unreachable;
        }
        assert_eq!(announcement(&report, false), None, "no frames flow yet");
    }
}
