//! Gives certificates to a network with a given or a generated password, while it runs.
//!
//! ```text
//!   the host that starts it                       each other host
//!   saves a network key and all certificates
//!   publishes them ─────────────────────────────▶ saves its own, and signs from then on; still accepts what is not signed
//!   signs all objects     ◀────────────────────── publishes it
//!   once all have: signs the charter ───────────▶ refuses what is not signed
//! ```
//!
//! Each step is saved before it is published and follows from the saved state, so crashes and partitions only delay the
//! end. No connection is re-established, since the password stays as the key of handshakes. If two hosts start at once,
//! all accept the one with the lower key; neither can finish before that.

use weft_gossip::{Entry, Topic};
use weft_trust::{Admin, Authority, Certificate, PublicKey, Role, SigningKey, Verify};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use super::Trust;
use crate::mesh::Mesh;
use crate::objects::trust::Decree;
use crate::objects::{Edit, Objects};
use crate::pairing::{Pairing, open_hosts};
use crate::passwords::Passwords;
use crate::state::TrustState;
use crate::{Failure, Now};

/// The facts about a network without certificates that its conversion depends on.
#[derive(Clone, Copy)]
pub(crate) struct ConversionContext<'a> {
    /// The generated passwords, if this host was given none.
    pub(crate) pairing: Option<&'a Pairing>,
    pub(crate) passwords: &'a Passwords,
    /// True if this host is a Kubernetes node.
    pub(crate) is_node: bool,
}

impl ConversionContext<'_> {
    /// Returns the keys of the passwords, which stay as those of handshakes; none on a host that has met no other.
    fn handshake_keys(&self) -> Vec<String> {
        let keys = self.pairing.map_or_else(|| self.passwords.keys(), Pairing::keys);
        keys.iter().map(|psk| hex(psk.bytes())).collect()
    }
}

impl Trust {
    /// Returns the edit that starts the conversion. The two `secrets` are random: the network key, and the key of
    /// handshakes if there is no password. While a conversion is under way, `force` leaves out the hosts that it waits
    /// for.
    pub(crate) fn convert(
        &self,
        force: bool,
        secrets: &[[u8; 32]; 2],
        from: ConversionContext<'_>,
        objects: &Objects,
        mesh: &Mesh,
    ) -> Result<Edit, Failure> {
        let state = match objects.staged_trust().cloned() {
            None => self.first_state(force, secrets, from, mesh)?,
            Some(mut state) if !self.is_enforced() && state.network_key.is_some() => {
                let awaited = if force { awaited(objects, mesh) } else { Vec::new() };
                if let Some(granted) = &mut state.converting {
                    granted.retain(|certificate| !awaited.contains(&certificate.subject.name));
                }
                state
            }
            // The command is repeated on the host that has converted the network.
            Some(state) if state.network_key.is_some() => state,
            Some(_) => {
                return Err(
                    Failure::taken("this network has certificates already").hint("`weft admin show` lists its admins")
                );
            }
        };
        Ok(Edit::Trust(state.into()))
    }

    fn first_state(
        &self,
        force: bool,
        [secret, psk]: &[[u8; 32]; 2],
        from: ConversionContext<'_>,
        mesh: &Mesh,
    ) -> Result<TrustState, Failure> {
        let open = if from.pairing.is_some() { open_hosts(mesh) } else { Vec::new() };
        if !open.is_empty() {
            let error = format!("these hosts still admit anybody: {}", open.join(", "));
            return Err(Failure::taken(error).hint("upgrade weft there, or stop it"));
        }
        let mut psks = from.handshake_keys();
        if psks.is_empty() {
            if !mesh.reachable().is_empty() {
                return Err(Failure::unavailable("the hosts have not agreed on a password yet").hint("try again"));
            }
            psks.push(hex(psk));
        }
        let has_nodes = mesh.info().node.is_some() || mesh.links().info().values().any(|info| info.node.is_some());
        if (from.is_node || has_nodes) && !force {
            return Err(Failure::taken(
                "this network has nodes of Kubernetes, and new nodes join by its password, which would admit nobody any more",
            )
            .hint("keep the password; `weft admin init --force` converts the network anyway"));
        }

        let reachable = mesh.reachable();
        let mut subjects = Vec::new();
        let mut uncertifiable = Vec::new();
        for peer in other_hosts(mesh) {
            match mesh.links().info().get(&peer).and_then(|info| info.subject.as_deref()) {
                Some(subject) if subject.name == peer && reachable.contains(&peer) => subjects.push(*subject),
                Some(_) | None => uncertifiable.push(peer),
            }
        }
        let left_out = mesh.display_names(uncertifiable.into_iter());
        if !force && !left_out.is_empty() {
            let error = format!("these hosts are down, or cannot get a certificate: {}", left_out.join(", "));
            return Err(Failure::taken(error)
                .hint("start them; after `weft admin init --force`, they cannot connect until you invite them"));
        }

        let key = SigningKey::derive(secret);
        let admin = Admin::network_key(key.clone());
        let grants = subjects.into_iter().map(|subject| admin.certify(subject, Role::Member)).collect();
        Ok(TrustState {
            network_key: Some(hex(secret)),
            converting: Some(grants),
            ..TrustState::new([key.public()].into(), admin.certify(self.subject, Role::Member), psks)
        })
    }

    /// Keeps a certificate that a converting peer publishes, if it is for this host.
    pub(crate) fn handle_grant(&mut self, peer: PeerName, grant: Certificate, verify: Verify) {
        let Some(key) = network_key(&grant) else {
            return;
        };
        let authority = Authority { network_keys: [key].into(), ..Default::default() };
        if grant.subject == self.subject && authority.check(&grant, verify).is_ok() {
            self.grants.insert(peer, grant);
        }
    }

    /// Forgets the certificate that a departed peer has offered.
    pub(crate) fn forget_grant(&mut self, peer: PeerName) {
        self.grants.remove(&peer);
    }

    /// Returns the offered certificate with the lowest network key, and that key. Anybody can publish one through a host
    /// that is still open, so a host that pairs takes it only from a reachable peer of a network that has closed.
    fn best_grant(&self, from: ConversionContext<'_>, mesh: &Mesh) -> Option<(PublicKey, &Certificate)> {
        let is_credible =
            |peer: &PeerName| from.pairing.is_none() || mesh.reachable().contains(peer) && open_hosts(mesh).is_empty();
        let credible = self.grants.iter().filter(|(peer, _)| is_credible(peer));
        credible.filter_map(|(_, grant)| Some((network_key(grant)?, grant))).min_by_key(|(key, _)| *key)
    }

    /// Publishes the granted certificates. If `can_save` is true, also stages the next step of the conversion.
    pub(crate) fn advance_conversion(
        &self,
        from: ConversionContext<'_>,
        can_save: bool,
        objects: &mut Objects,
        mesh: &mut Mesh,
        now: Now,
    ) {
        // Grants that were withdrawn for a staged change stay withdrawn.
        if objects.staged_trust() == objects.trust.as_ref() {
            for certificate in granted(objects) {
                mesh.publish(Entry::Grant(certificate.clone().into()), now.instant);
            }
        }
        if !can_save || objects.has_staged() || from.passwords.has_staged() {
            return;
        }
        let edits = self.next_edits(from, objects, mesh, now).unwrap_or_default();
        if edits.iter().any(|edit| matches!(edit, Edit::Trust(_))) {
            mesh.withdraw_where(|topic| matches!(topic, Topic::Grant(_)), now.instant);
        }
        objects.stage(None, edits, now);
    }

    /// Returns the edits for this host's next step of the conversion; none if it has nothing to do yet.
    fn next_edits(
        &self,
        from: ConversionContext<'_>,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Vec<Edit>, Failure> {
        let state = objects.trust.as_ref();
        if self.is_enforced() {
            let Some(unfinished) = state.filter(|state| state.converting.is_some()) else {
                return Ok(Vec::new());
            };
            let finished = TrustState { converting: None, ..unfinished.clone() };
            return Ok(vec![Edit::Trust(finished.into())]);
        }

        // Accept a grant, unless this host has one from a key that is as low.
        if let Some((key, grant)) = self.best_grant(from, mesh) {
            let is_lower_key = state.is_none_or(|state| state.network_keys.first() > Some(&key));
            // A host that has restarted with a certificate no longer has the passwords.
            let psks = state.map_or_else(|| from.handshake_keys(), |state| state.psks.clone());
            if is_lower_key && !psks.is_empty() {
                let mut accepted = TrustState::new([key].into(), grant.clone(), psks);
                accepted.converting = Some(Vec::new());
                return Ok(vec![Edit::Trust(accepted.into())]);
            }
        }

        // The remaining steps are those of the host that started the conversion.
        if state.is_none_or(|state| state.network_key.is_none()) {
            return Ok(Vec::new());
        }
        let mut edits = objects.reissue(|signer| signer.is_none())?;
        if awaited(objects, mesh).is_empty() {
            edits.push(objects.apply(&[Decree::Charter], now)?);
        }
        Ok(edits)
    }
}

/// Returns the hosts that have yet to publish the certificate that this host has issued to them.
pub(super) fn awaited(objects: &Objects, mesh: &Mesh) -> Vec<PeerName> {
    let published = mesh.router.certificates();
    granted(objects)
        .filter(|grant| published.get(&grant.subject.name) != Some(grant))
        .map(|grant| grant.subject.name)
        .collect()
}

/// Returns the certificates that this host has issued to the others, while the conversion lasts.
fn granted(objects: &Objects) -> impl Iterator<Item = &Certificate> {
    objects.trust.iter().flat_map(|state| state.converting.iter().flatten())
}

fn other_hosts(mesh: &Mesh) -> Vec<PeerName> {
    let mut known = mesh.address_owners();
    known.extend(mesh.nicknames().into_keys().filter(|peer| mesh.links().knows(*peer)));
    known.extend(mesh.router.connected());
    known.remove(&mesh.name());
    known.into_iter().collect()
}

fn network_key(certificate: &Certificate) -> Option<PublicKey> {
    certificate.signature.signer.network_key()
}
