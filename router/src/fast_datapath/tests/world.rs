//! Two ends, of which one is ours, and what is between them.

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
    /// Whether probes get through.
    pub(super) in_use: bool,
    /// Of which a number in every so many is lost.
    pub(super) loses: Option<u64>,
    /// Whether another way leads to the peer.
    pub(super) elsewhere: bool,
    /// Answers on their way.
    pub(super) acks: VecDeque<(Instant, u64)>,
    pub(super) sent: u64,
    pub(super) our_offer: Vec<FastDatapathMessage>,
    pub(super) carried: Vec<(Duration, Datapath)>,
    /// How often it was said again that the kernel carries.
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
            in_use: true,
            loses: None,
            elsewhere: false,
            acks: VecDeque::new(),
            sent: 0,
            our_offer: vec![],
            carried: vec![],
            confirmed: 0,
            admitted: None,
        }
    }

    /// The kernel carries frames.
    pub(super) fn up() -> Self {
        let mut world = Self::new();
        world.connect();
        world.run_ms(2000);
        assert!(world.by_kernel());
        world
    }

    pub(super) fn connect(&mut self) {
        self.conditions.conn = ConnId(self.conditions.conn.0 + 1);
        self.connected = true;
        self.acks.clear();
        self.update();
        self.hear(FastDatapathMessage::Open { port: PORT, key: KEY });
    }

    pub(super) fn break_off(&mut self, broke: bool) {
        self.connected = false;
        self.fast.handle_disconnected(broke, self.now);
        self.work();
    }

    pub(super) fn update(&mut self) {
        self.fast.update(&self.conditions, &self.support, &mut self.rng, self.now);
        self.work();
    }

    pub(super) fn hear(&mut self, message: FastDatapathMessage) {
        self.fast.handle_message(message, self.now);
        self.work();
    }

    pub(super) fn work(&mut self) {
        while let Some(effect) = self.fast.poll_effect() {
            match effect {
                Effect::Send(conn, message) => {
                    assert!(self.connected && conn == self.conditions.conn);
                    if matches!(message, FastDatapathMessage::Open { .. }) {
                        assert!(self.admitted.is_some(), "open before anybody is let in");
                    }
                    self.our_offer.push(message);
                }
                Effect::Admit(addr) => assert_eq!(self.admitted.replace(addr), None),
                Effect::Revoke(addr) => assert_eq!(self.admitted.take(), Some(addr)),
                Effect::Probe { addr, port, frame } => self.take_probe(addr, port, &frame),
                Effect::Use(Datapath::Kernel { .. }) if self.by_kernel() => self.confirmed += 1,
                Effect::Use(datapath) => {
                    assert_ne!(self.carried.last().map(|(_, last)| *last), Some(datapath));
                    self.carried.push((self.now - self.start, datapath));
                }
            }
        }
    }

    pub(super) fn take_probe(&mut self, addr: Ipv4Addr, port: u16, frame: &[u8]) {
        assert_eq!((Some(IpAddr::from(addr)), port), (self.conditions.addr, PORT));
        assert_eq!(frame.len(), usize::from(MTU) + 14);
        assert_eq!(frame[..6], PEER.to_bytes());
        let (probe, tag) = VxlanProbe::parse(frame).unwrap();
        let key = hmac::Key::new(HMAC_SHA256, &KEY);
        assert!(hmac::verify(&key, &probe.signed(), &tag).is_ok());
        assert_eq!(probe.sender, US);
        self.sent += 1;
        let lost = self.loses.is_some_and(|every| self.sent % every == 0);
        if self.in_use && !lost {
            self.acks.push_back((self.now + Duration::from_millis(10), probe.number));
        }
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        loop {
            let answer = self.acks.front().map(|(at, _)| *at);
            let next = [self.fast.poll_timeout(), answer].into_iter().flatten().min();
            // What is over is taken away, and has nothing more to do.
            let Some(next) = next.filter(|next| *next <= end && !self.fast.is_over(self.now)) else {
                break;
            };
            self.now = self.now.max(next);
            match self.acks.front().copied().filter(|(at, _)| *at <= self.now) {
                Some((_, number)) => {
                    self.acks.pop_front();
                    self.hear(FastDatapathMessage::ProbeAck(number));
                }
                None => self.fast.handle_timeout(US, MTU, self.elsewhere, self.now),
            }
            self.work();
        }
        self.now = end;
    }

    pub(super) fn by_kernel(&self) -> bool {
        let kernel = Datapath::Kernel { addr: HOST, port: PORT };
        self.carried.last().is_some_and(|(_, last)| *last == kernel)
    }

    pub(super) fn text(&self) -> String {
        match self.fast.status() {
            DatapathStatus::Kernel => "kernel".to_owned(),
            DatapathStatus::Sealed(why) => why.unwrap_or_default(),
        }
    }
}
