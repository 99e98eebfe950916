//! `weft dns-args`: the options that make a new container use weft's resolver.

use std::net::IpAddr;

use serde::Serialize;
use weft_api::types::Network;
use weft_engines::setup::domains_of_host;

use crate::weave_name;

/// The options of one container.
#[derive(Debug, Serialize)]
pub(crate) struct DnsOptions {
    dns: Option<IpAddr>,
    search: Option<String>,
    /// Docker gives a container the host's search domains only if none are specified.
    host_search: Vec<String>,
}

impl DnsOptions {
    /// The options for containers on a network.
    pub(crate) fn of(network: Network) -> Self {
        // Scripts for Weave Net expect a single domain.
        match weave_name::is_called() {
            true => Self::with(network, |_| Vec::new()),
            false => Self::with(network, domains_of_host),
        }
    }

    fn with(network: Network, host_search: impl Fn(&str) -> Vec<String>) -> Self {
        let host_search = network.domain.as_deref().map(host_search);
        Self {
            dns: network.dns.map(IpAddr::V4),
            search: network.domain,
            host_search: host_search.unwrap_or_default(),
        }
    }

    /// Without a line break, to be put in a `docker run` command; nothing at all if DNS is off.
    pub(crate) fn flags(&self) -> String {
        let (Some(dns), Some(search)) = (&self.dns, &self.search) else {
            return String::new();
        };
        let all = [search].into_iter().chain(&self.host_search);
        let searched: String = all
            .map(|domain| format!(" --dns-search={domain}"))
            .collect();
        format!("--dns={dns}{searched}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::busy;

    #[test]
    fn a_container_keeps_the_domains_of_its_host() {
        let of_host = |_: &str| vec!["a.example".to_owned(), "b.example".to_owned()];
        let options = DnsOptions::with(busy().network, of_host);
        assert_eq!(
            options.flags(),
            "--dns=169.254.67.83 --dns-search=weft.local. --dns-search=a.example --dns-search=b.example"
        );
    }
}
