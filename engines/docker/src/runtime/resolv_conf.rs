//! A container's `resolv.conf`: replaces the servers that Docker copied from the host with weft's resolver.
//!
//! A file that names Docker's embedded resolver (127.0.0.11) is not changed: a container on a user-defined network
//! would lose the names of its neighbours there.

use std::net::Ipv4Addr;
use std::path::Path;

use weft_api::values::decoded_lossy;
use weft_linux::net::resolv_conf::{name_servers, search_domains};
use weft_linux::system::files;

/// Reads a `resolv.conf`, whose comments may have any encoding. Returns an empty text if the file cannot be read.
pub(crate) fn read(path: &Path) -> String {
    decoded_lossy(&files::read(path, files::MAX_SETTINGS_FILE_SIZE).unwrap_or_default()).into_owned()
}

/// Returns a `resolv.conf` with weft's resolver as the only server, or `None` if no change is needed. weft's domain is
/// searched first, unless the user chose the search domains.
pub(super) fn with_resolver(text: &str, resolver: Ipv4Addr, domain: &str, has_custom_search: bool) -> Option<String> {
    if name_servers(text).any(|server| server == EMBEDDED_RESOLVER) {
        return None;
    }
    let domain = domain.trim_end_matches('.');
    let mut search = search_domains(text);
    if !has_custom_search {
        search.retain(|other| other.trim_end_matches('.') != domain && other != ".");
        search.insert(0, domain.to_owned());
    }

    let mut new_text = String::new();
    if !search.is_empty() {
        new_text.push_str(&format!("search {}\n", search.join(" ")));
    }
    new_text.push_str(&format!("nameserver {resolver}\n"));
    for line in text.lines().filter(|line| line.trim_start().starts_with("options")) {
        new_text.push_str(line);
        new_text.push('\n');
    }
    (new_text != text).then_some(new_text)
}

/// The address of Docker's embedded resolver, which containers on user-defined networks query.
pub(crate) const EMBEDDED_RESOLVER: &str = "127.0.0.11";

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const OURS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);

    fn with(text: &str) -> Option<String> {
        with_resolver(text, OURS, "weft.local.", false)
    }

    #[test]
    fn our_resolver_replaces_those_of_the_host() {
        let host =
            "# by dockerd\nnameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch a.example b.example\noptions ndots:0\n";
        let ours = "search weft.local a.example b.example\nnameserver 169.254.67.83\noptions ndots:0\n";
        assert_eq!(with(host).as_deref(), Some(ours));
        assert_eq!(with(ours), None);
        assert_eq!(with("").as_deref(), Some("search weft.local\nnameserver 169.254.67.83\n"));
    }

    #[test]
    fn a_comment_in_another_encoding_does_not_hide_the_search_domains() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("resolv.conf");
        fs::write(&path, b"# B\xfcro\nsearch a.example\n").unwrap();
        assert_eq!(search_domains(&read(&path)), ["a.example"]);
        assert_eq!(read(dir.path()), "");
    }

    #[test]
    fn dockers_own_resolver_stays() {
        assert_eq!(with("search weft.local\nnameserver 127.0.0.11\noptions ndots:0\n"), None);
    }

    #[test]
    fn search_domains_that_the_user_chose_are_not_changed() {
        let chosen = with_resolver("search a.example\nnameserver 192.0.2.1\n", OURS, "weft.local.", true);
        assert_eq!(chosen.as_deref(), Some("search a.example\nnameserver 169.254.67.83\n"));
    }
}
