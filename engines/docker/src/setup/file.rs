//! dockerd's configuration file: parsed as dockerd parses it, and written atomically.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde_json::{Map, Value};
use weft_linux::system::files::{self, Durability};

use super::Setup;
use crate::files::{io_error_context, with_name_suffix};

/// The suffix of the backup copy that each change of dockerd's configuration leaves.
pub(super) const BACKUP_SUFFIX: &str = ".before-weft";

/// dockerd's configuration file, as it was when it was opened.
#[derive(Debug)]
pub(super) struct File {
    /// The file's path, with symbolic links resolved.
    pub(super) path: PathBuf,
    /// The parsed settings; `None` if the file does not exist.
    pub(super) json: Option<Map<String, Value>>,
    /// The file's exact bytes when it was opened.
    pub(super) before: Vec<u8>,
}

impl File {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let json = match read(&path).map_err(io_error_context("read", &path))? {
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
        let before = match json {
            Some(_) => files::read(&path, files::MAX_SETTINGS_FILE_SIZE).map_err(io_error_context("read", &path))?,
            None => Vec::new(),
        };
        Ok(Self { path, json, before })
    }

    /// Writes new settings if they differ, and keeps a backup of the old file beside it.
    pub(super) fn replace(&self, wanted: Map<String, Value>) -> anyhow::Result<Setup> {
        if self.json.as_ref() == Some(&wanted) {
            return Ok(Setup::Unchanged);
        }
        if let Some(dir) = self.path.parent() {
            fs::create_dir_all(dir).map_err(io_error_context("make", dir))?;
        }
        let copy = with_name_suffix(&self.path, BACKUP_SUFFIX);
        if self.json.is_some() {
            self.put(&copy, &self.before)?;
        }
        self.write(wanted)?;
        Ok(Setup::Written(if self.json.is_some() { Some(copy) } else { None }))
    }

    /// Writes new settings without making a backup.
    pub(super) fn write(&self, wanted: Map<String, Value>) -> anyhow::Result<()> {
        let text = format!("{:#}\n", Value::Object(wanted));
        self.put(&self.path, text.as_bytes())
    }

    /// Restores the file's content from when it was opened, or deletes the file if it did not exist then.
    pub(super) fn restore(&self) -> anyhow::Result<()> {
        match self.json {
            Some(_) => self.put(&self.path, &self.before),
            None => fs::remove_file(&self.path).map_err(io_error_context("delete", &self.path)),
        }
    }

    /// Writes `text` to `path` atomically, with the owner and mode of the configuration file.
    pub(super) fn put(&self, path: &Path, text: &[u8]) -> anyhow::Result<()> {
        let temporary = with_name_suffix(&self.path, ".weft-new");
        files::replace(path, &temporary, 0o666, Durability::Synced, |file| {
            if self.json.is_some() {
                let metadata = fs::metadata(&self.path)?;
                // Only root may change a file's owner.
                let _ = fchown(&*file, Some(metadata.uid()), Some(metadata.gid()));
                file.set_permissions(metadata.permissions())?;
            }
            file.write_all(text)
        })
        .map_err(io_error_context("write", path))
    }
}

/// Reads a file in the encoding that its byte order mark names, as dockerd does since version 23. Returns `None` if
/// there is no file. weft writes it back in UTF-8, which all versions read.
fn read(path: &Path) -> io::Result<Option<String>> {
    match files::read_text(path, files::MAX_SETTINGS_FILE_SIZE) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Returns the settings in a `daemon.json`, for callers that only read them. Returns null if the file is missing or
/// invalid.
pub fn settings(path: &Path) -> Value {
    let text = read(path).ok().flatten().unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_with_byte_order_marks_are_read() {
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
