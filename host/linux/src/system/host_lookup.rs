//! Resolves host names the same way as other programs on this host.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use tokio::net::lookup_host;
use tokio::task::spawn_blocking;

/// The exit code of `getent` for an unknown name.
const GETENT_NOT_FOUND: i32 = 2;

/// Resolves a host name, and returns each of its addresses with `port`.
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
        if let Some(addresses) = spawn_blocking(move || resolve_with_getent(&host)).await? {
            return Ok(addresses.into_iter().map(|ip| (ip, port).into()).collect());
        }
    }
    Ok(lookup_host((host, port)).await?.collect())
}

/// Resolves a host name with `getent`. Returns an empty list for an unknown name, and `None` if `getent` cannot be run
/// or fails otherwise.
fn resolve_with_getent(host: &str) -> Option<Vec<IpAddr>> {
    let output = Command::new("getent").args(["ahosts", host]).output().ok()?;
    if !output.status.success() {
        return if output.status.code() == Some(GETENT_NOT_FOUND) { Some(Vec::new()) } else { None };
    }
    let text = String::from_utf8_lossy(&output.stdout);
    // `getent` prints each address once for every socket type.
    let mut addresses: Vec<IpAddr> =
        text.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    addresses.dedup();
    Some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn getent_resolves_localhost_and_returns_no_address_for_an_unknown_name() {
        let localhost = resolve_with_getent("localhost").unwrap();
        assert!(!localhost.is_empty() && localhost.iter().all(IpAddr::is_loopback));
        assert_eq!(resolve_with_getent("no host. has this name"), Some(Vec::new()));
    }
}
