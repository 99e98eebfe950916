//! Services: one name and one address for several containers, on every host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use support::lab::{Lab, SOON};
use support::{Helper, ensure, eventually};

/// What became of so many connections from a place.
pub(crate) fn calls(lab: &Lab, from: &str, to: &str, count: usize) -> BTreeSet<String> {
    let count = count.to_string();
    let answers = lab.task(from, &["service-call", to, &count]);
    answers.into_iter().collect()
}

/// Waits until many connections from a place have no other outcomes than these, and tells how long it took.
#[track_caller]
pub(crate) fn come_to(lab: &Lab, what: &str, from: &str, to: &str, expected: &[String]) {
    let begin = Instant::now();
    eventually(what, SOON, || {
        let seen = calls(lab, from, to, 30);
        ensure(seen == expected.iter().cloned().collect(), format!("{seen:?}"))
    });
    println!("{what}: after {:?}", begin.elapsed());
}

/// A client in `c1` for each of two servers, by the server it names. The kernel picks one at random for each client.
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

pub(crate) fn attach(lab: &Lab, host: &str, container: &str, labels: &[&str]) -> String {
    let target = format!("netns:{container}");
    let labels: Vec<String> = labels.iter().map(|label| format!("--label={label}")).collect();
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let words = [&["weft", "attach"], &labels[..], &[&target]].concat();
    lab.ok(host, &words).trim().to_owned()
}

#[test]
fn connections_are_spread_over_the_containers_that_are_there() {
    let lab = Lab::up("service", 2, 2, &[]);
    let client = attach(&lab, "host1", "c1", &["app=client"]);
    let near = attach(&lab, "host1", "c2", &["app=web"]);
    let far = attach(&lab, "host2", "c3", &["app=web"]);
    let _servers = ["c1", "c2", "c3"].map(|container| lab.helper(container, &["service-serve"]));
    let add = ["weft", "service", "add", "web", "--port=80:8080"];
    let added = lab.ok("host2", &[&add[..], &["--label=app=web"]].concat());
    assert!(added.contains("2 containers"), "{added}");

    let looked_up = ["weft", "dns-lookup", "web"];
    let address = eventually("its name is known on the other host", SOON, || {
        let found = lab.exec("host1", &looked_up);
        ensure(found.code == Some(0), &found.stderr).map(|()| found.stdout.trim().to_owned())
    });
    let web = format!("{address}:80");
    let by = |server: &str, client: &str| format!("{server} {client}");
    let both = |client: &str| [by(&near, client), by(&far, client)];
    come_to(&lab, "both serve, and see the client", "c1", &web, &both(&client));
    come_to(&lab, "one of them is a client", "c2", &web, &both(&near));
    let refused = ["refused".to_owned()];
    let other_port = format!("{address}:81");
    come_to(&lab, "other ports are closed", "c1", &other_port, &refused);

    lab.ok("host2", &["weft", "detach", "netns:c3"]);
    come_to(&lab, "one is left", "c1", &web, &[by(&near, &client)]);
    lab.ok("host1", &["weft", "detach", "netns:c2"]);
    come_to(&lab, "none is left", "c1", &web, &refused);
    let listed = lab.ok("host1", &["weft", "service", "list"]);
    assert!(listed.contains("connections are refused"), "{listed}");

    lab.ok("host1", &["weft", "service", "remove", "web"]);
    eventually("its name is gone", SOON, || {
        let found = lab.exec("host2", &looked_up);
        ensure(found.code != Some(0), found.stdout)
    });
    eventually("its rules are gone", SOON, || {
        let left = lab.ok("c1", &["nft", "list", "ruleset"]);
        ensure(left.is_empty(), left)
    });
}

#[test]
fn what_is_open_goes_on_and_what_is_broken_is_mended() {
    let lab = Lab::up("service-life", 2, 2, &[]);
    let client = attach(&lab, "host1", "c1", &[]);
    let [one, other] = ["c3", "c4"].map(|c| attach(&lab, "host2", c, &["app=web"]));
    let _servers = ["c3", "c4"].map(|container| lab.helper(container, &["service-serve"]));
    let add = "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --address 10.32.7.7/12";
    lab.ok("host1", &["sh", "-c", add]);
    let web = "10.32.7.7:80";
    let by = |server: &str| format!("{server} {client}");
    come_to(&lab, "both serve", "c1", web, &[by(&one), by(&other)]);

    // One falls ill: it keeps what it has, and nobody else comes. Packets without a connection go to the other one.
    let staying = client_of_each(&lab, &["service-stay", web]);
    let asking = client_of_each(&lab, &["service-ask", web]);
    attach(&lab, "host2", "c3", &["app=web", "weft.health=unhealthy"]);
    come_to(&lab, "the ill one is left out", "c1", web, &[by(&other)]);
    let [ill, well] = ["c3", "c4"].map(|c| lab.ok(c, &["readlink", "/proc/self/ns/net"]));
    assert_eq!(asking[ill.trim()].line(), well.trim());
    for client in staying.into_values().chain(asking.into_values()) {
        assert_eq!(client.end(), [""; 0]);
    }

    // A container whose namespace is gone ends without a word.
    let serving = |count: &str| {
        let listed = lab.ok("host1", &["weft", "service", "list"]);
        ensure(listed.contains(count), listed)
    };
    lab.ok("host2", &["ip", "netns", "add", "short"]);
    attach(&lab, "host2", "short", &["app=web"]);
    eventually("another one serves", SOON, || serving("2 containers"));
    lab.ok("host2", &["ip", "netns", "del", "short"]);
    let begin = Instant::now();
    eventually("it is missed", SOON, || serving("1 container"));
    println!("its end is known on the other host after {:?}", begin.elapsed());

    // The router ends, and rules are deleted; a host is a client, too.
    lab.crash("host1");
    lab.ok("c1", &["nft", "flush", "ruleset"]);
    lab.ok("host1", &["weft", "launch"]);
    come_to(&lab, "the rules are back", "c1", web, &[by(&other)]);
    let host = lab.ok("host1", &["weft", "expose"]);
    let host: IpAddr = host.trim().parse().unwrap();
    come_to(&lab, "the host is a client", "host1", web, &[format!("{other} {host}")]);

    for (words, said) in [
        (&["a b", "--port=80", "--label=a=b"][..], "not a valid service name"),
        (&["a", "--port=80/sctp", "--label=a=b"], "not a service port"),
        (&["a", "--port=80", "--port=80:81", "--label=a=b"], "given twice"),
        (&["a", "--port=80"], "--label"),
    ] {
        let refused = lab.exec("host1", &[&["weft", "service", "add"], words].concat());
        assert!(refused.code != Some(0) && refused.stderr.contains(said), "{refused:?}");
    }
}
