//! `weft setup docker`: adds the runtime, and optionally the resolver, to dockerd's configuration, or removes them.
//!
//! The file is not ours: other settings are preserved, in the file and in its backup, and a file we cannot parse is
//! never written. A file that is already correct is not touched.

pub mod dockerd;
mod file;
mod original;
mod resolver;
pub mod stand_in;
mod users;

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde_json::{Map, Value, json};
use weft_linux::system::files;

use crate::files::{io_error_context, take_object, with_name_suffix};
use crate::proxy::{RUNTIME, is_runc};
use crate::runtime::NAME;
pub use file::settings;
use file::{BACKUP_SUFFIX, File};
use resolver::ResolverRecord;
pub use resolver::{Resolver, domains_of_host, servers_of_host};
pub use users::users_of_runtime;

/// The settings that `weft setup docker` puts into dockerd's configuration.
#[derive(Debug, Clone, Copy)]
pub struct DaemonSettings<'a> {
    /// The program that is the runtime.
    pub runtime: &'a Path,
    /// True if weft's runtime is to be dockerd's default runtime.
    pub default: bool,
    /// weft's resolver, if all containers should use it.
    pub resolver: Option<&'a Resolver>,
}

/// The result of changing the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setup {
    /// The configuration was already correct.
    Unchanged,
    /// The file was written. The value is the path of its backup, if the file existed before.
    Written(Option<PathBuf>),
    /// The file held nothing but weft's settings, so it was deleted.
    Removed,
}

/// Creates the symbolic link `weft-runc` beside this program, and returns its path.
///
/// # Errors
/// Fails if another program has that name, or the directory cannot be written.
pub fn link(program: &Path) -> anyhow::Result<PathBuf> {
    let link = program.with_file_name(NAME);
    let own = fs::metadata(program).map_err(io_error_context("read", program))?;
    match fs::metadata(&link) {
        Ok(found) if (found.dev(), found.ino()) == (own.dev(), own.ino()) => Ok(link),
        Ok(_) if !stand_in::is_script(&link) => {
            bail!("{} is not this program: remove it, or put the weft program into another directory", link.display())
        }
        Ok(_) | Err(_) => {
            // A dangling link was left by a program that no longer exists.
            let temporary = link.with_extension(format!("{}", std::process::id()));
            let name = program.file_name().unwrap_or_default();
            files::replace_entry(&link, &temporary, |temporary| symlink(name, temporary))
                .map_err(io_error_context("make", &link))?;
            Ok(link)
        }
    }
}

/// The changes made by [`install`], kept until dockerd is known to accept them.
#[derive(Debug)]
pub struct Installed {
    file: File,
    resolver_record: ResolverRecord,
    /// The effect that the installation had on the configuration file.
    pub done: Setup,
}

impl Installed {
    /// Restores dockerd's configuration to its state before [`install`].
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn roll_back(&self) -> anyhow::Result<()> {
        self.resolver_record.write(self.resolver_record.added.as_ref())?;
        if !self.file.json.as_ref().is_some_and(has_runtime) {
            original::remove(&self.file.path)?;
        }
        match self.done {
            Setup::Unchanged => Ok(()),
            Setup::Written(_) | Setup::Removed => self.file.restore(),
        }
    }
}

/// Adds the wanted settings to dockerd's configuration. `flags` are the names of the running dockerd's flags.
///
/// # Errors
/// Fails, leaving the file unchanged, if existing settings conflict or the file is unusable.
pub fn install(config: &Path, wanted: DaemonSettings<'_>, flags: &[String]) -> anyhow::Result<Installed> {
    let file = File::open(config)?;
    let resolver_record = ResolverRecord::of(&file.path);
    let mut json = file.json.clone().unwrap_or_default();
    refuse_displacing(&json, wanted, &file.path)?;
    let is_first = !has_runtime(&json);

    // dockerd merges the runtimes of its file and its flags, so this cannot conflict.
    change_runtimes(&mut json, |runtimes| {
        let mut entry = take_object(runtimes, RUNTIME);
        // Arguments that were meant for `weft` would mean something else to `weft-runc`.
        if program_of(&entry) != Some(NAME) {
            entry.clear();
        }
        entry.insert(PATH_KEY.to_owned(), json!(wanted.runtime.to_string_lossy()));
        runtimes.insert(RUNTIME.to_owned(), Value::Object(entry));
    });
    if wanted.default {
        json.insert(DEFAULT_RUNTIME_KEY.to_owned(), json!(RUNTIME));
    }

    let added = match wanted.resolver {
        Some(resolver) => {
            let added = resolver::add(&mut json, resolver, resolver_record.added.as_ref()).with_context(|| {
                format!(
                    "{} has `dns` servers of yours, of which Docker would ask only the first that answers: put weft's there yourself (`weft env --dns-args` says which), or leave --dns out",
                    file.path.display()
                )
            })?;
            Some(added)
        }
        None => None,
    };
    for (flag, option) in CONFLICTING_FLAGS {
        // dockerd refuses to start with a setting that is both in its file and among its flags.
        ensure!(
            !json.contains_key(flag) || !flags.iter().any(|given| given == flag),
            "dockerd was started with --{flag}, and would not start again if {} set `{flag}` too: take the flag out of what starts dockerd (its unit, or /etc/default/docker) and restart it first, or leave --{option} out",
            file.path.display()
        );
    }

    if is_first {
        original::save(&file)?;
    }
    let done = file.replace(json)?;
    let installed = Installed { file, resolver_record, done };
    if let Some(added) = &added
        && let Err(error) = installed.resolver_record.write(Some(added))
    {
        installed.roll_back()?;
        return Err(error);
    }
    Ok(installed)
}

/// Fails if the wanted settings would displace a runtime that is not weft's.
fn refuse_displacing(config: &Map<String, Value>, wanted: DaemonSettings<'_>, path: &Path) -> anyhow::Result<()> {
    let path = path.display();
    ensure!(
        !has_foreign_runtime(config),
        "{path} has a runtime \"{RUNTIME}\" that is another program: rename or delete it there first"
    );
    let default = default_of(config).unwrap_or_default();
    ensure!(
        !wanted.default || is_runc(default),
        "{path} makes {default:?} the default runtime, and with weft's new containers would run in plain runc instead: leave --default-runtime out, or first delete `{DEFAULT_RUNTIME_KEY}` there"
    );
    Ok(())
}

fn has_runtime(config: &Map<String, Value>) -> bool {
    runtime_of(config).is_some()
}

/// Returns whether the configuration's runtime named `weft` is another program.
fn has_foreign_runtime(config: &Map<String, Value>) -> bool {
    runtime_of(config).is_some_and(|entry| !matches!(program_of(entry), Some(NAME | "weft")))
}

fn runtime_of(config: &Map<String, Value>) -> Option<&Map<String, Value>> {
    config.get(RUNTIMES_KEY)?.get(RUNTIME)?.as_object()
}

/// Returns the file name of a runtime's program.
fn program_of(entry: &Map<String, Value>) -> Option<&str> {
    entry.get(PATH_KEY)?.as_str()?.rsplit('/').next()
}

fn default_of(config: &Map<String, Value>) -> Option<&str> {
    config.get(DEFAULT_RUNTIME_KEY)?.as_str()
}

/// Returns the default runtime that weft's replaced, from the latest backup in which weft's is not the default.
fn former_default(current: &Map<String, Value>, path: &Path) -> Option<String> {
    let mut copies = [File::open(&with_name_suffix(path, BACKUP_SUFFIX)).ok(), original::load(path)]
        .into_iter()
        .filter_map(|copy| copy?.json);
    let copy = copies.find(|copy| default_of(copy) != Some(RUNTIME))?;
    let former = default_of(&copy)?;
    // dockerd does not start with a default that it does not know. A name with dots is a shim's, and needs no entry.
    let is_listed = current.get(RUNTIMES_KEY).is_some_and(|all| all.get(former).is_some());
    if is_listed || is_runc(former) || former.contains('.') { Some(former.to_owned()) } else { None }
}

/// Removes the runtime and resolver in two steps: an interim file for a running dockerd to reload, then the final one.
///
/// On reload, dockerd changes only the settings present in the file. If our runtime was the default and no other is
/// named, it stays the default although it is no longer defined, which crashes Docker 20.10.
#[derive(Debug)]
pub struct Undo {
    file: File,
    resolver_record: ResolverRecord,
    wanted: Option<Map<String, Value>>,
}

impl Undo {
    /// Plans the removal without writing anything. The previous default runtime is restored.
    ///
    /// With `keep_runtime`, weft's runtime stays defined, for containers that still use it. `resolver` is removed if an
    /// earlier release added it, which kept no record of what it added.
    pub fn plan(config: &Path, resolver: &Resolver, keep_runtime: bool) -> anyhow::Result<Self> {
        let file = File::open(config)?;
        let resolver_record = ResolverRecord::of(&file.path);
        let mut wanted = file.json.clone();
        if let Some(wanted) = &mut wanted {
            let is_ours = !has_foreign_runtime(wanted);
            if is_ours && !keep_runtime {
                change_runtimes(wanted, |runtimes| {
                    runtimes.remove(RUNTIME);
                });
            }
            if is_ours && default_of(wanted) == Some(RUNTIME) {
                match former_default(wanted, &file.path) {
                    Some(former) => wanted.insert(DEFAULT_RUNTIME_KEY.to_owned(), json!(former)),
                    None => wanted.remove(DEFAULT_RUNTIME_KEY),
                };
            }
            let unrecorded = Resolver { searched: Vec::new(), ..resolver.clone() };
            resolver::remove(wanted, resolver_record.added.as_ref().unwrap_or(&unrecorded));
        }
        Ok(Self { file, resolver_record, wanted })
    }

    /// Returns the name servers that remain after weft's resolver is removed, or `None` if the plan does not remove it.
    /// They are the user's, or the host's from when setup ran.
    pub fn other_servers(&self) -> Option<Vec<String>> {
        let current = resolver::servers(self.file.json.as_ref()?);
        let remaining = resolver::servers(self.wanted.as_ref()?);
        if remaining == current { None } else { Some(remaining) }
    }

    /// Writes the interim file that a running dockerd must reload before [`Undo::finish`]. Returns false if nothing
    /// changes.
    ///
    /// # Errors
    /// Fails, leaving the file unchanged, if it cannot be written.
    pub fn write_for_reload(&self) -> anyhow::Result<bool> {
        let (Some(current), Some(wanted)) = (&self.file.json, &self.wanted) else {
            return Ok(false);
        };
        if current == wanted {
            return Ok(false);
        }
        let mut interim = wanted.clone();
        for (key, empty_value) in [(DEFAULT_RUNTIME_KEY, json!(DOCKER_DEFAULT_RUNTIME)), (RUNTIMES_KEY, json!({}))] {
            if current.contains_key(key) && !interim.contains_key(key) {
                interim.insert(key.to_owned(), empty_value);
            }
        }
        self.file.write(interim)?;
        Ok(true)
    }

    /// Writes the final configuration: the exact original, unless somebody has changed a setting since. Deletes a file
    /// that held only weft's settings.
    pub fn finish(self) -> anyhow::Result<Setup> {
        self.resolver_record.write(None)?;
        let is_complete = !self.wanted.as_ref().is_some_and(has_runtime);
        let done = self.write()?;
        if is_complete {
            original::remove(&self.file.path)?;
        }
        Ok(done)
    }

    fn write(&self) -> anyhow::Result<Setup> {
        let Some(wanted) = self.wanted.clone() else {
            return Ok(Setup::Unchanged);
        };
        let original = original::load(&self.file.path)
            .filter(|file| file.json.as_ref().is_some_and(|json| original::is_equivalent(json, &wanted)));
        if let Some(original) = original {
            let done = self.file.replace(wanted)?;
            self.file.put(&self.file.path, &original.before)?;
            return Ok(done);
        }
        if wanted.is_empty() && self.file.json.as_ref().is_some_and(|json| !json.is_empty()) {
            let path = &self.file.path;
            fs::remove_file(path).map_err(io_error_context("delete", path))?;
            return Ok(Setup::Removed);
        }
        self.file.replace(wanted)
    }

    /// Restores dockerd's configuration to its state before the removal began.
    pub fn roll_back(self) -> anyhow::Result<()> {
        self.file.restore()
    }
}

/// Edits the `runtimes` object of the configuration, and removes the object if it ends up empty.
fn change_runtimes(config: &mut Map<String, Value>, change: impl FnOnce(&mut Map<String, Value>)) {
    let mut runtimes = take_object(config, RUNTIMES_KEY);
    change(&mut runtimes);
    if !runtimes.is_empty() {
        config.insert(RUNTIMES_KEY.to_owned(), Value::Object(runtimes));
    }
}

/// The default path of dockerd's configuration.
pub const DAEMON_JSON: &str = "/etc/docker/daemon.json";
const RUNTIMES_KEY: &str = "runtimes";
const PATH_KEY: &str = "path";
const DEFAULT_RUNTIME_KEY: &str = "default-runtime";
/// The settings that dockerd refuses to get from both its file and its flags, each with the option of `weft setup
/// docker` that sets it.
const CONFLICTING_FLAGS: [(&str, &str); 3] =
    [(DEFAULT_RUNTIME_KEY, DEFAULT_RUNTIME_KEY), (resolver::SERVERS_KEY, "dns"), (resolver::SEARCH_KEY, "dns")];
/// The runtime that dockerd uses if none is configured.
const DOCKER_DEFAULT_RUNTIME: &str = "runc";

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn file(text: Option<&str>) -> (TempDir, PathBuf) {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("daemon.json");
        if let Some(text) = text {
            fs::write(&path, text).unwrap();
        }
        (dir, path)
    }

    fn read(path: &Path) -> Value {
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    const RUNC: &str = "/usr/local/bin/weft-runc";

    fn runtime(default: bool) -> DaemonSettings<'static> {
        DaemonSettings { runtime: Path::new(RUNC), default, resolver: None }
    }

    fn install(path: &Path, wanted: DaemonSettings<'_>) -> anyhow::Result<Setup> {
        super::install(path, wanted, &[]).map(|installed| installed.done)
    }

    fn undo(path: &Path, resolver: &Resolver) -> anyhow::Result<Setup> {
        Undo::plan(path, resolver, false)?.finish()
    }

    fn ours() -> Resolver {
        Resolver {
            address: [169, 254, 67, 83].into(),
            domain: "weft.local.".to_owned(),
            others: Vec::new(),
            searched: vec!["corp.example".to_owned()],
        }
    }

    #[test]
    fn install_and_undo_preserve_other_settings() {
        let before = json!({
            "log-driver": "json-file", "runtimes": { "nvidia": { "path": "n", "runtimeArgs": [] } },
        });
        let (_dir, path) = file(Some(&before.to_string()));
        let done = install(&path, runtime(false)).unwrap();
        let Setup::Written(Some(copy)) = done else {
            panic!("{done:?}");
        };
        assert_eq!(read(&copy), before);
        let mut expected = before.clone();
        expected["runtimes"]["weft"] = json!({ "path": RUNC });
        assert_eq!(read(&path), expected);
        assert_eq!(install(&path, runtime(false)).unwrap(), Setup::Unchanged);
        assert!(matches!(undo(&path, &ours()).unwrap(), Setup::Written(_)));
        assert_eq!(read(&path), before);
        assert_eq!(undo(&path, &ours()).unwrap(), Setup::Unchanged);
    }

    #[test]
    fn a_file_with_only_wefts_settings_is_created_and_deleted() {
        let (dir, _) = file(None);
        let path = dir.path().join("docker/daemon.json");
        assert_eq!(undo(&path, &ours()).unwrap(), Setup::Unchanged);
        assert_eq!(install(&path, runtime(true)).unwrap(), Setup::Written(None));
        let expected = json!({ "runtimes": { "weft": { "path": RUNC } }, "default-runtime": "weft" });
        assert_eq!(read(&path), expected);
        assert_eq!(undo(&path, &ours()).unwrap(), Setup::Removed);
        assert!(!path.exists());
    }

    #[test]
    fn the_interim_file_resets_removed_settings_explicitly() {
        let nvidia = json!({ "nvidia": { "path": "n" } });
        for (before, after) in [
            (json!({ "runtimes": nvidia }), json!({ "runtimes": nvidia, "default-runtime": "runc" })),
            (json!({ "debug": true }), json!({ "debug": true, "runtimes": {}, "default-runtime": "runc" })),
        ] {
            let (_dir, path) = file(Some(&before.to_string()));
            install(&path, runtime(true)).unwrap();
            let as_it_was = fs::read(&path).unwrap();
            let undo = Undo::plan(&path, &ours(), false).unwrap();
            assert!(undo.write_for_reload().unwrap());
            assert_eq!(read(&path), after);
            let Setup::Written(Some(copy)) = undo.finish().unwrap() else {
                panic!("no copy");
            };
            assert_eq!(read(&path), before);
            assert_eq!(fs::read(copy).unwrap(), as_it_was);
            assert!(!Undo::plan(&path, &ours(), false).unwrap().write_for_reload().unwrap());
        }
    }

    #[test]
    fn a_runtime_still_in_use_is_kept_but_not_as_the_default() {
        let (_dir, path) = file(None);
        install(&path, runtime(true)).unwrap();
        let undo = Undo::plan(&path, &ours(), true).unwrap();
        undo.write_for_reload().unwrap();
        undo.finish().unwrap();
        assert_eq!(read(&path), json!({ "runtimes": { "weft": { "path": RUNC } } }));
    }

    #[test]
    fn the_resolver_is_added_unless_there_are_others() {
        let (_dir, path) = file(None);
        let resolver = ours();
        let with_resolver = DaemonSettings { resolver: Some(&resolver), ..runtime(false) };
        install(&path, with_resolver).unwrap();
        assert_eq!(read(&path)["dns"], json!(["169.254.67.83"]));
        let searched = json!(["weft.local", "corp.example"]);
        assert_eq!(read(&path)["dns-search"], searched);
        assert_eq!(undo(&path, &ours()).unwrap(), Setup::Removed);
        fs::write(&path, r#"{ "dns": ["192.0.2.1"] }"#).unwrap();
        let error = install(&path, with_resolver).unwrap_err();
        assert!(error.to_string().contains("leave --dns out"), "{error}");
        assert_eq!(read(&path), json!({ "dns": ["192.0.2.1"] }));
    }

    #[test]
    fn an_empty_file_is_one_without_settings() {
        let (_dir, path) = file(Some("\n"));
        assert!(matches!(install(&path, runtime(false)).unwrap(), Setup::Written(Some(_))));
        assert_eq!(read(&path), json!({ "runtimes": { "weft": { "path": RUNC } } }));
    }

    #[test]
    fn a_malformed_configuration_is_not_overwritten() {
        let (_dir, path) = file(Some("{ \"log-driver\": "));
        let error = install(&path, runtime(false)).unwrap_err();
        assert!(error.to_string().contains("is not a JSON object"), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "{ \"log-driver\": ");
    }

    #[test]
    fn a_link_to_the_file_stays_a_link() {
        let (dir, path) = file(Some("{}"));
        let linked = dir.path().join("link.json");
        symlink(&path, &linked).unwrap();
        install(&linked, runtime(false)).unwrap();
        assert!(fs::symlink_metadata(&linked).unwrap().is_symlink());
        assert_eq!(read(&path)["runtimes"]["weft"]["path"], RUNC);
    }

    #[test]
    fn a_setting_that_dockerd_has_as_a_flag_is_refused_and_the_runtime_is_not() {
        let (_dir, path) = file(Some("{}"));
        let resolver = ours();
        let everything = DaemonSettings { resolver: Some(&resolver), ..runtime(true) };
        for flag in ["dns", "dns-search", "default-runtime"] {
            let error = super::install(&path, everything, &[flag.to_owned()]).unwrap_err();
            let named = format!("started with --{flag},");
            assert!(error.to_string().contains(&named), "{error}");
            assert_eq!(read(&path), json!({}));
        }
        let flags = ["dns", "add-runtime"].map(str::to_owned);
        super::install(&path, runtime(true), &flags).unwrap();
    }

    #[test]
    fn giving_up_an_installation_restores_the_file() {
        let (dir, path) = file(None);
        let resolver = ours();
        let with_resolver = DaemonSettings { resolver: Some(&resolver), ..runtime(true) };
        let files = || fs::read_dir(dir.path()).unwrap().count();
        super::install(&path, with_resolver, &[]).unwrap().roll_back().unwrap();
        assert_eq!(files(), 0);
        let before = "{ \"debug\": true }";
        fs::write(&path, before).unwrap();
        super::install(&path, with_resolver, &[]).unwrap().roll_back().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), before);
    }

    #[test]
    fn undo_removes_the_recorded_host_servers_even_if_the_host_changed() {
        let (_dir, path) = file(Some(r#"{ "debug": true }"#));
        let then = Resolver { others: vec![[192, 0, 2, 53].into()], ..ours() };
        let with_resolver = DaemonSettings { resolver: Some(&then), ..runtime(false) };
        install(&path, with_resolver).unwrap();
        let plan = Undo::plan(&path, &ours(), false).unwrap();
        assert_eq!(plan.other_servers(), Some(Vec::new()));
        plan.finish().unwrap();
        assert_eq!(read(&path), json!({ "debug": true }));
        let again = Undo::plan(&path, &ours(), false).unwrap();
        assert_eq!(again.other_servers(), None);

        // An earlier release left no record.
        let old = json!({ "dns": ["169.254.67.83", "192.0.2.53"], "dns-search": ["weft.local"] });
        fs::write(&path, old.to_string()).unwrap();
        let plan = Undo::plan(&path, &ours(), false).unwrap();
        assert_eq!(plan.other_servers(), Some(vec!["192.0.2.53".to_owned()]));
    }

    #[test]
    fn linking_weft_runc_is_idempotent_and_keeps_another_program() {
        let dir = TempDir::new().unwrap();
        let program = dir.path().join("weft");
        fs::write(&program, "").unwrap();
        let first = link(&program).unwrap();
        assert_eq!(first, dir.path().join("weft-runc"));
        assert_eq!(fs::canonicalize(&first).unwrap(), fs::canonicalize(&program).unwrap());
        assert_eq!(link(&program).unwrap(), first);
        fs::remove_file(&first).unwrap();
        symlink("/nonexistent", &first).unwrap();
        assert_eq!(link(&program).unwrap(), first);
        fs::remove_file(&first).unwrap();
        fs::write(&first, "another").unwrap();
        let error = link(&program).unwrap_err().to_string();
        assert!(error.contains("is not this program"), "{error}");
    }

    #[test]
    fn another_runtime_is_not_displaced() {
        for (before, named) in [
            (json!({ "default-runtime": "runsc", "runtimes": { "runsc": { "path": "r" } } }), "runsc"),
            (json!({ "runtimes": { "weft": { "path": "/opt/wrapper" } } }), "another program"),
        ] {
            let (_dir, path) = file(Some(&before.to_string()));
            let error = install(&path, runtime(true)).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
            assert_eq!(undo(&path, &ours()).unwrap(), Setup::Unchanged);
            assert_eq!(read(&path), before);
        }
    }

    #[test]
    fn undo_restores_the_file_to_the_byte_after_any_number_of_setups() {
        let resolver = ours();
        let with_resolver = DaemonSettings { resolver: Some(&resolver), ..runtime(false) };
        for before in ["{}", "", r#"{"z": 1, "default-runtime": "runc", "dns": [], "runtimes": {}}"#] {
            let (dir, path) = file(Some(before));
            for wanted in [runtime(false), runtime(true), with_resolver] {
                install(&path, wanted).unwrap();
            }
            undo(&path, &ours()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), before);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "it and its backup");
        }
    }

    #[test]
    fn a_default_that_an_earlier_release_displaced_comes_back() {
        let before = json!({ "default-runtime": "runsc", "runtimes": { "runsc": { "path": "r" } } });
        let mut current = before.clone();
        current["default-runtime"] = json!("weft");
        current["runtimes"]["weft"] = json!({ "path": RUNC });
        let (_dir, path) = file(Some(&current.to_string()));
        fs::write(with_name_suffix(&path, BACKUP_SUFFIX), before.to_string()).unwrap();
        undo(&path, &ours()).unwrap();
        assert_eq!(read(&path), before);
    }

    #[test]
    fn a_users_arguments_and_servers_beside_ours_stay() {
        let before = json!({
            "runtimes": { "weft": { "path": RUNC, "runtimeArgs": ["--debug"] } },
            "dns": ["169.254.67.83", "192.0.2.99"],
        });
        let (_dir, path) = file(Some(&before.to_string()));
        let resolver = ours();
        let with_resolver = DaemonSettings { resolver: Some(&resolver), ..runtime(false) };
        install(&path, with_resolver).unwrap();
        for key in ["runtimes", "dns"] {
            assert_eq!(read(&path)[key], before[key]);
        }
    }
}
