//! Finds out whether a Docker container uses a given DNS server.

use std::fs::File;
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::OFlag;
use serde_json::Value;
use weft_api::values::decoded_lossy;
use weft_attach::docker_client::Docker;
use weft_linux::net::resolv_conf::name_servers;

use crate::runtime::resolv_conf::EMBEDDED_RESOLVER;
use crate::setup::{DAEMON_JSON, settings};

/// The number of bytes read from a container's `resolv.conf`, which the container can make arbitrarily long.
const MAX_RESOLV_CONF_READ: u64 = 64 * 1024;

/// Returns whether a container's DNS queries reach this resolver, or `None` if that cannot be determined.
pub async fn is_used_by(docker: &Docker, container: &str, resolver: Ipv4Addr) -> Option<bool> {
    let (resolv_conf, chosen) = docker.dns_settings(container).await.ok()?;
    let text = read_start(&resolv_conf)?;
    let daemon = settings(Path::new(DAEMON_JSON));
    Some(uses_resolver(&resolver.to_string(), &text, &chosen, &daemon))
}

/// Returns whether a `resolv.conf` leads to `resolver`, directly or through Docker's embedded resolver. The latter
/// forwards to the servers `chosen` for the container, or else to those of the `daemon`.
fn uses_resolver(resolver: &str, resolv_conf: &str, chosen: &[String], daemon: &Value) -> bool {
    let is_forwarded = match chosen {
        [] => daemon["dns"].as_array().into_iter().flatten().any(|server| server == resolver),
        chosen => chosen.iter().any(|server| server == resolver),
    };
    name_servers(resolv_conf).any(|server| server == resolver || (server == EMBEDDED_RESOLVER && is_forwarded))
}

/// Reads the start of a file without blocking, since the user may have mounted a pipe there.
fn read_start(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    let file = File::options().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path).ok()?;
    file.take(MAX_RESOLV_CONF_READ).read_to_end(&mut bytes).ok()?;
    Some(decoded_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_daemons_servers_are_found_in_a_file_that_windows_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}{ \"dns\": [\"169.254.67.83\"] }\r\n").unwrap();
        let text = format!("nameserver {EMBEDDED_RESOLVER}\n");
        let daemon = settings(file.path());
        assert!(uses_resolver("169.254.67.83", &text, &[], &daemon));
    }

    #[test]
    fn a_resolver_is_asked_directly_or_through_dockers_own() {
        let ours = "169.254.67.83";
        let other = "192.0.2.53";
        let set_up = json!({ "dns": [ours, other] });
        let plain = Value::Null;
        for (server, chosen, daemon, asked) in [
            (ours, None, &plain, true),
            (other, None, &set_up, false),
            (EMBEDDED_RESOLVER, None, &plain, false),
            (EMBEDDED_RESOLVER, None, &set_up, true),
            (EMBEDDED_RESOLVER, Some(ours), &plain, true),
            (EMBEDDED_RESOLVER, Some(other), &set_up, false),
        ] {
            let text = format!("nameserver {server}\n");
            let chosen = Vec::from_iter(chosen.map(str::to_owned));
            let found = uses_resolver(ours, &text, &chosen, daemon);
            assert_eq!(found, asked, "{server} {chosen:?} {daemon}");
        }
    }
}
