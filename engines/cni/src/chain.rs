//! Keeps a node's network usable when others chain their plugins into it, as service meshes do.
//!
//! A runtime calls all plugins of a list in the highest version that the list offers, and a plugin that does not know
//! that version fails every call. So the list offers CNI 1.1 only while all its plugins speak it.

use std::io;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use weft_linux::system::files;

use super::engine::read_output;
use super::setup::{CONF, STATUS_VERSION, VERSIONS_KEY, restore_on_node};
use super::{NAME, portmap};

/// A watcher of the plugin list in a Kubernetes node's CNI configuration.
#[derive(Debug, Default)]
pub struct Chain {
    /// The content of the configuration file when its plugins were last checked.
    checked: Vec<u8>,
}

impl Chain {
    /// Adapts the CNI versions that the plugin list offers to its plugins, if the list has changed. Returns the plugin
    /// whose age caused version 1.1 to be withdrawn.
    ///
    /// # Errors
    /// The list cannot be written.
    pub async fn reconcile(&mut self, bin: &Path, conf: &Path) -> io::Result<Option<String>> {
        let path = conf.join(CONF);
        let text = files::read(&path, files::MAX_SETTINGS_FILE_SIZE).unwrap_or_default();
        if text == self.checked {
            return Ok(None);
        }
        self.checked.clone_from(&text);
        let Ok(Value::Object(mut list)) = serde_json::from_slice(&text) else {
            return Ok(None);
        };
        if list.remove(VERSIONS_KEY).is_none() {
            return restore_on_node(bin, conf).map(|()| None);
        }
        let plugins = list.get("plugins").and_then(Value::as_array).into_iter().flatten();
        for plugin in plugins.filter_map(|plugin| plugin["type"].as_str()) {
            if ![NAME, portmap::NAME].contains(&plugin) && !supports_status(&bin.join(plugin)).await {
                // If somebody has changed the list meanwhile, the next call handles the new content.
                if files::read(&path, files::MAX_SETTINGS_FILE_SIZE)? != text {
                    return Ok(None);
                }
                files::write(&path, 0o644, format!("{:#}\n", Value::Object(list.clone())).as_bytes())?;
                return Ok(Some(plugin.to_owned()));
            }
        }
        Ok(None)
    }
}

/// Returns whether a plugin reports support for CNI 1.1. A plugin that cannot be run from here is treated as older.
async fn supports_status(program: &Path) -> bool {
    let output = read_output(Command::new(program).env("CNI_COMMAND", "VERSION"), "").await.unwrap_or_default();
    let output: Value = serde_json::from_str(&output).unwrap_or_default();
    output["supportedVersions"].as_array().is_some_and(|versions| versions.contains(&STATUS_VERSION.into()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::setup::install_on_node;

    #[tokio::test]
    async fn version_1_1_is_offered_only_while_every_plugin_speaks_it() {
        let dir = tempfile::TempDir::new().unwrap();
        let dir = dir.path();
        install_on_node(dir, dir).unwrap();
        for (name, version) in [("newer", "1.1.0"), ("older", "1.0.0")] {
            let script = format!("#!/bin/sh\necho '{}'", json!({ "supportedVersions": ["0.4.0", version] }));
            files::write(&dir.join(name), 0o755, script.as_bytes()).unwrap();
        }
        let mut chain = Chain::default();
        let chains: [(&[&str], _, _); 3] =
            [(&["newer"], None, true), (&["newer", "older"], Some("older"), false), (&[], None, true)];
        for (chained, too_old, is_offered) in chains {
            let mut list = read(dir);
            let plugins = list["plugins"].as_array_mut().unwrap();
            plugins.retain(|plugin| plugin["type"].as_str().unwrap().starts_with("weft"));
            plugins.extend(chained.iter().map(|name| json!({ "type": name })));
            fs::write(dir.join(CONF), list.to_string()).unwrap();

            assert_eq!(chain.reconcile(dir, dir).await.unwrap().as_deref(), too_old);
            assert_eq!(read(dir)["plugins"], list["plugins"]);
            assert_eq!(read(dir)[VERSIONS_KEY].is_array(), is_offered, "{chained:?}");
        }
    }

    fn read(conf: &Path) -> Value {
        serde_json::from_slice(&fs::read(conf.join(CONF)).unwrap()).unwrap()
    }
}
