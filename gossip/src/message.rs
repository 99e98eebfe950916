//! Gossip messages between neighbours, and their wire format.
//!
//! ```text
//!  message   version (1) | kind (1) | ...                numbers without a length are LEB128
//!    summary   sum (16)                                  all runs, as one number
//!    bucket digests   64 × sum (8)                       the same for each bucket
//!    digest    mask (8) | runs, each: progress, flag     all runs of the buckets in the mask; flag: 1 if the
//!                                                        sender advertises the run, 0 if it only stores it
//!    pull      runs, each: progress                      a request for the later writes of these runs
//!    delta     1 if there is more, else 0 | blocks
//!  progress  name (6) | generation | version | collected
//!  block     the sender's progress in the run, version = target
//!            | since | until | writes | 0
//!  write     version − the version before (> 0) | 0: deleted, 1: set | key | value if set
//!  text      length | bytes
//! ```
//!
//! Invariants: parsing is total, and gives only keys and values within their bounds, in rising versions;
//! `parse(emit(x)) == x`; no message is longer than [`MAX_MESSAGE`].

use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};

use crate::key::{MAX_KEY, MAX_VALUE};
use crate::run::{BUCKETS, Progress, Run};

/// The longest message; control connections carry no longer ones.
pub(crate) const MAX_MESSAGE: usize = 65_507;
/// The most bytes of runs or blocks in one message.
pub(crate) const MAX_BODY: usize = 65_000;
/// The most runs that are asked for in one message.
pub(crate) const MAX_RUNS_PER_PULL: usize = MAX_BODY / MAX_PROGRESS_LEN;

/// A message between neighbours.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// The checksum of everything the sender knows.
    Summary(u128),
    /// One checksum for each bucket.
    BucketDigests(Vec<u64>),
    /// A mask of buckets, and the sender's runs in them: each with its version, and whether the sender advertises it.
    Digest(u64, Vec<(Run, Progress, bool)>),
    /// A request for these runs, from these versions on.
    Pull(Vec<(Run, Progress)>),
    /// New writes of one or more runs.
    Delta {
        /// True if some runs did not fit into the message, so that the receiver should compare again.
        more: bool,
        blocks: Vec<Block<'a>>,
    },
}

/// The writes of one run within a range of versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block<'a> {
    pub(crate) run: Run,
    /// The version up to which the sender has collected tombstones.
    pub(crate) collected: u64,
    /// The version after which the block's writes start.
    pub(crate) since: u64,
    /// The last version that the block covers.
    pub(crate) until: u64,
    /// The version up to which the sender has the run. It exceeds `until` if the rest did not fit.
    pub(crate) target: u64,
    pub(crate) writes: Vec<KeyWrite<'a>>,
}

/// One write to a key of a run: a new value or a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyWrite<'a> {
    pub(crate) key: &'a str,
    /// The new value, or `None` for a deletion.
    pub(crate) value: Option<&'a str>,
    pub(crate) version: u64,
}

/// Parses a gossip message.
///
/// # Errors
/// The bytes do not follow the wire format.
pub(crate) fn parse(bytes: &[u8]) -> Result<Message<'_>, Malformed> {
    Malformed::check_len("gossip message", bytes.len(), MAX_MESSAGE)?;
    let mut reader = Reader::new(bytes);
    let version = reader.u8("gossip version")?;
    if version != VERSION {
        return Err(Malformed::unknown("gossip version", version));
    }
    let message = match reader.u8("gossip kind")? {
        SUMMARY => Message::Summary(reader.u128("gossip sum")?),
        BUCKET_DIGESTS => {
            let bucket_sums = (0..BUCKETS).map(|_| reader.u64("gossip sums"));
            Message::BucketDigests(bucket_sums.collect::<Result<_, _>>()?)
        }
        DIGEST => {
            let mask = reader.u64("gossip mask")?;
            Message::Digest(mask, read_all(&mut reader, read_digest_item)?)
        }
        PULL => Message::Pull(read_all(&mut reader, read_progress)?),
        DELTA => {
            let more = reader.bool("gossip delta")?;
            let blocks = read_all(&mut reader, read_block)?;
            Message::Delta { more, blocks }
        }
        value => return Err(Malformed::unknown("gossip kind", value)),
    };
    reader.finish("gossip message")?;
    Ok(message)
}

/// Encodes a summary message, which holds the checksum of all runs.
pub(crate) fn summary(sum: u128) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(&[VERSION, SUMMARY]).u128(sum);
    writer.into_bytes()
}

/// Encodes a message with the checksum of each bucket.
pub(crate) fn bucket_digests(bucket_sums: &[u64]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(&[VERSION, BUCKET_DIGESTS]);
    for sum in bucket_sums {
        writer.u64(*sum);
    }
    writer.into_bytes()
}

/// Encodes a digest message, which lists the runs in the buckets of `mask` with their versions.
pub(crate) fn digest(mask: u64, runs: &[(Run, Progress, bool)]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(&[VERSION, DIGEST]).u64(mask);
    for (run, progress, is_advertised) in runs {
        write_progress(&mut writer, *run, *progress);
        writer.bool(*is_advertised);
    }
    writer.into_bytes()
}

/// Encodes a request for at most [`MAX_RUNS_PER_PULL`] runs.
pub(crate) fn pull(runs: &[(Run, Progress)]) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(&[VERSION, PULL]);
    for (run, progress) in runs {
        write_progress(&mut writer, *run, *progress);
    }
    writer.into_bytes()
}

/// A builder that gathers blocks for one delta message.
#[derive(Debug, Default)]
pub(crate) struct Delta {
    blocks: Vec<u8>,
    /// True if a run was left out entirely because the message was full.
    more: bool,
}

impl Delta {
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Adds a block with as many of a run's writes as fit. Returns the last version that the block covers, or `None` if
    /// no block was added.
    ///
    /// Each block says how far its run goes, so what is missing can be requested. The message says whether whole runs
    /// were left out.
    pub(crate) fn add<'a>(
        &mut self,
        run: Run,
        ours: Progress,
        since: u64,
        writes: impl Iterator<Item = KeyWrite<'a>>,
    ) -> Option<u64> {
        let Some(mut capacity) = MAX_BODY.checked_sub(self.blocks.len() + MAX_BLOCK_OVERHEAD) else {
            self.more = true;
            return None;
        };

        let mut body = Writer::new();
        let mut until = ours.version;
        let mut last = since;
        for write in writes {
            let size = write.key.len() + write.value.map_or(0, str::len) + MAX_WRITE_OVERHEAD;
            if size > capacity {
                until = last;
                break;
            }
            capacity -= size;
            write_number(&mut body, write.version.saturating_sub(last));
            last = write.version;
            body.bool(write.value.is_some());
            write_text(&mut body, write.key);
            if let Some(value) = write.value {
                write_text(&mut body, value);
            }
        }
        if until == since && until < ours.version {
            self.more = true;
            return None;
        }

        let mut writer = Writer::new();
        write_progress(&mut writer, run, ours);
        write_number(&mut writer, since);
        write_number(&mut writer, until);
        writer.raw(&body.into_bytes()).u8(0);
        self.blocks.extend(writer.into_bytes());
        Some(until)
    }

    /// Encodes the delta message.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(&[VERSION, DELTA]).bool(self.more).raw(&self.blocks);
        writer.into_bytes()
    }
}

fn read_block<'a>(reader: &mut Reader<'a>) -> Result<Block<'a>, Malformed> {
    let (run, progress) = read_progress(reader)?;
    let since = read_number(reader, "since")?;
    let until = read_number(reader, "until")?;

    let mut writes = Vec::new();
    let mut version = since;
    loop {
        let step = read_number(reader, "write")?;
        if step == 0 {
            break;
        }
        version = version.checked_add(step).ok_or(Malformed::unknown("write", 0_u8))?;
        let is_set = reader.bool("write")?;
        let key = read_text(reader, MAX_KEY, "key")?;
        let value = if is_set { Some(read_text(reader, MAX_VALUE, "value")?) } else { None };
        writes.push(KeyWrite { key, value, version });
    }

    // Check consistency: no write is beyond `until`, and the sender knows at least that much.
    if version > until || until > progress.version {
        return Err(Malformed::unknown("block", 0_u8));
    }
    Ok(Block { run, collected: progress.collected, since, until, target: progress.version, writes })
}

/// Reads items until the message ends.
fn read_all<'a, T>(
    reader: &mut Reader<'a>,
    read: fn(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let mut items = Vec::new();
    while reader.remaining() > 0 {
        items.push(read(reader)?);
    }
    Ok(items)
}

fn read_digest_item(reader: &mut Reader<'_>) -> Result<(Run, Progress, bool), Malformed> {
    let (run, progress) = read_progress(reader)?;
    Ok((run, progress, reader.bool("told")?))
}

fn read_progress(reader: &mut Reader<'_>) -> Result<(Run, Progress), Malformed> {
    let name = reader.peer("peer")?;
    let generation = read_number(reader, "generation")?;
    let version = read_number(reader, "version")?;
    let collected = read_number(reader, "collected")?;
    let progress = Progress { version, collected };
    Ok((Run { name, generation }, progress))
}

fn write_progress(writer: &mut Writer, run: Run, progress: Progress) {
    writer.peer(run.name);
    write_number(writer, run.generation);
    write_number(writer, progress.version);
    write_number(writer, progress.collected);
}

/// Reads a LEB128 number.
fn read_number(reader: &mut Reader<'_>, what: &'static str) -> Result<u64, Malformed> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = reader.u8(what)?;
        let bits = u64::from(byte & 0x7f);
        if shift == 63 && bits > 1 {
            break;
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            // Each number has only one valid encoding.
            if byte == 0 && shift > 0 {
                return Err(Malformed::unknown(what, byte));
            }
            return Ok(value);
        }
    }
    Err(Malformed::unknown(what, u8::MAX))
}

fn write_number(writer: &mut Writer, mut value: u64) {
    while value >= 0x80 {
        writer.u8(low_bits(value) | 0x80);
        value >>= 7;
    }
    writer.u8(low_bits(value));
}

/// Returns the low seven bits of `value`.
fn low_bits(value: u64) -> u8 {
    (value & 0x7f) as u8
}

fn read_text<'a>(reader: &mut Reader<'a>, limit: usize, what: &'static str) -> Result<&'a str, Malformed> {
    let len = usize::try_from(read_number(reader, what)?).unwrap_or(usize::MAX);
    Malformed::check_len(what, len, limit)?;
    std::str::from_utf8(reader.take(len, what)?).map_err(|_| Malformed::NotText { what })
}

fn write_text(writer: &mut Writer, text: &str) {
    write_number(writer, text.len() as u64);
    writer.raw(text.as_bytes());
}

const VERSION: u8 = 1;
const SUMMARY: u8 = 0;
const BUCKET_DIGESTS: u8 = 1;
const DIGEST: u8 = 2;
const PULL: u8 = 3;
const DELTA: u8 = 4;

/// The longest encoding of a run with its progress and flag, in bytes. The usual length is half of that.
pub(crate) const MAX_PROGRESS_LEN: usize = 6 + 3 * 10 + 1;
/// The longest encoding of a block without its writes, in bytes.
const MAX_BLOCK_OVERHEAD: usize = MAX_PROGRESS_LEN + 2 * 10 + 1;
/// The longest encoding of a write without its key and value, in bytes.
const MAX_WRITE_OVERHEAD: usize = 10 + 1 + 3 + 3;

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use weft_wire::PeerName;

    use super::*;

    fn runs() -> impl Strategy<Value = Vec<(Run, Progress)>> {
        let run = any::<([u8; 6], u64, u64, u64)>().prop_map(|(name, generation, version, collected)| {
            let name = PeerName::from_bytes(name);
            (Run { name, generation }, Progress { version, collected })
        });
        vec(run, 0..20)
    }

    /// Generates up to 900 characters by repetition. Generating each character would take most of the time of a test.
    fn long_text() -> impl Strategy<Value = String> {
        (".{0,3}", 1..=300_usize).prop_map(|(text, times)| text.repeat(times))
    }

    proptest! {
        #[test]
        fn encoded_messages_are_parsed_back_unchanged(runs in runs(), mask: u64, sum: u128, is_advertised: bool, bucket_sums in vec(any::<u64>(), 64)) {
            let progress: Vec<_> = runs.iter().map(|(run, progress)| (*run, *progress, is_advertised)).collect();
            assert_eq!(parse(&summary(sum)).unwrap(), Message::Summary(sum));
            assert_eq!(parse(&bucket_digests(&bucket_sums)).unwrap(), Message::BucketDigests(bucket_sums));
            assert_eq!(parse(&digest(mask, &progress)).unwrap(), Message::Digest(mask, progress));
            assert_eq!(parse(&pull(&runs)).unwrap(), Message::Pull(runs));
        }

        #[test]
        fn a_block_holds_as_many_writes_as_fit_the_message(
            keys in vec((".{0,40}", proptest::option::of(long_text()), 1_u64..300), 0..200),
            since in 0_u64..1000,
        ) {
            let run = Run { name: PeerName::from_bytes([2; 6]), generation: 1_800_000_000 };
            let mut version = since;
            let writes: Vec<KeyWrite<'_>> = keys.iter().map(|(key, value, step)| {
                version += step;
                KeyWrite { key, value: value.as_deref(), version }
            }).collect();
            let ours = Progress { version, collected: 3 };
            let mut delta = Delta::default();
            prop_assert!(delta.add(run, ours, since, writes.iter().copied()).is_some());
            let bytes = delta.into_bytes();
            prop_assert!(bytes.len() <= MAX_MESSAGE);

            let message = parse(&bytes).unwrap();
            let Message::Delta { more: false, blocks } = &message else { panic!("{message:?}") };
            let block = &blocks[0];
            let is_complete = block.writes.len() == writes.len();
            assert_eq!(&block.writes, &writes[..block.writes.len()]);
            assert_eq!((block.since, block.target), (since, version));
            let last = block.writes.last().map_or(since, |write| write.version);
            assert_eq!(block.until, if is_complete { version } else { last });
        }

        #[test]
        fn arbitrary_bytes_are_parsed_without_panic(bytes in vec(any::<u8>(), 0..300), kind in 0_u8..6) {
            let bytes = [&[VERSION, kind], bytes.as_slice()].concat();
            let _ = parse(&bytes);
        }
    }

    #[test]
    fn a_delta_sets_the_more_flag_when_a_run_does_not_fit() {
        let name = PeerName::from_bytes([2; 6]);
        let value = "x".repeat(MAX_VALUE);
        let write = KeyWrite { key: "k", value: Some(&value), version: 1 };
        let ours = Progress { version: 1, collected: 0 };
        let mut delta = Delta::default();
        let added: Vec<_> = (0..5)
            .map(|generation| delta.add(Run { name, generation }, ours, 0, [write].into_iter()).is_some())
            .collect();
        assert_eq!(added, [true, true, true, false, false]);
        let bytes = delta.into_bytes();
        assert!(bytes.len() <= MAX_MESSAGE);
        let message = parse(&bytes).unwrap();
        let Message::Delta { more: true, blocks } = &message else { panic!("{message:?}") };
        assert_eq!(blocks.len(), 3);
    }

    #[test]
    fn an_oversized_message_is_rejected() {
        assert!(parse(&vec![0; MAX_MESSAGE + 1]).is_err());
    }
}
