//! dockerd's configuration file: parsed as dockerd parses it, and written atomically.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde_json::{Map, Value};
use weft_linux::system::files::{self, Durability};

use super::Setup;
use crate::{beside, cannot};

/// The ending of the copy that each write leaves.
pub(super) const BACKUP: &str = ".before-weft";

/// dockerd's configuration as it is now.
#[derive(Debug)]
pub(super) struct File {
    /// Where it is in truth, if the path is a link.
    pub(super) path: PathBuf,
    /// None if there is no file.
    pub(super) json: Option<Map<String, Value>>,
    /// As it was, to the byte.
    pub(super) before: Vec<u8>,
}

impl File {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let json = match read(&path).map_err(cannot("read", &path))? {
            None => None,
            // dockerd takes an empty file for one without settings.
            Some(text) if text.trim().is_empty() => Some(Map::new()),
            Some(text) => Some(serde_json::from_str(&text).map_err(|error| {
                anyhow!(
                    "{} is not a JSON object ({error}): fix it first, dockerd does not start with it either",
                    path.display()
                )
            })?),
        };
        let before = files::read(&path, files::MAX_SETTINGS).unwrap_or_default();
        Ok(Self { path, json, before })
    }

    /// Writes another text, with a copy of the old one beside it.
    pub(super) fn replace(&self, wanted: Map<String, Value>) -> anyhow::Result<Setup> {
        if self.json.as_ref() == Some(&wanted) {
            return Ok(Setup::Unchanged);
        }
        if let Some(dir) = self.path.parent() {
            fs::create_dir_all(dir).map_err(cannot("make", dir))?;
        }
        let copy = beside(&self.path, BACKUP);
        if self.json.is_some() {
            self.put(&copy, &self.before)?;
        }
        self.write(wanted)?;
        Ok(Setup::Written(self.json.is_some().then_some(copy)))
    }

    /// Writes another text.
    pub(super) fn write(&self, wanted: Map<String, Value>) -> anyhow::Result<()> {
        let text = format!("{:#}\n", Value::Object(wanted));
        self.put(&self.path, text.as_bytes())
    }

    /// Writes the text back that was there, or takes the file away if there was none.
    pub(super) fn restore(&self) -> anyhow::Result<()> {
        match self.json {
            Some(_) => self.put(&self.path, &self.before),
            None => fs::remove_file(&self.path).map_err(cannot("delete", &self.path)),
        }
    }

    /// Writes a file with the owner and mode of this one.
    pub(super) fn put(&self, path: &Path, text: &[u8]) -> anyhow::Result<()> {
        let fresh = beside(&self.path, ".weft-new");
        let fill = |file: &mut fs::File| {
            if self.json.is_some() {
                let found = fs::metadata(&self.path)?;
                // Only root may give a file away.
                let _ = fchown(&*file, Some(found.uid()), Some(found.gid()));
                file.set_permissions(found.permissions())?;
            }
            file.write_all(text)
        };
        files::replace(path, &fresh, 0o666, Durability::Synced, fill).map_err(cannot("write", path))
    }
}

/// The text of a file in whatever encoding its first bytes name, as dockerd reads it since version 23; none if there
/// is no file. It is written in UTF-8, which all versions read.
fn read(path: &Path) -> io::Result<Option<String>> {
    let bytes = match files::read(path, files::MAX_SETTINGS) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = rest.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        String::from_utf16(&units.collect::<Vec<_>>()).ok()
    };
    let text = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        all => String::from_utf8(all.to_vec()).ok(),
    };
    let odd = || io::Error::other("it is not UTF-8: save it in that encoding");
    text.ok_or_else(odd).map(Some)
}

/// What a `daemon.json` says, for those who only look; null if there is none, or it cannot be read.
pub fn settings(path: &Path) -> Value {
    let text = read(path).ok().flatten().unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_that_editors_choose_is_read() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("daemon.json");
        assert_eq!(read(&path).unwrap(), None);
        let text = "{ \"debug\": true }\r\n";
        let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", wide(u16::to_le_bytes).as_slice()].concat(),
            [b"\xfe\xff", wide(u16::to_be_bytes).as_slice()].concat(),
        ] {
            fs::write(&path, bytes).unwrap();
            assert_eq!(read(&path).unwrap().as_deref(), Some(text));
        }
        fs::write(&path, b"{ \"debug\": \"\xe9\" }").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("UTF-8"));
    }
}
