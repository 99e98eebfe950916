//! Makes a container's own name in `/etc/hosts` resolve to its address on the network.
//!
//! Docker writes the address on its own bridge, which exists on every host. Cluster software advertises the address
//! that its host name resolves to, and the first matching line wins.

use std::net::IpAddr;

use anyhow::anyhow;
use weft_attach::docker_client::Docker;

use super::files;

/// Edits a running container's `/etc/hosts`: maps its own name to `addresses`, and adds the entries in `others`.
/// Returns false, and changes nothing, if the user mounted the file.
///
/// # Errors
/// Fails if Docker does not report the file's path, or the file cannot be written.
pub async fn rewrite(
    docker: &Docker,
    container: &str,
    addresses: &[IpAddr],
    others: &[(String, IpAddr)],
) -> anyhow::Result<bool> {
    let hosts_file = docker.hosts_file(container).await?;
    if !hosts_file.is_own {
        return Ok(false);
    }
    let names = own_names(&hosts_file.hostname, &hosts_file.domain);
    files::rewrite(&hosts_file.path, |text| {
        let own = with_own_name(text, &names, addresses);
        let mut new_text = own.unwrap_or_else(|| text.to_owned());
        for (name, addr) in others {
            let line = format!("{addr}\t{name}\n");
            if !new_text.contains(&line) {
                new_text.push_str(&line);
            }
        }
        Some(new_text)
    })
    .map_err(|error| anyhow!("cannot change /etc/hosts of {container}: {error}"))?;
    Ok(true)
}

/// Returns a `hosts` file with entries that map `names` to `addresses`, inserted before the first line that has one of
/// the names. Returns `None` if no change is needed.
pub(super) fn with_own_name(text: &str, names: &[String], addresses: &[IpAddr]) -> Option<String> {
    if names.is_empty() || addresses.is_empty() {
        return None;
    }
    let ours: String = addresses.iter().map(|addr| format!("{addr}\t{}\n", names.join(" "))).collect();
    if text.contains(&ours) {
        return None;
    }

    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        let entry = line.split('#').next().unwrap_or_default();
        if entry.split_whitespace().skip(1).any(|word| names.iter().any(|name| name == word)) {
            break;
        }
        offset += line.len();
    }
    let (before, after) = text.split_at_checked(offset)?;
    let gap = if before.is_empty() || before.ends_with('\n') { "" } else { "\n" };
    Some(format!("{before}{gap}{ours}{after}"))
}

/// Returns a container's own names in `/etc/hosts`: the fully qualified host name and its first label.
pub(super) fn own_names(hostname: &str, domain: &str) -> Vec<String> {
    let full = match domain {
        "" => hostname.to_owned(),
        domain => format!("{hostname}.{domain}"),
    };
    let short = full.split('.').next().unwrap_or_default().to_owned();
    let mut names: Vec<String> =
        [full, short].into_iter().filter(|name| !name.is_empty() && !name.contains(char::is_whitespace)).collect();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use std::fs;

    use weft_attach::testing::FakeDocker;

    use super::*;

    fn with(text: &str) -> Option<String> {
        with_own_name(text, &own_names("hh.weft.local", ""), &["10.32.0.1".parse().unwrap()])
    }

    #[tokio::test]
    async fn a_hosts_file_that_the_user_mounted_is_not_changed() {
        const ID: &str = "1f0e9c2b7a5d4e3f";
        let docker = FakeDocker::start();
        docker.put(ID, "web", true, "");
        let dir = tempfile::TempDir::new().unwrap();
        // The hosts file of a container whose network this one shares, and a file in an anonymous volume.
        let other = "2f0e9c2b7a5d4e3f".repeat(4);
        let [shared, volume] = ["containers", "volumes"].map(|all| format!("{all}/{other}"));
        for (folder, is_own) in [("etc", false), (ID, true), (shared.as_str(), true), (volume.as_str(), false)] {
            let folder = dir.path().join(folder);
            fs::create_dir_all(&folder).unwrap();
            let file = folder.join("hosts");
            fs::write(&file, "").unwrap();
            let path = file.to_str().unwrap().into();
            docker.contents().containers.get_mut(ID).unwrap()["HostsPath"] = path;
            let addresses = ["10.32.0.1".parse().unwrap()];
            let result = rewrite(&docker.open().await, ID, &addresses, &[]).await;
            assert_eq!(result.unwrap(), is_own);
            let text = fs::read_to_string(&file).unwrap();
            assert_eq!(text.contains("10.32.0.1"), is_own, "{text}");
        }
    }

    #[test]
    fn our_address_comes_before_dockers() {
        let docker = "127.0.0.1\tlocalhost\n# hh\n172.17.0.5\thh.weft.local hh\n";
        let ours = "127.0.0.1\tlocalhost\n# hh\n10.32.0.1\thh.weft.local hh\n172.17.0.5\thh.weft.local hh\n";
        assert_eq!(with(docker).as_deref(), Some(ours));
        assert_eq!(with(ours), None);
    }

    #[test]
    fn a_missing_own_name_is_appended_to_the_hosts_file() {
        let added = "127.0.0.1 localhost\n10.32.0.1\thh.weft.local hh\n";
        assert_eq!(with("127.0.0.1 localhost").as_deref(), Some(added));
        assert_eq!(with("").as_deref(), Some("10.32.0.1\thh.weft.local hh\n"));
        assert_eq!(with_own_name("", &[], &["::1".parse().unwrap()]), None);
    }

    #[test]
    fn a_container_is_called_by_its_host_name_with_and_without_its_domain() {
        assert_eq!(own_names("db", "corp.example"), ["db.corp.example", "db"]);
        assert_eq!(own_names("db", ""), ["db"]);
        assert!(own_names("", "").is_empty());
    }
}
