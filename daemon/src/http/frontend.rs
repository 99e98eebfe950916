//! The output that the router's pages share with the command line, so that a page and its command show the same.

use std::pin::Pin;

use serde_json::Value;
use serde_json::value::RawValue;
use weft_api::{Cidr, Client, Report};

/// The output of the commands that the router also serves over HTTP. Whoever launches a router provides it.
pub trait Frontend: Sync {
    /// Returns the text of `weave status` or of one of its parts, or `None` if no part has this name.
    fn weave_status(&self, report: &Report, part: Option<&str>) -> Option<String>;

    /// Returns the JSON of `weave report`.
    fn weave_report(&self, report: &Report) -> Value;

    /// Returns the addresses on this host by holder, under the ids that Weave Net uses. A `holder` selects one of them.
    fn weave_addresses(&self, report: &Report, holder: Option<&str>) -> Vec<(String, Vec<Cidr>)>;

    /// Returns the addresses at which the proxy for Docker's API listens, or `None` if it does not run.
    fn proxy_addresses(&self) -> Option<Vec<String>>;

    /// Passes each new flow to `show`, as the JSON of `weft debug watch`. Ends only with the reason why it cannot go on.
    fn watch_flows<'a>(&self, router: &'a Client, show: &'a dyn Fn(Box<RawValue>)) -> Watch<'a>;
}

/// The future of [`Frontend::watch_flows`].
pub type Watch<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>;
