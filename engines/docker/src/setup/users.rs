//! Finds the containers that use weft's runtime. Docker always starts a container with the runtime it was created with.
//!
//! Docker's lists do not show the runtime, so dockerd's own files are read, which also works while it is stopped.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::file::settings;
use crate::files::read_json;
use crate::proxy::{Daemon, RUNTIME};

/// Returns the names of all containers with weft's runtime, running or not. `config` is dockerd's configuration, which
/// may name its data directory.
pub async fn users_of_runtime(config: &Path, daemon: &Daemon) -> Vec<String> {
    let reported = daemon.info().await.ok().and_then(|info| info.root);
    let root = reported.or_else(|| settings(config)["data-root"].as_str().map(PathBuf::from));
    users_in(&root.unwrap_or_else(|| PathBuf::from(DEFAULT_DATA_ROOT)))
}

fn users_in(root: &Path) -> Vec<String> {
    let entries = fs::read_dir(root.join("containers")).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|entry| name_if_user(&entry.path())).collect();
    names.sort();
    names
}

/// Returns the name of the container in this directory of dockerd's, if it uses weft's runtime.
fn name_if_user(dir: &Path) -> Option<String> {
    let host: Value = read_json(&dir.join("hostconfig.json"))?;
    if host["Runtime"] != RUNTIME {
        return None;
    }
    let config: Value = read_json(&dir.join("config.v2.json"))?;
    Some(config["Name"].as_str()?.trim_start_matches('/').to_owned())
}

/// dockerd's default data directory.
const DEFAULT_DATA_ROOT: &str = "/var/lib/docker";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn containers_are_known_by_their_runtime_though_dockerd_is_stopped() {
        let dir = tempfile::TempDir::new().unwrap();
        for (name, runtime) in [("web", "weft"), ("db", "weft"), ("plain", "runc")] {
            let folder = dir.path().join("containers").join(name);
            fs::create_dir_all(&folder).unwrap();
            let config = json!({ "Name": format!("/{name}") });
            fs::write(folder.join("config.v2.json"), config.to_string()).unwrap();
            let host = json!({ "Runtime": runtime });
            fs::write(folder.join("hostconfig.json"), host.to_string()).unwrap();
        }
        let config = dir.path().join("daemon.json");
        fs::write(&config, json!({ "data-root": dir.path() }).to_string()).unwrap();
        let stopped = Daemon::from(dir.path().join("docker.sock").as_path());
        assert_eq!(users_of_runtime(&config, &stopped).await, ["db", "web"]);
        assert!(users_in(Path::new("/nonexistent")).is_empty());
    }
}
