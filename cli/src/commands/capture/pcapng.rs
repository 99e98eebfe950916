//! Writes frames in the pcapng format (draft-ietf-opsawg-pcapng), which Wireshark and `tshark` read.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use pcap_file::DataLink;
use pcap_file::pcapng::blocks::enhanced_packet::EnhancedPacketBlock;
use pcap_file::pcapng::blocks::interface_description::{InterfaceDescriptionBlock, InterfaceDescriptionOption};
use pcap_file::pcapng::{PcapNgWriteError, PcapNgWriter};

/// Writes frames as they arrive; each interface is declared on first use.
pub(super) struct Writer<W: Write> {
    out: PcapNgWriter<W>,
    interfaces: BTreeMap<Arc<str>, u32>,
}

impl<W: Write> Writer<W> {
    /// Starts a pcapng file by writing its section header.
    pub(super) fn new(out: W) -> io::Result<Self> {
        Ok(Self { out: PcapNgWriter::new(out).map_err(io_error)?, interfaces: BTreeMap::new() })
    }

    /// Writes a frame with its ingress interface and timestamp.
    pub(super) fn frame(&mut self, port: &Arc<str>, at: SystemTime, frame: &[u8]) -> io::Result<()> {
        let next_id = self.interfaces.len() as u32;
        let interface_id = *self.interfaces.entry(Arc::clone(port)).or_insert(next_id);
        if interface_id == next_id {
            let options = vec![InterfaceDescriptionOption::IfName(port.as_ref().into())];
            let interface = InterfaceDescriptionBlock { linktype: DataLink::ETHERNET, snaplen: 0, options };
            self.out.write_pcapng_block(interface).map_err(io_error)?;
        }
        let packet = EnhancedPacketBlock {
            interface_id,
            timestamp: at.duration_since(UNIX_EPOCH).unwrap_or_default(),
            original_len: frame.len() as u32,
            data: frame.into(),
            options: Vec::new(),
        };
        self.out.write_pcapng_block(packet).map(drop).map_err(io_error)
    }

    /// Flushes the output.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.out.get_mut().flush()
    }
}

/// Keeps the kind of an error of the output, by which the caller recognises a closed pipe.
fn io_error(error: PcapNgWriteError) -> io::Error {
    if let PcapNgWriteError::Io(error) = error { error } else { io::Error::other(error) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SECTION: u32 = 0x0a0d_0d0a;
    const INTERFACE: u32 = 1;
    const PACKET: u32 = 6;

    #[test]
    fn pcapng_blocks_are_aligned_and_have_their_length_at_both_ends() {
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file).unwrap();
        let at = UNIX_EPOCH + Duration::from_micros(0x1_0000_0002) + Duration::from_nanos(7);
        for (port, len) in [("weftpl1", 60), ("weft-tap", 61), ("weftpl1", 1500)] {
            writer.frame(&port.into(), at, &vec![7; len]).unwrap();
        }
        let mut kinds = Vec::new();
        let mut rest = &file[..];
        let word = |bytes: &[u8], at: usize| u32::from_ne_bytes(bytes[at..at + 4].try_into().unwrap());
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
