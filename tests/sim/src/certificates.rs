//! Operators give a network certificates, make admins and invite hosts.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use weft_api::trust as api;
use weft_peer::state::TrustState;
use weft_peer::{Failure, Input, Joining, Now, Pending, Verdict};
use weft_trust::{Admin, Certificate, Digest, PublicKey, Role, Signature, SigningKey, Subject, Token};
use weft_wire::hex::hex;

use crate::commands::Request;
use crate::peer::{Peer, Settings};
use crate::wires::Nic;
use crate::world::World;

/// Verifies a signature. Valid ones are cached for all peers of a thread, to save processor time.
pub(crate) fn verify_once(key: &PublicKey, digest: &Digest, signature: &Signature) -> bool {
    thread_local!(static VALID: RefCell<HashSet<(PublicKey, Digest, Signature)>> = RefCell::default());
    let entry = (*key, *digest, *signature);
    VALID.with_borrow_mut(|valid| {
        if valid.contains(&entry) {
            return true;
        }
        let is_valid = weft_trust::verify(key, digest, signature);
        if is_valid {
            valid.insert(entry);
        }
        is_valid
    })
}

/// Returns the key of a network whose hosts come with their certificates.
fn offline_network_key() -> SigningKey {
    SigningKey::derive(&[0; 32])
}

impl Peer {
    pub(crate) fn signing_key(&self) -> SigningKey {
        SigningKey::derive(self.identity.secret())
    }

    pub(crate) fn subject(&self) -> Subject {
        Subject { name: self.name, static_key: *self.identity.public(), signing_key: self.signing_key().public() }
    }

    /// Returns the host's certificate and trusted keys, as saved on its disk.
    pub(crate) fn trust(&self) -> &TrustState {
        self.disk.sections.trust.as_ref().unwrap()
    }

    fn save_certificate(&mut self, certificate: Certificate) {
        self.save_trust(TrustState::new([offline_network_key().public()].into(), certificate, vec![hex(&[2; 32])]));
    }

    pub(crate) fn save_trust(&mut self, trust: TrustState) {
        Arc::make_mut(&mut self.disk.sections).trust = Some(trust);
    }
}

impl World {
    /// Runs `weft admin init` on a host.
    pub(crate) fn convert(&mut self, n: usize) {
        let secrets = [self.seed_bytes(), self.seed_bytes()];
        self.command(n, Request::Other, |peer, now| peer.convert(false, &secrets, now));
    }

    /// Waits until all hosts require certificates. Starts the conversion again if a crash or a full disk has lost its
    /// start.
    pub(crate) fn finish_conversion(&mut self) {
        let deadline = self.now + Duration::from_secs(300);
        while !self.peers.iter().all(|peer| peer.up.as_ref().is_some_and(|up| up.requires_certificates())) {
            assert!(self.now < deadline, "the conversion does not end {}", self.replay_hint());
            if self.peers.iter().all(|peer| peer.disk.sections.trust.is_none()) {
                self.convert(0);
            }
            self.run_secs(1);
        }
    }

    /// Makes admins of all hosts but host 0, by commands on the host with the network key.
    pub(crate) fn make_admins(&mut self) {
        let holders: Vec<_> = (0..self.peers.len()).filter(|n| self.peers[*n].trust().network_key.is_some()).collect();
        let [holder] = holders[..] else {
            panic!("{holders:?} hold network keys {}", self.replay_hint());
        };
        for n in 1..self.peers.len() {
            self.command(holder, Request::Other, |peer, now| peer.add_admin(&format!("n{n}"), now));
        }
    }

    /// Adds the first host of a network with certificates.
    pub(crate) fn found_network(&mut self, settings: Settings) {
        let n = self.add(Settings { psk: None, ..settings });
        self.convert(n);
        self.finish_conversion();
    }

    /// Runs `weft invite` on a host; returns a token that is valid for an hour.
    pub(crate) fn invite(&mut self, n: usize, reusable: bool) -> Token {
        self.invite_for(n, 3600, reusable, false)
    }

    /// Runs `weft invite` with `--ttl`, `--reusable` and `--ephemeral`; returns the token.
    pub(crate) fn invite_for(&mut self, n: usize, seconds: u64, reusable: bool, is_ephemeral: bool) -> Token {
        let mut request = api::Invite::new(seconds);
        request.reusable = reusable;
        request.ephemeral = is_ephemeral;
        self.invite_hosts(n, request)
    }

    /// Runs `weft invite` with any flags; returns the token.
    pub(crate) fn invite_hosts(&mut self, n: usize, mut request: api::Invite) -> Token {
        request.addresses.push(format!("n{n}"));
        let secret = self.seed_bytes();
        self.run_command(n, |peer, now| peer.invite(&request, secret, now)).token.parse().unwrap()
    }

    /// Sends a command that must not be refused, and waits for its reply.
    pub(crate) fn run_command<T>(
        &mut self,
        n: usize,
        call: impl FnOnce(&mut weft_peer::Peer, Now) -> Result<Pending<T>, Failure>,
    ) -> T {
        let replay_hint = self.replay_hint();
        let value = self.command(n, Request::Other, |peer, now| match call(peer, now) {
            Ok(pending) => Ok(pending),
            Err(failure) => panic!("n{n} refuses a command: {} {replay_hint}", failure.error),
        });
        self.run_until("a command is answered", |world| world.is_idle(n));
        value.unwrap()
    }

    /// Runs `weft join` on a stopped host, which applies at the host `at`, and starts it if it is admitted.
    pub(crate) fn join(&mut self, n: usize, at: usize, token: &Token) -> Result<(), String> {
        let Verdict::Admitted(joined) = self.request_admission(n, at, token, None)? else {
            panic!("an application is answered like an inquiry");
        };
        self.peers[n].save_trust(joined.trust);
        self.boot(n);
        Ok(())
    }

    /// Sends the join request of host `n`, or its inquiry about a certificate, to the host `at`; returns the verdict.
    pub(crate) fn request_admission(
        &mut self,
        n: usize,
        at: usize,
        token: &Token,
        certificate: Option<&Certificate>,
    ) -> Result<Verdict, String> {
        let seed = self.seed_bytes();
        let now = self.now_at(at);
        let mut joining = Joining::new(&self.peers[n].identity, token, certificate, seed);
        let remote = self.net.wires.address(n, Nic::Uplink);
        let conn = self.up(at).accept(remote, now).unwrap();
        let end = self.end(at, conn);
        self.net.to_applicants.insert(end, Vec::new());
        loop {
            self.dispatch_to_end(end, Input::Bytes(conn, joining.take_output()));
            self.run_until("an applicant is answered", |world| !world.net.to_applicants[&end].is_empty());
            let bytes = self.net.to_applicants.insert(end, Vec::new()).unwrap();
            if let Some(verdict) = joining.handle_bytes(&bytes).map_err(|refusal| refusal.to_string())? {
                return Ok(verdict);
            }
        }
    }

    /// Gives a stopped host a member's certificate, signed by an admin that is not part of the simulation.
    pub(crate) fn certify(&mut self, n: usize) {
        let admin = SigningKey::derive(&[1; 32]);
        let admin_subject = Subject { signing_key: admin.public(), ..self.peers[0].subject() };
        let admin_certificate = Admin::network_key(offline_network_key()).certify(admin_subject, Role::Admin);
        let certificate = Admin::host(admin, admin_certificate).certify(self.peers[n].subject(), Role::Member);
        self.peers[n].save_certificate(certificate);
    }

    /// Gives a stopped host an admin's certificate, signed by a network key that no host holds.
    pub(crate) fn certify_as_admin(&mut self, n: usize) {
        let certificate = Admin::network_key(offline_network_key()).certify(self.peers[n].subject(), Role::Admin);
        self.peers[n].save_certificate(certificate);
    }

    /// Lets the seed choose whether this network has certificates, as two of three do.
    pub(crate) fn choose_admission(&mut self) {
        self.certifies_hosts = self.seed % 3 != 2;
        if self.certifies_hosts {
            self.count_event("networks with certificates from the start");
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_peer::Cancellation;

    use super::*;
    use crate::chaos::cut_off;

    /// Creates a network in which hosts 0 and 1 are admins, and host 2 is a member.
    fn two_admins_and_a_member() -> World {
        let mut world = World::with_peers(1, 0);
        world.found_network(Settings::new(0));
        for n in [1, 2] {
            let token = world.invite(0, false);
            assert_eq!(try_new_host(&mut world, 0, &token), Ok(n));
        }
        world.settle();
        world.command(0, Request::Other, |peer, now| peer.add_admin("n1", now)).unwrap();
        world.run_secs(1);
        world
    }

    fn try_new_host(world: &mut World, at: usize, token: &Token) -> Result<usize, String> {
        let n = world.install(Settings::new(world.peers.len()).to(at));
        if let Err(refusal) = world.join(n, at, token) {
            world.peers.pop();
            return Err(refusal);
        }
        Ok(n)
    }

    #[track_caller]
    fn assert_refused(world: &mut World, at: usize, token: &Token, reason: &str) {
        let refusal = try_new_host(world, at, token).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }

    #[test]
    fn an_invalid_invitation_is_refused_with_its_reason_on_both_sides_of_a_partition() {
        let mut world = two_admins_and_a_member();
        let [once, late, cancelled] = [(); 3].map(|()| world.invite(0, false));
        let id = cancelled.id().to_string();
        world.command(0, Request::Other, |peer, now| peer.cancel_invitation(&id, Cancellation::KeepHosts, now));
        world.run_secs(1);
        cut_off(&mut world, 0);
        assert_refused(&mut world, 1, &once, "only n0 redeems");
        let newcomer = try_new_host(&mut world, 0, &once).unwrap();
        world.restart(0);
        assert_refused(&mut world, 0, &once, "was used already");
        assert_refused(&mut world, 1, &once, "only n0 redeems");
        // The same host may use the token again, since the first answer may have been lost.
        world.kill(newcomer, false);
        assert_eq!(world.join(newcomer, 0, &once), Ok(()));
        let mut elsewhere = World::with_peers(2, 0);
        elsewhere.found_network(Settings::new(0));
        let foreign = elsewhere.invite(0, false);
        let guessed = Token { secret: [7; 32].into(), ..late.clone() };
        let prolonged = Token { expires: u64::MAX, ..late };
        world.run_secs(3600);
        for at in 0..3 {
            assert_refused(&mut world, at, &foreign, "for another network");
            assert_refused(&mut world, at, &guessed, "is not known");
            assert_refused(&mut world, at, &cancelled, "was cancelled");
            assert_refused(&mut world, at, &prolonged, "has expired");
        }
    }

    #[test]
    fn a_command_that_is_repeated_while_it_is_being_saved_is_answered() {
        let mut world = two_admins_and_a_member();
        for _ in 0..2 {
            world.command(0, Request::Other, |peer, now| peer.add_admin("n2", now)).unwrap();
        }
        world.run_secs(1);
        assert!(world.is_idle(0));
        assert_eq!(world.events.get("commands refused for the disk"), None);
    }

    #[test]
    fn a_reusable_invitation_is_redeemed_by_any_admin_but_not_by_a_member() {
        let mut world = two_admins_and_a_member();
        let token = world.invite(0, true);
        world.run_secs(1);
        assert_refused(&mut world, 2, &token, "no admin");
        world.kill(0, false);
        for _ in 0..2 {
            try_new_host(&mut world, 1, &token).unwrap();
        }
        world.start(0);
        world.settle();
    }

    #[test]
    fn a_revoked_admins_objects_and_hosts_stay_valid_only_if_the_revoking_host_knew_them() {
        let mut world = two_admins_and_a_member();
        world.has_objects = true;
        let token = world.invite(1, true);
        let known = try_new_host(&mut world, 1, &token).unwrap();
        for _ in 0..5 {
            world.change_object(1);
        }
        world.settle();
        let before: Vec<_> =
            world.peers[0].up().object_revisions().map(|(.., revision)| revision.manifest.clone()).collect();

        world.net.cut.extend([(0, 1), (1, 0), (0, 2), (2, 0), (0, known), (known, 0)]);
        let revoked = world.command(0, Request::Other, |peer, now| peer.revoke_hosts(&["n1".to_owned()], now));
        assert_eq!(revoked.unwrap().kept.hosts.len(), 1);
        world.run_secs(1);
        let secret = try_new_host(&mut world, 1, &token).unwrap();
        let made = world.model.changes.len();
        for _ in 0..9 {
            world.change_object(1);
        }
        world.run_secs(5);
        assert!(world.peers[2].up().object_revisions().count() > before.len(), "{made}");

        world.net.heal();
        world.run_secs(150);
        for n in [0, 2, known] {
            let up = world.peers[n].up();
            let routes = &up.router().routes().unicast;
            assert!(routes.len() == 2 && !routes.contains_key(&world.peers[secret].name), "n{n}: {routes:?}");
            let existing = up.object_revisions().filter_map(|(.., revision)| revision.manifest.clone());
            assert!(existing.eq(before.iter().flatten().cloned()), "n{n}");
        }
    }

    #[test]
    fn a_lost_network_key_stops_no_traffic_and_is_replaced() {
        let mut world = two_admins_and_a_member();
        world.command(0, Request::Other, |peer, now| peer.lock(api::Lock { saved: true }, now));
        world.settle();
        assert!(world.command(0, Request::Other, |peer, now| peer.add_admin("n2", now)).is_none());
        let secret = world.seed_bytes();
        let mut request = api::Recover::default();
        for n in [2, 0, 1] {
            request = world.command(n, Request::Other, |peer, now| peer.recover(&request, &secret, now)).unwrap();
            world.run_secs(1);
            if n == 2 {
                world.command(n, Request::Other, |peer, now| peer.add_admin("n0", now)).unwrap();
            }
        }
        world.run_secs(1);
        let token = world.invite(0, false);
        try_new_host(&mut world, 0, &token).unwrap();
        world.settle();
    }
}
