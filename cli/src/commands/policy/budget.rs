//! Bounds what a YAML or JSON file may cost, before it is loaded.
//!
//! The loader recurses for each level, needs some hundred bytes for each value, and copies a value for its anchor and
//! for each alias. The parser's events show all of that in advance, and come without recursion.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser};
use thiserror::Error;

/// The number of values that have been counted in a file so far.
#[derive(Debug, Default)]
pub(super) struct Budget {
    values: usize,
}

/// The limit that a file exceeds.
#[derive(Debug, PartialEq, Eq, Error)]
pub(super) enum Excess {
    #[error("this is nested more than {MAX_DEPTH} levels deep, which is too deep for a policy")]
    Depth,
    #[error("there are too many values, counting each alias as its contents: split the file")]
    Values,
}

/// The cost of a value with all that is in it.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    values: usize,
    depth: usize,
}

impl Budget {
    /// Creates the budget of a file. The parser keeps all tokens of a JSON document before it yields the first event,
    /// so the punctuation between them is counted first.
    pub(super) fn of(text: &str) -> Result<Self, Excess> {
        let marks = text.bytes().filter(|byte| b",[]{}:?&*!#-\"'".contains(byte));
        if marks.count() > MAX_PUNCTUATION {
            return Err(Excess::Values);
        }
        Ok(Self::default())
    }

    /// Counts the values of a piece of the file. An error has its line within the piece.
    pub(super) fn spend(&mut self, piece: &str) -> Result<(), (usize, Excess)> {
        let mut anchors = BTreeMap::<usize, Size>::new();
        // The lists and mappings around the present value, each with its anchor.
        let mut open = Vec::<(usize, Size)>::new();
        // The loader reports a syntax error, and gets no further than this loop.
        for (event, span) in Parser::new_from_str(piece).map_while(Result::ok) {
            let ended = match event {
                Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                    self.values += 1;
                    open.push((anchor, Size { values: 1, depth: 1 }));
                    None
                }
                Event::SequenceEnd | Event::MappingEnd => open.pop(),
                Event::Scalar(text, _, anchor, _) => {
                    let values = 1 + text.len() / BYTES_PER_VALUE;
                    self.values += values;
                    Some((anchor, Size { values, depth: 0 }))
                }
                Event::Alias(anchor) => {
                    let size = anchors.get(&anchor).copied().unwrap_or_default();
                    self.values += size.values;
                    Some((NO_ANCHOR, size))
                }
                Event::Nothing
                | Event::StreamStart
                | Event::StreamEnd
                | Event::DocumentStart(_)
                | Event::DocumentEnd => None,
            };
            let mut depth = open.len();
            if let Some((anchor, size)) = ended {
                depth += size.depth;
                if anchor != NO_ANCHOR {
                    self.values += size.values;
                    anchors.insert(anchor, size);
                }
                if let Some((_, outer)) = open.last_mut() {
                    outer.values += size.values;
                    outer.depth = outer.depth.max(size.depth + 1);
                }
            }
            if depth > MAX_DEPTH {
                return Err((span.start.line(), Excess::Depth));
            }
            if self.values > MAX_VALUES {
                return Err((span.start.line(), Excess::Values));
            }
        }
        Ok(())
    }
}

/// The deepest nesting in a policy file. A list of policies with the fields that Kubernetes adds has fewer than 20
/// levels.
const MAX_DEPTH: usize = 64;
/// The most keys and values in a policy file. A usual policy has 60, and a network has at most 4,096 policies.
pub(super) const MAX_VALUES: usize = 500_000;
const MAX_PUNCTUATION: usize = 1_000_000;
/// The number of bytes of a long string that count as one more value.
const BYTES_PER_VALUE: usize = 64;
/// The anchor id of a value without an anchor; the parser numbers anchors from 1.
const NO_ANCHOR: usize = 0;

#[cfg(test)]
mod tests {
    use super::*;

    fn excess(text: &str) -> Option<Excess> {
        match Budget::of(text) {
            Ok(mut budget) => budget.spend(text).err().map(|(_, excess)| excess),
            Err(excess) => Some(excess),
        }
    }

    /// Builds YAML with a chain of anchors, each of which refers `times` times to the previous one.
    fn aliases(anchors: usize, times: usize) -> String {
        let mut text = "a0: &a0 x\n".to_owned();
        for n in 1..anchors {
            let items = format!("*a{},", n - 1).repeat(times);
            text += &format!("a{n}: &a{n} [{items}]\n");
        }
        text
    }

    #[test]
    fn depth_is_bounded_with_and_without_aliases() {
        assert_eq!(excess(&"- ".repeat(MAX_DEPTH)), None);
        assert_eq!(excess(&"- ".repeat(100_000)), Some(Excess::Depth));
        assert_eq!(excess(&aliases(100, 1)), Some(Excess::Depth));
    }

    #[test]
    fn values_are_bounded_with_and_without_aliases() {
        assert_eq!(excess(&aliases(4, 9)), None);
        assert_eq!(excess(&aliases(12, 9)), Some(Excess::Values));
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(64_000), "*a,".repeat(999));
        assert_eq!(excess(&long), Some(Excess::Values));
        let many = format!("[{}]", "1,".repeat(MAX_PUNCTUATION));
        assert_eq!(excess(&many), Some(Excess::Values));
    }
}
