//! Services for clients outside, on other networks and behind containers, and services that labels declare.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::gateway::{cut_or_mend_wires, lab_with_world, summarise_attempts};
use super::services::{attach_with_labels, call_service, wait_for_replies};

const FLOATING: &str = "198.18.0.77";
/// The failover time that the manual states for a host that loses power, doubled for a busy machine.
const FAILOVER_LIMIT: Duration = Duration::from_secs(2 * 10);

/// Waits until `weft service list` on a host contains `expected`.
#[track_caller]
pub(crate) fn wait_for_service_list(lab: &Lab, host: &str, expected: &str) {
    eventually(&format!("{host} lists {expected}"), PROPAGATION_TIMEOUT, || {
        let listed = lab.sh(host, "weft service list");
        ensure(listed.contains(expected), listed)
    });
}

/// Waits until a host has an ingress address, from which it forwards connections to published ports, and returns it.
pub(crate) fn ingress_address(lab: &Lab, host: &str) -> String {
    eventually("the host has an ingress address", PROPAGATION_TIMEOUT, || {
        let found = lab.sh(host, "ip -4 -o addr show weft | grep dynamic | grep -o '10[.0-9]*/' | tr -d '/\n'");
        ensure(!found.is_empty(), "none").map(|()| found)
    })
}

#[test]
#[ignore = "needs root"]
fn a_service_is_reachable_on_a_further_network_and_from_behind_a_container() {
    let lab = Lab::bare("service-reach", 2, 2);
    lab.launch(2, &[]);
    let attach = |host, arguments: &str| lab.sh(host, &format!("weft attach {arguments}")).trim().to_owned();
    let client = attach("host1", "--network blue net:10.50.0.0/16 netns:c1");
    let blue = attach("host2", "--network blue --label app=db net:10.50.0.0/16 netns:c3");
    attach("host2", "--network red --label app=db net:10.50.0.0/16 netns:c4");
    let _servers = ["c3", "c4"].map(|container| lab.helper(container, &["service-serve"]));
    lab.sh("host1", "weft service add db --port 80:8080 --label app=db");
    let db = format!("{}:80", lab.sh("host1", "weft dns-lookup db").trim());
    let served = [format!("{blue} {client}")];
    wait_for_replies(&lab, "only the backend of its own network serves", "c1", &db, &served);

    let behind = "ip -n c1 link add in0 up type veth peer name in1 netns c2; ip -n c1 addr add 172.30.0.1/24 dev in0
        ip -n c2 addr add 172.30.0.2/24 dev in1; ip -n c2 link set in1 up; ip -n c2 route add default via 172.30.0.1";
    lab.sh("host1", behind);
    let routes = "nft 'add table ip own; add chain ip own out { type nat hook postrouting priority 100; }; add rule ip own out iifname in0 masquerade'";
    lab.sh("c1", &format!("sysctl -w net.ipv4.ip_forward=1; {routes}"));
    wait_for_replies(&lab, "a client behind a container is served too", "c2", &db, &served);
    assert_eq!(lab.sh("c1", "sysctl -n net.netfilter.nf_conntrack_tcp_timeout_close_wait"), "3600\n");
}

#[test]
#[ignore = "needs root"]
fn a_backend_that_closes_its_port_before_it_is_drained_costs_no_connection() {
    let lab = Lab::up("service-retry", 2, 2, &[]);
    let client = attach_with_labels(&lab, "host1", "c1", &[]);
    let [leaving, staying] = ["c3", "c4"].map(|container| attach_with_labels(&lab, "host2", container, &["app=web"]));
    let [server, _other] = ["c3", "c4"].map(|container| lab.helper(container, &["service-serve"]));
    lab.sh("host1", "weft service add web --port 80:8080 --label app=web --address 10.32.7.7/12");
    wait_for_replies(
        &lab,
        "both serve",
        "c1",
        "10.32.7.7:80",
        &[format!("{leaving} {client}"), format!("{staying} {client}")],
    );
    server.end();
    // Each client waits for as long as its kernel retransmits the SYN.
    let connect = "for n in $(seq 20); do (: </dev/tcp/10.32.7.7/80 && echo connected) 2>&1 & done; wait";
    let clients = lab.command("c1", &["bash", "-c", connect]).stdout(std::process::Stdio::piped()).spawn().unwrap();
    thread::sleep(Duration::from_millis(500));
    lab.sh("host2", "weft service drain netns:c3");
    assert_eq!(String::from_utf8(clients.wait_with_output().unwrap().stdout).unwrap(), "connected\n".repeat(20));
}

#[test]
#[ignore = "needs root"]
fn a_drain_deletes_the_unanswered_connections_to_its_backend_and_no_others() {
    let lab = Lab::bare("service-unanswered", 2, 2);
    lab.launch(2, &["--ipalloc-range=10.32.0.0/16,fd57:1::/64"]);
    lab.sh("host1", "weft attach netns:c1");
    let services = [("c3", "web", 7), ("c4", "db", 8)];
    for (backend, name, n) in services {
        lab.sh("host2", &format!("weft attach --label app={name} netns:{backend}"));
        lab.sh(
            backend,
            "nft 'table inet deaf { chain in { type filter hook input priority 0; tcp dport 80 drop; }; }'",
        );
        let addresses = format!("--address 10.32.7.{n}/16 --address fd57:1::7:{n}/64");
        lab.sh("host1", &format!("weft service add {name} --port 80 --port 81 --label app={name} {addresses}"));
    }
    let wait_for = |script: &str, expected: &str| {
        eventually(script, PROPAGATION_TIMEOUT, || {
            let found = lab.ok("c1", &["bash", "-c", &format!("{script}; true")]);
            ensure(found == expected, found)
        });
    };
    wait_for("nft list table inet weft_service | grep -c 'dport 80 dnat'", "4\n");

    // The backends refuse port 81, which is an answer.
    let connect = "for to in 10.32.7.{7,8}/8{0,1} fd57:1::7:{7,8}/8{0,1}; do timeout 0.5 bash -c \": </dev/tcp/$to\" & done; wait";
    lab.ok("c1", &["bash", "-c", connect]);
    wait_for("nft list table inet weft_service | grep -oE ' [.] 8[01] ' | tr -d ' .\n'", "80808080");
    let flows = "for ip in ipv4 ipv6; do conntrack -L -f $ip -p tcp --state SYN_SENT; done | grep -oE 'dst=[^ ]*7[.:][78] ' | sort -u | tr -d '\n'";
    wait_for(flows, "dst=10.32.7.7 dst=10.32.7.8 dst=fd57:1::7:7 dst=fd57:1::7:8 ");
    lab.sh("host2", "weft attach --label app=web --label weft.health=no netns:c3");
    wait_for(flows, "dst=10.32.7.8 dst=fd57:1::7:8 ");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn published_ports_are_the_only_way_in_and_policies_apply() {
        let (lab, _world) = lab_with_world("publish", &[]);
        let backend = attach_with_labels(&lab, "host1", "c1", &["app=web"]);
        let _server = lab.helper("c1", &["service-serve"]);
        let add = "weft service add web --port 80:8080 --label app=web --address 10.32.7.7/12 --publish 81:80";
        assert!(lab.sh("host3", add).contains("published as 81:80/tcp on every host"));
        let served = |host| [format!("{backend} {}", ingress_address(&lab, host))];
        for (from, to, host) in [
            ("host4", "198.18.0.1:81", "host1"),
            ("host4", "198.18.0.2:81", "host2"),
            ("host2", "198.18.0.2:81", "host2"),
        ] {
            wait_for_replies(&lab, "the port is published", from, to, &served(host));
        }
        lab.sh("host4", "ip route add 10.32.0.0/12 via 198.18.0.2");
        for to in [&format!("{backend}:8080"), "10.32.7.7:80"] {
            assert!(call_service(&lab, "host4", to, 1).iter().all(|reply| reply.contains("timed out")), "{to}");
        }

        let steady_client = lab.helper("host4", &["steady", "connect", "198.18.0.2:81"]);
        lab.sh("host2", "weft restart; weft restart");
        assert_eq!(steady_client.end().len(), 1, "none fails over a restart");

        let from = format!(r#"[{{"ipBlock": {{"cidr": "{}/32"}}}}]"#, ingress_address(&lab, "host2"));
        let policy = format!(
            r#"{{"metadata": {{"name": "in"}}, "spec": {{"podSelector": {{}}, "ingress": [{{"from": {from}}}]}}}}"#
        );
        lab.sh("host1", &format!("echo '{policy}' | weft policy apply -"));
        assert!(call_service(&lab, "host4", "198.18.0.1:81", 1).iter().all(|reply| reply.contains("timed out")));
        wait_for_replies(&lab, "the policy admits one host", "host4", "198.18.0.2:81", &served("host2"));

        lab.sh("host3", &format!("{add} --publish-host host2"));
        wait_for_replies(&lab, "only one host publishes", "host4", "198.18.0.1:81", &["refused".to_owned()]);
        for (flags, expected) in [
            ("--publish 81:80", "the service web publishes 81/tcp already"),
            ("--publish 6783:80", "the routers' port"),
            ("--publish 82:8080", "must be a port of the service"),
            ("--publish 80 --publish-address 198.18.0.2", "host2 has this address"),
        ] {
            let refused =
                lab.exec("host1", &["sh", "-c", &format!("weft service add other --port 80 --label a=b {flags}")]);
            assert!(refused.code != Some(0) && refused.stderr.contains(expected), "{refused:?}");
        }
        lab.sh("host3", "weft service remove web");
        eventually("nothing is left", PROPAGATION_TIMEOUT, || {
            let left = lab.sh("host2", "ip -4 addr show weft; nft list tables");
            ensure(!left.contains("inet 10.") && !left.contains("weft_service") && !left.contains("weft_gateway"), left)
        });
    }

    /// The host that loses power has both the floating address and one of two backends.
    #[test]
    #[ignore = "needs root"]
    fn new_connections_succeed_again_soon_after_a_host_loses_its_power() {
        let (lab, _world) = lab_with_world("publish-power", &[]);
        for (host, container, label) in
            [("host1", "c1", "app=web"), ("host2", "c2", "app=web"), ("host3", "c3", "app=client")]
        {
            attach_with_labels(&lab, host, container, &[label]);
        }
        let _servers = ["c1", "c2"].map(|container| lab.helper(container, &["world-serve", "7000"]));
        let add = format!(
            "weft service add web --port 80:7000 --label app=web --address 10.32.7.7/12 --publish 80 --publish-address {FLOATING} --publish-host host1,host2"
        );
        assert!(lab.sh("host3", &add).contains("on 198.18.0.77, carried by host1"));
        lab.sh("host3", "weft service add last --port 80 --address 10.32.7.8/12 --label app=last");
        lab.sh("host1", "ip netns add last; weft attach --label app=last netns:last");
        wait_for_service_list(&lab, "host3", "app=last  1 container");
        let clients = [("c3", "10.32.7.7"), ("host4", FLOATING)].map(|(place, to)| {
            let client = lab.helper(place, &["world-knock", to, "80"]);
            let first_success = std::iter::repeat_with(|| client.line()).take(50).find(|line| !line.ends_with('-'));
            (place, first_success.unwrap(), client)
        });
        cut_or_mend_wires(&lab, "cut", "host1");
        let cut = Instant::now();
        eventually("the last backend is given up", PROPAGATION_TIMEOUT * 3, || {
            let replies = call_service(&lab, "c3", "10.32.7.8:80", 1);
            ensure(replies.contains("refused"), format!("{replies:?}"))
        });
        println!("connections to a service without other backends were refused after {:?}", cut.elapsed());
        assert!(cut.elapsed() < Duration::from_secs(32), "gossip gives the host up after 35 s");
        thread::sleep((FAILOVER_LIMIT + Duration::from_secs(5)).saturating_sub(cut.elapsed()));
        for (place, first, client) in clients {
            let attempts: Vec<String> = [first].into_iter().chain(client.end()).collect();
            let failed =
                attempts.iter().filter_map(|line| line.strip_suffix(" -")?.parse().ok()).map(Duration::from_millis);
            let first = failed.clone().min().unwrap();
            let last = failed.max().unwrap();
            println!(
                "{place}: connections failed for {:?}, at most {:?} on end",
                last - first,
                summarise_attempts(&attempts).1
            );
            assert!(last - first < FAILOVER_LIMIT && !attempts.last().unwrap().ends_with('-'), "{attempts:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn labels_declare_a_service_that_is_removed_with_its_last_container() {
        let lab = Lab::up("declared", 3, 1, &[]);
        lab.make_admin("host3");
        let labels = ["weft.service=web", "weft.service.ports=80:8080,53/udp"];
        let client = attach_with_labels(&lab, "host3", "c3", &[]);
        // Attach both at the same moment, so that both hosts allocate an address for the service.
        let [first, second] = thread::scope(|scope| {
            let first = scope.spawn(|| attach_with_labels(&lab, "host1", "c1", &labels));
            let second = scope.spawn(|| attach_with_labels(&lab, "host2", "c2", &labels));
            [first.join().unwrap(), second.join().unwrap()]
        });
        let _servers = ["c1", "c2"].map(|container| lab.helper(container, &["service-serve"]));
        wait_for_service_list(&lab, "host3", "80:8080/tcp 53/udp  weft.service=web  2 containers  declared");
        let lookup = |host| lab.exec(host, &["weft", "dns-lookup", "web"]).stdout;
        let address = eventually("all hosts agree", PROPAGATION_TIMEOUT, || {
            let all = ["host1", "host2", "host3"].map(lookup);
            ensure(all.iter().all(|found| *found == all[0]), format!("{all:?}")).map(|()| all[0].clone())
        });
        let web = format!("{}:80", address.trim());
        let reply_of = |server: &str| format!("{server} {client}");
        wait_for_replies(&lab, "both serve", "c3", &web, &[reply_of(&first), reply_of(&second)]);
        assert!(lab.exec("host3", &["weft", "service", "remove", "web"]).stderr.contains("is declared by the labels"));

        // No wait is needed: the command returns once all hosts have applied the change.
        lab.sh("host1", "weft service drain c1");
        assert_eq!(call_service(&lab, "c3", &web, 30), [reply_of(&second)].into());
        lab.sh("host1", "weft service undrain netns:c1");
        assert_eq!(call_service(&lab, "c3", &web, 40), [reply_of(&first), reply_of(&second)].into());
        assert!(lab.exec("host1", &["weft", "service", "drain", "c2"]).stderr.contains("is not attached on this host"));

        lab.sh("host2", "weft detach netns:c2");
        wait_for_replies(&lab, "one is left", "c3", &web, &[reply_of(&first)]);
        let steady_client = lab.helper("c3", &["steady", "connect", &web]);
        lab.sh("host1", "weft restart");
        assert_eq!(steady_client.end().len(), 1, "none fails over a restart");
        lab.crash("host1");
        lab.sh("host1", "weft launch");
        assert_eq!(lookup("host1"), address);
        wait_for_replies(&lab, "the other hosts have dialled it again", "c3", &web, &[reply_of(&first)]);

        let open_connection = lab.helper("c3", &["service-stay", &web]);
        attach_with_labels(&lab, "host1", "c1", &["app=none"]);
        eventually("the service is gone, except for its open connection", PROPAGATION_TIMEOUT, || {
            let left = lab.sh("c3", "nft list ruleset");
            ensure(lookup("host3").is_empty() && !left.contains("to_web"), left)
        });
        thread::sleep(Duration::from_millis(500));
        assert_eq!(open_connection.end(), [reply_of(&first)]);
        eventually("its table is gone", PROPAGATION_TIMEOUT * 2, || {
            ensure(lab.sh("c3", "nft list ruleset").is_empty(), "it is there")
        });
    }
}
