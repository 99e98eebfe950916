//! Receive offload (GRO): coalesces consecutive frames of one flow into a super-frame.
//!
//! One run of frames is under way at a time. A frame that continues it is added; any other ends it, so
//! that frames come out in the order they went in. When nothing more is to come for now, the caller
//! flushes.
//!
//! A frame is coalesced if it is complete, valid, carries only plain data (`flow::coalescible`), and continues
//! the run in every field. Checksums are verified before they are dropped: a frame sent corrupt is delivered
//! corrupt. Unfinished checksums are left to the kernel.

use weft_wire::Protocol;

use super::flow::{
    DONT_FRAGMENT, Layout, MAX_SUPER_FRAME, PSH, TCP_FLAGS, Version, coalescible, finish_super_frame, has_same_headers,
    pair, put, quad,
};
use super::{Partial, VnetHeader};

/// Coalesces frames; its one buffer is allocated once.
#[derive(Debug)]
pub struct Coalescer {
    /// The run's frame, or super-frame in the making; `len` bytes of it.
    buffer: Box<[u8]>,
    run: Option<Run>,
    /// Whether UDP is coalesced too.
    udp: bool,
}

/// A frame or super-frame for the TAP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coalesced<'a> {
    /// The header that precedes the frame.
    pub header: VnetHeader,
    /// The frame.
    pub frame: &'a [u8],
    /// How many frames it is made of.
    pub frames: usize,
}

/// The frames coalesced so far. Invariant: all but the last have `size` bytes of payload.
#[derive(Debug)]
struct Run {
    layout: Layout,
    size: usize,
    len: usize,
    frames: usize,
    /// Where the checksum is that the frames came without.
    unfinished: Option<Partial>,
    /// TCP's number of the next byte.
    sequence: u32,
    /// How the identification of IPv4 packets goes on, once two are there.
    step: Option<u16>,
}

impl Coalescer {
    /// Nothing yet. `udp` says whether the kernel segments UDP super-frames.
    pub fn new(udp: bool) -> Self {
        Self { buffer: vec![0; MAX_SUPER_FRAME].into(), run: None, udp }
    }

    /// Takes a frame, and where its checksum is if that is unfinished. Whatever cannot wait for more goes to
    /// `sink` at once, in order.
    pub fn push(&mut self, frame: &[u8], unfinished: Option<Partial>, mut sink: impl FnMut(Coalesced<'_>)) {
        let single = Coalesced { header: VnetHeader { checksum: unfinished, segments: None }, frame, frames: 1 };
        let layout = coalescible(frame, unfinished.is_some());
        let Some(layout) = layout.filter(|l| self.udp || l.protocol == Protocol::Tcp) else {
            self.flush(&mut sink);
            return sink(single);
        };
        if let Some(run) = &mut self.run {
            if run.unfinished == unfinished && run.is_continued_by(&self.buffer, frame, &layout) {
                let more_may_follow = run.add(&mut self.buffer, frame);
                if !more_may_follow {
                    self.flush(sink);
                }
                return;
            }
        }
        self.flush(&mut sink);
        match Run::begin(&mut self.buffer, frame, layout, unfinished) {
            Some(run) => self.run = Some(run),
            None => sink(single),
        }
    }

    /// Whether frames are buffered.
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
    /// `None` if nothing may follow the frame.
    fn begin(buffer: &mut [u8], frame: &[u8], layout: Layout, unfinished: Option<Partial>) -> Option<Self> {
        if pushes(frame, &layout) {
            return None;
        }
        buffer.get_mut(..frame.len())?.copy_from_slice(frame);
        let size = frame.len().checked_sub(layout.payload)?;
        let sequence = quad(frame, layout.transport + 4)?;
        Some(Self {
            layout,
            size,
            len: frame.len(),
            frames: 1,
            unfinished,
            sequence: sequence.wrapping_add(size as u32),
            step: None,
        })
    }

    /// Whether a coalescible frame goes on where the run ends, and is like it in all else.
    fn is_continued_by(&self, run: &[u8], frame: &[u8], layout: &Layout) -> bool {
        let size = frame.len().saturating_sub(layout.payload);
        let most = match layout.protocol {
            Protocol::Tcp => usize::MAX,
            Protocol::Udp => MAX_DATAGRAMS,
        };
        *layout == self.layout
            && size <= self.size
            && self.len + size <= MAX_SUPER_FRAME
            && self.frames < most
            && has_same_headers(run, frame, layout)
            && (layout.version == Version::V6 || self.counts_on(run, frame))
            && (layout.protocol == Protocol::Udp || quad(frame, layout.transport + 4) == Some(self.sequence))
    }

    /// Whether the identification goes on as segmentation would count it: by one. For packets that may not
    /// be fragmented it means nothing (RFC 6864), and some senders leave it as it is.
    fn counts_on(&self, run: &[u8], frame: &[u8]) -> bool {
        let network = self.layout.network;
        match self.step_to(run, frame) {
            Some(1) => self.step != Some(0),
            Some(0) => self.step != Some(1) && pair(frame, network + 6).is_some_and(|word| word & DONT_FRAGMENT != 0),
            Some(_) | None => false,
        }
    }

    /// By how much each identification of the run is more than the one before, this one included.
    fn step_to(&self, run: &[u8], frame: &[u8]) -> Option<u16> {
        let at = self.layout.network + 4;
        let since = pair(frame, at)?.wrapping_sub(pair(run, at)?);
        match since {
            0 => Some(0),
            // The number of frames is far below 65,536: each has a byte at least.
            since if usize::from(since) == self.frames => Some(1),
            _ => None,
        }
    }

    /// Appends a frame and returns whether more may follow: a short or pushed one ends the run.
    fn add(&mut self, run: &mut [u8], frame: &[u8]) -> bool {
        if self.layout.version == Version::V4 {
            self.step = self.step_to(run, frame);
        }
        let payload = frame.get(self.layout.payload..).unwrap_or_default();
        put(run, self.len, payload);
        self.len += payload.len();
        self.frames += 1;
        self.sequence = self.sequence.wrapping_add(payload.len() as u32);
        if pushes(frame, &self.layout) {
            if let Some(flags) = run.get_mut(self.layout.transport + TCP_FLAGS) {
                *flags |= PSH;
            }
            return false;
        }
        payload.len() >= self.size
    }

    /// Makes the headers those of the super-frame; a single frame stays as it came.
    fn finish(&self, frame: &mut [u8]) -> VnetHeader {
        if self.frames == 1 {
            return VnetHeader { checksum: self.unfinished, segments: None };
        }
        finish_super_frame(frame, self.len, &self.layout, self.size)
    }
}

fn pushes(frame: &[u8], layout: &Layout) -> bool {
    let flags = frame.get(layout.transport + TCP_FLAGS);
    layout.protocol == Protocol::Tcp && flags.is_some_and(|flags| flags & PSH != 0)
}

/// The most datagrams in a super-frame: `UDP_MAX_SEGMENTS` of older kernels.
const MAX_DATAGRAMS: usize = 64;

#[cfg(test)]
mod tests;
