//! Checks which crate may use which, by the table of layers in `ARCHITECTURE.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

use crate::root;

/// Crates that would bring in a clock, a socket or a thread.
const IMPURE: &[&str] = &["tokio", "socket2", "nix", "libc", "getrandom", "rand", "weft-http"];

/// The crates of the workspace, by name.
type Workspace = BTreeMap<String, Crate>;

struct Crate {
    /// The folder of the crate's sources, relative to the project's.
    sources: PathBuf,
    /// The crates that it uses outside its tests.
    uses: Vec<String>,
}

/// A row of the table.
struct Layer {
    name: String,
    folders: Vec<String>,
}

#[test]
fn no_dependency_points_upwards() {
    assert_eq!(upward_dependencies(&workspace()), [""; 0]);
}

#[test]
fn a_dependency_that_points_upwards_is_found() {
    for (user, used) in [("weft-linux", "weft-docker"), ("weft-wire", "weft-router"), ("weft", "support")] {
        let mut workspace = workspace();
        workspace.get_mut(user).unwrap().uses.push(used.to_owned());
        assert_eq!(upward_dependencies(&workspace), [format!("{user} uses {used}, which is in a higher layer")]);
    }
}

/// `weft-api` is pure too, but only without its feature `client`.
#[test]
fn pure_crates_use_no_clock_socket_or_thread() {
    let layers = layers();
    let workspace = workspace();
    let is_pure = |name: &str| name == "weft-wire" || layers[height(&layers, &workspace[name])].name.ends_with("pure");
    let pure: Vec<_> = workspace.iter().filter(|(name, _)| is_pure(name)).collect();
    assert!(pure.len() > 1, "the table calls no layer pure");
    for (name, package) in pure {
        for used in &package.uses {
            assert!(!IMPURE.contains(&used.as_str()), "{name} is pure and uses {used}");
        }
    }
}

#[test]
fn the_daemon_depends_on_no_command_line_crate() {
    let workspace = workspace();
    let mut next = vec!["weft-daemon"];
    while let Some(name) = next.pop() {
        for used in &workspace[name].uses {
            assert!(!used.starts_with("clap"), "the daemon uses {name}, which uses {used}");
            if workspace.contains_key(used) {
                next.push(used);
            }
        }
    }
}

/// The router decides, so a command that needs the peer's code lacks a call of the API.
#[test]
fn no_crate_of_the_commands_uses_the_peer() {
    let workspace = workspace();
    let commands: Vec<_> = workspace.iter().filter(|(_, package)| package.sources.starts_with("cli")).collect();
    assert!(commands.len() > 1, "the folder cli has no crates");
    for (name, package) in commands {
        assert!(!package.uses.iter().any(|used| used == "weft-peer"), "{name} uses weft-peer");
    }
}

fn upward_dependencies(workspace: &Workspace) -> Vec<String> {
    let layers = layers();
    let mut found = Vec::new();
    for (name, package) in workspace {
        for used in package.uses.iter().filter(|used| workspace.contains_key(*used)) {
            if height(&layers, &workspace[used]) > height(&layers, package) {
                found.push(format!("{name} uses {used}, which is in a higher layer"));
            }
        }
    }
    found
}

/// Returns the index of a crate's layer.
fn height(layers: &[Layer], package: &Crate) -> usize {
    let found = layers.iter().position(|layer| layer.folders.iter().any(|folder| package.sources.starts_with(folder)));
    found.unwrap_or_else(|| panic!("ARCHITECTURE.md gives {} no layer", package.sources.display()))
}

/// Returns the layers from the bottom up. The table's last row, the proof, is above all others.
fn layers() -> Vec<Layer> {
    let page = fs::read_to_string(root().join("docs/internals/ARCHITECTURE.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    let mut layers = Vec::new();
    for row in table.skip(2) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let folders = cells[2].split(", ").map(|folder| folder.trim_matches('`').to_owned()).collect();
        layers.insert(0, Layer { name: cells[1].to_owned(), folders });
    }
    layers.rotate_left(1);
    layers
}

fn workspace() -> Workspace {
    let mut cargo = Command::new(env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    cargo.args(["metadata", "--format-version=1", "--no-deps", "--offline"]).current_dir(root());
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();

    let mut workspace = Workspace::new();
    for package in metadata["packages"].as_array().unwrap() {
        let sources = Path::new(package["manifest_path"].as_str().unwrap()).with_file_name("src");
        let normal = package["dependencies"].as_array().unwrap().iter().filter(|used| used["kind"].is_null());
        let uses = normal.map(name_of).collect();
        workspace.insert(name_of(package), Crate { sources: sources.strip_prefix(root()).unwrap().to_owned(), uses });
    }
    workspace
}

fn name_of(package: &Value) -> String {
    package["name"].as_str().unwrap().to_owned()
}
