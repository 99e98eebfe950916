//! A table of our own that others may flush.

use super::Forwarding;
use crate::nft::{self, NftError};

/// What it should be, and how `nft` printed it when it was that.
#[derive(Debug, Default)]
pub(crate) struct SavedTable {
    script: String,
    printed: Option<String>,
}

impl SavedTable {
    /// Runs a script if it has changed or if the output of `list` has. An empty script requests nothing. Returns
    /// [`Forwarding::NowAccepted`] if it ran the script.
    pub(crate) async fn keep(
        &mut self,
        list: &'static [&'static str],
        script: String,
    ) -> Result<Forwarding, NftError> {
        if script.is_empty() {
            *self = Self::default();
            return Ok(Forwarding::NotFiltered);
        }
        let is_same = script == self.script && self.printed.is_some();
        if is_same && nft::ask(list).await.ok() == self.printed {
            return Ok(Forwarding::NotFiltered);
        }
        self.printed = None;
        nft::apply(script.clone()).await?;
        self.printed = nft::ask(list).await.ok();
        self.script = script;
        Ok(Forwarding::NowAccepted)
    }
}
