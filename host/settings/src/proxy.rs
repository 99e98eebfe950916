//! The settings of the proxy for Docker's API, which the router passes on to it as arguments.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// The settings of the proxy for Docker's API. Each field is named after its flag.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxySettings {
    /// The addresses (`-H`) on which the proxy listens in addition to its default socket.
    pub docker_host: Vec<String>,
    /// True if the proxy's TCP ports use TLS.
    pub tls: bool,
    /// True if clients need a certificate.
    pub tlsverify: bool,
    /// True if the proxy does not fall back to dockerd's certificates.
    pub no_detect_tls: bool,
    /// The certificate of the authority.
    pub tlscacert: Option<PathBuf>,
    /// The proxy's certificate.
    pub tlscert: Option<PathBuf>,
    /// The proxy's key.
    pub tlskey: Option<PathBuf>,
    /// True if containers keep their own name servers.
    pub without_dns: bool,
    /// True if containers get no route for multicast.
    pub no_multicast_route: bool,
    /// True if containers keep Docker's `/etc/hosts`.
    pub no_rewrite_hosts: bool,
    /// True if only containers that set `WEFT_CIDR` are attached.
    pub no_default_ipalloc: bool,
    /// True if `docker inspect` shows a container's address on weft's network.
    pub rewrite_inspect: bool,
    /// The label that host names are made from.
    pub hostname_from_label: Option<String>,
    /// The regular expression for the part of a host name that is replaced.
    pub hostname_match: Option<String>,
    /// The text that replaces the part of a host name that `hostname_match` matches.
    pub hostname_replacement: Option<String>,
}

impl ProxySettings {
    /// Returns the arguments of the proxy's process. Their order must not change: a router replaces a running proxy whose
    /// arguments differ.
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
