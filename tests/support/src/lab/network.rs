//! Joins the hosts of a lab into a network: by invitation, as README teaches, unless a test is about another way.

use super::{Lab, PROPAGATION_TIMEOUT};
use crate::{ensure, eventually};

impl Lab {
    /// Starts a lab in which every container reaches every other by name. host1 is the admin, and has invited the
    /// others. `name` is short and differs from that of other tests; `flags` are for all routers.
    #[track_caller]
    pub fn up(name: &str, hosts: u16, containers: u16, flags: &[&str]) -> Self {
        let lab = Self::bare(name, hosts, containers);
        lab.launch(hosts, flags);
        let all = 1..=hosts * containers;
        for n in all.clone() {
            lab.sh(&format!("host{}", n.div_ceil(containers)), &format!("weft attach --name c{n} netns:c{n}"));
        }
        lab.wait_for_full_mesh(hosts);
        let names: Vec<String> = all.map(|n| format!("c{n}")).collect();
        let ping_all = format!("weft lab ping {}", names.join(" "));
        for name in &names {
            eventually(&format!("{name} reaches all containers"), PROPAGATION_TIMEOUT * 2, || {
                let outcome = lab.exec(name, &["sh", "-c", &ping_all]);
                ensure(outcome.code == Some(0), outcome.stdout)
            });
        }
        lab
    }

    /// Starts a lab like [`Lab::up`], whose network is open or has the password in `flags`.
    #[track_caller]
    pub fn without_certificates(name: &str, hosts: u16, containers: u16, flags: &[&str]) -> Self {
        let lab = Self::start(name, hosts, containers, &[&["--"], flags].concat());
        lab.wait_for_full_mesh(hosts);
        lab
    }

    /// Starts a network with certificates on the first `hosts` hosts, with these flags for all routers.
    #[track_caller]
    pub fn launch(&self, hosts: u16, flags: &[&str]) {
        self.ok("host1", &[&["weft", "launch"], flags].concat());
        if hosts == 1 {
            self.invite(&[]);
        }
        for n in 2..=hosts {
            self.join(&format!("host{n}"), flags);
        }
    }

    /// Runs `weft invite` on host1, and returns the token.
    #[track_caller]
    pub fn invite(&self, flags: &[&str]) -> String {
        let line = self.ok("host1", &[&["weft", "invite"], flags].concat());
        line.trim().strip_prefix("weft join ").unwrap().to_owned()
    }

    /// Lets a host join by a new invitation of host1, with these flags for its router.
    #[track_caller]
    pub fn join(&self, host: &str, flags: &[&str]) {
        self.ok(host, &[&["weft", "join", &self.invite(&[])], flags].concat());
    }

    /// Makes a host an admin, and waits until it can change policies, services and gateways.
    #[track_caller]
    pub fn make_admin(&self, host: &str) {
        eventually(&format!("{host} is an admin"), PROPAGATION_TIMEOUT, || {
            // host1 knows a new host's nickname only once it has connected.
            let added = self.exec("host1", &["weft", "admin", "add", host]);
            let role = self.sh(host, "weft admin show | grep This");
            ensure(role.contains("admin") && !role.contains("member"), format!("{role}{added:?}"))
        });
    }

    /// Waits until each host sees the whole mesh. Before, peers' views of a broadcast tree may differ,
    /// and a single flooded frame may miss a host.
    #[track_caller]
    fn wait_for_full_mesh(&self, hosts: u16) {
        let links = usize::from(hosts) * usize::from(hosts - 1);
        eventually("each host sees the whole mesh", PROPAGATION_TIMEOUT * 3, || {
            for host in 1..=hosts {
                let report = self.report(&format!("host{host}"));
                let seen =
                    report.router.peers.iter().flat_map(|peer| &peer.links).filter(|link| link.established).count();
                ensure(seen == links, format!("host{host} sees {seen} of {links}"))?;
            }
            Ok::<(), String>(())
        });
    }
}
