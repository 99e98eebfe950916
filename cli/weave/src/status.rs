//! `weave status` in Weave Net's format.

use std::path::Path;

use weft_api::Report;
use weft_api::report::{Connection, Encryption};
use weft_settings::paths::DEFAULT_PLUGIN_SOCKET;
use weft_status::{self as status, Lines, enabled, mesh_lines, pool_lines, resolver_lines};
use weft_terminal::output::{Paint, lines};

use super::report::{as_sleeve, proxy_addresses};
use crate::{NAME, VERSION};

/// Formats the output of plain `weave status`.
pub fn overview(report: &Report) -> String {
    let router = &report.router;
    let mut text = Lines::default();
    text.blank();
    text.line("Version", format!("{VERSION} (version check update disabled)"));
    text.service("router");
    text.line("Protocol", "weave 1..2");
    text.line("Name", format!("{}({})", router.name, router.nickname));
    let is_encrypted = router.encryption == Encryption::Enabled;
    text.line("Encryption", enabled(is_encrypted));
    mesh_lines(&mut text, router);
    if let Some(ipam) = &report.ipam {
        pool_lines(&mut text, ipam);
    }
    if let Some(dns) = &report.dns {
        text.service("dns");
        text.line("Domain", &dns.domain);
        resolver_lines(&mut text, dns);
    }
    // The proxy and the plugin are separate processes, which the router knows nothing about.
    if let Some(addresses) = proxy_addresses() {
        text.service("proxy");
        text.line("Address", addresses.join(", "));
    }
    if Path::new(DEFAULT_PLUGIN_SOCKET).exists() {
        text.service("plugin (legacy)");
        text.line("DriverName", NAME);
    }
    text.blank();
    text.0
}

/// Formats the output of `weave status connections`, with one connection on each line.
pub fn connections(connections: &[Connection]) -> String {
    lines(status::connections(connections, Paint::Plain).lines().map(as_sleeve))
}

/// Formats each owner's share of the default range, and nothing else: scripts add these lines up.
pub fn ipam(report: &Report) -> String {
    lines(report.ipam.iter().flat_map(|ipam| status::owners(ipam, Paint::Plain)))
}
