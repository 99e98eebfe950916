//! Resolves host names the same way as other programs on this host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use tokio::net::lookup_host;
use tokio::task::spawn_blocking;

/// The exit code of `getent` for an unknown name.
const UNKNOWN: i32 = 2;

/// The addresses of a host, each with the port.
///
/// A static binary cannot load the C library's NSS modules (mDNS, LDAP, systemd-resolved), so it runs `getent`. A host
/// without `getent` has no modules to load either.
///
/// # Errors
/// No resolver is reachable, or there is no such host.
pub async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let is_address = host.contains(':') || host.parse::<IpAddr>().is_ok();
    if cfg!(target_feature = "crt-static") && !is_address {
        let host = host.to_owned();
        if let Some(found) = spawn_blocking(move || by_getent(&host)).await? {
            return Ok(found.into_iter().map(|ip| (ip, port).into()).collect());
        }
    }
    Ok(lookup_host((host, port)).await?.collect())
}

/// None if it cannot be asked.
fn by_getent(host: &str) -> Option<Vec<IpAddr>> {
    let answer = Command::new("getent").args(["ahosts", host]).output().ok()?;
    if !answer.status.success() {
        return (answer.status.code() == Some(UNKNOWN)).then(Vec::new);
    }
    let text = String::from_utf8_lossy(&answer.stdout);
    // One line for each kind of socket.
    let mut found: Vec<IpAddr> = text.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    found.dedup();
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn getent_finds_what_the_host_knows_and_says_what_it_does_not() {
        let here = by_getent("localhost").unwrap();
        assert!(!here.is_empty() && here.iter().all(IpAddr::is_loopback));
        assert_eq!(by_getent("no host. has this name"), Some(Vec::new()));
    }
}
