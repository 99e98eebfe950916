//! Weave Net's flags, which are accepted so that existing scripts keep working. Those of `launch` are defined in
//! `weft_settings`.
//!
//! Each behaves as in Weave Net, or a note says what happens instead.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::Path;

use clap::{Args, Command};
use weft_docker::proxy::{Endpoint, place};
use weft_settings::{Layers, ProxySettings, Settings, Source};
use weft_terminal::flags;

/// Flags of `launch` that have no effect, with what happens instead.
const UNUSED: [(&[&str], &str); 6] = [
    (&["expect-npc"], "--expect-npc is not used: with --kubernetes the router itself enforces network policies"),
    (
        &["token", "peer-discovery-url"],
        "--token and --peer-discovery-url are not used: peers are found from any one that is named",
    ),
    (&["awsvpc"], "--awsvpc is not used: frames go from host to host, for which no routes are needed"),
    (&["db-prefix"], "--db-prefix is not used: weft keeps its state in --state-dir"),
    (
        &["no-masq-local"],
        "--no-masq-local is not used: `weft attach --host --without-masquerade` keeps the addresses of containers",
    ),
    (
        &["plugin-v2", "plugin-v2-multicast"],
        "--plugin-v2 is not used: `weft setup docker-plugin` installs the plugin for a swarm",
    ),
];
const OPEN_PROXY: &str = "whoever reaches the proxy's port controls this host: to require a client certificate, add --tlsverify with --tlscacert, --tlscert and --tlskey";

/// Returns notes on the Weave Net flags of `launch` that are unsafe or have no effect.
pub fn launch_notes(settings: &Settings) -> Vec<String> {
    let mut notes = Vec::new();
    let has_port =
        settings.proxy.docker_host.iter().any(|address| !address.starts_with("unix://") && !address.starts_with('/'));
    if has_port && !settings.proxy.tlsverify {
        notes.push(OPEN_PROXY.to_owned());
    }
    for (names, note) in UNUSED {
        if names.iter().any(|name| settings.source(name).is_some_and(|source| *source != Source::Default)) {
            notes.push(note.to_owned());
        }
    }
    notes
}

/// Returns the `-H` addresses of the proxy on this socket in the format of `DOCKER_HOST`, or `None` if no proxy runs.
pub fn proxy_listeners(socket: &Path) -> Option<Vec<String>> {
    let settings = proxy_settings(place::arguments(socket)?)?;
    let addresses = settings.docker_host.iter().filter_map(|address| match address.parse().ok()? {
        Endpoint::Tcp(address) => Some(format!("tcp://{address}")),
        Endpoint::Unix(path) => Some(format!("unix://{}", path.display())),
    });
    Some(addresses.collect())
}

fn proxy_settings(arguments: impl IntoIterator<Item: Into<OsString> + Clone>) -> Option<ProxySettings> {
    let command = Command::new("proxy").no_binary_name(true).args(flags::proxy_arguments());
    let flags = flags::from_command_line(&command.try_get_matches_from(arguments).ok()?);
    Some(Settings::merge(Layers { flags, ..Layers::default() }).ok()?.proxy)
}

/// The flags of `attach`.
#[derive(Debug, Clone, Default, Args)]
pub struct AttachFlags {
    /// Map the container's own name to its address on the network, in its `/etc/hosts`
    #[arg(long)]
    pub rewrite_hosts: bool,
    /// Add another entry to its `/etc/hosts`; may be repeated
    #[arg(long, value_name = "NAME:IP", value_parser = host)]
    pub add_host: Vec<(String, IpAddr)>,
}

fn host(text: &str) -> Result<(String, IpAddr), String> {
    text.split_once(':')
        .and_then(|(name, addr)| Some((name.to_owned(), addr.parse().ok()?)))
        .ok_or_else(|| format!("{text} is not NAME:IP"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_settings_round_trip_through_their_arguments() {
        let words = [
            "-H",
            "tcp://0.0.0.0:12375",
            "-H",
            "unix:///run/a.sock",
            "--tlsverify",
            "--tlskey",
            "a b.pem",
            "--hostname-match",
            "^a-(.*)$",
            "--hostname-replacement=$1",
            "--no-default-ipalloc",
        ];
        let given = proxy_settings(words).unwrap();
        assert!(given.tlsverify && given.docker_host.len() == 2, "{given:?}");
        assert_eq!(proxy_settings(given.arguments()), Some(given));
        assert_eq!(ProxySettings::default().arguments(), Vec::<OsString>::new());
    }
}
