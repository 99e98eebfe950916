//! Pings between the nodes of a lab, which show that traffic passes or that it does not.

use std::net::IpAddr;
use std::time::Duration;

use super::{Lab, PROPAGATION_TIMEOUT};
use crate::{ensure, eventually};

impl Lab {
    /// Sends one ping from a host or container, and waits up to a second for the reply.
    pub fn ping(&self, from: &str, to: &str) -> Result<(), String> {
        let outcome = self.exec(from, &["weft", "lab", "ping", to]);
        ensure(outcome.code == Some(0), format!("{from}: {outcome:?}"))
    }

    /// Sends one IPv6 ping from a host or container, and waits up to a second for the reply.
    pub fn ping6(&self, from: &str, to: &str) -> Result<(), String> {
        let outcome = self.exec(from, &["weft", "lab", "ping", "-6", to]);
        ensure(outcome.code == Some(0), format!("{from}: {outcome:?}"))
    }

    /// Waits until `from` reaches `to` by IPv6.
    #[track_caller]
    pub fn wait_for_ping6(&self, from: &str, to: &str, within: Duration) {
        eventually(&format!("{from} pings {to} by IPv6"), within, || self.ping6(from, to));
    }

    /// Waits until `from` reaches `to`.
    #[track_caller]
    pub fn wait_for_ping(&self, from: &str, to: &str, within: Duration) {
        eventually(&format!("{from} pings {to}"), within, || self.ping(from, to));
    }

    /// Asserts that the first ping is answered. On a busy machine the reply may be late, but not lost.
    #[track_caller]
    pub fn assert_ping(&self, from: &str, to: &str) {
        self.assert_pings(from, to, 1, &[]);
    }

    /// Asserts that each of `count` pings is answered, however late. `flags` are for `weft lab ping`.
    #[track_caller]
    pub fn assert_pings(&self, from: &str, to: &str, count: u16, flags: &[&str]) {
        let timeout = PROPAGATION_TIMEOUT.as_millis();
        let stdout =
            self.sh(from, &format!("weft lab ping --count {count} --timeout {timeout} {} {to}", flags.join(" ")));
        assert!(stdout.contains(&format!(" {count}/{count} answers")), "{from}: {stdout}");
    }

    /// Succeeds if a ping was sent and timed out. It takes no name, since one that does not resolve says nothing about
    /// traffic.
    #[track_caller]
    pub fn check_blocked(&self, from: &str, address: &str) -> Result<(), String> {
        assert!(address.parse::<IpAddr>().is_ok(), "{address} is not an address");
        let outcome = self.exec(from, &["weft", "lab", "ping", address]);
        ensure(outcome.stdout.contains("0/1 answers, no answer within"), format!("{from}: {outcome:?}"))
    }

    /// Asserts that a ping to an address is sent and times out.
    #[track_caller]
    pub fn assert_blocked(&self, from: &str, address: &str) {
        self.check_blocked(from, address).unwrap();
    }

    /// Asserts that a node has no route to an address.
    #[track_caller]
    pub fn assert_no_route(&self, from: &str, address: &str) {
        let stderr = self.exec(from, &["ip", "route", "get", address]).any_failure();
        assert!(stderr.contains("unreachable"), "{stderr}");
    }

    /// Reads the first IPv4 address of a container's interface from the kernel.
    #[track_caller]
    pub fn address(&self, container: &str) -> String {
        let shown = self.ok(container, &["ip", "-o", "-4", "address", "show", "dev", "ethwe"]);
        let cidr = shown.split_whitespace().nth(3).unwrap();
        cidr.split('/').next().unwrap().to_owned()
    }
}
