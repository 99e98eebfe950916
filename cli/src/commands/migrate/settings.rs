//! Converts Weave Net's settings into weft's configuration file, so that they apply at every later start.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, bail};
use serde_json::{Value, json};
use weft_linux::files::remove_if_present;

use super::weave_net::Report;
use crate::config_file;
use crate::output::lines;

/// The first line of a file that this module wrote.
const HEADER: &str = "# Written by `weft migrate`, from the settings of Weave Net.";
/// The file beside it with the password, which only root may read.
const PASSWORD: &str = "password";

/// Settings that are not in the report.
#[derive(Debug, Default)]
pub(super) struct Beyond<'a> {
    pub(super) password: Option<&'a str>,
    pub(super) mtu: Option<&'a str>,
    /// The hosts to connect to.
    pub(super) peers: &'a [String],
}

/// Writes the settings to the usual file.
///
/// # Errors
/// It cannot be written; a file that somebody else wrote stays as it is.
pub(super) fn write(report: &Report, beyond: &Beyond<'_>) -> anyhow::Result<()> {
    let path = Path::new(config_file::USUAL);
    match fs::read_to_string(path) {
        Ok(text) if !text.starts_with(HEADER) => bail!(
            "there is a {} already: move it away, and put into the new one afterwards what it should say",
            path.display()
        ),
        _ => {}
    }
    let folder = path.parent().unwrap_or(Path::new("/"));
    let password = folder.join(PASSWORD);
    fs::create_dir_all(folder).with_context(|| not_written(folder))?;
    if let Some(text) = beyond.password {
        put(&password, &format!("{text}\n"), 0o600)?;
    }
    put(path, &text(report, beyond, &password), 0o644)
}

/// Removes the files that were written.
pub(super) fn remove() -> anyhow::Result<()> {
    let path = Path::new(config_file::USUAL);
    if !fs::read_to_string(path).is_ok_and(|text| text.starts_with(HEADER)) {
        return Ok(());
    }
    for path in [path.to_owned(), path.with_file_name(PASSWORD)] {
        remove_if_present(&path).with_context(|| not_written(&path))?;
    }
    Ok(())
}

fn put(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let written = || -> std::io::Result<()> {
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    written().with_context(|| not_written(path))
}

fn not_written(path: &Path) -> String {
    format!("cannot write {}", path.display())
}

fn text(report: &Report, beyond: &Beyond<'_>, password: &Path) -> String {
    let router = &report.router;
    let mut settings: Vec<(&str, Value)> = vec![
        ("peers", json!(beyond.peers)),
        ("port", json!(router.port)),
        ("nickname", json!(router.nick_name)),
        ("bridge", json!(super::BRIDGE)),
        ("http-addr", json!(super::weave_net::USUAL_ADDRESS)),
    ];
    if beyond.password.is_some() {
        settings.push(("password-file", json!(password)));
    }
    if let Some(mtu) = beyond.mtu {
        settings.push(("mtu", json!(mtu)));
    }
    if let Some(trusted) = router.trusted_subnets.as_ref().filter(|t| !t.is_empty()) {
        settings.push(("trusted-subnets", json!(trusted)));
    }
    match &report.ipam {
        None => settings.push(("ipalloc-range", json!(""))),
        Some(ipam) => {
            settings.push(("ipalloc-range", json!(ipam.range)));
            if ipam.default_subnet != ipam.range {
                settings.push(("ipalloc-default-subnet", json!(ipam.default_subnet)));
            }
        }
    }
    match &report.dns {
        None => settings.push(("no-dns", json!(true))),
        Some(dns) => {
            settings.push(("dns-domain", json!(dns.domain)));
            // Running containers keep querying that address.
            settings.push(("dns-also-listen", json!(dns.address)));
        }
    }
    // The JSON form of these values is also valid TOML.
    let line = |(key, value): (&str, Value)| format!("{key} = {value}");
    format!("{HEADER}\n{}", lines(settings.into_iter().map(line)))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::LaunchArgs;
    use crate::config_file::ConfigFile;

    #[derive(Parser)]
    struct Launch {
        #[command(flatten)]
        _args: LaunchArgs,
    }

    #[test]
    fn weave_nets_settings_are_ones_of_weft() {
        let report = include_str!("../../../tests/weave-net-report.json");
        let report: Report = serde_json::from_str(report).unwrap();
        let beyond = Beyond {
            password: Some("a \"good\" one"),
            mtu: Some("8916"),
            peers: &["10.77.0.2".to_owned()],
        };
        let text = text(&report, &beyond, Path::new("/etc/weft/password"));
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("weft.toml");
        fs::write(&path, &text).unwrap();
        let file = ConfigFile::open(&path).unwrap();
        let definition = Launch::command();
        file.check(definition.get_arguments()).unwrap();
        for line in [
            "peers = [\"10.77.0.2\"]",
            "ipalloc-range = \"10.32.0.0/12\"",
            "dns-domain = \"weave.local.\"",
            "dns-also-listen = \"172.17.0.1:53\"",
            "mtu = \"8916\"",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        assert!(!text.contains("good"), "{text}");
    }
}
