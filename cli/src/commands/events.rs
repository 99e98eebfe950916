//! `weft events`: what this host has seen happen.

use std::fmt;
use std::io::ErrorKind;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use serde::Serialize;
use weft_api::monitoring::Event;
use weft_peer::rfc3339;

use crate::caller::{Caller, CommandResult};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// List what has happened, as this host has seen it
///
/// Hosts that came and went, paths and gateways that moved, problems that began and ended, and objects that changed,
/// with the admin that signed them. With --json, each line is one event.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:\n  weft events --since 12h   what happened last night")]
pub struct EventsArgs {
    /// Show only events since then: 30m, 2d, or in UTC 2026-12-30 or 2026-12-30T14:05:00Z
    #[arg(long, value_name = "TIME", value_parser = unix_time)]
    since: Option<u64>,
    /// Keep printing new events
    #[arg(short, long)]
    follow: bool,
}

pub(super) async fn run(caller: &mut Caller, args: &EventsArgs) -> CommandResult {
    let mut events = caller.client.events(0).await?;
    let mut last = 0;
    loop {
        last = events.last().map_or(last, |event| event.number);
        for event in events.into_iter().filter(|event| Some(event.time) >= args.since) {
            match caller.output.line(&Line(event)) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                written => written?,
            }
        }
        if !args.follow {
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        events = caller.client.patient().events(last).await?;
    }
}

fn unix_time(text: &str) -> Result<u64, &'static str> {
    let ago = humantime::parse_duration(text).ok().map(|ago| SystemTime::now().checked_sub(ago).unwrap_or(UNIX_EPOCH));
    let time = ago.or_else(|| {
        ["", ":00", " 00:00:00"].iter().find_map(|rest| humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok())
    });
    let time = time.ok_or("give a span such as 12h, or a time such as 2026-12-30T14:05:00Z")?;
    Ok(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

#[derive(Serialize)]
struct Line(Event);

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { time, kind, subject, text, by, .. } = &self.0;
        write!(f, "{}  {kind:7}  {subject}: {text}", rfc3339(*time))?;
        by.as_ref().map_or(Ok(()), |by| write!(f, ", signed by {by}"))
    }
}
