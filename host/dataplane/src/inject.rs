//! Writes frames to the TAPs, and joins super-frames that arrive together into BIG TCP packets.

use weft_linux::container::big_tcp::BIG_TCP_LIMIT;
use weft_linux::sockets::tap::Tap;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::{BigPacket, Coalesced};
use weft_wire::Network;

use super::forwarding::Forwarding;
use super::{Shared, add};

const _: () = assert!(BigPacket::MAX_LEN < BIG_TCP_LIMIT as usize);

/// The most flows whose super-frames are joined at once.
const MAX_BIG_TCP_FLOWS: usize = 4;
/// The number of BIG TCP packets that are written as separate super-frames after the kernel has refused one. Retrying
/// is rare because the kernel counts each refusal as a drop.
const BIG_TCP_PAUSE_PACKETS: u32 = 1024;

/// Super-frames that are held until the end of a socket read, to be joined. They stay in the receive buffer.
#[derive(Default)]
pub(super) struct HeldSuperFrames<'m>([Option<(Network, BigPacket<'m>)>; MAX_BIG_TCP_FLOWS]);

/// One thread's state for writing frames to the TAPs.
pub(super) struct Injector<'a> {
    shared: &'a Shared,
    /// The number of BIG TCP packets still to be written as separate super-frames, after a refusal.
    pause_left: u32,
}

impl<'a> Injector<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self { shared, pause_left: 0 }
    }

    /// Writes a frame or super-frame to its network's TAP.
    pub(super) fn inject(&self, network: Network, frame: Coalesced<'_>, forwarding: &Forwarding) {
        let sent = match self.shared.tap_of(network, forwarding) {
            Some(tap) => tap.send(&frame.header.emit(), frame.frame).map_err(|_| DropReason::TapFull),
            // The host left the network meanwhile.
            None => Err(DropReason::UnknownNetwork),
        };
        match sent {
            Ok(()) => self.count(frame),
            Err(reason) => self.shared.counters.own().drop(reason, frame.frames),
        }
    }

    /// Holds a super-frame if its destination takes BIG TCP, and writes it otherwise. Each flow stays in order.
    pub(super) fn hold<'m>(
        &mut self,
        held: &mut HeldSuperFrames<'m>,
        network: Network,
        frame: Coalesced<'m>,
        forwarding: &Forwarding,
    ) {
        let next = BigPacket::new(frame).filter(|packet| {
            packet.destination().is_some_and(|(mac, addr)| forwarding.big_tcp.contains(&(network, mac, addr)))
        });
        let Some(next) = next else {
            self.release(held, forwarding);
            self.inject(network, frame, forwarding);
            return;
        };

        // Slots fill from the front, so the flow's own slot comes before any free one.
        let slot = held.0.iter_mut().find(|slot| match slot {
            Some((held_network, packet)) => *held_network == network && packet.is_same_flow(&next),
            None => true,
        });
        let Some(slot) = slot else {
            self.inject(network, frame, forwarding);
            return;
        };

        if slot.as_mut().is_some_and(|(_, packet)| packet.append(&next)) {
            return;
        }
        if let Some((_, packet)) = slot.replace((network, next)) {
            self.write(network, &packet, forwarding);
        }
    }

    /// Writes all held super-frames to their TAPs.
    pub(super) fn release(&mut self, held: &mut HeldSuperFrames<'_>, forwarding: &Forwarding) {
        for (network, packet) in held.0.iter_mut().map_while(Option::take) {
            self.write(network, &packet, forwarding);
        }
    }

    fn write(&mut self, network: Network, packet: &BigPacket<'_>, forwarding: &Forwarding) {
        let tap = self.shared.tap_of(network, forwarding);
        let is_written = tap.is_some_and(|tap| self.write_joined(tap, packet));
        for part in packet.parts() {
            if is_written {
                self.count(*part);
            } else {
                self.inject(network, *part, forwarding);
            }
        }
    }

    /// Writes several super-frames as one BIG TCP packet. Returns false if the caller must write them separately.
    fn write_joined(&mut self, tap: &Tap, packet: &BigPacket<'_>) -> bool {
        if packet.parts().len() == 1 {
            return false;
        }
        if self.pause_left > 0 {
            self.pause_left -= 1;
            return false;
        }
        let written = packet.write_with(|slices| tap.send_vectored(slices));
        match written {
            Ok(()) => add(&self.shared.counters.own().big_tcp_packets, 1),
            Err(_) => self.pause_left = BIG_TCP_PAUSE_PACKETS,
        }
        written.is_ok()
    }

    fn count(&self, frame: Coalesced<'_>) {
        add(&self.shared.counters.own().frames_injected, frame.frames);
        add(&self.shared.counters.own().bytes_injected, frame.frame.len());
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};
    use std::process::Command;
    use std::sync::atomic::Ordering::Relaxed;
    use std::thread;
    use std::time::{Duration, Instant};

    use weft_linux::sockets::tap::HEADER_LEN;
    use weft_router::frames::offload::super_frame_header;
    use weft_wire::{MacAddr, PeerName};

    use super::*;
    use crate::batch::tests::{in_namespace, shared};

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 8];
    const HEADERS: usize = 14 + 20 + 20;
    /// The payload length of each super-frame, which has two segments.
    const PAYLOAD: u16 = 2000;

    /// Builds the super-frame with this number in a flow, for the address 10.32.0.`host`.
    fn super_frame((host, flow, number): (u8, u8, u8)) -> Vec<u8> {
        let mut frame = [&MAC[..], &[2, 0, 0, 0, 0, 9, 8, 0, 0x45, 0]].concat();
        frame.extend((40 + PAYLOAD).to_be_bytes());
        frame.extend([0, 2 * number, 0x40, 0, 64, 6, 0, 0]);
        frame.extend([10, 32, 0, 9, 10, 32, 0, host]);
        let words = frame[14..].chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])));
        let sum = words.sum::<u32>() % 0xffff;
        frame[24..26].copy_from_slice(&(!(sum as u16)).to_be_bytes());
        frame.extend([0, flow, 0, 80]);
        frame.extend((u32::from(number) * u32::from(PAYLOAD)).to_be_bytes());
        frame.extend([0, 0, 0, 1, 0x50, 0x10, 1, 0, 0, 0, 0, 0]);
        frame.resize(HEADERS + usize::from(PAYLOAD), number);
        frame
    }

    /// Injects super-frames as if they had arrived in one socket read. Only host 1 accepts BIG TCP.
    fn receive(injector: &mut Injector<'_>, frames: &[(u8, u8, u8)]) {
        let mut forwarding = Forwarding::empty(PeerName::from_bytes(MAC), Ipv4Addr::LOCALHOST);
        let host = Ipv4Addr::new(10, 32, 0, 1);
        let destination = (Network::DEFAULT, MacAddr::from_bytes(MAC), host);
        forwarding.big_tcp.insert(destination);
        let frames: Vec<_> = frames.iter().copied().map(super_frame).collect();
        let mut held = HeldSuperFrames::default();
        for frame in &frames {
            let frame = Coalesced { header: super_frame_header(frame, PAYLOAD / 2).unwrap(), frame, frames: 2 };
            injector.hold(&mut held, Network::DEFAULT, frame, &forwarding);
        }
        injector.release(&mut held, &forwarding);
    }

    /// Bridges the router's TAP to a new TAP, and returns the new one.
    fn far_end() -> Tap {
        let far = Tap::attach("far").unwrap();
        let script = "ip link add weft up type bridge nf_call_iptables 0 mcast_snooping 0
            ip link set weft-tap master weft up
            ip link set far master weft up";
        let status = Command::new("sh").args(["-ec", script]).status();
        assert!(status.unwrap().success());
        far
    }

    /// Asserts which TCP packets arrive next, each given as its flow and the numbers of its super-frames: `1:01`.
    ///
    /// A packet can arrive after its write has returned: a processor that is sending one of the kernel's own frames to
    /// the TAP takes over what is queued meanwhile.
    #[track_caller]
    fn assert_arrivals(far: &Tap, expected: &str) {
        let deadline = Instant::now() + Duration::from_secs(10);
        let mut buffer = vec![0; 1 << 16];
        let mut packets = Vec::new();
        loop {
            match far.queue().recv_now(&mut buffer).unwrap().map(|len| &buffer[HEADER_LEN..len]) {
                Some(frame) if frame.starts_with(&MAC) => {
                    let numbers: String = frame[HEADERS..].iter().step_by(PAYLOAD.into()).map(u8::to_string).collect();
                    packets.push(format!("{}:{numbers}", frame[14 + 20 + 1]));
                }
                Some(_) => {}
                None if packets.len() >= expected.split(' ').count() || deadline < Instant::now() => break,
                None => thread::sleep(Duration::from_millis(1)),
            }
        }
        assert_eq!(packets.join(" "), expected);
    }

    #[test]
    #[ignore = "needs root"]
    fn super_frames_are_joined_by_flow_and_stay_in_order() {
        in_namespace(|| {
            let (shared, _reports) = shared(UdpSocket::bind("10.9.0.1:0").unwrap());
            let far = far_end();
            let mut injector = Injector::new(&shared);
            let one_flow: Vec<_> = (0..6).map(|number| (1, 1, number)).collect();
            let two_rounds = [0, 1].map(|number| (1..=5).map(move |flow| (1, flow, number)));
            let five_flows: Vec<_> = two_rounds.into_iter().flatten().collect();
            for (frames, expected) in [
                (&one_flow[..], "1:0123 1:45"),
                (&five_flows, "5:0 5:1 1:01 2:01 3:01 4:01"),
                // Super-frame 1 is missing.
                (&[(1, 1, 0), (1, 1, 2), (1, 1, 3)], "1:0 1:23"),
                // Host 2 takes no BIG TCP.
                (&[(1, 1, 0), (2, 2, 0), (2, 2, 1)], "1:0 2:0 2:1"),
            ] {
                receive(&mut injector, frames);
                assert_arrivals(&far, expected);
            }
            assert_eq!(shared.counters.own().frames_injected.load(Relaxed), 2 * 22);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn big_tcp_pauses_after_the_kernel_refuses_a_packet() {
        in_namespace(|| {
            let (shared, _reports) = shared(UdpSocket::bind("10.9.0.1:0").unwrap());
            let mut injector = Injector::new(&shared);
            let frames = [(1, 1, 0), (1, 1, 1)];
            // The TAP is down, so it refuses the packet and then each part.
            receive(&mut injector, &frames);
            let mut drops = shared.counters.drops();
            assert!(drops.any(|drops| drops == (DropReason::TapFull, 4)));
            let far = far_end();
            for _ in 0..BIG_TCP_PAUSE_PACKETS {
                receive(&mut injector, &frames);
                assert_arrivals(&far, "1:0 1:1");
            }
            receive(&mut injector, &frames);
            assert_arrivals(&far, "1:01");
        });
    }
}
