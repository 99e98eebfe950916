//! Calls about certificates, admins and invitations.

use hyper::Method;

use super::{Called, Client, NOTHING, unless_older};
use crate::roster::{Departed, InviteHosts, ReplaceKey, ReplacedKey, Roster, SetScope};
use crate::routes;
use crate::trust::{Convert, Host, Invite, Invited, Kept, Lock, NetworkKey, Recover, RevokeHosts, Trust};

impl Client {
    /// How the network admits hosts.
    pub async fn trust(&self) -> Called<Trust> {
        unless_older(self.get(routes::TRUST).await)
    }

    /// The hosts that may connect. A router of release 0.2.0 knows of none.
    pub async fn roster(&self) -> Called<Roster> {
        unless_older(self.get(routes::ROSTER).await)
    }

    /// Asks the admins to end this host's certificate, once its addresses are handed over.
    pub async fn depart(&self) -> Called<Departed> {
        unless_older(self.ask(Method::POST, routes::DEPARTURE, NOTHING).await)
    }

    /// Begins to give the network certificates.
    pub async fn convert(&self, how: Convert) -> Called<()> {
        self.tell(Method::POST, routes::TRUST, Some(&how)).await
    }

    /// Makes an invitation.
    pub async fn invite(&self, request: &Invite) -> Called<Invited> {
        self.ask(Method::POST, routes::INVITATIONS, Some(request)).await
    }

    /// Makes an invitation for ephemeral or scoped hosts.
    pub async fn invite_hosts(&self, request: &InviteHosts) -> Called<Invited> {
        self.ask(Method::POST, routes::ROSTER_INVITATIONS, Some(request)).await
    }

    /// Sets or ends the scope of a host.
    pub async fn set_scope(&self, host: &str, request: &SetScope) -> Called<()> {
        self.tell(Method::PUT, &routes::scope(host), Some(request)).await
    }

    /// Ends an invitation, and revokes the members that came by it; returns those.
    pub async fn revoke_invitation(&self, id: &str) -> Called<Vec<Host>> {
        self.ask(Method::DELETE, &routes::invited_hosts(id), NOTHING).await
    }

    /// Ends an invitation.
    pub async fn cancel_invitation(&self, id: &str) -> Called<()> {
        self.delete(&routes::invitation(id)).await
    }

    /// Makes a host an admin.
    pub async fn add_admin(&self, host: &str) -> Called<()> {
        self.tell(Method::PUT, &routes::admin(host), NOTHING).await
    }

    /// Makes an admin a member again.
    pub async fn remove_admin(&self, host: &str) -> Called<Kept> {
        self.ask(Method::DELETE, &routes::admin(host), NOTHING).await
    }

    /// Lifts the revocation of a host.
    pub async fn lift_revocation(&self, host: &str) -> Called<()> {
        self.delete(&routes::revocation(host)).await
    }

    /// Shuts hosts out of a network with certificates.
    pub async fn revoke_hosts(&self, request: &RevokeHosts) -> Called<Kept> {
        self.ask(Method::POST, routes::REVOCATIONS, Some(request)).await
    }

    /// The network key that this host has saved.
    pub async fn export_key(&self) -> Called<NetworkKey> {
        self.get(routes::NETWORK_KEY).await
    }

    /// Gives this host the network key.
    pub async fn unlock(&self, key: &NetworkKey) -> Called<()> {
        self.tell(Method::PUT, routes::NETWORK_KEY, Some(key)).await
    }

    /// Has this host forget the network key.
    pub async fn lock(&self, how: Lock) -> Called<()> {
        self.tell(Method::DELETE, routes::NETWORK_KEY, Some(&how)).await
    }

    /// Replaces all network keys by one.
    pub async fn replace_keys(&self, request: &ReplaceKey) -> Called<ReplacedKey> {
        self.ask(Method::POST, routes::KEY_REPLACEMENT, Some(request)).await
    }

    /// Has this host trust a further network key.
    pub async fn recover(&self, request: &Recover) -> Called<Recover> {
        self.ask(Method::POST, routes::NETWORK_KEY, Some(request)).await
    }
}
