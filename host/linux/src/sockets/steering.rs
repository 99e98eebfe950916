//! Makes the kernel give both directions of a flow to one worker: the one whose number is the flow's lane, modulo the
//! number of workers.
//!
//! ```text
//!   a container's frame ── hash of its flow ──▶ a queue of the TAP ─┐
//!   a neighbour's datagram ── its lane ───────▶ a socket ───────────┴─▶ one worker
//! ```
//!
//! Without these programs the kernel spreads flows by hashes of its own, which is only slower.
#![expect(unsafe_code, reason = "loading BPF programs")]

use std::io;
use std::net::UdpSocket;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc::{
    self, BPF_ABS, BPF_ADD, BPF_ALU, BPF_AND, BPF_B, BPF_H, BPF_IND, BPF_JA, BPF_JEQ, BPF_JMP, BPF_LD, BPF_MOD,
    BPF_MUL, BPF_RET, BPF_RSH, BPF_W, BPF_X,
};
use nix::sys::socket::{setsockopt, sockopt};
use weft_wire::lane::Lane;

/// Steers each datagram to one of the sockets that share a port, which must be in the order in which they were bound.
pub fn steer_datagrams(sockets: &[UdpSocket]) -> io::Result<()> {
    /// The offset of the receiver index's last byte, which holds the lane.
    const LANE_OFFSET: u32 = 7;
    let [first, _, ..] = sockets else { return Ok(()) };
    let mut filter = [
        (BPF_LD | BPF_B | BPF_ABS, LANE_OFFSET),
        (BPF_ALU | BPF_AND, u32::from(Lane::COUNT - 1)),
        (BPF_ALU | BPF_MOD, sockets.len() as u32),
        (BPF_RET | BPF_A, 0),
    ]
    .map(|(code, k)| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k });
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    Ok(setsockopt(first, sockopt::AttachReusePortCbpf, &program)?)
}

/// Steers each frame to one of the queues of the TAP that this descriptor is attached to.
pub(super) fn steer_frames(tap: impl AsFd) -> io::Result<()> {
    let program = load(&lane_of_frame())?;
    let descriptor = program.as_raw_fd();
    // SAFETY: both descriptors are open, and the request reads one integer.
    Errno::result(unsafe { libc::ioctl(tap.as_fd().as_raw_fd(), libc::TUNSETSTEERINGEBPF, &raw const descriptor) })?;
    Ok(())
}

/// Returns the eBPF program that computes a frame's lane, as the router does for frames without tags and options.
fn lane_of_frame() -> Vec<Instruction> {
    let main_lane = [Instruction::new(BPF_ALU | BPF_MOV, RESULT, 0, 0), Instruction::EXIT];
    let ipv6 = read_ip_header(34, 50, 20, 54);
    let mut ipv4 = read_ip_header(26, 30, 23, 34);
    ipv4.push(Instruction::skip(BPF_JA, 0, &ipv6));
    let add_ports = [
        Instruction::new(BPF_LD | BPF_H | BPF_IND, 0, PORTS, 0),
        Instruction::ADD,
        Instruction::new(BPF_LD | BPF_H | BPF_IND, 0, PORTS, 2),
        Instruction::ADD,
    ];

    let start = [
        Instruction::new(BPF_ALU64 | BPF_MOV | BPF_X, FRAME, 1, 0),
        Instruction::new(BPF_ALU | BPF_MOV, SUM, 0, 0),
        Instruction::read(BPF_H, 12),
    ];
    let not_ipv6 = [unless(libc::ETH_P_IP, &main_lane), ipv4].concat();
    let not_udp = [&unless(libc::IPPROTO_TCP, &main_lane)[..], &add_ports].concat();
    let hash = [
        Instruction::new(BPF_ALU | BPF_MOV | BPF_X, RESULT, SUM, 0),
        Instruction::new(BPF_ALU | BPF_MUL, RESULT, 0, Lane::HASH_FACTOR),
        Instruction::new(BPF_ALU | BPF_RSH, RESULT, 0, u32::BITS - Lane::COUNT.ilog2()),
        Instruction::EXIT,
    ];
    let ports = unless(libc::IPPROTO_UDP, &unless(libc::IPPROTO_FRAGMENT, &not_udp));
    [&start[..], &unless(libc::ETH_P_IPV6, &not_ipv6), &ipv6, &ports, &hash].concat()
}

/// Returns instructions that add up the last words of the addresses, note where the ports are, and read the protocol.
/// The arguments are offsets in the frame.
fn read_ip_header(source: u32, destination: u32, protocol: u32, ports: u32) -> Vec<Instruction> {
    vec![
        Instruction::read(BPF_W, source),
        Instruction::ADD,
        Instruction::read(BPF_W, destination),
        Instruction::ADD,
        Instruction::new(BPF_ALU | BPF_MOV, PORTS, 0, ports),
        Instruction::read(BPF_B, protocol),
    ]
}

/// Returns instructions that run `block` unless the last read has given `value`.
fn unless(value: i32, block: &[Instruction]) -> Vec<Instruction> {
    [&[Instruction::skip(BPF_JEQ, value as u32, block)], block].concat()
}

/// One instruction of eBPF (RFC 9669).
#[derive(Clone, Copy)]
#[repr(C)]
struct Instruction {
    code: u8,
    registers: u8,
    offset: i16,
    value: u32,
}

impl Instruction {
    const ADD: Self = Self::new(BPF_ALU | BPF_ADD | BPF_X, SUM, RESULT, 0);
    const EXIT: Self = Self::new(BPF_JMP | BPF_EXIT, 0, 0, 0);

    const fn new(code: u32, to: u8, from: u8, value: u32) -> Self {
        let registers = if cfg!(target_endian = "little") { (from << 4) | to } else { (to << 4) | from };
        Self { code: code as u8, registers, offset: 0, value }
    }

    const fn read(width: u32, offset: u32) -> Self {
        Self::new(BPF_LD | width | BPF_ABS, 0, 0, offset)
    }

    const fn skip(condition: u32, value: u32, block: &[Self]) -> Self {
        Self { offset: block.len() as i16, ..Self::new(BPF_JMP | condition, RESULT, 0, value) }
    }
}

/// Loads a socket filter into the kernel.
fn load(program: &[Instruction]) -> io::Result<OwnedFd> {
    const PROG_LOAD: libc::c_int = 5;
    const SOCKET_FILTER: u32 = 1;
    /// The start of `union bpf_attr`. The kernel takes the rest for zero.
    #[repr(C)]
    struct Request {
        kind: u32,
        len: u32,
        instructions: u64,
        licence: u64,
    }

    let request = Request {
        kind: SOCKET_FILTER,
        len: program.len() as u32,
        instructions: program.as_ptr() as u64,
        licence: c"".as_ptr() as u64,
    };
    // SAFETY: the request has the stated size, and it and all that it points to outlive the call, which only reads them.
    let descriptor =
        Errno::result(unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &raw const request, size_of::<Request>()) })?;
    // SAFETY: the call has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) })
}

// The registers. Reads take the frame from `FRAME`, and write to `RESULT`.
const RESULT: u8 = 0;
const FRAME: u8 = 6;
const SUM: u8 = 7;
const PORTS: u8 = 8;

const BPF_A: u32 = 0x10;
const BPF_ALU64: u32 = 0x07;
const BPF_EXIT: u32 = 0x90;
const BPF_MOV: u32 = 0xb0;
