//! `weft events`: what this host has seen happen.

use std::fmt;
use std::io::ErrorKind;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use serde::Serialize;
use weft_api::monitoring::Event;
use weft_api::time::rfc3339;
use weft_terminal::caller::{Caller, CommandResult};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
const SECONDS_PER_DAY: i64 = 86_400;

/// List what has happened, as this host has seen it
///
/// Hosts that came and went, paths and gateways that moved, problems that began and ended, and objects that changed,
/// with the admin that signed them. With --json, each line is one event.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:\n  weft events --since 12h   what happened last night")]
pub struct EventsArgs {
    /// Show only events since then: 30m, 2d, 02:00, 2026-12-30 or 2026-12-30T14:05:00+01:00; UTC by default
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
    parse_time(text, seconds(SystemTime::now()))
        .ok_or("give a span such as 12h, or a time such as 02:00 or 2026-12-30T14:05:00Z")
}

/// Parses a span before `now`, a date, or the last moment with a time of day.
fn parse_time(text: &str, now: u64) -> Option<u64> {
    if let Ok(ago) = humantime::parse_duration(text) {
        return Some(now.saturating_sub(ago.as_secs()));
    }
    let (text, offset) = split_offset(text).unwrap_or((text.trim_end_matches('Z'), 0));
    match time_of_day(text) {
        Some(time) => now.checked_sub((now as i64 + offset - time).rem_euclid(SECONDS_PER_DAY) as u64),
        None => date(text)?.checked_add_signed(-offset),
    }
}

/// Splits an offset from UTC off a time, and returns it in seconds.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let (time, offset) = text.split_at(text.rfind(['+', '-'])?);
    let seconds = time_of_day(&offset[1..])?;
    Some((time, if offset.starts_with('-') { -seconds } else { seconds }))
}

fn time_of_day(text: &str) -> Option<i64> {
    date(&format!("1970-01-01T{text}"))?.try_into().ok()
}

fn date(text: &str) -> Option<u64> {
    ["", ":00", " 00:00:00"]
        .iter()
        .find_map(|rest| humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok())
        .map(seconds)
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_span_a_date_or_the_last_such_time_of_day() {
        let now = date("2026-12-30T10:00").unwrap();
        for (text, expected) in [
            ("90m", "2026-12-30T08:30"),
            ("02:00", "2026-12-30T02:00"),
            ("23:15", "2026-12-29T23:15"),
            ("02:00-05:00", "2026-12-30T07:00"),
            ("2026-12-03", "2026-12-03T00:00"),
            ("2026-12-03T14:05:00+01:00", "2026-12-03T13:05"),
        ] {
            assert_eq!(parse_time(text, now), Some(date(expected).unwrap()), "{text}");
        }
        assert_eq!(parse_time("25:00", now), None);
    }
}
