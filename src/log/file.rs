//! The router's log file, which is kept short by rotating it to `weft.log.1`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::format::stderr;

/// The size in bytes above which the file is rotated.
const MOST: u64 = 1 << 20;

/// Standard error, and the log file if standard error points to it. `weft launch` arranges that; a foreground run may
/// not.
pub(super) struct Output {
    file: Option<(File, PathBuf)>,
}

impl Output {
    /// The log file, if it is one, has one of these paths.
    pub(super) fn new(paths: &[PathBuf]) -> Self {
        let file = paths.iter().find_map(|at| Some((own(at)?, at.clone())));
        Self { file }
    }
}

/// What standard error writes to, if that is the file with this path.
fn own(path: &Path) -> Option<File> {
    let (file, this) = stderr().ok()?;
    let that = fs::metadata(path).ok()?;
    ((this.dev(), this.ino()) == (that.dev(), that.ino())).then_some(file)
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some((file, path)) = &self.file {
            // Keep writing even if rotation fails, for example on a full disk.
            let _ = shorten(file, path);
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
pub(crate) fn shorten(file: &File, path: &Path) -> io::Result<()> {
    if file.metadata()?.len() > MOST {
        fs::copy(path, path.with_extension("log.1"))?;
        file.set_len(0)?;
    }
    Ok(())
}

/// Checks that a log file has room for the router's exit reason, which would be lost on a full disk.
pub(crate) fn try_out(mut file: &File) -> io::Result<()> {
    let len = file.metadata()?.len();
    let written = file.write_all(&[b'\n'; LAST_WORDS]);
    file.set_len(len).and(written)
}

/// Bytes of the longest reason.
const LAST_WORDS: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_file_begins_anew_and_keeps_what_was_in_it_beside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weft.log");
        let open = || File::options().create(true).append(true).open(&path).unwrap();
        let (file, mut other) = (open(), open());
        let long = vec![b'x'; usize::try_from(MOST).unwrap()];
        other.write_all(&long).unwrap();
        shorten(&file, &path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), MOST);
        other.write_all(b"y").unwrap();
        shorten(&file, &path).unwrap();
        other.write_all(b"new\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new\n");
        let before = fs::read(folder.path().join("weft.log.1")).unwrap();
        assert_eq!(before, [&long[..], b"y"].concat());
    }
}
