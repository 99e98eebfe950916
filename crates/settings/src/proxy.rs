//! The settings of the proxy for Docker's API, which the router passes on to it as arguments.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// What the proxy does. Each field is named after its flag.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxySettings {
    /// `-H`: where the proxy listens besides its usual socket.
    pub docker_host: Vec<String>,
    /// Whether its TCP ports speak TLS.
    pub tls: bool,
    /// Whether clients need a certificate.
    pub tlsverify: bool,
    /// Whether dockerd's certificates are left unused.
    pub no_detect_tls: bool,
    /// The certificate of the authority.
    pub tlscacert: Option<PathBuf>,
    /// The proxy's certificate.
    pub tlscert: Option<PathBuf>,
    /// The proxy's key.
    pub tlskey: Option<PathBuf>,
    /// Whether containers keep their name servers.
    pub without_dns: bool,
    /// Whether containers get no route for multicast.
    pub no_multicast_route: bool,
    /// Whether containers keep Docker's `/etc/hosts`.
    pub no_rewrite_hosts: bool,
    /// Whether only containers that ask for it are attached.
    pub no_default_ipalloc: bool,
    /// Whether `docker inspect` shows the address on the network.
    pub rewrite_inspect: bool,
    /// The label that host names are made from.
    pub hostname_from_label: Option<String>,
    /// The regular expression for the part of a host name that is replaced.
    pub hostname_match: Option<String>,
    /// The text that replaces that part.
    pub hostname_replacement: Option<String>,
}

impl ProxySettings {
    /// The arguments for `weft proxy`. Their order must not change: a router replaces a running proxy whose arguments
    /// differ.
    pub fn arguments(&self) -> Vec<OsString> {
        let switches = [
            ("--tls", self.tls),
            ("--tlsverify", self.tlsverify),
            ("--no-detect-tls", self.no_detect_tls),
            ("--without-dns", self.without_dns),
            ("--no-multicast-route", self.no_multicast_route),
            ("--no-rewrite-hosts", self.no_rewrite_hosts),
            ("--no-default-ipalloc", self.no_default_ipalloc),
            ("--rewrite-inspect", self.rewrite_inspect),
        ];
        let values = [
            ("--tlscacert=", self.tlscacert.as_ref().map(OsStr::new)),
            ("--tlscert=", self.tlscert.as_ref().map(OsStr::new)),
            ("--tlskey=", self.tlskey.as_ref().map(OsStr::new)),
            ("--hostname-from-label=", self.hostname_from_label.as_ref().map(OsStr::new)),
            ("--hostname-match=", self.hostname_match.as_ref().map(OsStr::new)),
            ("--hostname-replacement=", self.hostname_replacement.as_ref().map(OsStr::new)),
        ];
        let mut arguments = Vec::new();
        for (flag, is_on) in switches {
            if is_on {
                arguments.push(flag.into());
            }
        }
        for (flag, value) in values {
            if let Some(value) = value {
                arguments.push(OsString::from_iter([OsStr::new(flag), value]));
            }
        }
        arguments.extend(self.docker_host.iter().map(|address| format!("-H={address}").into()));
        arguments
    }
}
