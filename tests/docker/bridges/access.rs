//! A host reaches the containers that other hosts have on a joined bridge, and nobody else does so through it.

use support::bed::Bed;

use super::setup::{within, write};
use super::{SERVER, create_line, inside, isolate, joined_hosts, serve};
use crate::names::hosts;
use crate::projects::wait_for_text;

/// The host that runs the servers.
const FAR: &str = "node01";
/// The host that is their client.
const HOST: &str = "node02";
/// A line that prints all that a host has for its access.
const TRACES: &str = "ip -4 rule | grep 6785; ip -6 rule | grep 6785; ip route show table all | grep 'table 6785'
    ip -o address | grep ' weft-'; nft list ruleset | grep access_; true";

#[test]
fn a_service_on_the_hosts_network_reaches_its_project_by_all_protocols_until_it_is_down() {
    let bed = hosts(2);
    let addresses = ["10.9.9.5", "fd00:9::5"];
    let file = "services:
  queue: {<<: *server, networks: {default: {ipv4_address: 10.9.9.5, ipv6_address: 'fd00:9::5'}}}
  media: {image: busybox, stop_signal: KILL, command: sleep 999, network_mode: host, depends_on: [queue]}
networks: {default: {enable_ipv6: true, ipam: {config: [subnet: 10.9.9.0/24, subnet: 'fd00:9::/64']}}}";
    bed.on_all(|bed, host| {
        write(bed, host, "shop", file);
        let notes = within(bed, host, "shop", "weft setup compose --place queue=node01 --place media=node02");
        assert!(!notes.contains("not on weft"), "{notes}");
    });
    bed.sh(
        HOST,
        "sysctl -w net.ipv4.conf.all.rp_filter=1
         for tool in iptables ip6tables; do
             $tool -A INPUT -i eth0 -j ACCEPT; $tool -A INPUT -i lo -j ACCEPT
             $tool -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT; $tool -P INPUT DROP
         done
         for type in 135 136; do ip6tables -A INPUT -p icmpv6 --icmpv6-type $type -j ACCEPT; done",
    );
    for host in [FAR, HOST] {
        within(&bed, host, "shop", "docker compose up -d");
    }
    bed.sh(FAR, "docker exec shop-queue-1 sh -c 'echo queue >/data/index.html'");
    start_echo(&bed, "shop-queue-1");

    wait_for_text(&bed, HOST, "docker exec shop-media-1 timeout 2 wget -qO- 10.9.9.5", "queue");
    wait_for_text(&bed, HOST, "docker exec shop-media-1 timeout 2 wget -qO- 'http://[fd00:9::5]'", "queue");
    for address in addresses {
        bed.wait_for_ping(HOST, "shop-media-1", address);
        wait_for_text(&bed, HOST, &ask_echo(address, ""), &source_towards(&bed, address));
    }
    wait_for_text(&bed, HOST, "weft check", "all is well");

    let holders =
        format!("curl -s --unix-socket /run/weft/weft.sock weft/holders/{}", source_towards(&bed, "10.9.9.5"));
    assert!(bed.sh(HOST, &holders).contains("_access"));
    within(&bed, HOST, "shop", "docker compose down");
    wait_for_text(&bed, HOST, &format!("echo \"[$({TRACES})]\""), "[]");
    assert!(!bed.sh(HOST, &holders).contains("_access"));
}

#[test]
fn policies_judge_it_as_another_host() {
    let bed = joined_hosts();
    let web = serve(&bed, FAR, "web", "");
    start_echo(&bed, "web");
    let get = format!("curl -sm2 {web}; echo code $?");
    wait_for_text(&bed, HOST, &get, "web");
    let source = source_towards(&bed, &web);

    // The host also gets an ingress address on the same bridge.
    bed.sh(FAR, "weft service add www --label role=web --port 80 --publish 8001:80");
    wait_for_text(&bed, FAR, "curl -sm2 node02:8001", "web");
    for bound in ["", "172.16.4.1", "10.77.0.2"] {
        assert_eq!(bed.sh(HOST, &ask_echo(&web, bound)).trim(), source, "from {bound:?}");
    }

    let outside = "podSelector: {matchLabels: {weft.outside: \"true\"}}";
    isolate(&bed, "web", &format!("ingress: [from: [{outside}, podSelector: {{}}, namespaceSelector: {{}}]]"));
    wait_for_text(&bed, HOST, &get, "code 28");
    bed.sh(HOST, &format!("! ping -c1 -W2 {web} && ! {}", ask_echo(&web, "172.16.4.1")));
    assert_eq!(bed.sh(FAR, &format!("curl -sm5 {web} node02:8001")), "web\nweb\n");

    isolate(&bed, "web", &format!("ingress: [from: [ipBlock: {{cidr: {source}/32}}]]"));
    wait_for_text(&bed, HOST, &get, "web");
    assert_eq!(bed.sh(HOST, &ask_echo(&web, "")).trim(), source);
}

#[test]
fn nobody_else_gets_into_the_network_or_to_the_hosts_ports() {
    let bed = joined_hosts();
    let web = serve(&bed, FAR, "web", "");
    wait_for_text(&bed, HOST, &format!("curl -sm2 {web}"), "web");
    let source = source_towards(&bed, &web);
    serve(&bed, HOST, "near", "");
    bed.sh(HOST, &format!("docker run -d --name plain -p 8080:80 {SERVER}"));
    bed.sh(HOST, &format!("{}; docker run -d --name other --net blog {SERVER}", create_line("blog", 8)));
    bed.sh(
        HOST,
        &format!(
            "iptables -P FORWARD ACCEPT; busybox httpd -p 7000
             ip netns add lan; ip link add side up type veth peer name eth0 netns lan
             ip address add 198.18.0.1/24 dev side; ip -n lan address add 198.18.0.2/24 dev eth0
             ip -n lan link set eth0 up; ip -n lan route add default via 198.18.0.1
             {} ip route add {web} via 172.16.4.1",
            inside("near")
        ),
    );
    let pings = "docker exec web awk '/^Icmp: [0-9]/ { print $10 }' /proc/net/snmp";

    for is_publishing in [false, true] {
        if is_publishing {
            bed.sh(FAR, "weft service add www --label role=web --port 80 --publish 8001:80");
            wait_for_text(&bed, FAR, "curl -sm2 node02:8001", "web");
        }
        let before = bed.sh(FAR, pings);
        for client in [inside("plain"), inside("other"), inside("near"), "ip netns exec lan".to_owned()] {
            bed.sh(HOST, &format!("{client} ping -c1 -W5 10.77.0.2 && ! {client} ping -c1 -W1 {web}"));
        }
        assert_eq!(bed.sh(FAR, pings), before);
        bed.sh(HOST, &format!("ping -c1 -W5 {web}"));
        assert_ne!(bed.sh(FAR, pings), before);

        for port in [7000, 8080, 8001] {
            let line = format!("{} curl -sm1 {source}:{port}; echo $?", inside("web"));
            assert_eq!(bed.sh(FAR, &line), "28\n", "port {port}");
        }
    }
}

#[test]
fn it_follows_the_containers_and_outlasts_the_router_but_not_a_reset() {
    let bed = joined_hosts();
    let web = serve(&bed, FAR, "web", "");
    let get = format!("curl -sm2 {web}");
    wait_for_text(&bed, HOST, &get, "web");
    let source = source_towards(&bed, &web);

    for line in ["weft restart", "weft stop; weft launch"] {
        bed.sh(HOST, line);
        assert_eq!(source_towards(&bed, &web), source, "after {line}");
        wait_for_text(&bed, HOST, &get, "web");
    }
    for line in ["ip route flush table 6785", "ip rule del table 6785", "ip address flush label 'weft-*'"] {
        bed.sh(HOST, line);
        wait_for_text(&bed, HOST, &get, "web");
    }

    bed.sh(FAR, "docker rm -f web");
    wait_for_text(&bed, HOST, &format!("docker run -d -h moved --net shop --ip {web} {SERVER} && echo runs"), "runs");
    for host in [HOST, FAR] {
        wait_for_text(&bed, host, &get, "moved");
    }
    assert_eq!(source_towards(&bed, &web), "172.16.4.1");

    assert_ne!(bed.sh(FAR, TRACES), "");
    bed.sh(FAR, "weft reset --force");
    assert_eq!(bed.sh(FAR, TRACES), "");
}

#[test]
fn it_takes_no_address_that_is_kept_for_a_container() {
    let bed = hosts(2);
    let fixed = "-o weft.fixed=172.16.4.2,172.16.4.4,172.16.4.5,172.16.4.6";
    bed.on_all(|bed, host| {
        drop(bed.sh(host, &create_line(&format!("{fixed} --internal shop"), 4).replace("/22", "/29")))
    });
    let web = serve(&bed, FAR, "web", "--ip 172.16.4.2");
    wait_for_text(&bed, HOST, &format!("curl -sm2 {web}"), "web");
    assert_eq!(source_towards(&bed, &web), "172.16.4.3");
}

/// Returns the address from which [`HOST`] sends to another.
fn source_towards(bed: &Bed, address: &str) -> String {
    bed.sh(HOST, &format!("ip route get {address} | grep -o 'src [^ ]*' | cut -c5-")).trim().to_owned()
}

/// Starts a UDP server in a container of [`FAR`], which tells each client its address.
fn start_echo(bed: &Bed, container: &str) {
    let server = "import socket\ns = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)\ns.bind((\"::\", 7))\n\
        while True: _, client = s.recvfrom(9); s.sendto(client[0].removeprefix(\"::ffff:\").encode(), client)";
    bed.sh(FAR, &format!("{} python3 -c '{server}' >/dev/null 2>&1 &", inside(container)));
}

/// Returns a line that prints the answer of such a server to a socket that is `bound` to an address, or to none.
fn ask_echo(address: &str, bound: &str) -> String {
    let family = if address.contains(':') { "AF_INET6" } else { "AF_INET" };
    format!(
        "python3 -c 'import socket; s = socket.socket(socket.{family}, socket.SOCK_DGRAM); s.settimeout(3); \
         s.bind((\"{bound}\", 0)); s.sendto(b\"?\", (\"{address}\", 7)); print(s.recv(99).decode())'"
    )
}
