//! The file of the address book, in the router's state directory: which container has had each address last.

use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;

use weft_linux::system::files::{self, Durability};
use weft_plugin::Entry;

use crate::files::read_json;

/// The name of the book's file in the state directory. Its temporary files start with this name too.
pub const ADDRESS_BOOK_FILE: &str = "docker-addresses.json";

/// Returns the addresses that Docker's containers have had on the host with this state directory, the oldest first.
pub fn former_addresses(state_dir: &Path) -> Vec<IpAddr> {
    read(state_dir).into_iter().flatten().map(|entry| entry.addr).collect()
}

/// Reads the book; `None` if the file is missing or damaged. Docker's list of containers makes up for most of it.
pub(super) fn read(state_dir: &Path) -> Option<Vec<Entry>> {
    read_json(&state_dir.join(ADDRESS_BOOK_FILE))
}

/// Saves the book, and waits for the disk unless the file has it already.
pub(super) fn save(state_dir: &Path, book: &[Entry]) -> io::Result<()> {
    if read(state_dir).is_some_and(|saved| saved == book) {
        return Ok(());
    }
    let path = state_dir.join(ADDRESS_BOOK_FILE);
    let temporary = path.with_added_extension(std::process::id().to_string());
    let text = serde_json::to_vec(book)?;
    files::replace(&path, &temporary, 0o600, Durability::Synced, |file| file.write_all(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_book_of_release_0_5_0_is_read_whole_and_written_the_same() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/0.5.0/certificates");
        let book = read(&dir).unwrap();
        assert_eq!(book.iter().find(|entry| entry.addr.to_string() == "172.16.166.216").unwrap().name, "shop-db-1");
        let copy = tempfile::tempdir().unwrap();
        save(copy.path(), &book).unwrap();
        let text = |dir: &Path| std::fs::read_to_string(dir.join(ADDRESS_BOOK_FILE)).unwrap();
        assert_eq!(text(copy.path()), text(&dir));
    }
}
