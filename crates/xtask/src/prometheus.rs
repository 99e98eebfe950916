//! Prometheus, for the tests of the alerts and the dashboard in `dist/`.

use std::path::PathBuf;

use crate::debian;

/// The folder with `prometheus` and `promtool`; none where Debian's package cannot be had.
pub(crate) fn programs() -> Option<PathBuf> {
    let programs = || {
        let root = debian::cache("prometheus")?;
        // The oldest release that weft is tested on: its programs run on newer ones.
        debian::unpack("bookworm", &["prometheus"], &root)?;
        Ok::<_, String>(root.join("usr/bin"))
    };
    programs().inspect_err(|why| println!("xtask: there is no Prometheus: {why}")).ok()
}
