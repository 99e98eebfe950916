//! Calls about certificates, admins and invitations.

use reqwest::Method;
use weft_wire::PeerName;

use super::{Called, Client, NO_BODY};
use crate::roster::{Change, Departed, ReplaceKey, ReplacedKey, Roster, SetScope};
use crate::routes;
use crate::trust::{
    AwaitTakeover, Convert, Host, Invite, Invited, Kept, Lock, NetworkKey, Recover, RevokeHosts, RevokedHosts,
    Takeover, Trust,
};

impl Client {
    /// Returns the network's certificate state: admins, revoked hosts, invitations and this host's role.
    pub async fn trust(&self) -> Called<Trust> {
        self.get(routes::TRUST).await
    }

    /// Returns the hosts that may connect.
    pub async fn roster(&self) -> Called<Roster> {
        self.get(routes::ROSTER).await
    }

    /// Returns a sentence for each protection or thing in use that a change would end.
    pub async fn consequences(&self, change: &Change) -> Called<Vec<String>> {
        self.fetch(Method::POST, routes::CONSEQUENCES, Some(change)).await
    }

    /// Asks the admins to revoke this host's certificate. Call it after the host's addresses are handed over.
    pub async fn depart(&self) -> Called<Departed> {
        self.fetch(Method::POST, routes::DEPARTURE, NO_BODY).await
    }

    /// Starts converting the network from a password to certificates.
    pub async fn convert(&self, how: Convert) -> Called<()> {
        self.send(Method::POST, routes::TRUST, Some(&how)).await
    }

    /// Creates an invitation, and returns its token.
    pub async fn invite(&self, request: &Invite) -> Called<Invited> {
        self.fetch(Method::POST, routes::INVITATIONS, Some(request)).await
    }

    /// Sets or removes the scope of a host.
    pub async fn set_scope(&self, host: &str, request: &SetScope) -> Called<()> {
        self.send(Method::PUT, &routes::scope(host), Some(request)).await
    }

    /// Cancels an invitation, revokes the members that joined with it, and returns those members.
    pub async fn revoke_invitation(&self, id: &str) -> Called<Vec<Host>> {
        self.fetch(Method::DELETE, &routes::invited_hosts(id), NO_BODY).await
    }

    /// Cancels an invitation, so that no further host can join with it.
    pub async fn cancel_invitation(&self, id: &str) -> Called<()> {
        self.delete(&routes::invitation(id)).await
    }

    /// Makes a host an admin.
    pub async fn add_admin(&self, host: &str) -> Called<()> {
        self.send(Method::PUT, &routes::admin(host), NO_BODY).await
    }

    /// Demotes an admin to a member.
    pub async fn remove_admin(&self, host: &str) -> Called<Kept> {
        self.fetch(Method::DELETE, &routes::admin(host), NO_BODY).await
    }

    /// Lifts the revocation of a host.
    pub async fn lift_revocation(&self, host: &str) -> Called<()> {
        self.delete(&routes::revocation(host)).await
    }

    /// Revokes hosts in a network with certificates, so that they can no longer connect.
    pub async fn revoke_hosts(&self, request: &RevokeHosts) -> Called<RevokedHosts> {
        self.fetch(Method::POST, routes::REVOCATIONS, Some(request)).await
    }

    /// Waits until the router has taken over the addresses of hosts that it has just revoked.
    pub async fn await_takeover(&self, hosts: Vec<PeerName>) -> Called<Takeover> {
        self.fetch_from_peers(Method::POST, routes::TAKEOVER, &AwaitTakeover { hosts }).await
    }

    /// Returns the network key that this host has saved.
    pub async fn export_key(&self) -> Called<NetworkKey> {
        self.get(routes::NETWORK_KEY).await
    }

    /// Gives this host the network key.
    pub async fn unlock(&self, key: &NetworkKey) -> Called<()> {
        self.send(Method::PUT, routes::NETWORK_KEY, Some(key)).await
    }

    /// Makes this host forget the network key.
    pub async fn lock(&self, how: Lock) -> Called<()> {
        self.send(Method::DELETE, routes::NETWORK_KEY, Some(&how)).await
    }

    /// Replaces all network keys with a single key.
    pub async fn replace_keys(&self, request: &ReplaceKey) -> Called<ReplacedKey> {
        self.fetch(Method::POST, routes::KEY_REPLACEMENT, Some(request)).await
    }

    /// Makes this host trust an additional network key.
    pub async fn recover(&self, request: &Recover) -> Called<Recover> {
        self.fetch(Method::POST, routes::NETWORK_KEY, Some(request)).await
    }
}
