//! Which certificates and signatures a host accepts.
//!
//! Power flows one way: a network key makes and revokes admin hosts, and those admit and revoke members. So no two
//! revocations can cancel each other, and hosts that know the same ones judge alike, in whatever order they came.
//!
//! A host belongs to the network if the roster lists it, or if an admin has signed its certificate. The roster keeps hosts
//! in when their signer's right or key ends. The signature lets a new host in before all have heard of it.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use weft_wire::PeerName;

use crate::certificate::{self, AdminSignature, Certificate, Role, Signer, Subject};
use crate::key::{Digest, Fingerprint, PublicKey, SigningKey, Verify};

/// What a host knows of its network's admins and revocations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Authority {
    /// The keys that all trust begins with. There are several only after one was lost.
    pub network_keys: BTreeSet<PublicKey>,
    /// The hosts that a network key has revoked.
    pub revoked: BTreeSet<PeerName>,
    /// Those that an admin host has revoked, which counts unless they are admins too.
    pub revoked_members: BTreeSet<PeerName>,
    /// Certificates by a network key that take the place of those that hosts show.
    pub reissued: BTreeMap<PeerName, Certificate>,
    /// The hosts that the roster lists, revoked ones included.
    pub listed: BTreeMap<PeerName, Subject>,
}

/// How much a signature counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// It is an admin host's.
    Host,
    /// It is a network key's.
    NetworkKey,
}

/// Why a certificate or signature does not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Distrust {
    /// It leads to an unknown network key.
    #[error("it is of another network, or one of the two hosts has missed the replacement of the network key")]
    OtherNetwork,
    /// It is not what was signed.
    #[error("its signature is wrong")]
    Forged,
    /// Its signer has no right to sign that.
    #[error("its signer {0} may not sign it")]
    NoRight(PeerName),
    /// Its signer has lost that right.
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
    /// The network's name.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.network_keys)
    }

    /// Checks that an admin has signed a digest.
    ///
    /// # Errors
    /// [`Distrust`].
    pub fn check_signature(&self, signed: &AdminSignature, digest: &Digest, verify: Verify) -> Result<Rank, Distrust> {
        let (key, rank) = match &signed.signer {
            Signer::NetworkKey(key) if self.network_keys.contains(key) => (key, Rank::NetworkKey),
            Signer::NetworkKey(_) => return Err(Distrust::OtherNetwork),
            Signer::Host(host) if self.revoked.contains(&host.subject.name) => {
                return Err(Distrust::SignerRevoked(host.subject.name));
            }
            Signer::Host(host) if host.role == Role::Admin && self.current(host).role == Role::Admin => {
                self.check_chain(host, verify)?;
                (&host.subject.signing_key, Rank::Host)
            }
            Signer::Host(host) => return Err(Distrust::NoRight(host.subject.name)),
        };
        if verify(key, digest, &signed.signature) { Ok(rank) } else { Err(Distrust::Forged) }
    }

    /// Checks that a certificate's host belongs to the network.
    ///
    /// # Errors
    /// [`Distrust`].
    pub fn check(&self, shown: &Certificate, verify: Verify) -> Result<(), Distrust> {
        let name = shown.subject.name;
        if self.is_revoked(name) {
            return Err(Distrust::Revoked);
        }
        if self.listed.get(&name) == Some(&shown.subject) {
            return Ok(());
        }
        self.check_chain(self.current(shown), verify)
    }

    /// Checks that a certificate counts without the roster. Only then can its role and signer be believed.
    ///
    /// # Errors
    /// [`Distrust`].
    pub fn check_chain(&self, certificate: &Certificate, verify: Verify) -> Result<(), Distrust> {
        let Certificate { subject, role, signature } = certificate;
        match (role, signature.signer.host()) {
            (Role::Ephemeral, _) => Err(Distrust::Unlisted),
            (Role::Admin, Some(host)) => Err(Distrust::NoRight(host)),
            (Role::Admin | Role::Member, _) => {
                self.check_signature(signature, &certificate::digest(subject, *role), verify).map(drop)
            }
        }
    }

    /// The certificate that counts for a host that shows this one.
    pub fn current<'a>(&'a self, shown: &'a Certificate) -> &'a Certificate {
        let reissued = self.reissued.get(&shown.subject.name);
        reissued.filter(|it| it.subject == shown.subject).unwrap_or(shown)
    }

    /// The hosts whose certificates make them admins.
    pub fn admins(&self) -> impl Iterator<Item = PeerName> {
        self.reissued.keys().copied().filter(|name| self.is_admin(*name))
    }

    /// Whether a network key has made this host an admin, and has not revoked it.
    pub fn is_admin(&self, host: PeerName) -> bool {
        self.reissued.get(&host).is_some_and(|certificate| certificate.role == Role::Admin)
            && !self.revoked.contains(&host)
    }

    /// Whether a revocation of this host counts.
    pub fn is_revoked(&self, host: PeerName) -> bool {
        self.revoked.contains(&host) || self.revoked_members.contains(&host) && !self.is_admin(host)
    }

    /// All hosts that are revoked.
    pub fn all_revoked(&self) -> BTreeSet<PeerName> {
        self.revoked.union(&self.revoked_members).copied().filter(|host| self.is_revoked(*host)).collect()
    }
}

/// A host of a network with certificates: what it signs with, and what it judges others by.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its own key.
    pub key: SigningKey,
    /// Its certificate.
    pub certificate: Certificate,
    /// What it knows of the network.
    pub authority: Authority,
    /// Whether it refuses what is not signed. It does not while a network with a password is being converted.
    pub is_enforced: bool,
    /// How it checks signatures.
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

    /// The network key is number 0, and host 1 is an admin.
    fn network() -> (Authority, Admin, Admin) {
        let root = Admin::network_key(key(0));
        let admin = Admin::host(key(1), root.certify(subject(1), Role::Admin));
        let authority = Authority { network_keys: [key(0).public()].into(), ..Authority::default() };
        (authority, root, admin)
    }

    #[test]
    fn only_a_network_key_makes_admins_and_only_admins_admit() {
        let (authority, root, admin) = network();
        let member = Admin::host(key(2), root.certify(subject(2), Role::Member));
        let upstart = Admin::host(key(3), admin.certify(subject(3), Role::Admin));
        let stranger = Admin::network_key(key(4));
        let check = |by: &Admin, role| authority.check(&by.certify(subject(9), role), verify);
        let no_right = |n| Err(Distrust::NoRight(subject(n).name));
        assert_eq!(check(&root, Role::Admin), Ok(()));
        assert_eq!(check(&admin, Role::Member), Ok(()));
        assert_eq!(check(&admin, Role::Admin), no_right(1));
        assert_eq!(check(&member, Role::Member), no_right(2));
        assert_eq!(check(&upstart, Role::Member), no_right(1));
        assert_eq!(check(&stranger, Role::Member), Err(Distrust::OtherNetwork));
    }

    #[test]
    fn what_a_revoked_admin_signed_counts_only_where_it_is_reissued() {
        let (mut authority, root, admin) = network();
        let [kept, dropped] = [2, 3].map(|n| admin.certify(subject(n), Role::Member));
        let impostor = admin.certify(Subject { name: subject(2).name, ..subject(4) }, Role::Member);
        authority.revoked.insert(subject(1).name);
        authority.reissued.insert(subject(2).name, root.certify(subject(2), Role::Member));
        let void = Err(Distrust::SignerRevoked(subject(1).name));
        assert_eq!([kept, dropped, impostor].map(|it| authority.check(&it, verify)), [Ok(()), void, void]);
    }

    #[test]
    fn an_admin_host_revokes_members_but_no_admins() {
        let (mut authority, root, _) = network();
        let [promoted, plain] = [2, 3].map(|n| root.certify(subject(n), Role::Member));
        authority.reissued.insert(subject(2).name, root.certify(subject(2), Role::Admin));
        authority.revoked_members = [subject(2).name, subject(3).name].into();
        assert_eq!(authority.check(&promoted, verify), Ok(()));
        assert_eq!(authority.check(&plain, verify), Err(Distrust::Revoked));
        assert_eq!(authority.all_revoked(), [subject(3).name].into());
    }

    #[test]
    fn a_listed_host_outlasts_its_signer_and_an_ephemeral_one_counts_only_while_it_is_listed() {
        let (mut authority, _, admin) = network();
        let member = admin.certify(subject(2), Role::Member);
        let ephemeral = admin.certify(subject(3), Role::Ephemeral);
        let impostor = admin.certify(Subject { name: subject(3).name, ..subject(4) }, Role::Ephemeral);
        assert_eq!(authority.check(&ephemeral, verify), Err(Distrust::Unlisted));
        authority.listed = [2, 3].map(|n| (subject(n).name, subject(n))).into();
        authority.network_keys = [key(9).public()].into();
        let checked = [member, ephemeral, impostor].map(|certificate| authority.check(&certificate, verify));
        assert_eq!(checked, [Ok(()), Ok(()), Err(Distrust::Unlisted)]);
    }

    #[test]
    fn a_listed_member_does_not_escape_its_revocation_by_claiming_to_be_an_admin() {
        let (mut authority, ..) = network();
        authority.listed.insert(subject(2).name, subject(2));
        authority.revoked_members.insert(subject(2).name);
        let forged = Admin::network_key(key(2)).certify(subject(2), Role::Admin);
        assert_eq!(authority.check(&forged, verify), Err(Distrust::Revoked));
    }

    #[test]
    fn an_admin_that_is_a_member_again_signs_nothing() {
        let (mut authority, root, admin) = network();
        authority.reissued.insert(subject(1).name, root.certify(subject(1), Role::Member));
        let admitted = admin.certify(subject(2), Role::Member);
        assert_eq!(authority.check(&admitted, verify), Err(Distrust::NoRight(subject(1).name)));
    }

    proptest! {
        #[test]
        fn no_bit_of_a_certificate_can_be_changed(at: prop::sample::Index, bit in 0..8) {
            let (authority, _, admin) = network();
            let certificate = admin.certify(subject(2), Role::Member);
            prop_assert_eq!(certificate.to_string().parse(), Ok(certificate.clone()));
            let mut bytes = certificate.emit();
            *at.get_mut(&mut bytes) ^= 1_u8 << bit;
            prop_assert!(!Certificate::parse(&bytes).is_ok_and(|it| authority.check(&it, verify).is_ok()));
        }
    }
}
