//! Which DNS servers a Docker container uses.

use std::fs::File;
use std::io::Read;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::fcntl::OFlag;
use serde_json::Value;
use weft_api::values::decoded;

use crate::docker::runtime::resolv_conf::{EMBEDDED, name_servers};
use crate::docker::setup::{DAEMON_JSON, settings};
use crate::docker_client::Docker;

/// How much of a `resolv.conf` is read: the container may have made it as long as it likes.
const MAX_READ: u64 = 64 * 1024;

/// Whether a container's queries reach this resolver; `None` if unknown.
pub async fn is_asked_by(docker: &Docker, container: &str, resolver: Ipv4Addr) -> Option<bool> {
    let (resolv_conf, chosen) = docker.dns_settings(container).await.ok()?;
    let text = beginning(&resolv_conf)?;
    let daemon = settings(Path::new(DAEMON_JSON));
    Some(asks(&resolver.to_string(), &text, &chosen, &daemon))
}

/// Docker's own resolver passes questions on to the servers `chosen` for the container, or else to those of the `daemon`.
fn asks(resolver: &str, resolv_conf: &str, chosen: &[String], daemon: &Value) -> bool {
    let is_passed_on = match chosen {
        [] => daemon["dns"].as_array().into_iter().flatten().any(|server| server == resolver),
        chosen => chosen.iter().any(|server| server == resolver),
    };
    name_servers(resolv_conf).any(|server| server == resolver || (server == EMBEDDED && is_passed_on))
}

/// The start of a file that somebody may have mounted there, so it may be a pipe as well.
fn beginning(path: &Path) -> Option<String> {
    let mut options = File::options();
    options.read(true).custom_flags(OFlag::O_NONBLOCK.bits());
    let mut bytes = Vec::new();
    let file = options.open(path).ok()?;
    file.take(MAX_READ).read_to_end(&mut bytes).ok()?;
    Some(decoded(&bytes))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_daemons_servers_are_found_in_a_file_that_windows_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}{ \"dns\": [\"169.254.67.83\"] }\r\n").unwrap();
        let (text, daemon) = (format!("nameserver {EMBEDDED}\n"), settings(file.path()));
        assert!(asks("169.254.67.83", &text, &[], &daemon));
    }

    #[test]
    fn a_resolver_is_asked_directly_or_through_dockers_own() {
        let (ours, other) = ("169.254.67.83", "192.0.2.53");
        let (set_up, plain) = (json!({ "dns": [ours, other] }), Value::Null);
        for (server, chosen, daemon, asked) in [
            (ours, None, &plain, true),
            (other, None, &set_up, false),
            (EMBEDDED, None, &plain, false),
            (EMBEDDED, None, &set_up, true),
            (EMBEDDED, Some(ours), &plain, true),
            (EMBEDDED, Some(other), &set_up, false),
        ] {
            let text = format!("nameserver {server}\n");
            let chosen = Vec::from_iter(chosen.map(str::to_owned));
            let found = asks(ours, &text, &chosen, daemon);
            assert_eq!(found, asked, "{server} {chosen:?} {daemon}");
        }
    }
}
