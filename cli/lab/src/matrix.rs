//! Every container pings every other by name: the measurement, and the table it is shown as.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use serde::Serialize;

use super::layout::Node;
use super::ping::{PingResult, milliseconds};
use super::running::Lab;

/// Round trips between all containers of a lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Matrix {
    nodes: Vec<Node>,
    cells: BTreeMap<(Node, Node), Result<u64, String>>,
}

/// One round trip, as `--json` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Cell {
    from: Node,
    to: Node,
    rtt_us: Option<u64>,
    error: Option<String>,
}

/// The number of containers that ping at once: enough to be quick, but too few to inflate the round trips.
const MAX_CONCURRENT_PINGS: usize = 4;
/// The ping command. It reports the best of three echoes, since the first one waits for ARP.
const PING: &str = "weft lab ping --json --count 3 --timeout 1000";

impl Matrix {
    /// Pings between all pairs of containers.
    ///
    /// # Errors
    /// If the pings cannot be started; a ping that fails is part of the result.
    pub(crate) fn measure(lab: &Lab) -> Result<Self> {
        let nodes: Vec<_> = lab.layout().containers().collect();
        let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
        let mut cells = BTreeMap::new();
        for batch in nodes.chunks(MAX_CONCURRENT_PINGS) {
            let mut started = Vec::new();
            for from in batch {
                let own = from.to_string();
                let others = names.iter().map(String::as_str).filter(|name| *name != own);
                let words: Vec<_> = PING.split(' ').chain(others).collect();
                if nodes.len() > 1 {
                    started.push((*from, lab.start(*from, &words)?));
                }
            }
            for (from, ping) in started {
                let (_, stdout, stderr) = ping.outcome()?;
                cells.extend(parse_results(from, &nodes, &stdout, &stderr));
            }
        }
        Ok(Self { nodes, cells })
    }

    /// Returns whether every container reached every other.
    pub(crate) fn is_full(&self) -> bool {
        self.cells.len() == self.nodes.len() * self.nodes.len().saturating_sub(1)
            && self.cells.values().all(Result::is_ok)
    }

    /// Returns a line with the reason for each ping that failed.
    pub(crate) fn failures(&self) -> Vec<String> {
        self.cells
            .iter()
            .filter_map(|(pair, cell)| Some((pair, cell.as_ref().err()?)))
            .map(|((from, to), error)| format!("{from} to {to}: {error}"))
            .collect()
    }

    /// Returns all round trips, for `--json`.
    pub(crate) fn cells(&self) -> Vec<Cell> {
        self.cells
            .iter()
            .map(|(&(from, to), result)| Cell {
                from,
                to,
                rtt_us: result.as_ref().ok().copied(),
                error: result.as_ref().err().cloned(),
            })
            .collect()
    }
}

/// Turns the output of the pings from one container into a row of the matrix. A missing result fails with `stderr`.
fn parse_results(from: Node, nodes: &[Node], stdout: &str, stderr: &str) -> Vec<((Node, Node), Result<u64, String>)> {
    let answers: Vec<PingResult> = stdout.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let mut row = Vec::new();
    for &to in nodes.iter().filter(|to| **to != from) {
        let name = to.to_string();
        let result = match answers.iter().find(|answer| answer.name == name) {
            Some(PingResult { best_us: Some(best_us), .. }) => Ok(*best_us),
            Some(PingResult { error: Some(error), .. }) => Err(error.clone()),
            Some(_) | None => Err(stderr.trim().to_owned()),
        };
        row.push(((from, to), result));
    }
    row
}

/// Formats one line of the table, in columns of equal width.
fn row(head: &str, cells: Vec<String>) -> String {
    let cells: String = cells.iter().map(|cell| format!("{cell:>9}")).collect();
    format!("{head:<9}{cells}").trim_end().to_owned()
}

impl fmt::Display for Matrix {
    /// Writes a table of round trips in milliseconds, with a row for each sender and `-` for a failed ping.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.nodes.iter().map(ToString::to_string);
        f.write_str(&row("from \\ to", names.collect()))?;
        for from in &self.nodes {
            let cells = self.nodes.iter().map(|to| match self.cells.get(&(*from, *to)) {
                Some(Ok(us)) => milliseconds(*us),
                Some(Err(_)) => "-".to_owned(),
                None => String::new(),
            });
            write!(f, "\n{}", row(&from.to_string(), cells.collect()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Node = Node::Container(1);
    const B: Node = Node::Container(2);

    fn matrix(back: Result<u64, String>) -> Matrix {
        Matrix { nodes: vec![A, B], cells: BTreeMap::from([((A, B), Ok(840)), ((B, A), back)]) }
    }

    #[test]
    fn a_full_matrix_shows_every_round_trip() {
        let full = matrix(Ok(12_345));
        assert!(full.is_full() && full.failures().is_empty());
        let lines = ["from \\ to       c1       c2", "c1                     0.84", "c2           12.34"];
        assert_eq!(full.to_string(), lines.join("\n"));
    }

    #[test]
    fn one_failed_ping_is_shown_with_its_reason() {
        let broken = matrix(Err("no answer".to_owned()));
        assert!(!broken.is_full());
        assert_eq!(broken.failures(), ["c2 to c1: no answer"]);
        assert!(broken.to_string().ends_with("\nc2               -"));
    }

    #[test]
    fn a_ping_without_results_fails_with_its_stderr() {
        let cells = parse_results(A, &[A, B], "not json\n", "cannot run weft\n");
        assert_eq!(cells, [((A, B), Err("cannot run weft".to_owned()))]);
        assert!(!Matrix { nodes: vec![A, B], cells: cells.into_iter().collect() }.is_full());
    }

    #[test]
    fn the_matrix_of_a_single_container_is_full() {
        assert!(Matrix { nodes: vec![A], cells: BTreeMap::new() }.is_full());
    }
}
