//! Containers that have weft's runtime: Docker starts each with the runtime it was made with, for as long as it exists.
//!
//! Docker's lists do not tell the runtime, so dockerd's own records are read, which also works while it is stopped.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::file::settings;
use crate::docker::proxy::{Daemon, RUNTIME};
use crate::read_json;

/// The names of all containers with weft's runtime, whether they run or not. `config` is dockerd's configuration, which
/// may say where it keeps them.
pub async fn users_of_runtime(config: &Path, daemon: &Daemon) -> Vec<String> {
    let message = daemon.root().await.ok().flatten();
    let root = message.or_else(|| settings(config)["data-root"].as_str().map(PathBuf::from));
    users_in(&root.unwrap_or_else(|| PathBuf::from(USUAL)))
}

fn users_in(root: &Path) -> Vec<String> {
    let name = |dir: &Path| {
        let host: Value = read_json(&dir.join("hostconfig.json"))?;
        let config: Value = read_json(&dir.join("config.v2.json"))?;
        let name = config["Name"].as_str()?.trim_start_matches('/');
        (host["Runtime"] == RUNTIME).then(|| name.to_owned())
    };
    let all = fs::read_dir(root.join("containers")).into_iter().flatten();
    let mut names: Vec<_> = all.flatten().filter_map(|dir| name(&dir.path())).collect();
    names.sort();
    names
}

/// Where dockerd keeps everything unless told otherwise.
const USUAL: &str = "/var/lib/docker";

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
