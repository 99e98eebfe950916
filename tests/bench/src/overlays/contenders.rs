//! The overlays that are compared, each with its default settings.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use super::hosts::{Hosts, SIDES};
use xtask::{debian, failed_at, optimised_program, write_file};

/// An overlay network that the benchmark measures.
pub(super) struct Contender {
    pub(super) name: &'static str,
    pub(super) is_available: fn(&Programs) -> bool,
    /// Connects the two containers by this overlay.
    pub(super) set_up: fn(&mut Hosts, &Programs) -> Result<(), String>,
}

pub(super) const CONTENDERS: [Contender; 10] = [
    Contender { name: "weft", is_available: |_| true, set_up: |hosts, programs| weft(hosts, &programs.weft, "", "") },
    Contender {
        name: "named network",
        is_available: |_| true,
        set_up: |hosts, programs| weft(hosts, &programs.weft, "--ipalloc-range 10.48.0.0/16", "--network named"),
    },
    Contender {
        name: "four workers",
        is_available: |_| true,
        set_up: |hosts, programs| weft(hosts, &programs.weft, "--threads 4", ""),
    },
    Contender { name: "policy and service", is_available: |_| true, set_up: weft_with_policy_and_service },
    Contender {
        name: "weft, last release",
        is_available: |programs| programs.released.exists(),
        set_up: |hosts, programs| weft(hosts, &programs.released, "", ""),
    },
    Contender { name: "wireguard-go", is_available: Programs::has_other_overlays, set_up: wireguard },
    Contender { name: "nebula", is_available: Programs::has_other_overlays, set_up: nebula },
    Contender {
        name: "trusted subnet",
        is_available: |_| true,
        set_up: |hosts, programs| weft(hosts, &programs.weft, TRUST_UNDERLAY, ""),
    },
    Contender { name: "trusted project", is_available: |_| true, set_up: weft_with_fast_project },
    Contender { name: "kernel VXLAN", is_available: |_| true, set_up: |hosts, _| vxlan(hosts) },
];

const TRUST_UNDERLAY: &str = "--trusted-subnets 192.168.99.0/24";

/// The paths of the contenders' programs.
pub(super) struct Programs {
    weft: PathBuf,
    /// The last release; an empty path if it is not named.
    released: PathBuf,
    other_overlays: PathBuf,
}

impl Programs {
    /// Builds weft and downloads the other overlays. These always come from Debian 13, since older versions lack
    /// offloads.
    pub(super) fn get() -> Result<Self, String> {
        let weft = std::env::var_os("WEFT_TEST_ROUTER").map_or_else(optimised_program, |given| Ok(given.into()))?;
        let root = debian::cache("overlays-trixie")?;
        if let Err(why) = debian::unpack("trixie", &["wireguard-go", "nebula"], &root) {
            println!("wireguard-go and nebula are left out: {why}");
        }
        let released = std::env::var("WEFT_RELEASED").unwrap_or_default();
        if released.is_empty() {
            println!("The last release is left out: WEFT_RELEASED does not name its program");
        }
        Ok(Self { weft, released: released.into(), other_overlays: root.join("usr/bin") })
    }

    fn has_other_overlays(&self) -> bool {
        self.other_overlays.join("nebula").exists()
    }
}

fn weft(hosts: &mut Hosts, program: &Path, flags: &str, attach_flags: &str) -> Result<(), String> {
    start_weft(hosts, program, flags)?;
    attach(hosts, program, attach_flags)
}

/// Starts the routers, and waits until their link is up.
fn start_weft(hosts: &mut Hosts, program: &Path, flags: &str) -> Result<(), String> {
    for (n, _) in SIDES {
        let start = if n == 1 {
            "launch"
        } else {
            hosts.wait("host1", &format!("{} invite --address 192.168.99.1 >invitation", weft_command(program, 1)))?;
            "join - <invitation"
        };
        let host_flags = format!("--nickname host{n} --state-dir $PWD/state{n} --no-plugin --no-proxy {flags}");
        hosts.start_daemon(
            &format!("host{n}"),
            &format!("{} {start} --foreground {host_flags}", weft_command(program, n)),
        )?;
    }
    let ready = if flags.contains("--trusted") { "established.*fastdp" } else { "established" };
    SIDES.iter().try_for_each(|(n, _)| {
        let connections = format!("{} status connections", weft_command(program, *n));
        hosts.wait(&format!("host{n}"), &format!("{connections} | grep -v 'no fastdp' | grep -q '{ready}'"))
    })
}

fn attach(hosts: &Hosts, program: &Path, flags: &str) -> Result<(), String> {
    for (n, _) in SIDES {
        let arguments = format!("{flags} --label side={n} 10.32.0.{n}/24 netns:{}", hosts.namespace(&format!("c{n}")));
        hosts.run(&format!("host{n}"), &format!("{} attach {arguments}", weft_command(program, n)))?;
    }
    Ok(())
}

/// Sets up weft with a project's network on the fast datapath. Each host has a bridge in place of Docker's, which the
/// router joins and guards as it would that one.
fn weft_with_fast_project(hosts: &mut Hosts, programs: &Programs) -> Result<(), String> {
    let flags = format!("{TRUST_UNDERLAY} --fastdp-networks shop --ipalloc-range 10.48.0.0/16");
    start_weft(hosts, &programs.weft, &flags)?;
    for (n, _) in SIDES {
        let host = format!("host{n}");
        hosts.run(&host, "ip link add br-shop up type bridge; ip address add 10.32.0.254/24 dev br-shop")?;
        hosts.run(&host, &format!("curl -fsS --unix-socket {n}.sock -X PUT --json '{BRIDGES}' weft/docker-bridges"))?;
        hosts.wait(&host, "ip link show master br-shop type vxlan | grep -q .")?;
    }
    attach(hosts, &programs.weft, "--network shop")?;
    hosts.wait("host1", "bridge fdb show br br-shop | grep -q dst")
}

const BRIDGES: &str = r#"[{ "key": "name:shop", "network": "shop", "name": "br-shop", "gateways": ["10.32.0.254/24"],
    "reserved": [], "mtu": 1376, "is_internal": false, "keeps_ports_apart": false }]"#;

/// Returns the start of a command line for the router of host `n`.
fn weft_command(program: &Path, n: u8) -> String {
    format!("{} --socket $PWD/{n}.sock", program.display())
}

/// Sets up weft with a policy that admits only the client to the server, and a service in front of the server.
fn weft_with_policy_and_service(hosts: &mut Hosts, programs: &Programs) -> Result<(), String> {
    weft(hosts, &programs.weft, "", "")?;
    write_file(&hosts.folder.join("policy.yaml"), POLICY)?;
    hosts.server = "10.32.0.9";
    let weft = weft_command(&programs.weft, 1);
    let ports = "--port 5201 --port 5201/udp --port 11111/udp --port 6379 --port 8080";
    hosts.run("host1", &format!("{weft} policy apply policy.yaml"))?;
    hosts.run("host1", &format!("{weft} service add server --label side=2 --address {}/24 {ports}", hosts.server))?;
    hosts.wait("c1", "nft list ruleset | grep -q 10.32.0.2")
}

const POLICY: &str = r#"apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: server }
spec:
  podSelector: { matchLabels: { side: "2" } }
  ingress:
  - from: [ podSelector: { matchLabels: { side: "1" } } ]
"#;

fn vxlan(hosts: &Hosts) -> Result<(), String> {
    for (n, other) in SIDES {
        let script = format!(
            "ip link add br0 up type bridge
            ip link add vx0 master br0 up type vxlan id 42 remote 192.168.99.{other} dstport 4789 dev u0
            ip link add port mtu 1450 master br0 up type veth peer name eth0 netns {}",
            hosts.namespace(&format!("c{n}"))
        );
        hosts.run(&format!("host{n}"), &script)?;
        configure_link(hosts, n, "eth0", 1450)?;
    }
    Ok(())
}

/// The two key pairs of RFC 7748 §6.1, the private key first.
const WIREGUARD_KEYS: [[&str; 2]; 2] = [
    [
        "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a",
        "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a",
    ],
    [
        "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb",
        "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f",
    ],
];

fn wireguard(hosts: &mut Hosts, programs: &Programs) -> Result<(), String> {
    for (n, other) in SIDES {
        let host = format!("host{n}");
        let link = format!("wg{}-{n}", hosts.id);
        let socket = PathBuf::from(format!("/var/run/wireguard/{link}.sock"));
        // A daemon that was killed in an earlier round leaves its socket behind.
        let _ = std::fs::remove_file(&socket);
        hosts.start_daemon(&host, &format!("{}/wireguard-go -f {link}", programs.other_overlays.display()))?;
        hosts.wait(&host, &format!("test -S {}", socket.display()))?;

        let [private, _] = WIREGUARD_KEYS[usize::from(n - 1)];
        let [_, public] = WIREGUARD_KEYS[usize::from(other - 1)];
        let settings = format!(
            "set=1\nprivate_key={private}\nlisten_port=51820\npublic_key={public}\nendpoint=192.168.99.{other}:51820\nallowed_ip=10.32.0.0/24\n\n"
        );
        let mut api = UnixStream::connect(&socket).map_err(failed_at(&socket))?;
        api.write_all(settings.as_bytes()).and_then(|()| api.read(&mut [0; 64])).map_err(failed_at(&socket))?;
        drop(api);

        // wireguard-go opens its port when the link first comes up, in the namespace of the process.
        hosts.run(&host, &format!("ip link set {link} up"))?;
        move_to_container(hosts, n, &link)?;
    }
    Ok(())
}

fn nebula(hosts: &mut Hosts, programs: &Programs) -> Result<(), String> {
    let programs = programs.other_overlays.display();
    hosts.run("host1", &format!("{programs}/nebula-cert ca -name bench"))?;
    for (n, other) in SIDES {
        let host = format!("host{n}");
        hosts.run(&host, &format!("{programs}/nebula-cert sign -name {n} -ip 10.32.0.{n}/24"))?;
        let any = "[{port: any, proto: any, host: any}]";
        let settings = format!(
            "pki: {{ca: ca.crt, cert: {n}.crt, key: {n}.key}}
static_host_map: {{10.32.0.{other}: ['192.168.99.{other}:4242']}}
listen: {{port: 4242}}
tun: {{dev: neb0, mtu: 1420}}
firewall: {{outbound: {any}, inbound: {any}}}
"
        );
        write_file(&hosts.folder.join(format!("{n}.yml")), settings)?;
        hosts.start_daemon(&host, &format!("{programs}/nebula -config {n}.yml"))?;
        hosts.wait(&host, "ip route show dev neb0 | grep -q 10.32")?;
        move_to_container(hosts, n, "neb0")?;
    }
    Ok(())
}

/// Moves a tunnel's device into the container, so that its traffic skips the bridge and veth of the other overlays.
fn move_to_container(hosts: &Hosts, n: u8, link: &str) -> Result<(), String> {
    let container = hosts.namespace(&format!("c{n}"));
    hosts.run(&format!("host{n}"), &format!("ip link set {link} netns {container}"))?;
    configure_link(hosts, n, link, 1420)
}

fn configure_link(hosts: &Hosts, n: u8, link: &str, mtu: u16) -> Result<(), String> {
    let script = format!("ip addr add 10.32.0.{n}/24 dev {link}; ip link set {link} mtu {mtu} up");
    hosts.run(&format!("c{n}"), &script).map(drop)
}
