//! Writes frames in the pcapng format (draft-ietf-opsawg-pcapng), which Wireshark and `tshark` read.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use weft_terminal::output::micros;

/// Writes frames as they arrive; each interface is declared on first use.
#[derive(Debug)]
pub(super) struct Writer<W> {
    out: W,
    interfaces: BTreeMap<Arc<str>, u32>,
}

impl<W: Write> Writer<W> {
    /// Starts a pcapng file by writing its section header.
    pub(super) fn new(mut out: W) -> io::Result<Self> {
        // Byte order, version 1.0, a section of unknown length.
        let mut section = 0x1a2b_3c4d_u32.to_le_bytes().to_vec();
        section.extend([1, 0, 0, 0]);
        section.extend([0xff; 8]);
        block(&mut out, SECTION, &section)?;
        Ok(Self { out, interfaces: BTreeMap::new() })
    }

    /// Writes a frame with its ingress interface and timestamp.
    pub(super) fn frame(&mut self, port: &Arc<str>, at: SystemTime, frame: &[u8]) -> io::Result<()> {
        let next = u32::try_from(self.interfaces.len()).unwrap_or(u32::MAX);
        let interface = match self.interfaces.get(port) {
            Some(interface) => *interface,
            None => {
                // Ethernet, frames of any length, and the interface's name.
                let mut body = vec![1, 0, 0, 0, 0, 0, 0, 0];
                option(&mut body, IF_NAME, port.as_bytes());
                option(&mut body, END_OF_OPTIONS, &[]);
                block(&mut self.out, INTERFACE, &body)?;
                self.interfaces.insert(Arc::clone(port), next);
                next
            }
        };

        let micros = micros(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        let len = u32::try_from(frame.len()).unwrap_or(u32::MAX);
        let mut body = interface.to_le_bytes().to_vec();
        for half in [micros >> 32, micros & u64::from(u32::MAX)] {
            body.extend(u32::try_from(half).unwrap_or_default().to_le_bytes());
        }
        // The captured length and the original length.
        body.extend(len.to_le_bytes());
        body.extend(len.to_le_bytes());
        padded(&mut body, frame);
        block(&mut self.out, PACKET, &body)
    }

    /// Flushes the output.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes a pcapng block, which has its length at both ends.
fn block(out: &mut impl Write, kind: u32, body: &[u8]) -> io::Result<()> {
    let len = u32::try_from(body.len() + 12).map_err(io::Error::other)?.to_le_bytes();
    out.write_all(&[&kind.to_le_bytes()[..], &len, body, &len].concat())
}

fn option(body: &mut Vec<u8>, code: u16, value: &[u8]) {
    body.extend(code.to_le_bytes());
    body.extend(u16::try_from(value.len()).unwrap_or_default().to_le_bytes());
    padded(body, value);
}

/// Appends bytes to a block's body, and pads it to a multiple of four bytes.
fn padded(body: &mut Vec<u8>, bytes: &[u8]) {
    body.extend(bytes);
    body.resize(body.len().next_multiple_of(4), 0);
}

const SECTION: u32 = 0x0a0d_0d0a;
const INTERFACE: u32 = 1;
const PACKET: u32 = 6;
const IF_NAME: u16 = 2;
const END_OF_OPTIONS: u16 = 0;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn pcapng_blocks_are_aligned_and_have_their_length_at_both_ends() {
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file).unwrap();
        let at = UNIX_EPOCH + Duration::from_micros(0x1_0000_0002);
        for (port, len) in [("weftpl1", 60), ("weft-tap", 61), ("weftpl1", 1500)] {
            writer.frame(&port.into(), at, &vec![7; len]).unwrap();
        }
        let mut kinds = Vec::new();
        let mut rest = &file[..];
        let word = |bytes: &[u8], at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
        while !rest.is_empty() {
            let len = word(rest, 4) as usize;
            assert_eq!((len % 4, word(rest, len - 4) as usize), (0, len));
            if word(rest, 0) == PACKET {
                assert_eq!((word(rest, 12), word(rest, 16)), (1, 2));
            }
            kinds.push(word(rest, 0));
            rest = &rest[len..];
        }
        assert_eq!(kinds, [SECTION, INTERFACE, PACKET, INTERFACE, PACKET, PACKET]);
    }
}
