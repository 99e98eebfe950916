//! A test harness: our end of the fast datapath, a simulated peer, and the path between them.

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;

use super::*;

pub(super) struct World {
    pub(super) fast: FastDatapath,
    pub(super) conditions: Conditions,
    pub(super) support: Support,
    pub(super) rng: ChaCha20Rng,
    pub(super) now: Instant,
    pub(super) start: Instant,
    pub(super) connected: bool,
    /// True if probes reach the peer.
    pub(super) probes_pass: bool,
    /// With `Some(n)`, every nth probe is lost.
    pub(super) loses_every: Option<u64>,
    /// True if another route leads to the peer.
    pub(super) has_other_route: bool,
    /// Acknowledgements in transit, each with its time of arrival.
    pub(super) acks: VecDeque<(Instant, u64)>,
    pub(super) sent: u64,
    pub(super) sent_messages: Vec<FastDatapathMessage>,
    pub(super) switches: Vec<(Duration, Datapath)>,
    /// The number of times that the kernel datapath was reported again while it was in use.
    pub(super) confirmed: u32,
    pub(super) admitted: Option<Ipv4Addr>,
}

impl World {
    pub(super) fn new() -> Self {
        let now = crate::clock::start();
        Self {
            fast: FastDatapath::new(PEER),
            conditions: Conditions {
                conn: ConnId(0),
                addr: Some(HOST.into()),
                we_trust: true,
                they_trust: true,
                is_avoided: false,
                our_mtu: MTU,
                their_mtu: MTU,
                established: true,
            },
            support: Ok(PORT),
            rng: ChaCha20Rng::seed_from_u64(1),
            now,
            start: now,
            connected: false,
            probes_pass: true,
            loses_every: None,
            has_other_route: false,
            acks: VecDeque::new(),
            sent: 0,
            sent_messages: vec![],
            switches: vec![],
            confirmed: 0,
            admitted: None,
        }
    }

    /// Creates a world in which the kernel already forwards frames.
    pub(super) fn up() -> Self {
        let mut world = Self::new();
        world.connect();
        world.run_ms(2000);
        assert!(world.uses_kernel());
        world
    }

    pub(super) fn connect(&mut self) {
        self.conditions.conn = ConnId(self.conditions.conn.0 + 1);
        self.connected = true;
        self.acks.clear();
        self.update();
        self.receive(FastDatapathMessage::Open { port: PORT, key: KEY });
    }

    pub(super) fn break_off(&mut self, broke: bool) {
        self.connected = false;
        self.fast.handle_disconnected(broke, self.now);
        self.apply_effects();
    }

    pub(super) fn update(&mut self) {
        self.fast.update(&self.conditions, &self.support, &mut self.rng, self.now);
        self.apply_effects();
    }

    pub(super) fn receive(&mut self, message: FastDatapathMessage) {
        self.fast.handle_message(message, self.now);
        self.apply_effects();
    }

    pub(super) fn apply_effects(&mut self) {
        while let Some(effect) = self.fast.poll_effect() {
            match effect {
                Effect::Send(conn, message) => {
                    assert!(self.connected && conn == self.conditions.conn);
                    if matches!(message, FastDatapathMessage::Open { .. }) {
                        assert!(self.admitted.is_some(), "open before anybody is let in");
                    }
                    self.sent_messages.push(message);
                }
                Effect::Admit(addr) => assert_eq!(self.admitted.replace(addr), None),
                Effect::Revoke(addr) => assert_eq!(self.admitted.take(), Some(addr)),
                Effect::Probe { addr, port, frame } => self.handle_probe(addr, port, &frame),
                Effect::Use(Datapath::Kernel { .. }) if self.uses_kernel() => self.confirmed += 1,
                Effect::Use(datapath) => {
                    assert_ne!(self.switches.last().map(|(_, last)| *last), Some(datapath));
                    self.switches.push((self.now - self.start, datapath));
                }
            }
        }
    }

    pub(super) fn handle_probe(&mut self, addr: Ipv4Addr, port: u16, frame: &[u8]) {
        assert_eq!((Some(IpAddr::from(addr)), port), (self.conditions.addr, PORT));
        assert_eq!(frame.len(), usize::from(MTU) + 14);
        assert_eq!(frame[..6], PEER.to_bytes());
        let (probe, tag) = VxlanProbe::parse(frame).unwrap();
        let key = hmac::Key::new(HMAC_SHA256, &KEY);
        assert!(hmac::verify(&key, &probe.signed(), &tag).is_ok());
        assert_eq!(probe.sender, US);
        self.sent += 1;
        let lost = self.loses_every.is_some_and(|every| self.sent.is_multiple_of(every));
        if self.probes_pass && !lost {
            self.acks.push_back((self.now + Duration::from_millis(10), probe.number));
        }
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        loop {
            let answer = self.acks.front().map(|(at, _)| *at);
            let next = [self.fast.poll_timeout(), answer].into_iter().flatten().min();
            // The router discards a datapath that is over, so its timers no longer run.
            let Some(next) = next.filter(|next| *next <= end && !self.fast.is_over(self.now)) else {
                break;
            };
            self.now = self.now.max(next);
            match self.acks.front().copied().filter(|(at, _)| *at <= self.now) {
                Some((_, number)) => {
                    self.acks.pop_front();
                    self.receive(FastDatapathMessage::ProbeAck(number));
                }
                None => self.fast.handle_timeout(US, MTU, self.has_other_route, self.now),
            }
            self.apply_effects();
        }
        self.now = end;
    }

    pub(super) fn uses_kernel(&self) -> bool {
        let kernel = Datapath::Kernel { addr: HOST, port: PORT };
        self.switches.last().is_some_and(|(_, last)| *last == kernel)
    }

    pub(super) fn text(&self) -> String {
        match self.fast.status() {
            DatapathStatus::Kernel => "kernel".to_owned(),
            DatapathStatus::Sealed(why) => why.unwrap_or_default(),
        }
    }
}
