//! Log lines on their way to standard error, which may be a file on a disk that is slow, full or gone.
//!
//! Lines are queued, and a thread writes them. If the queue is full, lines are dropped and counted, so a disk that
//! hangs neither blocks a caller nor fills the memory.
//!
//! Untrusted senders can trigger log lines, so each call site is rate-limited per minute and long lines are truncated.

pub mod file;
mod format;
mod setup;

use std::collections::HashMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use self::format::Format;
pub use self::format::error_priority;
pub use self::format::{is_journal, stderr};
pub use self::setup::{begin, begin_on_stderr, pass_format_on, set_level};

/// The most lines that may wait to be written. Further ones are dropped.
const MAX_QUEUED_LINES: usize = 4096;
/// The most lines that each call site may log per [`RATE_LIMIT_WINDOW`]. Debug lines are not limited.
const MAX_LINES_PER_CALL_SITE: u32 = 30;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(60);
/// The longest wait for the last lines to be written before the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Entry {
    Line(Vec<u8>),
    /// Dropped once all earlier lines are written.
    Flush {
        _done: SyncSender<()>,
    },
}

/// A handle to the logging thread.
#[derive(Clone)]
pub struct Log {
    format: Format,
    entries: SyncSender<Entry>,
    dropped: Arc<AtomicU64>,
    /// The start of each call site's window, and its number of lines since then.
    call_sites: Arc<Mutex<HashMap<Identifier, (Instant, u32)>>>,
}

/// The writer for one log line.
pub struct Line<'a> {
    log: &'a Log,
    rate_limit: RateLimit,
    level: Level,
}

/// The rate limit's decision about one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RateLimit {
    Allowed,
    /// The line is written, and later ones from its call site are suppressed for the rest of the window.
    LastAllowed,
    Suppressed,
}

static LOG: OnceLock<Log> = OnceLock::new();

impl Log {
    /// Starts this process's log. Its thread writes JSON or text lines to standard error, and rotates that if it is one
    /// of the files in `log_files`.
    pub fn start(log_files: &[PathBuf], json: bool) -> io::Result<Self> {
        let log = Self::to(file::Output::new(log_files), Format::of_stderr(json))?;
        Ok(LOG.get_or_init(|| log).clone())
    }

    fn to(out: impl Write + Send + 'static, format: Format) -> io::Result<Self> {
        let (entries, written) = sync_channel(MAX_QUEUED_LINES);
        let dropped = Arc::new(AtomicU64::new(0));
        let missing = dropped.clone();
        let thread = thread::Builder::new().name("weft-log".to_owned());
        thread.spawn(move || write_all(out, format, &written, &missing))?;
        Ok(Self { format, entries, dropped, call_sites: Arc::default() })
    }

    /// Counts a line from this call site, and returns whether the rate limit allows it.
    fn count(&self, call_site: Identifier, now: Instant) -> RateLimit {
        let mut call_sites = self.call_sites.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, count) = call_sites.entry(call_site).or_insert((now, 0));
        if now.saturating_duration_since(*since) >= RATE_LIMIT_WINDOW {
            *since = now;
            *count = 0;
        }
        *count = count.saturating_add(1);
        match (*count).cmp(&MAX_LINES_PER_CALL_SITE) {
            std::cmp::Ordering::Less => RateLimit::Allowed,
            std::cmp::Ordering::Equal => RateLimit::LastAllowed,
            std::cmp::Ordering::Greater => RateLimit::Suppressed,
        }
    }

    fn send(&self, line: Vec<u8>) {
        if self.entries.try_send(Entry::Line(line)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all lines before are written, for at most [`FLUSH_TIMEOUT`].
    fn drain(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let (done, wait) = sync_channel(0);
            if self.entries.try_send(Entry::Flush { _done: done }).is_ok() {
                let _ = wait.recv_timeout(left);
                return;
            }
            // The queue is full.
            thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Waits briefly until all logged lines are written; call before the process exits.
pub fn flush() {
    if let Some(log) = LOG.get() {
        log.drain();
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { log: self, rate_limit: RateLimit::Allowed, level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line<'a> {
        let rate_limit = if *metadata.level() > Level::INFO {
            RateLimit::Allowed
        } else {
            self.count(metadata.callsite(), Instant::now())
        };
        Line { log: self, rate_limit, level: *metadata.level() }
    }
}

impl Write for Line<'_> {
    /// Queues a whole line, unless it is suppressed.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.rate_limit != RateLimit::Suppressed {
            let format = self.log.format;
            let mut output = format.line(self.level, line);
            if self.rate_limit == RateLimit::LastAllowed {
                let why = "similar lines are suppressed for up to a minute";
                output.extend(format.remark(why));
            }
            self.log.send(output);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(mut out: impl Write, format: Format, entries: &Receiver<Entry>, dropped: &AtomicU64) {
    for entry in entries {
        // A failure to write the log cannot be reported anywhere.
        if let Entry::Line(line) = entry {
            let _ = out.write_all(&line);
        }
        let missing = dropped.swap(0, Ordering::Relaxed);
        if missing > 0 {
            let why = format!("{missing} lines are left out here: the log was too slow");
            let _ = out.write_all(&format.remark(&why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake disk whose writes block while the test holds its lock.
    #[derive(Clone, Default)]
    struct Disk {
        lock: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.lock.lock().unwrap().extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_hanging_disk_blocks_no_caller_and_dropped_lines_are_counted() {
        let disk = Disk::default();
        let hangs = disk.lock.lock().unwrap();
        let log = Log::to(disk.clone(), Format::TEXT).unwrap();
        for n in 0..MAX_QUEUED_LINES + 100 {
            let line = format!("line {n}\n");
            log.make_writer().write_all(line.as_bytes()).unwrap();
        }
        drop(hangs);
        log.drain();
        let text = String::from_utf8(disk.lock.lock().unwrap().clone()).unwrap();
        assert!(text.starts_with("line 0\nweft: "), "{text}");
        assert!(text.contains("lines are left out"), "{text}");
        assert!(text.contains("\nline 4000\n"));
    }

    #[test]
    fn lines_from_one_call_site_are_rate_limited() {
        let disk = Disk::default();
        let log = Log::to(disk.clone(), Format::TEXT).unwrap();
        let lines = tracing_subscriber::fmt().with_writer(log.clone()).finish();
        tracing::subscriber::with_default(lines, || {
            for n in 0..1000 {
                tracing::warn!("refused: {}", "x".repeat(n * 10));
            }
            tracing::warn!("something else");
        });
        log.drain();
        let text = String::from_utf8(disk.lock.lock().unwrap().clone()).unwrap();
        assert_eq!(text.matches("refused").count(), MAX_LINES_PER_CALL_SITE as usize);
        assert!(text.contains("suppressed for up to a minute\n"), "{text}");
        assert!(text.contains("something else"), "{text}");
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_writer(log.clone()).finish(), || {
            tracing::warn!("{}", "y".repeat(100_000))
        });
        log.drain();
        assert!(disk.lock.lock().unwrap().len() < 20_000);
    }
}
