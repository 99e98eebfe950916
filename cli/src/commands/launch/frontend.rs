//! The output of commands that a router also serves on its pages.

use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use weft_api::{Cidr, Client, Report};
use weft_daemon::{Frontend, Watch};
use weft_status as status;
use weft_terminal::output::{Paint, with_causes};
use weft_weave as weave;

use crate::commands::watch::{FlowRecord, WatchArgs, watch};

/// The commands of this program, as the router's [`Frontend`].
pub(super) struct Commands;

impl Frontend for Commands {
    fn weave_status(&self, report: &Report, part: Option<&str>) -> Option<String> {
        let router = &report.router;
        match part {
            None => Some(weave::status::overview(report)),
            Some("targets") => Some(status::targets(&router.targets)),
            Some("connections") => Some(weave::status::connections(&router.connections)),
            Some("peers") => Some(status::peers(&router.peers, Paint::Plain)),
            Some("dns") => Some(report.dns.as_ref().map_or_default(status::names)),
            Some("ipam") => Some(weave::status::ipam(report)),
            Some(_) => None,
        }
    }

    fn weave_report(&self, report: &Report) -> Value {
        weave::report(report)
    }

    fn weave_addresses(&self, report: &Report, holder: Option<&str>) -> Vec<(String, Vec<Cidr>)> {
        let mut owned = weave::owned(report);
        if let Some(holder) = holder {
            owned.retain(|(id, _)| weave::to_weft_holder(id) == weave::to_weft_holder(holder));
        }
        owned
    }

    fn proxy_addresses(&self) -> Option<Vec<String>> {
        weave::proxy_addresses()
    }

    fn watch_flows<'a>(&self, router: &'a Client, show: &'a dyn Fn(Box<RawValue>)) -> Watch<'a> {
        let show_flow = move |flow: &FlowRecord| {
            // Every connection by name begins with a query, so those would crowd out the rest.
            if !flow.is_answered_query()
                && let Ok(json) = to_raw_value(flow)
            {
                show(json);
            }
            true
        };
        Box::pin(
            async move { watch(router, &WatchArgs::default(), show_flow).await.map_err(|error| with_causes(&error)) },
        )
    }
}
