//! Tests of the list of problems, on made-up surveys.

use weft_api::codes::Diagnosis;
use weft_api::report::{Connection, ConnectionState, Overlay, TargetStatus};
use weft_api::survey::{Silence, Silent};

use super::*;
use crate::warning::too_old;

fn peer(n: u8) -> PeerName {
    format!("02:00:00:00:00:{n:02x}").parse().unwrap()
}

fn host(n: u8, others: &[u8]) -> Host {
    let mut host = Host::new(peer(n), format!("host{n}"), "0.5.0".to_owned(), 1376, 7000);
    host.ahead_ms = i64::from(n);
    host.connections = others.iter().map(|to| link(*to)).collect();
    host.names = "00".to_owned();
    host
}

fn link(to: u8) -> Connection {
    Connection {
        outbound: true,
        address: format!("10.0.0.{to}:6783"),
        state: ConnectionState::Established,
        peer: Some(peer(to)),
        nickname: Some(format!("host{to}")),
        overlay: Some(Overlay::Udp),
        over_tcp: false,
        encrypted: None,
        cipher: None,
        rtt_us: Some(400),
        mtu: Some(1376),
        info: String::new(),
        retry_in_s: None,
    }
}

fn three() -> Survey {
    let mut survey = Survey::default();
    survey.hosts = vec![host(1, &[2, 3]), host(2, &[1, 3]), host(3, &[1, 2])];
    survey
}

#[test]
fn a_host_that_falls_silent_and_is_then_lost_is_one_problem() {
    let [first, second] = [Silence::NoAnswer, Silence::Unreachable].map(|why| {
        let mut survey = three();
        survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why });
        find_problems(&survey).remove(0).id
    });
    assert_eq!(first, second);
}

#[test]
fn a_host_that_is_too_old_is_one_problem_with_the_upgrade_step() {
    let mut survey = three();
    survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::TooOld });
    for is_warned_of in [false, true] {
        if is_warned_of {
            warn(&mut survey.hosts[0], &too_old(peer(9), "host9"));
        }
        let [found] = &find_problems(&survey)[..] else { panic!("not one problem") };
        assert_eq!(found.code, "version");
        assert_eq!(found.hosts, ["host9"]);
        assert!(found.problem.ends_with("upgrade it to 0.5.0 first"), "{found:?}");
    }
}

#[test]
fn a_host_is_chosen_by_its_nickname_or_its_id() {
    let mut survey = Survey::default();
    survey.silent =
        [8, 9].map(|n| Silent { name: peer(n), nickname: format!("host{n}"), why: Silence::Unreachable }).into();
    survey.problems = find_problems(&survey);
    for called in ["host9", "HOST9", &peer(9).to_string()] {
        let mut survey = survey.clone();
        keep_problems_of(&mut survey, called, called.parse().ok()).unwrap();
        assert_eq!(survey.problems.len(), 1, "{called}");
    }
    assert!(keep_problems_of(&mut survey, "host7", None).is_err());
}

#[test]
fn of_two_clocks_neither_is_blamed_alone() {
    let mut survey = three();
    survey.hosts.pop();
    survey.hosts[1].ahead_ms = 60_000;
    assert_eq!(find_problems(&survey)[0].hosts, ["host1", "host2"]);
}

#[test]
fn a_host_with_other_policies_is_named() {
    let mut survey = three();
    for (host, checksum) in survey.hosts.iter_mut().zip(["a", "b", "a"]) {
        host.codes.objects = Some(checksum.to_owned());
    }
    assert_eq!(find_problems(&survey)[0].hosts, ["host2"]);
}

#[test]
fn silence_under_load_names_the_load() {
    let mut survey = three();
    survey.hosts[0].codes.load.get_or_insert_default().mbits = 20;
    survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::NoAnswer });
    assert!(find_problems(&survey)[0].problem.contains("may be full, since host1 carries 20 Mbit/s"));
}

/// A test case: a fault to inject into a survey, the hosts that the finding must name, and a part of its text.
type Case = (fn(&mut Survey), &'static [&'static str], &'static str);

#[test]
fn each_fault_is_named_once_with_its_remedy() {
    let cases: &[Case] = &[
        (
            |s| {
                s.hosts[0].connections[1].state = ConnectionState::Pending;
                s.hosts[0].connections[1].info = "no UDP: open port 6783".to_owned();
                s.hosts[2].connections.remove(0);
            },
            &["host1", "host3"],
            "open port 6783",
        ),
        (
            |s| {
                s.hosts[1].connections[0].info = "control over host3".to_owned();
                s.hosts[1].codes.connections = vec![Some(Diagnosis::about(Code::Relayed, "host3"))];
            },
            &["host1", "host2"],
            "Open TCP port 7000",
        ),
        (|s| s.hosts[1].connections[0].mtu = Some(900), &["host1", "host2"], "--mtu 900"),
        (|s| s.hosts[2].mtu = 1300, &["host3"], "--mtu is 1300"),
        (|s| s.hosts[0].ahead_ms = 95_003, &["host1"], "95 s ahead"),
        (|s| s.hosts[0].ahead_ms = -7_000, &["host1"], "7 s behind"),
        (|s| s.hosts[1].names = "01".to_owned(), &["host2"], "weft dns list"),
        (
            |s| {
                for host in &mut s.hosts[1..] {
                    warn(host, &Problem::of_router(Code::Resolver, "it has stopped"));
                }
            },
            &["host2", "host3"],
            "it has stopped",
        ),
        (
            |s| {
                s.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable });
            },
            &["host9"],
            "port 7000 in? If it is permanently gone: weft host remove host9",
        ),
        (
            |s| {
                s.hosts[0].targets.push(TargetStatus {
                    target: "h7".to_owned(),
                    connected: false,
                    dialling: false,
                    ourselves: false,
                    peer: None,
                    info: "the two passwords differ".to_owned(),
                });
            },
            &["host1", "h7"],
            "passwords differ",
        ),
    ];
    for (fault, hosts, remedy) in cases {
        let mut survey = three();
        fault(&mut survey);
        let findings = find_problems(&survey);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert_eq!(findings[0].hosts, *hosts);
        assert!(findings[0].problem.contains(remedy), "{findings:?}");
    }
}

#[test]
fn findings_do_not_depend_on_the_order_of_answers() {
    let mut survey = three();
    for (host, to) in [(0, 1), (1, 0)] {
        let connection = survey.hosts[host].connections.iter_mut().find(|c| c.peer == Some(peer(to + 1))).unwrap();
        connection.state = ConnectionState::Pending;
        connection.info = format!("UDP heartbeat lost {to} s ago");
    }
    let one = find_problems(&survey);
    survey.hosts.reverse();
    let other = find_problems(&survey);
    assert_eq!(one.len(), 1);
    assert_eq!(one, other);
}

#[test]
fn refused_peer_is_reported_only_while_a_host_is_missing() {
    let mut survey = three();
    survey.hosts[0].connections.push(Connection {
        outbound: false,
        address: "10.0.0.9:40000".to_owned(),
        state: ConnectionState::Failed,
        peer: None,
        info: "wrong password".to_owned(),
        ..link(9)
    });
    assert_eq!(find_problems(&survey), []);
    survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable });
    let found = find_problems(&survey);
    assert_eq!(found.len(), 2, "{found:?}");
    assert_eq!(found[1].problem, "10.0.0.9 was refused: wrong password");
}

#[test]
fn findings_use_diagnosis_codes_rather_than_message_texts() {
    let mut survey = three();
    let mut codes = weft_api::codes::Codes::default();
    codes.warnings = vec![Code::HostWaiting.into(), Code::StateUnwritable.into()];
    codes.connections = vec![Some(Diagnosis::about(Code::Relayed, "host3")), None];
    survey.hosts[0].codes = codes;
    survey.hosts[0].warnings = vec!["reworded".to_owned(), "the disk has MTU trouble".to_owned()];
    survey.hosts[0].connections[0].info = "reworded".to_owned();
    let found = find_problems(&survey);
    let codes: Vec<_> = found.iter().map(|finding| finding.code.as_str()).collect();
    assert_eq!(codes, ["relayed", "state_unwritable"]);
    assert!(found[0].problem.contains("over host3"), "{found:?}");
}

#[test]
fn hosts_without_a_connection_are_no_fault_in_a_large_mesh() {
    let mut survey = three();
    survey.hosts[0].connections.remove(1);
    survey.hosts[2].connections[0].state = ConnectionState::Failed;
    survey.hosts[2].connections[0].info = "not needed any more".to_owned();
    survey.hosts[2].codes.connections = vec![Some(Code::Unneeded.into())];
    assert_eq!(find_problems(&survey), []);
}

fn warn(host: &mut Host, warning: &Problem) {
    host.warnings.push(warning.to_string());
    host.codes.warnings.push(warning.diagnosis());
}

fn service_warning(name: &str, why: &str, caused_by: Option<PeerName>) -> Problem {
    let subject = SubjectKind::Object.named(format!("service {name}"));
    Problem::new(Code::Service, subject, format!("service {name}: {why}")).caused_by(caused_by)
}

fn ids(survey: &Survey) -> Vec<String> {
    find_problems(survey).into_iter().map(|problem| problem.id).collect()
}

#[test]
fn each_service_is_one_problem_whatever_its_name_and_the_words() {
    let mut survey = three();
    warn(&mut survey.hosts[0], &service_warning("81", "no backend", None));
    warn(&mut survey.hosts[0], &service_warning("82", "no backend", None));
    let before = ids(&survey);
    assert_eq!(before.len(), 2);
    warn(&mut survey.hosts[1], &service_warning("81", "none is healthy", None));
    assert_eq!(ids(&survey), before);
}

#[test]
fn the_lost_pods_of_each_node_are_a_problem_that_ends_with_its_command() {
    let mut survey = three();
    for (host, pod) in survey.hosts.iter_mut().zip(["a", "b"]) {
        let text = format!("replace them: kubectl delete pod {pod}");
        warn(
            host,
            &Problem::new(Code::KubernetesPodsLost, SubjectKind::Container.named(format!("default/{pod}")), text),
        );
    }
    let problems = find_problems(&survey);
    let commands: Vec<_> = problems.iter().map(|found| found.problem.rsplit(": ").next().unwrap()).collect();
    assert_eq!(commands, ["kubectl delete pod a", "kubectl delete pod b"]);
}

#[test]
fn a_dead_host_takes_in_its_consequences_and_its_successor() {
    let mut survey = three();
    survey.silent.push(Silent { name: peer(9), nickname: "host9".to_owned(), why: Silence::Unreachable });
    survey.addresses.insert(peer(9), vec!["192.0.2.9:7000".parse().unwrap()]);
    warn(&mut survey.hosts[1], &service_warning("web", "no backend", Some(peer(9))));
    let text = find_problems(&survey).remove(0).problem;
    assert!(["service web", "192.0.2.9", "weft host connect"].iter().all(|part| text.contains(part)), "{text}");

    warn(
        &mut survey.hosts[0],
        &Problem::new(Code::HostDown, SubjectKind::Host.named(peer(9)), "another host called host9 is down"),
    );
    assert_eq!(ids(&survey), [id_of_silence(peer(9))]);
}

#[test]
fn a_missing_name_keeps_its_id_while_others_come_and_a_resolvers_warning_does_not_hide_it() {
    let [first, same, other] = [["10", "13"], ["20", "23"], ["20", "24"]].map(|[usual, odd]| {
        let mut survey = three();
        for (host, names) in survey.hosts.iter_mut().zip([usual, odd, usual]) {
            host.names = names.to_owned();
        }
        warn(&mut survey.hosts[0], &Problem::of_router(Code::Resolver, "it has stopped"));
        ids(&survey)
    });
    assert!(first.len() == 2 && first == same && first != other);
}
