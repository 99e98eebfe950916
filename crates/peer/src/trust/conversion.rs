//! Gives certificates to a network that has a password, while it runs; or to a host that is alone.
//!
//! ```text
//!   the host that begins                          each other host
//!   saves a network key and all certificates
//!   publishes them ─────────────────────────────▶ saves its own, and signs from then on; still accepts what is not signed
//!   signs all objects     ◀────────────────────── publishes it
//!   once all have: signs the charter ───────────▶ refuses what is not signed
//! ```
//!
//! Each step is saved before it is published and follows from what is saved, so crashes and partitions only delay the
//! end. No connection is made anew, since the password stays as the key of handshakes. If two hosts begin at once, all
//! follow the one with the lower key; neither can finish before that.

use weft_gossip::{Entry, Topic};
use weft_trust::{Admin, Authority, Certificate, PublicKey, Role, SigningKey, Subject};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use crate::commands::Outcome;
use crate::objects::Edit;
use crate::objects::trust::Decree;
use crate::state::TrustState;
use crate::{Failure, Now, Peer};

impl Peer {
    /// Whether no other host is or was known, and anybody may join.
    pub fn is_alone_and_open(&self) -> bool {
        !self.config.mesh.password && self.other_hosts().is_empty() && self.mesh.router.targets().is_empty()
    }

    fn other_hosts(&self) -> Vec<PeerName> {
        let mut known = self.mesh.address_owners();
        known.extend(self.mesh.nicknames().into_keys().filter(|peer| self.mesh.links().knows(*peer)));
        known.extend(self.mesh.router.connected());
        known.remove(&self.mesh.name());
        known.into_iter().collect()
    }

    /// Begins the conversion. The two `secrets` are random: the network key, and the key of handshakes if there is no
    /// password. While one is under way, `force` leaves out the hosts that it waits for.
    pub fn convert(&mut self, force: bool, secrets: &[[u8; 32]; 2], now: Now) -> Outcome<()> {
        let state = match self.objects.staged_trust().cloned() {
            None => self.founding(force, secrets)?,
            Some(mut state) if !self.requires_certificates() && state.network_key.is_some() => {
                let awaited = if force { self.awaited() } else { Vec::new() };
                state.converting.iter_mut().for_each(|all| all.retain(|it| !awaited.contains(&it.subject.name)));
                state
            }
            Some(_) => {
                return Err(
                    Failure::taken("this network has certificates already").hint("`weft admin show` lists its admins")
                );
            }
        };
        Ok(self.stage(Edit::Trust(state.into()), now).with(()))
    }

    fn founding(&self, force: bool, [secret, psk]: &[[u8; 32]; 2]) -> Result<TrustState, Failure> {
        if !self.config.mesh.password && !self.is_alone_and_open() {
            return Err(Failure::taken("this network has no password, so nobody knows who its hosts are").hint(
                "launch all hosts with a password first; or `weft reset` this one, launch it alone, and invite the others",
            ));
        }
        let (others, reachable) = (self.other_hosts(), self.mesh.reachable());
        let subject = |peer: &PeerName| {
            let subject = self.mesh.links().info().get(peer)?.subject.as_deref()?;
            (subject.name == *peer && reachable.contains(peer)).then_some(*subject)
        };
        let left_out = self.mesh.display_names(others.iter().copied().filter(|peer| subject(peer).is_none()));
        if !force && !left_out.is_empty() {
            let error =
                format!("these hosts are down, or their weft is too old for certificates: {}", left_out.join(", "));
            return Err(Failure::taken(error)
                .hint("start or upgrade them; with --force they are shut out until you invite them"));
        }
        let key = SigningKey::derive(secret);
        let admin = Admin::network_key(key.clone());
        let certify = |subject: Subject| admin.certify(subject, Role::Member);
        Ok(TrustState {
            network_keys: [key.public()].into(),
            certificate: certify(self.trust.subject),
            psks: if self.config.mesh.password { self.password_keys() } else { vec![hex(psk)] },
            network_key: Some(hex(secret)),
            converting: Some(others.iter().filter_map(subject).map(certify).collect()),
        })
    }

    fn password_keys(&self) -> Vec<String> {
        self.objects.passwords.keys().iter().map(|psk| hex(psk.bytes())).collect()
    }

    /// The hosts that have yet to publish the certificate that this one has made for them.
    pub(super) fn awaited(&self) -> Vec<PeerName> {
        let granted = self.objects.trust.iter().flat_map(|state| state.converting.iter().flatten());
        let published = self.mesh.router.certificates();
        let awaited = granted.filter(|it| published.get(&it.subject.name) != Some(it));
        awaited.map(|it| it.subject.name).collect()
    }

    /// A peer publishes a certificate for some host.
    pub(crate) fn handle_grant(&mut self, grant: Certificate) {
        let Some(key) = network_key(&grant) else {
            return;
        };
        let authority = Authority { network_keys: [key].into(), ..Default::default() };
        let is_ours = grant.subject == self.trust.subject && authority.check(&grant, self.config.verify).is_ok();
        if is_ours && self.trust.grant.as_ref().and_then(network_key).is_none_or(|other| key < other) {
            self.trust.grant = Some(grant);
        }
    }

    /// Takes the next step, if there is one.
    pub(crate) fn advance_conversion(&mut self, now: Now) {
        // Grants that were withdrawn for a staged change stay withdrawn.
        if self.objects.staged_trust() == self.objects.trust.as_ref() {
            let granted = self.objects.trust.iter().flat_map(|state| state.converting.iter().flatten());
            for certificate in granted {
                self.mesh.publish(Entry::Grant(certificate.clone().into()), now.instant);
            }
        }
        if self.objects.has_staged() || self.outbox.disk.ensure_writable().is_err() {
            return;
        }
        let edits = self.next_edits(now).unwrap_or_default();
        if edits.iter().any(|edit| matches!(edit, Edit::Trust(_))) {
            self.mesh.withdraw_where(|topic| matches!(topic, Topic::Grant(_)), now.instant);
        }
        edits.into_iter().for_each(|edit| self.objects.stage(None, edit, now));
    }

    fn next_edits(&self, now: Now) -> Result<Vec<Edit>, Failure> {
        let save = |state| Ok(vec![Edit::Trust(Box::new(state))]);
        let state = self.objects.trust.as_ref();
        if self.requires_certificates() {
            let unfinished = state.filter(|state| state.converting.is_some());
            return unfinished.map_or(Ok(Vec::new()), |state| save(TrustState { converting: None, ..state.clone() }));
        }
        let offer = self.trust.grant.as_ref().and_then(|grant| Some((network_key(grant)?, grant)));
        let is_better = |key| state.is_none_or(|state| state.network_keys.first() > Some(&key));
        if let Some((key, grant)) = offer.filter(|(key, _)| self.config.mesh.password && is_better(*key)) {
            return save(TrustState {
                network_keys: [key].into(),
                certificate: grant.clone(),
                psks: self.password_keys(),
                network_key: None,
                converting: Some(Vec::new()),
            });
        }
        if state.is_none_or(|state| state.network_key.is_none()) {
            return Ok(Vec::new());
        }
        let mut edits = self.objects.reissue(|signer| signer.is_none())?;
        if self.awaited().is_empty() {
            edits.push(self.objects.apply(&[Decree::Charter], now)?);
        }
        edits.retain(|edit| !edit.is_empty());
        Ok(edits)
    }
}

fn network_key(certificate: &Certificate) -> Option<PublicKey> {
    certificate.signature.signer.network_key()
}
