//! Receive offload (GRO): coalesces consecutive frames of one flow into a super-frame.
//!
//! One run of frames is under way at a time. A frame that continues it is added; any other ends it, so
//! that frames come out in the order they went in. When nothing more is to come for now, the caller
//! flushes.
//!
//! A frame is coalesced if it is complete, valid, carries only plain data (`flow::coalescible_layout`), and continues
//! the run in every field. Checksums are verified before they are dropped: a frame sent corrupt is delivered
//! corrupt. Unfinished checksums are left to the kernel.

use weft_wire::Protocol;

use super::flow::{
    DONT_FRAGMENT, Layout, MAX_SUPER_FRAME, PSH, TCP_FLAGS, Version, coalescible_layout, finish_super_frame,
    has_same_headers, put, read_u16, read_u32,
};
use super::{PartialChecksum, VnetHeader};

/// Coalesces frames; its one buffer is allocated once.
#[derive(Debug)]
pub struct Coalescer {
    /// The bytes of the current run, up to its `len`.
    buffer: Box<[u8]>,
    run: Option<Run>,
    /// True if UDP is coalesced too.
    udp: bool,
}

/// A frame or super-frame for the TAP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coalesced<'a> {
    /// The header that precedes the frame.
    pub header: VnetHeader,
    /// The bytes of the frame or super-frame.
    pub frame: &'a [u8],
    /// The number of frames that were coalesced into this one.
    pub frames: usize,
}

/// The frames coalesced so far. Invariant: all but the last have `size` bytes of payload.
#[derive(Debug)]
struct Run {
    layout: Layout,
    size: usize,
    len: usize,
    frames: usize,
    /// The position of the frames' checksum, if it is unfinished.
    unfinished: Option<PartialChecksum>,
    /// The TCP sequence number that the next frame must have.
    sequence: u32,
    /// The step between the IPv4 identifications of consecutive frames, 0 or 1, once the run has two frames.
    id_step: Option<u16>,
}

impl Coalescer {
    /// Creates an empty coalescer. `udp` says whether the kernel segments UDP super-frames.
    pub fn new(udp: bool) -> Self {
        Self { buffer: vec![0; MAX_SUPER_FRAME].into(), run: None, udp }
    }

    /// Adds a frame; `unfinished` is the position of its checksum if that is unfinished. Frames and super-frames that
    /// cannot grow further go to `sink` at once, in order.
    pub fn push(&mut self, frame: &[u8], unfinished: Option<PartialChecksum>, mut sink: impl FnMut(Coalesced<'_>)) {
        let single = Coalesced { header: VnetHeader { checksum: unfinished, segments: None }, frame, frames: 1 };
        let layout = coalescible_layout(frame, unfinished.is_some())
            .filter(|layout| self.udp || layout.protocol == Protocol::Tcp);
        let Some(layout) = layout else {
            self.flush(&mut sink);
            sink(single);
            return;
        };

        if let Some(run) = &mut self.run
            && run.unfinished == unfinished
            && run.is_continued_by(&self.buffer, frame, &layout)
        {
            let more_may_follow = run.add(&mut self.buffer, frame);
            if !more_may_follow {
                self.flush(sink);
            }
            return;
        }

        self.flush(&mut sink);
        match Run::begin(&mut self.buffer, frame, layout, unfinished) {
            Some(run) => self.run = Some(run),
            None => sink(single),
        }
    }

    /// Returns whether frames are buffered.
    pub fn is_waiting(&self) -> bool {
        self.run.is_some()
    }

    /// Passes buffered frames to `sink`.
    pub fn flush(&mut self, mut sink: impl FnMut(Coalesced<'_>)) {
        let Some(run) = self.run.take() else {
            return;
        };
        let Some(frame) = self.buffer.get_mut(..run.len) else {
            return;
        };
        let header = run.finish(frame);
        sink(Coalesced { header, frame, frames: run.frames });
    }
}

impl Run {
    /// Starts a run by copying a frame into `buffer`. Returns `None` if no frame may follow this one.
    fn begin(buffer: &mut [u8], frame: &[u8], layout: Layout, unfinished: Option<PartialChecksum>) -> Option<Self> {
        if has_psh(frame, &layout) {
            return None;
        }
        buffer.get_mut(..frame.len())?.copy_from_slice(frame);
        let size = frame.len().checked_sub(layout.payload)?;
        let sequence = read_u32(frame, layout.transport + 4)?;
        Some(Self {
            layout,
            size,
            len: frame.len(),
            frames: 1,
            unfinished,
            sequence: sequence.wrapping_add(size as u32),
            id_step: None,
        })
    }

    /// Returns whether a coalescible frame continues the run, and matches it in all other header fields.
    fn is_continued_by(&self, run: &[u8], frame: &[u8], layout: &Layout) -> bool {
        let size = frame.len().saturating_sub(layout.payload);
        let max_frames = match layout.protocol {
            Protocol::Tcp => usize::MAX,
            Protocol::Udp => MAX_DATAGRAMS,
        };
        *layout == self.layout
            && size <= self.size
            && self.len + size <= MAX_SUPER_FRAME
            && self.frames < max_frames
            && has_same_headers(run, frame, layout)
            && (layout.version == Version::V6 || self.continues_id(run, frame))
            && (layout.protocol == Protocol::Udp || read_u32(frame, layout.transport + 4) == Some(self.sequence))
    }

    /// Returns whether a frame's IPv4 identification continues the run as segmentation would count it: by one. For
    /// packets that may not be fragmented it means nothing (RFC 6864), so it may also stay constant.
    fn continues_id(&self, run: &[u8], frame: &[u8]) -> bool {
        let network = self.layout.network;
        match self.id_step_to(run, frame) {
            Some(1) => self.id_step != Some(0),
            Some(0) => {
                self.id_step != Some(1) && read_u16(frame, network + 6).is_some_and(|word| word & DONT_FRAGMENT != 0)
            }
            Some(_) | None => false,
        }
    }

    /// Returns the step per frame, 0 or 1, that leads from the run's first IPv4 identification to this frame's.
    fn id_step_to(&self, run: &[u8], frame: &[u8]) -> Option<u16> {
        let at = self.layout.network + 4;
        let difference = read_u16(frame, at)?.wrapping_sub(read_u16(run, at)?);
        match difference {
            0 => Some(0),
            // The number of frames is far below 65,536: each has a byte at least.
            difference if usize::from(difference) == self.frames => Some(1),
            _ => None,
        }
    }

    /// Appends a frame and returns whether more may follow: a short or pushed one ends the run.
    fn add(&mut self, run: &mut [u8], frame: &[u8]) -> bool {
        if self.layout.version == Version::V4 {
            self.id_step = self.id_step_to(run, frame);
        }
        let payload = frame.get(self.layout.payload..).unwrap_or_default();
        put(run, self.len, payload);
        self.len += payload.len();
        self.frames += 1;
        self.sequence = self.sequence.wrapping_add(payload.len() as u32);
        if has_psh(frame, &self.layout) {
            if let Some(flags) = run.get_mut(self.layout.transport + TCP_FLAGS) {
                *flags |= PSH;
            }
            return false;
        }
        payload.len() >= self.size
    }

    /// Rewrites the headers for the whole super-frame, and returns its [`VnetHeader`]. A single frame stays unchanged.
    fn finish(&self, frame: &mut [u8]) -> VnetHeader {
        if self.frames == 1 {
            return VnetHeader { checksum: self.unfinished, segments: None };
        }
        finish_super_frame(frame, self.len, &self.layout, self.size)
    }
}

fn has_psh(frame: &[u8], layout: &Layout) -> bool {
    let flags = frame.get(layout.transport + TCP_FLAGS);
    layout.protocol == Protocol::Tcp && flags.is_some_and(|flags| flags & PSH != 0)
}

/// The most datagrams in a super-frame: `UDP_MAX_SEGMENTS` of older kernels.
const MAX_DATAGRAMS: usize = 64;

#[cfg(test)]
mod tests;
