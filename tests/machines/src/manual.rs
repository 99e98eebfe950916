//! The manual's commands for installing, as a reader would copy them.

use std::fs;

use xtask::tiers::MANUAL_PAGES;
use xtask::{failed_at, project_root};

/// The text of the manual's [`MANUAL_PAGES`].
#[derive(Debug)]
pub(super) struct Manual {
    text: String,
}

impl Manual {
    pub(super) fn read() -> Result<Self, String> {
        let mut text = String::new();
        for page in MANUAL_PAGES {
            let path = project_root().join(page);
            text += &fs::read_to_string(&path).map_err(failed_at(&path))?;
        }
        Ok(Self { text })
    }

    /// Returns the first code block that contains `needle`.
    pub(super) fn commands(&self, needle: &str) -> Result<&str, String> {
        blocks(&self.text)
            .find(|block| block.contains(needle))
            .ok_or_else(|| format!("the manual has no commands with `{needle}`"))
    }

    /// Returns the first command within a sentence that contains `needle`.
    pub(super) fn inline_command(&self, needle: &str) -> Result<&str, String> {
        let mut spans = self.text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        spans.find(|span| span.contains(needle)).ok_or_else(|| format!("the manual has no command with `{needle}`"))
    }
}

/// Returns the contents of the fenced code blocks in a Markdown text.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive("\n```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')?.1.strip_suffix("```"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fenced_code_blocks_are_extracted_from_a_page() {
        let text = "# x\n\n```\none\ntwo\n```\n\nwords\n\n```sh\nthree\n```\n";
        assert_eq!(blocks(text).collect::<Vec<_>>(), ["one\ntwo\n", "three\n"]);
    }
}
