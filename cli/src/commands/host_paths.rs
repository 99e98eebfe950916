//! `weft host paths`: lists all paths to one host, and explains the choice among them.

use clap::Args;
use weft_api::paths::{HostPaths, Path, Verdict};
use weft_terminal::caller::{Caller, CommandResult};
use weft_terminal::output::ms;
use weft_terminal::table::{Table, or_dash};

/// Arguments of `host paths`.
#[derive(Debug, Clone, Args)]
pub struct PathsArgs {
    /// Name or id of the host
    #[arg(value_name = "HOST")]
    host: String,
}

pub(super) async fn show(caller: &mut Caller, args: &PathsArgs) -> CommandResult {
    let paths = caller.client.paths(&args.host).await?;
    caller.show(&paths, text)
}

fn text(paths: &HostPaths) -> String {
    let route = route(paths);
    if paths.paths.is_empty() {
        return format!("{route}\n");
    }
    let rows = paths.paths.iter().map(|path| {
        vec![
            path.address.to_string(),
            path.transport.label().to_owned(),
            or_dash(path.rtt_us.map(|rtt| ms(rtt).replace(' ', ""))),
            or_dash(path.loss.map(|loss| loss.label())),
            or_dash(path.mtu),
            or_dash(path.cost),
            verdict(path, paths),
        ]
    });
    let table = Table::new(&["ADDRESS", "TRANSPORT", "RTT", "LOSS", "MTU", "COST", "VERDICT"], rows);
    format!("{route}\n\n{}", table.text(true))
}

/// Describes the route to the host in one sentence.
fn route(paths: &HostPaths) -> String {
    let host = &paths.host;
    match (paths.route_cost, &paths.via, paths.link_cost) {
        (None, ..) => format!("No route leads to {host}; `weft host list` says why."),
        (Some(cost), None, _) => {
            format!("Frames go directly to {host}, at a cost of {cost} with the hop; no detour is cheaper.")
        }
        (Some(cost), Some(via), Some(direct)) => {
            format!("Frames go to {host} by way of {via}, at a cost of {cost}; the direct link costs {direct}.")
        }
        (Some(cost), Some(via), None) => {
            format!("Frames go to {host} by way of {via}, at a cost of {cost}; no direct link works.")
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a newer router may have more verdicts")]
fn verdict(path: &Path, all: &HostPaths) -> String {
    let text = match path.verdict {
        Verdict::InUse if path.cost.is_none() => "does not answer, nor does any other",
        Verdict::InUse if all.via.is_some() => "the link's best, but the detour is cheaper",
        Verdict::InUse => "in use",
        Verdict::NotBetter => "not cheaper by 10 or more",
        Verdict::OnTrial => "may be cheaper, and is being measured",
        Verdict::HeldDown => {
            return format!("cheaper, but was left lately: waits {} s more", path.held_down_s.unwrap_or_default());
        }
        Verdict::DropsLongPackets => "drops long packets",
        Verdict::Silent => "does not answer",
        Verdict::NotTried => "not tried: it cannot be cheaper",
        Verdict::Forbidden => "ruled out by --force-tcp",
        _ => "not in use",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_status::testing::assert_snapshot;

    use super::*;

    #[test]
    fn path_list_shows_one_row_per_path_with_its_verdict() {
        let paths = json!({ "host": "host2", "route_cost": 72, "link_cost": 72, "paths": [
            { "address": "198.51.100.2:6783", "transport": "udp", "verdict": "in_use",
              "rtt_us": 42_300, "loss": "low", "mtu": 1376, "cost": 42 },
            { "address": "192.168.1.2:6783", "transport": "udp", "verdict": "held_down", "held_down_s": 9,
              "rtt_us": 310, "loss": "low", "mtu": 1376, "cost": 0 },
            { "address": "10.8.0.2:6783", "transport": "udp", "verdict": "silent" },
            { "address": "198.51.100.2:6783", "transport": "tcp", "verdict": "not_tried" },
            { "address": "10.8.0.2:6783", "transport": "tcp", "verdict": "of_a_newer_router" },
        ]});
        assert_snapshot("host-paths.txt", &text(&serde_json::from_value(paths).unwrap()));
    }
}
