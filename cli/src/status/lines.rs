//! Labelled lines, as at the start of `weft status`.

use std::fmt::{Display, Write};

/// Lines with right-aligned labels.
#[derive(Default)]
pub(crate) struct Lines(pub(crate) String);

impl Lines {
    /// Begins the part about a service.
    pub(crate) fn service(&mut self, name: &str) {
        self.blank();
        self.line("Service", name);
    }

    pub(crate) fn line(&mut self, label: &str, value: impl Display) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "{label:>LABEL$}: {value}");
    }

    pub(crate) fn blank(&mut self) {
        self.0.push('\n');
    }
}

/// The longest label, `TrustedSubnets`, and the blank Weave Net put before it.
const LABEL: usize = 15;
