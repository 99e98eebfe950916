//! Logging setup: the level and format at startup, and level changes at run time.

use std::env;
use std::io::{self, IsTerminal};
use std::process::Command;
use std::sync::OnceLock;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{self, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::{Handle, Layer as Changeable};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};
use weft_api::types::LogLevel;
use weft_api::values::one_line;
use weft_settings::parse::LogFormat;

static FILTER: OnceLock<Handle<Targets, Registry>> = OnceLock::new();
static FORMAT: OnceLock<LogFormat> = OnceLock::new();
/// The variable by which processes that we start learn the format; `launch` reads it, too.
const FORMAT_VARIABLE: &str = "WEFT_LOG_FORMAT";

/// Sends lines of this level and above to `writer` from now on.
pub fn begin<W>(level: LogLevel, format: LogFormat, writer: W)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = Changeable::new(filter(level));
    let lines = fmt::layer().with_target(false).with_ansi(io::stderr().is_terminal()).with_writer(writer);
    let lines = match format {
        LogFormat::Text => lines.fmt_fields(OneLine).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_ansi(false).boxed(),
    };
    // In a test several routers may begin in one process: the first one's log is all there is.
    if tracing_subscriber::registry().with(lines.with_filter(filter)).try_init().is_ok() {
        let _ = FILTER.set(handle);
        let _ = FORMAT.set(format);
    }
}

/// Formats a message and its fields as one line, whatever text of users and other hosts they quote.
struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(&text))
    }
}

/// Starts logging to standard error in a child of the router, in the router's format.
pub fn begin_on_stderr(level: LogLevel) {
    let format = env::var(FORMAT_VARIABLE).ok().and_then(|format| format.parse().ok());
    begin(level, format.unwrap_or(LogFormat::Text), io::stderr);
}

/// Makes a child process log in our format.
pub fn pass_format_on(command: &mut Command) {
    if FORMAT.get() == Some(&LogFormat::Json) {
        command.env(FORMAT_VARIABLE, "json");
    }
}

/// Changes the log level at run time.
///
/// # Errors
/// This process has no log.
pub fn set_level(level: LogLevel) -> Result<(), &'static str> {
    let handle = FILTER.get().ok_or("this router does not log")?;
    let changed = handle.reload(filter(level));
    changed.map_err(|_| "this router does not log any more")
}

/// Lets only weft's own events pass. Libraries log malformed input, with which a container could flood the log.
fn filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
    };
    Targets::new().with_target("weft", level)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn only_wefts_own_events_are_logged() {
        let filter = filter(LogLevel::Info);
        assert!(filter.would_enable(module_path!(), &Level::INFO));
        assert!(!filter.would_enable(module_path!(), &Level::DEBUG));
        assert!(!filter.would_enable("hickory_proto::rr::rdata::opt", &Level::WARN));
    }
}
