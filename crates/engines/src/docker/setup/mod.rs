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

use crate::docker::proxy::{RUNTIME, is_runc};
use crate::docker::runtime::NAME;
use crate::{beside, cannot, take_object};

pub use file::settings;
use file::{BACKUP, File};
use resolver::Note;
pub use resolver::{Resolver, domains_of_host, servers_of_host};
pub use users::users_of_runtime;

/// What is put into the configuration.
#[derive(Debug, Clone, Copy)]
pub struct DaemonSettings<'a> {
    /// The program that is the runtime.
    pub runtime: &'a Path,
    /// Whether it is the runtime of all containers, where none is named.
    pub default: bool,
    /// weft's resolver, if all containers should use it.
    pub resolver: Option<&'a Resolver>,
}

/// The result of changing the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setup {
    /// It was already correct.
    Unchanged,
    /// The file was written; this is a copy of it as it was, if there was one.
    Written(Option<PathBuf>),
    /// Nothing else was in the file, so it is gone.
    Removed,
}

/// Makes the runtime's name for this program, a link beside it.
///
/// # Errors
/// Something else has that name, or the directory cannot be written.
pub fn link(program: &Path) -> anyhow::Result<PathBuf> {
    let link = program.with_file_name(NAME);
    let own = fs::metadata(program).map_err(cannot("read", program))?;
    match fs::metadata(&link) {
        Ok(found) if (found.dev(), found.ino()) == (own.dev(), own.ino()) => Ok(link),
        Ok(_) if !stand_in::is_script(&link) => {
            bail!("{} is not this program: remove it, or put the weft program into another directory", link.display())
        }
        Ok(_) | Err(_) => {
            // A dangling link was left by a program that no longer exists.
            let fresh = link.with_extension(format!("{}", std::process::id()));
            let name = program.file_name().unwrap_or_default();
            files::replace_entry(&link, &fresh, |fresh| symlink(name, fresh)).map_err(cannot("make", &link))?;
            Ok(link)
        }
    }
}

/// The changes made by [`install`], kept until dockerd is known to accept them.
#[derive(Debug)]
pub struct Installed {
    file: File,
    note: Note,
    /// The result.
    pub done: Setup,
}

impl Installed {
    /// Puts the configuration back as it was.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn give_up(&self) -> anyhow::Result<()> {
        self.note.write(self.note.added.as_ref())?;
        if !self.file.json.as_ref().is_some_and(has_runtime) {
            original::remove(&self.file.path)?;
        }
        match self.done {
            Setup::Unchanged => Ok(()),
            Setup::Written(_) | Setup::Removed => self.file.restore(),
        }
    }
}

/// Puts what is wanted into dockerd's configuration. `flags` are those that a running dockerd was started with.
///
/// # Errors
/// Existing settings conflict, or the file is unusable; it is then unchanged.
pub fn install(config: &Path, wanted: DaemonSettings<'_>, flags: &[String]) -> anyhow::Result<Installed> {
    let file = File::open(config)?;
    let note = Note::of(&file.path);
    let mut json = file.json.clone().unwrap_or_default();
    refuse_displacing(&json, wanted, &file.path)?;
    let is_first = !has_runtime(&json);
    // dockerd takes this one setting from both.
    change_runtimes(&mut json, |runtimes| {
        let mut entry = take_object(runtimes, RUNTIME);
        // Arguments for the program under its other name would mean something else.
        if program_of(&entry) != Some(NAME) {
            entry.clear();
        }
        entry.insert(PATH.to_owned(), json!(wanted.runtime.to_string_lossy()));
        runtimes.insert(RUNTIME.to_owned(), Value::Object(entry));
    });
    if wanted.default {
        json.insert(DEFAULT.to_owned(), json!(RUNTIME));
    }
    let added = match wanted.resolver {
        Some(resolver) => {
            let added = resolver::add(&mut json, resolver, note.added.as_ref());
            let others = || {
                format!(
                    "{} has `dns` servers of yours, of which Docker would ask only the first that answers: put weft's there yourself (`weft env --dns-args` says which), or leave --dns out",
                    file.path.display()
                )
            };
            Some(added.with_context(others)?)
        }
        None => None,
    };
    for (flag, asked) in ALSO_FLAGS {
        // dockerd does not start with a setting that it has from both.
        ensure!(
            !json.contains_key(flag) || !flags.iter().any(|given| given == flag),
            "dockerd was started with --{flag}, and would not start again if {} set `{flag}` too: take the flag out of what starts dockerd (its unit, or /etc/default/docker) and restart it first, or leave --{asked} out",
            file.path.display()
        );
    }
    if is_first {
        original::save(&file)?;
    }
    let done = file.replace(json)?;
    let installed = Installed { file, note, done };
    if let Some(added) = &added {
        if let Err(error) = installed.note.write(Some(added)) {
            installed.give_up()?;
            return Err(error);
        }
    }
    Ok(installed)
}

/// Refuses to take the place of a runtime that is not weft's.
fn refuse_displacing(config: &Map<String, Value>, wanted: DaemonSettings<'_>, path: &Path) -> anyhow::Result<()> {
    let path = path.display();
    ensure!(
        !has_foreign_runtime(config),
        "{path} has a runtime \"{RUNTIME}\" that is another program: rename or delete it there first"
    );
    let default = default_of(config).unwrap_or_default();
    ensure!(
        !wanted.default || is_runc(default),
        "{path} makes {default:?} the default runtime, and with weft's new containers would run in plain runc instead: leave --default-runtime out, or first delete `{DEFAULT}` there"
    );
    Ok(())
}

fn has_runtime(config: &Map<String, Value>) -> bool {
    runtime_of(config).is_some()
}

/// Whether the runtime of our name is another program.
fn has_foreign_runtime(config: &Map<String, Value>) -> bool {
    runtime_of(config).is_some_and(|entry| !matches!(program_of(entry), Some(NAME | "weft")))
}

fn runtime_of(config: &Map<String, Value>) -> Option<&Map<String, Value>> {
    config.get(RUNTIMES)?.get(RUNTIME)?.as_object()
}

/// The file name of a runtime's program.
fn program_of(entry: &Map<String, Value>) -> Option<&str> {
    entry.get(PATH)?.as_str()?.rsplit('/').next()
}

fn default_of(config: &Map<String, Value>) -> Option<&str> {
    config.get(DEFAULT)?.as_str()
}

/// The default runtime before ours, according to the latest copy of the configuration that has another or none.
fn former_default(now: &Map<String, Value>, path: &Path) -> Option<String> {
    let mut copies =
        [File::open(&beside(path, BACKUP)).ok(), original::load(path)].into_iter().filter_map(|copy| copy?.json);
    let copy = copies.find(|copy| default_of(copy) != Some(RUNTIME))?;
    let former = default_of(&copy)?;
    // dockerd does not start with a default that it does not know. A name with dots is a shim's, and needs no entry.
    let is_listed = now.get(RUNTIMES).is_some_and(|all| all.get(former).is_some());
    (is_listed || is_runc(former) || former.contains('.')).then(|| former.to_owned())
}

/// Removes the runtime and resolver in two steps: an interim file for a running dockerd to reload, then the final one.
///
/// On reload, dockerd changes only the settings present in the file. If our runtime was the default and no other is
/// named, it stays the default although it is no longer defined, which crashes Docker 20.10.
#[derive(Debug)]
pub struct Undo {
    file: File,
    note: Note,
    wanted: Option<Map<String, Value>>,
}

impl Undo {
    /// Plans it; nothing is written yet. The runtime is kept, but not as the default, where containers have it still. The
    /// default before ours comes back. The resolver counts where
    /// an earlier release added it, which did not note what it added.
    pub fn plan(config: &Path, resolver: &Resolver, keep_runtime: bool) -> anyhow::Result<Self> {
        let file = File::open(config)?;
        let note = Note::of(&file.path);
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
                    Some(former) => wanted.insert(DEFAULT.to_owned(), json!(former)),
                    None => wanted.remove(DEFAULT),
                };
            }
            let unnoted = Resolver { searched: Vec::new(), ..resolver.clone() };
            resolver::remove(wanted, note.added.as_ref().unwrap_or(&unnoted));
        }
        Ok(Self { file, note, wanted })
    }

    /// Where the resolver is taken out, the servers that stay: somebody else's, or the host's of an earlier day.
    pub fn other_servers(&self) -> Option<Vec<String>> {
        let (now, wanted) = (self.file.json.as_ref()?, self.wanted.as_ref()?);
        let left = resolver::servers(wanted);
        (left != resolver::servers(now)).then_some(left)
    }

    /// Writes what a dockerd that runs is to read before [`Undo::finish`]; false if there is nothing for it to read.
    ///
    /// # Errors
    /// The file cannot be written; it is as it was then.
    pub fn write_for_reload(&self) -> anyhow::Result<bool> {
        let (Some(now), Some(wanted)) = (&self.file.json, &self.wanted) else {
            return Ok(false);
        };
        if now == wanted {
            return Ok(false);
        }
        let mut message = wanted.clone();
        for (key, none) in [(DEFAULT, json!(DOCKERS_OWN)), (RUNTIMES, json!({}))] {
            if now.contains_key(key) && !message.contains_key(key) {
                message.insert(key.to_owned(), none);
            }
        }
        self.file.write(message)?;
        Ok(true)
    }

    /// Writes what stays: the original to the byte, unless somebody changed a setting since. A file of ours alone goes.
    pub fn finish(self) -> anyhow::Result<Setup> {
        self.note.write(None)?;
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
        let is_same = |json: &Map<String, Value>| original::is_equivalent(json, &wanted);
        let original = original::load(&self.file.path);
        if let Some(original) = original.filter(|file| file.json.as_ref().is_some_and(is_same)) {
            let done = self.file.replace(wanted)?;
            self.file.put(&self.file.path, &original.before)?;
            return Ok(done);
        }
        if wanted.is_empty() && self.file.json.as_ref().is_some_and(|json| !json.is_empty()) {
            let path = &self.file.path;
            fs::remove_file(path).map_err(cannot("delete", path))?;
            return Ok(Setup::Removed);
        }
        self.file.replace(wanted)
    }

    /// Puts the file back as it was.
    pub fn give_up(self) -> anyhow::Result<()> {
        self.file.restore()
    }
}

/// Changes the runtimes; the list goes with the last of them.
fn change_runtimes(config: &mut Map<String, Value>, change: impl FnOnce(&mut Map<String, Value>)) {
    let mut runtimes = take_object(config, RUNTIMES);
    change(&mut runtimes);
    if !runtimes.is_empty() {
        config.insert(RUNTIMES.to_owned(), Value::Object(runtimes));
    }
}

/// dockerd's configuration unless it was told otherwise.
pub const DAEMON_JSON: &str = "/etc/docker/daemon.json";
const RUNTIMES: &str = "runtimes";
const PATH: &str = "path";
const DEFAULT: &str = "default-runtime";
/// Our settings that dockerd does not take from both file and command line, and which option of ours asks for them.
const ALSO_FLAGS: [(&str, &str); 3] = [(DEFAULT, DEFAULT), (resolver::SERVERS, "dns"), (resolver::SEARCHED, "dns")];
/// The runtime dockerd has without any setting.
const DOCKERS_OWN: &str = "runc";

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
    fn the_runtime_is_added_and_all_else_stays() {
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
    fn a_file_of_ours_alone_comes_and_goes() {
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
    fn a_dockerd_that_runs_is_told_what_to_forget() {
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
    fn a_runtime_that_containers_have_stays_but_not_as_the_default() {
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
    fn what_cannot_be_read_is_not_written() {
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
    fn what_dockerd_does_not_take_is_taken_back() {
        let (dir, path) = file(None);
        let resolver = ours();
        let with_resolver = DaemonSettings { resolver: Some(&resolver), ..runtime(true) };
        let files = || fs::read_dir(dir.path()).unwrap().count();
        super::install(&path, with_resolver, &[]).unwrap().give_up().unwrap();
        assert_eq!(files(), 0);
        let before = "{ \"debug\": true }";
        fs::write(&path, before).unwrap();
        super::install(&path, with_resolver, &[]).unwrap().give_up().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), before);
    }

    #[test]
    fn the_hosts_servers_go_with_ours_though_it_has_others_by_then() {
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

        // An earlier release left no note.
        let old = json!({ "dns": ["169.254.67.83", "192.0.2.53"], "dns-search": ["weft.local"] });
        fs::write(&path, old.to_string()).unwrap();
        let plan = Undo::plan(&path, &ours(), false).unwrap();
        assert_eq!(plan.other_servers(), Some(vec!["192.0.2.53".to_owned()]));
    }

    #[test]
    fn the_program_gets_its_other_name_once() {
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
        let mut now = before.clone();
        now["default-runtime"] = json!("weft");
        now["runtimes"]["weft"] = json!({ "path": RUNC });
        let (_dir, path) = file(Some(&now.to_string()));
        fs::write(beside(&path, BACKUP), before.to_string()).unwrap();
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
