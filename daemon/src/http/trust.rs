//! API handlers for certificates, admins and invitations.

use axum::extract::State;
use axum::response::Response;
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use weft_api::roster::{Departed, SetScope};
use weft_api::{routes, trust as api};
use weft_peer::{Cancellation, Failure, Goal, TAKEOVER_TIMEOUT};

use super::diagnosis::wait_for;
use super::{Body, Reply, Segment, command, query, respond};
use crate::daemon::{Completed, Handle};
use crate::host::random;

pub(super) fn routes() -> Router<Handle> {
    let convert = command(|peer, Body::<api::Convert>(how), now| peer.convert(how.force, &[secret()?, secret()?], now));
    let network_key = get(query(|peer, ()| peer.export_key()))
        .put(command(|peer, Body(key), now| peer.unlock(&key, now)))
        .delete(command(|peer, Body(how), now| peer.lock(how, now)))
        .post(command(|peer, Body(request), now| peer.recover(&request, &secret()?, now)));
    let replace_keys = command(|peer, Body(request), now| peer.replace_keys(&request, &secret()?, now));
    let admin = put(command(|peer, Segment::<String>(host), now| peer.add_admin(&host, now)))
        .delete(command(|peer, Segment::<String>(host), now| peer.remove_admin(&host, now)));
    let set_scope = command(|peer, (Segment::<String>(host), Body::<SetScope>(scope)), now| {
        peer.set_scope(&host, &scope.namespaces, now)
    });
    let cancel = command(|peer, Segment::<String>(id), now| {
        Ok(peer.cancel_invitation(&id, Cancellation::KeepHosts, now)?.with(()))
    });
    let revoke_invited =
        command(|peer, Segment::<String>(id), now| peer.cancel_invitation(&id, Cancellation::RevokeHosts, now));
    let revoke = command(|peer, Body::<api::RevokeHosts>(request), now| peer.revoke_hosts(&request.hosts, now));
    let lift = command(|peer, Segment::<String>(host), now| peer.lift_revocation(&host, now));
    Router::new()
        .route(routes::TRUST, get(trust).post(convert))
        .route(routes::ROSTER, get(roster))
        .route(routes::DEPARTURE, post(depart))
        .route(routes::NETWORK_KEY, network_key)
        .route(routes::KEY_REPLACEMENT, post(replace_keys))
        .route(routes::ADMIN, admin)
        .route(routes::SCOPE, put(set_scope))
        .route(routes::INVITATIONS, post(invite))
        .route(routes::ROSTER_INVITATIONS, post(invite))
        .route(routes::INVITATION, delete(cancel))
        .route(routes::INVITED_HOSTS, delete(revoke_invited))
        .route(routes::REVOCATIONS, post(revoke))
        .route(routes::REVOCATION, delete(lift))
        .route(routes::TAKEOVER, post(await_takeover))
}

async fn trust(State(daemon): State<Handle>) -> Response {
    respond(daemon.call(|daemon, now| daemon.peer.status().trust(now)).await)
}

async fn roster(State(daemon): State<Handle>) -> Response {
    respond(daemon.call(|daemon, now| daemon.peer.status().roster(now)).await)
}

async fn invite(State(daemon): State<Handle>, Body(request): Body<api::Invite>) -> Reply<Completed<api::Invited>> {
    daemon.command(|peer, now| peer.found_if_paired(&[secret()?, secret()?], now)).await?;
    wait_for(&daemon, Goal::Founding).await?;
    Ok(daemon.complete(move |peer, now| peer.invite(&request, secret()?, now)).await?)
}

async fn await_takeover(
    State(daemon): State<Handle>,
    Body(api::AwaitTakeover { hosts }): Body<api::AwaitTakeover>,
) -> Reply<Completed<api::Takeover>> {
    let awaited = hosts.clone();
    // The peer ends each takeover in its time.
    daemon.until(2 * TAKEOVER_TIMEOUT, move |peer| !peer.is_taking_over(&awaited)).await?;
    Ok(daemon.complete(move |peer, _| peer.report_takeover(&hosts)).await?)
}

async fn depart(State(daemon): State<Handle>) -> Reply<Json<Departed>> {
    daemon.command(|peer, now| peer.depart(now)).await?;
    Ok(Json(daemon.query(|peer| Departed { is_revoked: peer.status().has_departed() }).await?))
}

fn secret() -> Result<[u8; 32], Failure> {
    random::seed().map_err(Failure::unavailable)
}
