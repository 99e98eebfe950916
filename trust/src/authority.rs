//! Decides which certificates and signatures a host accepts.
//!
//! Power flows one way: a network key appoints and revokes admin hosts, and those admit and revoke members. So no two
//! revocations can cancel each other, and hosts that know the same ones judge alike, in whatever order they came.
//!
//! A host belongs to the network if the roster lists it, or if an admin has signed its certificate. The roster keeps
//! hosts in when their signer's right or key ends. The signature lets a new host in before every host has its roster
//! entry.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use weft_wire::PeerName;

use crate::certificate::{self, AdminSignature, Certificate, Role, Signer, Subject};
use crate::key::{Digest, Fingerprint, PublicKey, SigningKey, Verify};

/// The trusted keys, revocations and roster against which a host checks certificates and signatures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Authority {
    /// The network keys, which are the roots of all trust. There are several only after one was lost.
    pub network_keys: BTreeSet<PublicKey>,
    /// The hosts that a network key has revoked.
    pub revoked: BTreeSet<PeerName>,
    /// The hosts that an admin host has revoked. Such a revocation has no effect on a host that is an admin.
    pub revoked_members: BTreeSet<PeerName>,
    /// Certificates signed by a network key, which override the ones that these hosts present.
    pub reissued: BTreeMap<PeerName, Certificate>,
    /// The hosts that the roster lists, revoked ones included.
    pub listed: BTreeMap<PeerName, Subject>,
}

/// The level of authority behind an admin signature. A network key outranks an admin host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The signer is an admin host.
    Host,
    /// The signer is a network key.
    NetworkKey,
}

/// The reason why a certificate or signature is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TrustError {
    /// The chain of signatures leads to an unknown network key.
    #[error("it is of another network, or one of the two hosts has missed the replacement of the network key")]
    OtherNetwork,
    /// The signature does not match the signed content.
    #[error("its signature is wrong")]
    Forged,
    /// The signer is not an admin, or has signed something that only a network key may sign.
    #[error("its signer {0} may not sign it")]
    NoRight(PeerName),
    /// The signer was revoked by a network key.
    #[error("its signer {0} was revoked")]
    SignerRevoked(PeerName),
    /// The certificate's host was revoked.
    #[error("it was revoked")]
    Revoked,
    /// The certificate's host is ephemeral, and the roster does not list it.
    #[error("it is that of an ephemeral host, which the roster does not list")]
    Unlisted,
}

impl Authority {
    /// Returns the fingerprint of the network keys, which identifies the network.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.network_keys)
    }

    /// Checks that an admin has signed a digest.
    ///
    /// # Errors
    /// The signer is not a current admin of this network, or the signature is wrong.
    pub fn check_signature(
        &self,
        signed: &AdminSignature,
        digest: &Digest,
        verify: Verify,
    ) -> Result<Rank, TrustError> {
        let (key, rank) = match &signed.signer {
            Signer::NetworkKey(key) if self.network_keys.contains(key) => (key, Rank::NetworkKey),
            Signer::NetworkKey(_) => return Err(TrustError::OtherNetwork),
            Signer::Host(host) if self.revoked.contains(&host.subject.name) => {
                return Err(TrustError::SignerRevoked(host.subject.name));
            }
            Signer::Host(host) if host.role == Role::Admin && self.current(host).role == Role::Admin => {
                self.check_chain(host, verify)?;
                (&host.subject.signing_key, Rank::Host)
            }
            Signer::Host(host) => return Err(TrustError::NoRight(host.subject.name)),
        };
        if verify(key, digest, &signed.signature) { Ok(rank) } else { Err(TrustError::Forged) }
    }

    /// Checks that a certificate's host belongs to the network.
    ///
    /// # Errors
    /// The host is revoked, or is neither listed in the roster nor certified by an admin.
    pub fn check(&self, presented: &Certificate, verify: Verify) -> Result<(), TrustError> {
        let name = presented.subject.name;
        if self.is_revoked(name) {
            return Err(TrustError::Revoked);
        }
        if self.listed.get(&name) == Some(&presented.subject) {
            return Ok(());
        }
        self.check_chain(self.current(presented), verify)
    }

    /// Returns whether this authority differs from `before` only by listing more hosts, so that it accepts all that one did.
    pub fn extends(&self, before: &Self) -> bool {
        let Self { network_keys, revoked, revoked_members, reissued, listed } = before;
        self.network_keys == *network_keys
            && self.revoked == *revoked
            && self.revoked_members == *revoked_members
            && self.reissued == *reissued
            && listed.iter().all(|(name, subject)| self.listed.get(name) == Some(subject))
    }

    /// Checks that a certificate is valid without the roster. Only then can its role and signer be believed.
    ///
    /// # Errors
    /// The certificate is ephemeral, its signer may not issue it, or its signature is wrong.
    pub fn check_chain(&self, certificate: &Certificate, verify: Verify) -> Result<(), TrustError> {
        let Certificate { subject, role, signature } = certificate;
        match (role, signature.signer.host()) {
            (Role::Ephemeral, _) => Err(TrustError::Unlisted),
            (Role::Admin, Some(host)) => Err(TrustError::NoRight(host)),
            (Role::Admin | Role::Member, _) => {
                self.check_signature(signature, &certificate::digest(subject, *role), verify)?;
                Ok(())
            }
        }
    }

    /// Returns the certificate in force for a host: a reissued one with the same subject, or else the presented one.
    pub fn current<'a>(&'a self, presented: &'a Certificate) -> &'a Certificate {
        match self.reissued.get(&presented.subject.name) {
            Some(reissued) if reissued.subject == presented.subject => reissued,
            _ => presented,
        }
    }

    /// Returns the hosts that a network key has made admins, and has not revoked.
    pub fn admins(&self) -> impl Iterator<Item = PeerName> {
        self.reissued.keys().copied().filter(|name| self.is_admin(*name))
    }

    /// Returns whether a network key has made this host an admin, and has not revoked it.
    pub fn is_admin(&self, host: PeerName) -> bool {
        self.reissued.get(&host).is_some_and(|certificate| certificate.role == Role::Admin)
            && !self.revoked.contains(&host)
    }

    /// Returns whether a host is revoked: by a network key or, unless it is an admin, by an admin host.
    pub fn is_revoked(&self, host: PeerName) -> bool {
        self.revoked.contains(&host) || (self.revoked_members.contains(&host) && !self.is_admin(host))
    }

    /// Returns all hosts for which [`Self::is_revoked`] is true.
    pub fn all_revoked(&self) -> BTreeSet<PeerName> {
        self.revoked.union(&self.revoked_members).copied().filter(|host| self.is_revoked(*host)).collect()
    }
}

/// A host's credentials in a network with certificates, and the means to check those of others.
#[derive(Debug, Clone)]
pub struct Member {
    /// The host's own signing key.
    pub key: SigningKey,
    /// The host's own certificate.
    pub certificate: Certificate,
    /// The trusted keys, revocations and roster that the host knows.
    pub authority: Authority,
    /// True if the host rejects unsigned data. False while a network with a password is being converted.
    pub is_enforced: bool,
    /// The function that verifies signatures.
    pub verify: Verify,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Admin, Binary, verify};

    fn key(n: u8) -> SigningKey {
        SigningKey::derive(&[n; 32])
    }

    fn subject(n: u8) -> Subject {
        Subject { name: PeerName::from_bytes([n; 6]), static_key: [n; 32], signing_key: key(n).public() }
    }

    /// Creates a network whose network key is key 0, and whose only admin is host 1.
    fn network() -> (Authority, Admin, Admin) {
        let root = Admin::network_key(key(0));
        let admin = Admin::host(key(1), root.certify(subject(1), Role::Admin));
        let authority = Authority { network_keys: [key(0).public()].into(), ..Authority::default() };
        (authority, root, admin)
    }

    #[test]
    fn only_a_network_key_certifies_admins_and_only_admins_certify_members() {
        let (authority, root, admin) = network();
        let member = Admin::host(key(2), root.certify(subject(2), Role::Member));
        let promoted_by_host = Admin::host(key(3), admin.certify(subject(3), Role::Admin));
        let other_network_key = Admin::network_key(key(4));
        let check = |by: &Admin, role| authority.check(&by.certify(subject(9), role), verify);
        assert_eq!(check(&root, Role::Admin), Ok(()));
        assert_eq!(check(&admin, Role::Member), Ok(()));
        assert_eq!(check(&admin, Role::Admin), Err(TrustError::NoRight(subject(1).name)));
        assert_eq!(check(&member, Role::Member), Err(TrustError::NoRight(subject(2).name)));
        assert_eq!(check(&promoted_by_host, Role::Member), Err(TrustError::NoRight(subject(1).name)));
        assert_eq!(check(&other_network_key, Role::Member), Err(TrustError::OtherNetwork));
    }

    #[test]
    fn certificates_from_a_revoked_admin_are_valid_only_if_reissued() {
        let (mut authority, root, admin) = network();
        let [kept, dropped] = [2, 3].map(|n| admin.certify(subject(n), Role::Member));
        let impostor = admin.certify(Subject { name: subject(2).name, ..subject(4) }, Role::Member);
        authority.revoked.insert(subject(1).name);
        authority.reissued.insert(subject(2).name, root.certify(subject(2), Role::Member));
        let rejected = Err(TrustError::SignerRevoked(subject(1).name));
        assert_eq!(
            [kept, dropped, impostor].map(|certificate| authority.check(&certificate, verify)),
            [Ok(()), rejected, rejected]
        );
    }

    #[test]
    fn an_admin_host_revokes_members_but_no_admins() {
        let (mut authority, root, _) = network();
        let [promoted, plain] = [2, 3].map(|n| root.certify(subject(n), Role::Member));
        authority.reissued.insert(subject(2).name, root.certify(subject(2), Role::Admin));
        authority.revoked_members = [subject(2).name, subject(3).name].into();
        assert_eq!(authority.check(&promoted, verify), Ok(()));
        assert_eq!(authority.check(&plain, verify), Err(TrustError::Revoked));
        assert_eq!(authority.all_revoked(), [subject(3).name].into());
    }

    #[test]
    fn a_listed_host_outlasts_its_signer_and_an_ephemeral_one_is_valid_only_while_listed() {
        let (mut authority, _, admin) = network();
        let member = admin.certify(subject(2), Role::Member);
        let ephemeral = admin.certify(subject(3), Role::Ephemeral);
        let impostor = admin.certify(Subject { name: subject(3).name, ..subject(4) }, Role::Ephemeral);
        assert_eq!(authority.check(&ephemeral, verify), Err(TrustError::Unlisted));
        authority.listed = [2, 3].map(|n| (subject(n).name, subject(n))).into();
        authority.network_keys = [key(9).public()].into();
        let checked = [member, ephemeral, impostor].map(|certificate| authority.check(&certificate, verify));
        assert_eq!(checked, [Ok(()), Ok(()), Err(TrustError::Unlisted)]);
    }

    #[test]
    fn a_listed_member_does_not_escape_its_revocation_by_claiming_to_be_an_admin() {
        let (mut authority, ..) = network();
        authority.listed.insert(subject(2).name, subject(2));
        authority.revoked_members.insert(subject(2).name);
        let forged = Admin::network_key(key(2)).certify(subject(2), Role::Admin);
        assert_eq!(authority.check(&forged, verify), Err(TrustError::Revoked));
    }

    #[test]
    fn a_demoted_admin_cannot_certify_members() {
        let (mut authority, root, admin) = network();
        authority.reissued.insert(subject(1).name, root.certify(subject(1), Role::Member));
        let admitted = admin.certify(subject(2), Role::Member);
        assert_eq!(authority.check(&admitted, verify), Err(TrustError::NoRight(subject(1).name)));
    }

    proptest! {
        #[test]
        fn a_certificate_with_one_flipped_bit_is_rejected(at: prop::sample::Index, bit in 0..8) {
            let (authority, _, admin) = network();
            let certificate = admin.certify(subject(2), Role::Member);
            prop_assert_eq!(certificate.to_string().parse(), Ok(certificate.clone()));
            let mut bytes = certificate.emit();
            *at.get_mut(&mut bytes) ^= 1_u8 << bit;
            prop_assert!(!Certificate::parse(&bytes).is_ok_and(|altered| authority.check(&altered, verify).is_ok()));
        }
    }
}
