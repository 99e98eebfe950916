//! The model of a history with data: no read lacks a row that was acknowledged before the read began.
//!
//! There are two exceptions. A take that admits a loss voids all earlier rows. And a host that cannot know of a take yet
//! is *behind*: its client's reads are not judged, and its rows may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use support::{run, words};

use crate::histories::model::Complaint;
use crate::histories::site::HOSTS;

/// The time in which a connected host must have acted on a take.
const NEWS_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of a row, and of the attempt to insert it. Its last digit is the client's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Row(u64);

/// One turn of the loop in `client.sh`.
struct Attempt {
    row: Row,
    began: Instant,
    found: BTreeSet<Row>,
}

/// What the clients have reported.
pub(super) struct Ledger {
    reports: Receiver<(Instant, String)>,
    /// The latest attempt of each host's client.
    attempts: BTreeMap<usize, Attempt>,
    /// The rows that reads must find, with the time of their acknowledgement.
    promised: BTreeMap<Row, Instant>,
    /// The time from which each host knows of the last take. A host that is cut off from the taker is missing.
    informed: BTreeMap<usize, Instant>,
    /// The start of each host's latest attempt that gave a promised row.
    last_written: BTreeMap<usize, Instant>,
    pub(super) judged_reads: usize,
    pub(super) promised_rows: usize,
}

impl Ledger {
    /// Creates the named pipe to which all clients report, which puts their reports in one order.
    pub(super) fn listen(pipe: &Path) -> Self {
        run(words(&["mkfifo"]).arg(pipe)).success();
        // A pipe that is also open for writing does not end when the last client does.
        let pipe = File::options().read(true).write(true).open(pipe).unwrap();
        let (sender, reports) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(pipe).lines().try_for_each(|line| sender.send((Instant::now(), line.unwrap())))
        });
        Self {
            reports,
            attempts: BTreeMap::new(),
            promised: BTreeMap::new(),
            informed: (1..=HOSTS).map(|host| (host, Instant::now())).collect(),
            last_written: BTreeMap::new(),
            judged_reads: 0,
            promised_rows: 0,
        }
    }

    /// Judges the reports that have arrived since the last call.
    pub(super) fn complaints(&mut self) -> Vec<Complaint> {
        let reports = Vec::from_iter(self.reports.try_iter());
        reports.iter().filter_map(|(at, line)| self.handle_report(*at, line).err()).collect()
    }

    /// Notes a take, of which only the hosts in `connected` can learn.
    pub(super) fn handle_take(&mut self, connected: &[usize], admits_loss: bool) {
        self.informed.retain(|host, _| connected.contains(host));
        if admits_loss {
            self.promised.clear();
            self.informed.clear();
        }
        self.handle_connected(connected);
    }

    /// Notes that these hosts are connected to the last taker.
    pub(super) fn handle_connected(&mut self, hosts: &[usize]) {
        for host in hosts {
            self.informed.entry(*host).or_insert(Instant::now() + NEWS_TIMEOUT);
        }
    }

    pub(super) fn is_behind(&self, host: usize, at: Instant) -> bool {
        self.informed.get(&host).is_none_or(|informed| at < *informed)
    }

    /// Returns the hosts whose clients have written no promised row since then.
    pub(super) fn idle_hosts(&self, since: Instant) -> Vec<usize> {
        (1..=HOSTS).filter(|host| self.last_written.get(host).is_none_or(|began| *began < since)).collect()
    }

    fn handle_report(&mut self, at: Instant, line: &str) -> Result<(), Complaint> {
        let (event, numbers) = line.split_once(' ').unwrap();
        let mut rows = numbers.split(' ').map(|number| Row(number.parse().unwrap()));
        let row = rows.next().unwrap();
        let host = (row.0 % 10) as usize;
        if event == "began" {
            self.attempts.insert(host, Attempt { row, began: at, found: BTreeSet::new() });
            return Ok(());
        }
        let Some(attempt) = self.attempts.get_mut(&host).filter(|attempt| attempt.row == row) else {
            return Ok(());
        };
        attempt.found.extend(rows);
        let began = attempt.began;
        match event {
            _ if self.is_behind(host, began) => {}
            "read" => return self.judge_read(host),
            "acknowledged" => {
                self.promised.insert(row, at);
                self.last_written.insert(host, began);
                self.promised_rows += 1;
            }
            _ => {}
        }
        Ok(())
    }

    fn judge_read(&mut self, host: usize) -> Result<(), Complaint> {
        self.judged_reads += 1;
        let Attempt { began, found, .. } = &self.attempts[&host];
        let due = self.promised.iter().filter(|(_, acknowledged)| *acknowledged < began);
        let lacking = due.filter(|(row, _)| !found.contains(row)).count();
        if lacking == 0 {
            return Ok(());
        }
        let (count, ago) = (found.len(), began.elapsed());
        let details =
            format!("{ago:.1?} ago, the client of host {host} read {count} rows, without {lacking} acknowledged ones");
        Err(Complaint::new("lost", details))
    }
}
