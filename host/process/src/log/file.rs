//! The router's log file, which is kept short by rotating it to `weft.log.1`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::format::stderr;

/// The size in bytes above which the file is rotated.
const MAX_LOG_FILE_SIZE: u64 = 1 << 20;

/// Standard error, and the log file if standard error points to it. `weft launch` arranges that; a foreground run may
/// not.
pub(super) struct Output {
    file: Option<(File, PathBuf)>,
}

impl Output {
    /// Creates the output, which rotates standard error if that is the file at one of these paths.
    pub(super) fn new(paths: &[PathBuf]) -> Self {
        let file = paths.iter().find_map(|at| Some((stderr_if_at(at)?, at.clone())));
        Self { file }
    }
}

/// Returns the file that standard error writes to, if it is the one at this path.
fn stderr_if_at(path: &Path) -> Option<File> {
    let (file, stderr_metadata) = stderr().ok()?;
    let path_metadata = fs::metadata(path).ok()?;
    ((stderr_metadata.dev(), stderr_metadata.ino()) == (path_metadata.dev(), path_metadata.ino())).then_some(file)
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some((file, path)) = &self.file {
            // Keep writing even if rotation fails, for example on a full disk.
            let _ = rotate_if_long(file, path);
        }
        io::stderr().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Rotates a log file if it is too long. Processes that have it open for appending keep writing to it.
///
/// # Errors
/// The contents cannot be copied; the file is left unchanged.
pub fn rotate_if_long(file: &File, path: &Path) -> io::Result<()> {
    if file.metadata()?.len() > MAX_LOG_FILE_SIZE {
        fs::copy(path, path.with_extension("log.1"))?;
        file.set_len(0)?;
    }
    Ok(())
}

/// Checks that a log file has room for the router's exit reason, which would be lost on a full disk.
pub fn check_free_space(mut file: &File) -> io::Result<()> {
    let len = file.metadata()?.len();
    let written = file.write_all(&[b'\n'; MAX_EXIT_REASON_LEN]);
    file.set_len(len).and(written)
}

/// The space that is checked for the router's exit reason, in bytes.
const MAX_EXIT_REASON_LEN: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_file_is_rotated_and_its_contents_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weft.log");
        let file = File::options().create(true).append(true).open(&path).unwrap();
        let mut other = File::options().append(true).open(&path).unwrap();
        let long = vec![b'x'; usize::try_from(MAX_LOG_FILE_SIZE).unwrap()];
        other.write_all(&long).unwrap();
        rotate_if_long(&file, &path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), MAX_LOG_FILE_SIZE);
        other.write_all(b"y").unwrap();
        rotate_if_long(&file, &path).unwrap();
        other.write_all(b"new\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new\n");
        let before = fs::read(folder.path().join("weft.log.1")).unwrap();
        assert_eq!(before, [&long[..], b"y"].concat());
    }
}
