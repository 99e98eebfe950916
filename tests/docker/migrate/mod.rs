//! A running cluster of Weave Net moves to weft.
//!
//! Weave Net itself is not there: `router.py` and `weave.sh` stand in for its router and its script, and `talk.py` keeps
//! connections and lookups going. `WEFT_TEST_CONTAINERS` adds so many containers to the second host, to measure pauses.

mod interrupted;

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;

use serde_json::Value;
use support::bed::{Bed, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

const HOSTS: [&str; 3] = ["node01", "node02", "node03"];
/// The last bytes of each host's addresses under Weave Net.
const PARTS: [Range<u8>; 3] = [0..128, 128..192, 192..255];
/// A fake `systemctl` that keeps the state of each unit in a file.
const SYSTEMCTL: &str = "#!/bin/sh
case $1 in is-enabled) cat /run/units/$2 ;; enable | disable) echo $1d >/run/units/$2 ;; *) exit 1 ;; esac";
const CNI_DIR: &str = "WEAVE_CNI_PLUGIN_DIR=/run/cni";
const BOOT: &str = "cat /run/units/weave.service /run/units/weft.service | xargs";
const WEAVE_RUNS: &str = "docker inspect -f '{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}' weave";

/// Starts Weave Net on a host, with an attached container `appN` called `cN` and its sidecar, a container `pN` of the
/// proxy, `nN` of the plugin, and the host's own name `hN`. The second host is exposed without masquerading.
fn launch_weave_net(bed: &Bed, host: &str, arguments: &str) {
    bed.sh(host, "mkdir -p /run/weave-net /run/units /run/cni");
    for (path, text) in [
        ("weave-net/router.py", include_str!("router.py")),
        ("weave-net/talk.py", include_str!("talk.py")),
        ("bin/weave", include_str!("weave.sh")),
        ("bin/systemctl", SYSTEMCTL),
        ("units/weave.service", "enabled\n"),
        ("units/weft.service", "disabled\n"),
        ("cni/weave-net", "Weave Net's plugin"),
    ] {
        fs::write(bed.path(host, &format!("/run/{path}")), text).unwrap();
    }
    bed.sh(host, &format!("chmod +x /run/bin/weave /run/bin/systemctl; weave launch {arguments}"));

    let n = &host[5..];
    let masquerade = if n == "2" { "--without-masquerade" } else { "" };
    let containers = format!(
        "set -e; docker run -d --name app{n} -h c{n} --domainname weave.local --dns 172.17.0.1 busybox sleep 100000
        weave attach app{n}; weave run p{n}; weave expose -h h{n}.weave.local {masquerade}
        docker run -d --name side{n} --net container:app{n} busybox sleep 100000
        docker run -d --name n{n} --net weave busybox sleep 100000"
    );
    bed.sh(host, &containers);
}

/// Three hosts with Weave Net, see [`launch_weave_net`]. Each `appN` talks to the next.
struct Cluster {
    bed: Bed,
    /// The DNS records from before the migration, as `NAME ADDRESS`.
    names: Vec<String>,
    interfaces: Vec<String>,
}

impl Cluster {
    fn launch(arguments: &str) -> Self {
        let bed = Bed::up(HOSTS.len());
        let more = std::env::var("WEFT_TEST_CONTAINERS").map_or(0, |more| more.parse().unwrap());
        bed.on_all(|bed, host| launch_weave_net(bed, host, arguments));
        for n in 0..more {
            bed.sh("node02", &format!("weave run more{n}"));
        }
        let names = eventually("Weave Net has all names", PROPAGATION_TIMEOUT, || {
            let names = names(&bed, "node01");
            ensure(names.len() == 12 + more, format!("{names:?}")).map(|()| names)
        });
        let interfaces = (0..HOSTS.len()).map(|n| interface(&bed, n)).collect();
        for (n, host) in HOSTS.iter().enumerate() {
            let next = (n + 1) % HOSTS.len() + 1;
            let name = format!("c{next}.weave.local");
            let address = address_of(&names, &name);
            let talk = format!("nsenter -t $({}) -n python3 /run/weave-net/talk.py", pid(&format!("app{}", n + 1)));
            let detached = ">/dev/null 2>&1 </dev/null &";
            bed.sh(host, &format!("{talk} echo {detached} {talk} call {address} {name} /run/talk {detached}"));
        }
        let cluster = Self { bed, names, interfaces };
        cluster.wait_for_traffic();
        cluster
    }

    /// Runs `weft migrate` and returns its standard output and standard error.
    #[track_caller]
    fn migrate(&self, host: &str, words: &str) -> String {
        self.bed.sh(host, &format!("{CNI_DIR} weft migrate {words} 2>&1"))
    }

    /// Moves a host that has gone back, and thus has a new key: it stays with Weave Net until node01 has named it again.
    #[track_caller]
    fn move_once_named(&self, host: &str) {
        let said = self.bed.on(host, &["env", CNI_DIR, "weft", "migrate", "move", "node01"]).any_failure();
        assert_eq!(self.bed.sh(host, WEAVE_RUNS), "true always\n");
        let (_, advice) = said.split_once(", run `").expect(&said);
        self.bed.sh("node01", advice.split('`').next().unwrap());
        self.migrate(host, "move node01");
    }

    /// Waits until every host's long-lived TCP connection and its repeated name lookup have made progress.
    #[track_caller]
    fn wait_for_traffic(&self) {
        let counts = |host| -> Vec<u64> {
            let text = fs::read_to_string(self.bed.path(host, "/run/talk")).unwrap_or_default();
            let mut words = text.split(' ').map(|word| word.parse().unwrap_or(0));
            vec![words.next().unwrap_or(0), words.next().unwrap_or(0)]
        };
        for (host, before) in HOSTS.map(|host| (host, counts(host))) {
            // A connection that has paused waits about as long again before it retransmits.
            eventually(&format!("the container of {host} goes on talking"), PROPAGATION_TIMEOUT * 2, || {
                let now = counts(host);
                let is_more = now.iter().zip(&before).all(|(now, before)| *now > before + 2);
                ensure(is_more, format!("echoes and answers: {before:?}, then {now:?}"))
            });
        }
    }

    fn print_pauses(&self, after: &str) {
        for host in HOSTS {
            let text = fs::read_to_string(self.bed.path(host, "/run/talk")).unwrap();
            let words: Vec<&str> = text.split_whitespace().collect();
            println!("longest pauses on {host} until {after}: TCP {} s, names {} s", words[2], words[3]);
        }
    }

    /// Starts a container of each kind on a host, and removes them when `other` knows them. Returns their addresses.
    #[track_caller]
    fn start_and_remove_containers(&self, host: &str, other: &str) -> Vec<Ipv4Addr> {
        let by_proxy = "if [ -L /run/bin/weave ]
            then docker -H unix:///var/run/weave/weave.sock run -d --name xp busybox sleep 1000; else weave run xp; fi";
        let line = format!(
            "set -e; docker run -d --name xa -h xa --domainname weave.local busybox sleep 1000; weave attach xa
            {by_proxy}; docker run -d --name xn --net weave busybox sleep 1000"
        );
        self.bed.sh(host, &line);
        let all = eventually("the new containers have names", PROPAGATION_TIMEOUT, || {
            let all = names(&self.bed, other);
            let new = all.iter().filter(|name| name.starts_with('x'));
            ensure(new.count() == 3, format!("{all:?}")).map(|()| all)
        });
        let addresses: BTreeSet<_> = all.iter().map(|name| name.split(' ').nth(1)).collect();
        assert_eq!(addresses.len(), all.len(), "an address twice: {all:?}");
        let new = ["xa", "xp", "xn"].map(|name| address_of(&all, &format!("{name}.weave.local")));
        self.bed.wait_for_ping(other, &format!("app{}", &other[5..]), &new[0].to_string());
        self.bed.sh(host, "docker rm -f xa xp xn");
        self.wait_for_original_names(other);
        new.to_vec()
    }

    /// Waits until a host has exactly the DNS records from before the migration.
    #[track_caller]
    fn wait_for_original_names(&self, host: &str) {
        eventually(&format!("{host} has the names of the beginning"), PROPAGATION_TIMEOUT, || {
            let now = names(&self.bed, host);
            ensure(now == self.names, format!("{now:?}\nin place of {:?}", self.names))
        });
    }

    /// Returns the address from which the second host's container sees a client that is routed in from the third host.
    #[track_caller]
    fn client_address(&self) -> String {
        let address = address_of(&self.names, "c2.weave.local");
        let server = "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 7001)); s.settimeout(20); \
            print(s.recvfrom(9)[1][0])";
        let server = format!("nsenter -t $({}) -n python3 -c \"{server}\" >/run/client", pid("app2"));
        self.bed.sh("node02", &format!("rm -f /run/client; {server} 2>/dev/null </dev/null &"));
        self.bed.sh("node03", &format!("ip route add {address} via 10.77.0.2"));
        let seen = eventually("the container receives a datagram", PROPAGATION_TIMEOUT, || {
            self.bed.sh("node03", &format!("bash -c 'echo >/dev/udp/{address}/7001'"));
            let seen = fs::read_to_string(self.bed.path("node02", "/run/client")).unwrap_or_default();
            ensure(!seen.is_empty(), "nothing yet").map(|()| seen)
        });
        self.bed.sh("node03", &format!("ip route del {address}"));
        seen.trim().to_owned()
    }

    /// Asserts that all hosts run weft, with the names, interfaces and addresses that they had under Weave Net.
    #[track_caller]
    fn assert_migrated(&self) {
        self.wait_for_traffic();
        for (n, host) in HOSTS.iter().enumerate() {
            self.wait_for_original_names(host);
            assert_eq!(interface(&self.bed, n), self.interfaces[n]);
            assert_eq!(self.bed.sh(host, WEAVE_RUNS), "false no\n");
            assert_eq!(self.bed.sh(host, BOOT), "disabled enabled\n");
            let held = self.bed.sh(host, "curl -s http://127.0.0.1:6784/ip");
            for kind in ["c", "p", "n", "h"] {
                let address = address_of(&self.names, &format!("{kind}{}.weave.local", n + 1));
                assert!(held.contains(&format!("\"{address}/24\"")), "{kind}: {held}");
            }
        }
    }
}

/// Returns all DNS records as sorted `NAME ADDRESS` lines, from whichever router has Weave Net's port.
fn names(bed: &Bed, host: &str) -> Vec<String> {
    let report = bed.sh(host, "curl -s http://127.0.0.1:6784/report");
    let report: Value = serde_json::from_str(&report).unwrap();
    let entries = report["DNS"]["Entries"].as_array().unwrap();
    let mut names: Vec<String> =
        entries.iter().map(|entry| format!("{} {}", text_of(&entry["Hostname"]), text_of(&entry["Address"]))).collect();
    names.sort();
    names
}

/// Returns a JSON string without its trailing dots.
fn text_of(value: &Value) -> &str {
    value.as_str().unwrap().trim_end_matches('.')
}

fn address_of(names: &[String], name: &str) -> Ipv4Addr {
    let mut found = names.iter().filter_map(|record| record.strip_prefix(name)?.trim().parse().ok());
    found.next().unwrap_or_else(|| panic!("no {name} in {names:?}"))
}

fn pid(container: &str) -> String {
    format!("docker inspect -f '{{{{.State.Pid}}}}' {container}")
}

/// Returns the MAC and IP addresses of the attached container on the host with index `n`.
fn interface(bed: &Bed, n: usize) -> String {
    let line = format!("docker exec app{} ip addr show ethwe | grep -E 'ether|inet '", n + 1);
    bed.sh(HOSTS[n], &line)
}

fn is_in_part(address: &Ipv4Addr, n: usize) -> bool {
    PARTS[n].contains(&address.octets()[3])
}

#[test]
fn a_fast_datapath_cluster_migrates_with_its_connections_names_and_addresses() {
    let cluster = Cluster::launch("--dns-ttl 2 --no-default-ipalloc=false --token secret");
    let bed = &cluster.bed;
    let of_cni = bed.sh("node02", "weave create nightly >/dev/null; weave cni pod");
    let plan = cluster.migrate("node02", "move node01 --dry-run");
    let plan: Vec<String> = plan.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect();
    for expected in [
        "setting --dns-ttl=2 is kept",
        "! setting --token is not kept",
        "container app2 keeps running at 10.32.0.128/24",
        "container n2 keeps running",
        "container side2 keeps sharing the network of app2",
        "address 10.32.0.130/24 stays exposed, without masquerading",
        "! host (the first one) is not ready",
        "container nightly is stopped",
        "container pod is not Docker's",
        "name h2.weave.local. stays at",
        "link vxlan-6784 is removed",
        "file /run/bin/weave becomes a link",
        "file /run/cni/weave-net becomes a link",
        "service weave.service is disabled",
    ] {
        assert!(plan.iter().any(|line| line.starts_with(expected)), "{expected} in {plan:#?}");
    }
    assert_eq!(bed.sh("node02", &format!("test ! -e /etc/weft/weft.toml && {WEAVE_RUNS}")), "true always\n");

    let output = bed.on("node02", &["weft", "migrate", "move", "node01"]).any_failure();
    assert!(output.contains("weft migrate start"), "{output}");
    for step in ["start", "back", "start"] {
        cluster.migrate("node01", step);
    }
    let output = cluster.migrate("node02", "move node01");
    assert!(output.contains("--token is not kept") && !output.contains("secret"), "{output}");
    cluster.wait_for_traffic();
    cluster.print_pauses("the first move");
    assert_eq!(cluster.client_address(), "10.77.0.3");
    for host in ["node01", "node02"] {
        eventually(&format!("{host} has dialled Weave Net"), PROPAGATION_TIMEOUT, || {
            let connections = bed.sh(host, "weft status connections");
            ensure(connections.contains("wrong passwords"), connections)
        });
        // A dial that fell into the move of node02 is reported until the next one.
        eventually(&format!("{host} does not miss Weave Net's hosts"), PROPAGATION_TIMEOUT, || {
            let status = bed.sh(host, "weft status");
            ensure(!status.contains("is not connected"), status)
        });
    }
    let new = cluster.start_and_remove_containers("node02", "node03");
    assert!(new.iter().all(|address| is_in_part(address, 1)), "{new:?}");
    cluster.start_and_remove_containers("node03", "node02");

    // The host allocates all of its own part of the range and nothing else, until a request has to wait.
    let fill = "for n in $(seq 70); do
        curl -fsS -m 5 -X POST --unix-socket /run/weft/weft.sock http://weft/ip/fill$n || break; echo; done";
    let filled: Vec<Ipv4Addr> = bed
        .sh("node02", fill)
        .lines()
        .filter_map(|line| line.split(['"', '/']).find_map(|word| word.parse().ok()))
        .collect();
    assert!(filled.iter().all(|address| is_in_part(address, 1)), "{filled:?}");
    let has_reused = filled.iter().any(|address| {
        of_cni.trim() == address.to_string() || cluster.names.iter().any(|name| name.ends_with(&format!(" {address}")))
    });
    assert!(filled.len() > 30 && !has_reused, "{filled:?}");
    let empty =
        "for n in $(seq 70); do curl -s -X DELETE --unix-socket /run/weft/weft.sock http://weft/ip/fill$n; done";
    bed.sh("node02", empty);

    eventually("the host's own address is not taken for an overlap", PROPAGATION_TIMEOUT, || {
        let status = bed.sh("node01", "weft status");
        ensure(!status.contains("overlaps"), status)
    });

    // A host that is down is not forgotten.
    let finish = || bed.on("node01", &["weft", "migrate", "finish", "--dry-run"]).any_failure();
    assert!(finish().contains("10.77.0.3"));
    bed.sh("node03", "docker stop weave");
    eventually("the host is missed", PROPAGATION_TIMEOUT, || {
        let output = finish();
        ensure(output.contains("(node03)") && !output.contains("(node02)"), output)
    });
    // Weave Net finds only the names of containers again.
    bed.sh("node03", &format!(
        "docker start weave; until curl -s -X PUT 'http://127.0.0.1:6784/name/weave:expose/{}?fqdn=h3.weave.local'; do sleep 0.2; done",
        address_of(&cluster.names, "h3.weave.local")
    ));
    cluster.migrate("node03", "move node01");
    cluster.migrate("node01", "finish");
    cluster.assert_migrated();
    eventually("frames take the fast datapath", PROPAGATION_TIMEOUT, || {
        let connections = bed.sh("node02", "weave status connections");
        ensure(connections.matches("fastdp").count() == 2, connections)
    });
    assert_eq!(bed.sh("node02", "weave report -f '{{.DNS.TTL}}'"), "2\n");

    // Containers of Weave Net's proxy find their address at their own name, at a first start and at a later one.
    bed.sh("node02", "docker start nightly; docker restart -t 0 p2");
    for (container, starts) in [("nightly", 1), ("p2", 2)] {
        eventually(&format!("the program of {container} runs"), PROPAGATION_TIMEOUT, || {
            let output = bed.sh("node02", &format!("docker logs {container}"));
            let found = bed.on("node01", &["weft", "dns-lookup", container]).stdout;
            let own = output.lines().nth(starts - 1).and_then(|line| line.split(' ').next());
            ensure(own == Some(found.trim()), format!("{output} and {found}"))
        });
    }
    // The address of a container that CNI attached is freed through the plugin's old name.
    let del = "echo '{\"name\": \"weave\", \"cniVersion\": \"0.3.0\"}' |
        CNI_COMMAND=DEL CNI_CONTAINERID=pod CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0 /run/cni/weave-net";
    let is_held = || bed.sh("node02", "weft --json status ipam").contains("weave-ipam:pod");
    assert!(is_held());
    bed.sh("node02", del);
    assert!(!is_held());

    // Later starts find all of it again.
    bed.sh("node02", "docker rm -f side2; docker restart -t 0 app2 n2 && weft stop && weft launch");
    for name in ["c2.weave.local", "n2.weave.local"] {
        bed.wait_for_ping("node01", "app1", name);
    }
    let own_address = format!("inet {}/", address_of(&cluster.names, "c2.weave.local"));
    assert!(interface(bed, 1).contains(&own_address), "the sidecar has taken the address");
    assert_eq!(bed.sh("node01", "weft dns-lookup n2").lines().count(), 1);
    bed.sh("node02", "docker -H unix:///var/run/weave/weave.sock version");
}

#[test]
fn a_cluster_with_an_mtu_of_65535_moves_and_a_host_goes_back_meanwhile() {
    let cluster = Cluster::launch("--no-fastdp --no-discovery");
    let bed = &cluster.bed;
    cluster.migrate("node01", "start");
    cluster.migrate("node02", "move node01");
    cluster.wait_for_traffic();
    cluster.print_pauses("the first move");
    // A packet that may be fragmented arrives as well.
    let moved = address_of(&cluster.names, "c2.weave.local");
    bed.sh("node03", &format!("nsenter -t $({}) -n ping -c 1 -w 20 -M dont -s 4000 {moved}", pid("p3")));
    cluster.start_and_remove_containers("node02", "node01");

    cluster.migrate("node03", "move node01");
    // A repair shows that the router has seen its new ports.
    bed.sh("node03", "ip link set weft-tap nomaster");
    eventually("the TAP is a port again", PROPAGATION_TIMEOUT, || {
        let link = bed.sh("node03", "ip link show weft-tap");
        ensure(link.contains("master"), link)
    });
    bed.sh("node03", "eval $(weave env); docker run -d --name late busybox sleep 1000");
    // Slowly, so that the router has time to restore whatever is taken from it while it runs.
    let slowly = "strace -o /dev/null -e trace=connect -e inject=connect:delay_enter=1s:when=1";
    let output = bed.sh("node03", &format!("{slowly} weft migrate back 2>&1"));
    assert!(output.contains("late was created for weft"), "{output}");
    bed.wait_for_ping("node03", "late", "c1.weave.local");
    bed.sh("node03", "docker rm -f late; test ! -L /run/bin/weave; test ! -L /run/cni/weave-net");
    assert_eq!(bed.sh("node03", WEAVE_RUNS), "true always\n");
    assert_eq!(bed.sh("node03", BOOT), "enabled disabled\n");
    let mtu = bed.sh("node03", "docker exec app3 cat /sys/class/net/ethwe/mtu");
    assert_eq!(mtu, "65535\n");
    cluster.wait_for_traffic();
    cluster.wait_for_original_names("node03");

    cluster.move_once_named("node03");
    cluster.migrate("node01", "finish");
    cluster.assert_migrated();
    cluster.start_and_remove_containers("node01", "node03");

    // After `finish` a host joins with the same command. A reboot has removed Weave Net's old bridge by then.
    bed.sh("node03", "ip link del weave-old");
    cluster.migrate("node03", "back");
    let plan = cluster.migrate("node03", "move node01 --dry-run");
    assert!(plan.contains("app3") && !plan.contains("`finish`"), "{plan}");
    cluster.move_once_named("node03");
    cluster.assert_migrated();
}
