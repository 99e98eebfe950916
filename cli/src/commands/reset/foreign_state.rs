//! Another program's `state.json`, in a directory that was named by mistake.

use std::io::ErrorKind;
use std::path::Path;

use serde_json::Value;
use weft_api::values::decoded_lossy;
use weft_linux::system::files;

/// Returns whether this file exists and is not a weft state file. A damaged file is taken for weft's if it contains the
/// word that every state file starts with, and so is an empty file.
pub(super) fn is_foreign(path: &Path) -> bool {
    let bytes = match files::read(path, files::MAX_RECORDS_FILE_SIZE) {
        Ok(bytes) => bytes,
        Err(error) => return error.kind() == ErrorKind::FileTooLarge,
    };
    if bytes.iter().all(|byte| matches!(byte, 0 | b' ' | b'\n')) {
        return false;
    }
    let text = decoded_lossy(&bytes);
    match serde_json::from_str::<Value>(&text) {
        Ok(value) => !(value["format"].is_u64() && value["secret"].is_string()),
        Err(_) => !text.contains("\"format\""),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_state_file_is_distinguished_from_a_foreign_file_even_if_damaged() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("state.json");
        assert!(!is_foreign(&path));
        for (text, expected) in [
            (r#"{ "format": 1, "secret": "22", "targets": [] }"#, false),
            (r#"{ "format": 1, "mach"#, false),
            ("\0\0\0\0", false),
            ("", false),
            (r#"{ "version": 4, "resources": [] }"#, true),
            (r#"{ "format": "raw", "secret": "x" }"#, true),
            ("last run: yesterday", true),
        ] {
            fs::write(&path, text).unwrap();
            assert_eq!(is_foreign(&path), expected, "{text}");
        }
    }
}
