//! Address translation between exposed subnets and the rest of the world.
//!
//! For each subnet C that the host is exposed in, in a table of its own, `inet weft_expose`:
//!
//! ```text
//!   from C to multicast     as it is: its receivers are in C, or want to see who sends
//!   from C to elsewhere     masquerade: the world cannot answer an address of C
//!   from elsewhere to C     masquerade: containers have no way back to the world
//! ```
//! If the host is the containers' gateway they do have a return route, so clients of a published port or a service (`ct
//! status dnat`) keep their source address. The host's own traffic is still masqueraded: containers on other hosts
//! could not reply to its addresses outside C.
//!
//! An exposed host routes between the bridge and the outside world. It must not connect the network to Docker's own
//! bridges, whose containers were never attached: only traffic to published ports passes.
//!
//! ```text
//!   of a connection that is there, or to a published port     as other rules say
//!   between the bridge and one of Docker's                    drop
//! ```
//!
//! Containers are also blocked from the router's control port: without a password, anyone who reaches it is a peer.
//!
//! Other forwarding is handled by `forward`, including enabling `net.ipv4.ip_forward` and the host's other rules.
//!
//! Invariant: each change is one `nft` transaction, so the rules are never partly applied.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::process::ExitStatus;

use thiserror::Error;

use crate::addresses::masked;
use crate::nft::{self, NftError};

/// Why addresses are not translated.
#[derive(Debug, Error)]
pub enum MasqueradeError {
    /// There is no tool to do it with.
    #[error(
        "cannot masquerade: there is no `nft` on this host; install it with `apt-get install nftables`, or expose with --without-masquerade"
    )]
    NoTool,
    /// The tool cannot be run.
    #[error("cannot run `nft`: {0}")]
    Run(#[source] io::Error),
    /// The tool or the kernel refused.
    #[error("cannot masquerade: `nft` ended with {status}: {said}")]
    Refused {
        /// How it ended.
        status: ExitStatus,
        /// What it said.
        said: String,
    },
}

/// A host with its own addresses on the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposed {
    /// Where they are.
    pub bridge: String,
    /// The TCP port that is blocked for traffic from the bridge.
    pub control_port: u16,
    /// The subnets whose addresses are translated.
    pub masqueraded: Vec<Masqueraded>,
}

/// A subnet whose addresses are translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Masqueraded {
    /// An address in it.
    pub addr: IpAddr,
    /// The length of its prefix.
    pub prefix: u8,
    /// Whether the host is the default gateway for the subnet's containers.
    pub is_gateway: bool,
}

/// Removes all NAT rules. Does nothing if `nft` is missing.
///
/// # Errors
/// [`MasqueradeError`]; then everything is as it was.
pub async fn remove() -> Result<(), MasqueradeError> {
    match nft::apply(NOTHING.to_owned()).await {
        Err(NftError::NoTool) => Ok(()),
        other => Ok(other?),
    }
}

impl Exposed {
    /// All rules at once, in the place of those that may be there.
    pub(crate) fn script(&self) -> String {
        let (weft, port) = (&self.bridge, self.control_port);
        let mut script = format!(
            "{NOTHING}{CHAINS}add rule inet weft_expose input iifname \"{weft}\" tcp dport {port} drop\n"
        );
        for docker in docker_bridges() {
            for (from, to) in [(&docker, weft), (weft, &docker)] {
                // Writing to a string cannot fail.
                let _ = writeln!(
                    script,
                    "add rule inet weft_expose forward iifname \"{from}\" oifname \"{to}\" drop"
                );
            }
        }
        translate(&self.masqueraded, &mut script);
        script
    }
}

/// The bridges of Docker's own networks: `docker0`, and `br-` with the beginning of a network's id.
fn docker_bridges() -> Vec<String> {
    let links = fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
    let names = links.lines().filter_map(|line| line.split_once(':'));
    let names = names.map(|(name, _)| name.trim());
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit());
    let is_docker = |name: &&str| *name == "docker0" || name.strip_prefix("br-").is_some_and(is_id);
    names.filter(is_docker).map(str::to_owned).collect()
}

fn translate(subnets: &[Masqueraded], script: &mut String) {
    for Masqueraded {
        addr,
        prefix,
        is_gateway,
    } in subnets
    {
        let (family, multicast) = match addr.is_ipv4() {
            true => ("ip", "224.0.0.0/4"),
            false => ("ip6", "ff00::/8"),
        };
        let subnet = format!("{}/{prefix}", masked(*addr, *prefix));
        let published =
            || format!("{family} daddr {subnet} ct status dnat fib saddr type != local return");
        let rules = [
            format!("{family} saddr {subnet} {family} daddr {multicast} return"),
            format!("{family} saddr {subnet} {family} daddr != {subnet} masquerade"),
        ];
        let rules = rules.into_iter().chain(is_gateway.then(published));
        let incoming = format!("{family} saddr != {subnet} {family} daddr {subnet} masquerade");
        for rule in rules.chain([incoming]) {
            // Writing to a string cannot fail.
            let _ = writeln!(script, "add rule inet weft_expose expose {rule}");
        }
    }
}

impl From<NftError> for MasqueradeError {
    fn from(error: NftError) -> Self {
        match error {
            NftError::NoTool => Self::NoTool,
            NftError::Run(source) => Self::Run(source),
            NftError::Refused { status, said } => Self::Refused { status, said },
        }
    }
}

/// Leaves no table. It is added first, because what is not there cannot be deleted.
const NOTHING: &str = "\
add table inet weft_expose
delete table inet weft_expose
";
/// Makes the chains. 100 is where source addresses are translated (`srcnat`).
const CHAINS: &str = "\
add table inet weft_expose
add chain inet weft_expose expose { type nat hook postrouting priority 100; policy accept; }
add chain inet weft_expose input { type filter hook input priority -10; policy accept; }
add chain inet weft_expose forward { type filter hook forward priority -10; policy accept; }
add rule inet weft_expose forward ct state established,related accept
add rule inet weft_expose forward ct status dnat accept
";
pub(crate) const LIST: &[&str] = &["list", "table", "inet", "weft_expose"];

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::process::Command;
    use std::time::Duration;

    use super::*;
    use crate::netns::{NetNs, run_in, with_netlink};
    use crate::testing;
    use crate::{Netlink, NetlinkError};

    fn subnet(text: &str) -> (IpAddr, u8) {
        let (addr, prefix) = text.split_once('/').unwrap();
        (addr.parse().unwrap(), prefix.parse().unwrap())
    }

    fn exposed(subnets: &[&str]) -> Exposed {
        Exposed {
            bridge: "weft".to_owned(),
            control_port: 6783,
            masqueraded: subnets.iter().map(|text| masqueraded(text)).collect(),
        }
    }

    fn masqueraded(text: &str) -> Masqueraded {
        let (addr, prefix) = subnet(text);
        Masqueraded {
            addr,
            prefix,
            is_gateway: false,
        }
    }

    /// All rules as `nft` tells them, in the namespace of this thread.
    fn listed() -> String {
        let output = Command::new("nft")
            .args(["list", "ruleset"])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn rules_replace_each_other_and_go() {
        testing::in_namespace(async |_, _| {
            let both = exposed(&["10.32.0.9/12", "fd00::7/64"]);
            nft::apply(both.script()).await.unwrap();
            let first = listed();
            assert_eq!(first.matches("masquerade").count(), 4, "{first}");
            assert!(
                first.contains("ip saddr 10.32.0.0/12 ip daddr 224.0.0.0/4 return"),
                "{first}"
            );
            assert!(
                first.contains("ip6 saddr fd00::/64 ip6 daddr ff00::/8 return"),
                "{first}"
            );
            let both = exposed(&["10.32.0.9/12", "fd00::7/64"]);
            nft::apply(both.script()).await.unwrap();
            assert_eq!(listed(), first);
            let other = exposed(&["10.99.0.1/16"]);
            nft::apply(other.script()).await.unwrap();
            let second = listed();
            assert_eq!(second.matches("masquerade").count(), 2, "{second}");
            assert!(!second.contains("10.32"), "{second}");
            for _ in 0..2 {
                remove().await.unwrap();
                assert_eq!(listed(), "");
            }
        });
    }

    #[test]
    fn what_the_tool_refuses_is_told() {
        testing::in_namespace(async |_, _| {
            let error: MasqueradeError = nft::apply("add nonsense\n".to_owned())
                .await
                .unwrap_err()
                .into();
            assert!(error.to_string().contains("syntax error"), "{error}");
        });
    }

    /// world (192.0.2.2) — host (192.0.2.1, 10.32.0.1) — container (10.32.0.2, no default route).
    async fn wire(
        host: &Netlink,
        ns: &NetNs,
        link: &'static str,
        addr: &'static str,
        own: &str,
    ) -> Result<(), NetlinkError> {
        host.add_veth(link, "far").await?;
        host.set_ns("far", ns).await?;
        host.set_up(link).await?;
        let (own, prefix) = subnet(own);
        host.add_address(link, own, prefix).await?;
        let configured = with_netlink(ns, async move |_, there| {
            let (addr, prefix) = subnet(addr);
            there.add_address("far", addr, prefix).await?;
            there.set_up("far").await
        });
        configured.await.unwrap()
    }

    #[test]
    fn an_exposed_host_forwards_under_its_own_address() {
        testing::in_namespace(async |host, _| {
            let (world, container) = (NetNs::create().unwrap(), NetNs::create().unwrap());
            wire(&host, &world, "eth0", "192.0.2.2/24", "192.0.2.1/24")
                .await
                .unwrap();
            wire(&host, &container, "weft", "10.32.0.2/12", "10.32.0.1/12")
                .await
                .unwrap();
            with_netlink(&world, async |_, there| {
                let gateway = "192.0.2.1".parse().unwrap();
                there
                    .add_route(subnet("10.32.0.0/12"), Some(gateway), "far")
                    .await
                    .unwrap();
            })
            .await
            .unwrap();
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            let as_gateway = exposed(&["10.32.0.1/12"]);
            nft::apply(as_gateway.script()).await.unwrap();
            let bind = |ns: &NetNs, addr: &str| {
                let socket = run_in(ns, || UdpSocket::bind(addr)).unwrap().unwrap();
                socket
                    .set_read_timeout(Some(Duration::from_secs(5)))
                    .unwrap();
                socket
            };
            let (server, client) = (
                bind(&container, "10.32.0.2:7000"),
                bind(&world, "192.0.2.2:7000"),
            );
            client.send_to(b"there", "10.32.0.2:7000").unwrap();
            let mut buf = [0; 16];
            let (_, from) = server.recv_from(&mut buf).unwrap();
            assert_eq!(from.ip(), "10.32.0.1".parse::<IpAddr>().unwrap());
            server.send_to(b"back", from).unwrap();
            let (len, _) = client.recv_from(&mut buf).unwrap();
            assert_eq!(&buf[..len], b"back");
        });
    }
}
