//! Prometheus, for the tests of the alerts and the dashboard in `dist/`.

use std::path::PathBuf;

use crate::debian;

/// Returns the folder with `prometheus` and `promtool`, which are downloaded once.
pub(crate) fn programs() -> Result<PathBuf, String> {
    let root = debian::cache("prometheus")?;
    // Bookworm is the oldest release that weft is tested on, and its programs run on newer ones.
    debian::unpack("bookworm", &["prometheus"], &root)?;
    Ok(root.join("usr/bin"))
}
