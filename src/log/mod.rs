//! Log lines on their way to standard error, which may be a file on a disk that is slow, full or gone.
//!
//! Lines are queued, and a thread writes them. If the queue is full, lines are dropped and counted, so a disk that
//! hangs neither blocks a caller nor fills the memory.
//!
//! Untrusted senders can trigger log lines, so each call site is rate-limited per minute and long lines are truncated.

pub(crate) mod file;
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
pub(crate) use self::format::{is_journal, stderr};
pub(crate) use self::setup::{begin, begin_on_stderr, pass_format_on, set as set_level};

/// Lines that may wait.
const MAX_LINES: usize = 4096;
/// How often each call site may log per [`MINUTE`], except for debugging.
const MAX_ALIKE: u32 = 30;
const MINUTE: Duration = Duration::from_secs(60);
/// How long the process may wait for its last lines before it exits.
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
pub(crate) struct Log {
    form: Format,
    entries: SyncSender<Entry>,
    left_out: Arc<AtomicU64>,
    /// How often each call site has logged, and since when.
    alike: Arc<Mutex<HashMap<Identifier, (Instant, u32)>>>,
}

/// Takes one line.
pub(crate) struct Line<'a> {
    log: &'a Log,
    may: May,
    level: Level,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum May {
    Log,
    /// The last for now.
    LogLast,
    Nothing,
}

static LOG: OnceLock<Log> = OnceLock::new();

impl Log {
    /// Starts this process's log. Its thread writes JSON or text lines to standard error, and rotates that if it is one
    /// of the files in `own`.
    pub(crate) fn start(own: &[PathBuf], json: bool) -> io::Result<Self> {
        let log = Self::to(file::Output::new(own), Format::of_stderr(json))?;
        Ok(LOG.get_or_init(|| log).clone())
    }

    fn to(out: impl Write + Send + 'static, form: Format) -> io::Result<Self> {
        let (entries, written) = sync_channel(MAX_LINES);
        let left_out = Arc::new(AtomicU64::new(0));
        let missing = left_out.clone();
        let thread = thread::Builder::new().name("weft-log".to_owned());
        thread.spawn(move || write_all(out, form, &written, &missing))?;
        Ok(Self { form, entries, left_out, alike: Arc::default() })
    }

    /// Whether the rate limit allows another line from this call site.
    fn count(&self, kind: Identifier, now: Instant) -> May {
        let mut alike = self.alike.lock().unwrap_or_else(PoisonError::into_inner);
        let (since, count) = alike.entry(kind).or_insert((now, 0));
        if now.saturating_duration_since(*since) >= MINUTE {
            (*since, *count) = (now, 0);
        }
        *count = count.saturating_add(1);
        match (*count).cmp(&MAX_ALIKE) {
            std::cmp::Ordering::Less => May::Log,
            std::cmp::Ordering::Equal => May::LogLast,
            std::cmp::Ordering::Greater => May::Nothing,
        }
    }

    fn send(&self, line: Vec<u8>) {
        if self.entries.try_send(Entry::Line(line)).is_err() {
            self.left_out.fetch_add(1, Ordering::Relaxed);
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
pub(crate) fn flush() {
    if let Some(log) = LOG.get() {
        log.drain();
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { log: self, may: May::Log, level: Level::INFO }
    }

    fn make_writer_for(&'a self, of: &Metadata<'_>) -> Line<'a> {
        let may = match *of.level() > Level::INFO {
            true => May::Log,
            false => self.count(of.callsite(), Instant::now()),
        };
        Line { log: self, may, level: *of.level() }
    }
}

impl Write for Line<'_> {
    /// Takes a whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.may != May::Nothing {
            let form = self.log.form;
            let mut kept = form.line(self.level, line);
            if self.may == May::LogLast {
                let why = "similar lines are suppressed for up to a minute";
                kept.extend(form.remark(why));
            }
            self.log.send(kept);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all(mut out: impl Write, form: Format, entries: &Receiver<Entry>, left_out: &AtomicU64) {
    for entry in entries {
        // A failure to write the log cannot be reported anywhere.
        if let Entry::Line(line) = entry {
            let _ = out.write_all(&line);
        }
        let missing = left_out.swap(0, Ordering::Relaxed);
        if missing > 0 {
            let why = format!("{missing} lines are left out here: the log was too slow");
            let _ = out.write_all(&form.remark(&why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk that takes nothing until it is let.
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
    fn a_disk_that_hangs_holds_up_nobody_and_what_is_left_out_is_counted() {
        let disk = Disk::default();
        let hangs = disk.lock.lock().unwrap();
        let log = Log::to(disk.clone(), Format::TEXT).unwrap();
        for n in 0..MAX_LINES + 100 {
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
    fn strangers_fill_no_disk_with_lines_of_one_kind() {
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
        assert_eq!(text.matches("refused").count(), MAX_ALIKE as usize);
        assert!(text.contains("suppressed for up to a minute\n"), "{text}");
        assert!(text.contains("something else"), "{text}");
        tracing::subscriber::with_default(tracing_subscriber::fmt().with_writer(log.clone()).finish(), || {
            tracing::warn!("{}", "y".repeat(100_000))
        });
        log.drain();
        assert!(disk.lock.lock().unwrap().len() < 20_000);
    }
}
