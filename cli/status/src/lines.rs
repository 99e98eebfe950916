//! Labelled lines, as at the start of `weft status`.

use std::fmt::{Display, Write};

/// Lines with right-aligned labels.
#[derive(Default)]
pub struct Lines(pub String);

impl Lines {
    /// Starts a section with a blank line and the heading `Service: NAME`.
    pub fn service(&mut self, name: &str) {
        self.blank();
        self.line("Service", name);
    }

    /// Adds a value behind its label.
    pub fn line(&mut self, label: &str, value: impl Display) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "{label:>LABEL_WIDTH$}: {value}");
    }

    /// Adds an empty line.
    pub fn blank(&mut self) {
        self.0.push('\n');
    }
}

/// The width of the longest label, `TrustedSubnets`, and the blank Weave Net put before it.
const LABEL_WIDTH: usize = 15;
