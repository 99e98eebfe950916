//! Services: one name and one address for several containers, on every host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Helper, ensure, eventually};

/// Opens `count` connections from a node to `to`, and returns the distinct results: `SERVER CLIENT` addresses, or an
/// error.
pub(crate) fn call_service(lab: &Lab, from: &str, to: &str, count: usize) -> BTreeSet<String> {
    let count = count.to_string();
    let answers = lab.task(from, &["service-call", to, &count]);
    answers.into_iter().collect()
}

/// Waits until 30 connections from a node have exactly the `expected` results, and prints how long that took.
#[track_caller]
pub(crate) fn wait_for_replies(lab: &Lab, description: &str, from: &str, to: &str, expected: &[String]) {
    let started = Instant::now();
    eventually(description, PROPAGATION_TIMEOUT, || {
        let seen = call_service(lab, from, to, 30);
        ensure(seen == expected.iter().cloned().collect(), format!("{seen:?}"))
    });
    println!("{description}: after {:?}", started.elapsed());
}

/// Starts clients in c1 until each of two backends serves one, and returns them by backend. The kernel picks a backend
/// at random for each client.
fn client_of_each(lab: &Lab, task: &[&str]) -> BTreeMap<String, Helper> {
    let mut clients = BTreeMap::new();
    for _ in 0..40 {
        let client = lab.helper("c1", task);
        clients.insert(client.line(), client);
        if clients.len() == 2 {
            return clients;
        }
    }
    panic!("all are served by {:?}", clients.keys());
}

/// Attaches a container with these labels, and returns its address.
pub(crate) fn attach_with_labels(lab: &Lab, host: &str, container: &str, labels: &[&str]) -> String {
    let target = format!("netns:{container}");
    let flags: Vec<String> = labels.iter().map(|label| format!("--label={label}")).collect();
    let mut command = vec!["weft", "attach"];
    command.extend(flags.iter().map(String::as_str));
    command.push(&target);
    lab.ok(host, &command).trim().to_owned()
}

#[test]
#[ignore = "needs root"]
fn connections_are_spread_over_the_attached_backends() {
    let lab = Lab::up("service", 2, 2, &[]);
    lab.make_admin("host2");
    let client = attach_with_labels(&lab, "host1", "c1", &["app=client"]);
    let near = attach_with_labels(&lab, "host1", "c2", &["app=web"]);
    let far = attach_with_labels(&lab, "host2", "c3", &["app=web"]);
    let _servers = ["c1", "c2", "c3"].map(|container| lab.helper(container, &["service-serve"]));
    let add = ["weft", "service", "add", "web", "--port=80:8080"];
    // The command waits only briefly for the labels of other hosts, and can be repeated.
    eventually("the command counts both backends", PROPAGATION_TIMEOUT, || {
        let added = lab.ok("host2", &[&add[..], &["--label=app=web"]].concat());
        ensure(added.contains("2 containers"), added)
    });

    let lookup = ["weft", "dns-lookup", "web"];
    let address = eventually("its name is known on the other host", PROPAGATION_TIMEOUT, || {
        let found = lab.exec("host1", &lookup);
        ensure(found.code == Some(0), &found.stderr).map(|()| found.stdout.trim().to_owned())
    });
    let web = format!("{address}:80");

    let both = |client: &str| [format!("{near} {client}"), format!("{far} {client}")];
    wait_for_replies(&lab, "both serve, and see the client", "c1", &web, &both(&client));
    wait_for_replies(&lab, "one of them is a client", "c2", &web, &both(&near));
    let refused = ["refused".to_owned()];
    let other_port = format!("{address}:81");
    wait_for_replies(&lab, "other ports are closed", "c1", &other_port, &refused);

    lab.ok("host2", &["weft", "detach", "netns:c3"]);
    wait_for_replies(&lab, "one is left", "c1", &web, &[format!("{near} {client}")]);
    lab.ok("host1", &["weft", "detach", "netns:c2"]);
    wait_for_replies(&lab, "none is left", "c1", &web, &refused);
    let listed = lab.ok("host1", &["weft", "service", "list"]);
    assert!(listed.contains("connections are refused"), "{listed}");

    lab.ok("host1", &["weft", "service", "remove", "web"]);
    eventually("its name is gone", PROPAGATION_TIMEOUT, || {
        let found = lab.exec("host2", &lookup);
        ensure(found.code != Some(0), found.stdout)
    });
    eventually("its rules are gone", PROPAGATION_TIMEOUT, || {
        let left = lab.ok("c1", &["nft", "list", "ruleset"]);
        ensure(left.is_empty(), left)
    });
}

#[test]
#[ignore = "needs root"]
fn open_connections_survive_an_unhealthy_backend_and_flushed_rules_are_restored() {
    let lab = Lab::up("service-life", 2, 2, &[]);
    let client = attach_with_labels(&lab, "host1", "c1", &[]);
    let [first, second] = ["c3", "c4"].map(|container| attach_with_labels(&lab, "host2", container, &["app=web"]));
    let _servers = ["c3", "c4"].map(|container| lab.helper(container, &["service-serve"]));
    let add = "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --address 10.32.7.7/12";
    lab.ok("host1", &["sh", "-c", add]);
    let web = "10.32.7.7:80";
    let reply_of = |server: &str| format!("{server} {client}");
    wait_for_replies(&lab, "both serve", "c1", web, &[reply_of(&first), reply_of(&second)]);

    // An unhealthy backend keeps its TCP connections and gets no new ones. Its UDP flows move to the other backend.
    let tcp_clients = client_of_each(&lab, &["service-stay", web]);
    let udp_clients = client_of_each(&lab, &["service-ask", web]);
    attach_with_labels(&lab, "host2", "c3", &["app=web", "weft.health=unhealthy"]);
    wait_for_replies(&lab, "the unhealthy backend is left out", "c1", web, &[reply_of(&second)]);
    let [unhealthy, healthy] = ["c3", "c4"].map(|container| lab.ok(container, &["readlink", "/proc/self/ns/net"]));
    assert_eq!(udp_clients[unhealthy.trim()].line(), healthy.trim());
    for client in tcp_clients.into_values().chain(udp_clients.into_values()) {
        assert_eq!(client.end(), [""; 0]);
    }

    // A backend whose namespace is deleted is removed without a detach.
    let check_backends = |count: &str| {
        let listed = lab.ok("host1", &["weft", "service", "list"]);
        ensure(listed.contains(count), listed)
    };
    lab.ok("host2", &["ip", "netns", "add", "short"]);
    attach_with_labels(&lab, "host2", "short", &["app=web"]);
    eventually("another one serves", PROPAGATION_TIMEOUT, || check_backends("2 containers"));
    lab.ok("host2", &["ip", "netns", "del", "short"]);
    let started = Instant::now();
    eventually("the deleted backend is no longer counted", PROPAGATION_TIMEOUT, || check_backends("1 container"));
    println!("its end is known on the other host after {:?}", started.elapsed());

    // The router crashes and a container's rules are flushed. Afterwards the host itself is a client too.
    lab.crash("host1");
    lab.ok("c1", &["nft", "flush", "ruleset"]);
    lab.ok("host1", &["weft", "launch"]);
    wait_for_replies(&lab, "the rules are back", "c1", web, &[reply_of(&second)]);
    let host = lab.ok("host1", &["weft", "expose"]);
    let host: IpAddr = host.trim().parse().unwrap();
    wait_for_replies(&lab, "the host is a client", "host1", web, &[format!("{second} {host}")]);

    for (words, expected) in [
        (&["a b", "--port=80", "--label=a=b"][..], "not a valid service name"),
        (&["a", "--port=80/sctp", "--label=a=b"], "not a service port"),
        (&["a", "--port=80", "--port=80:81", "--label=a=b"], "given twice"),
        (&["a", "--port=80"], "--label"),
    ] {
        let refused = lab.exec("host1", &[&["weft", "service", "add"], words].concat());
        assert!(refused.code != Some(0) && refused.stderr.contains(expected), "{refused:?}");
    }
}
