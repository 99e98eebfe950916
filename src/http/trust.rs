//! The calls about certificates, admins and invitations.

use axum::extract::State;
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use weft_api::{routes, trust as api};
use weft_gossip::Kind;
use weft_peer::{Failure, Goal};

use super::diagnosis::wait_for;
use super::{Body, Reply, Segment, command, query, respond};
use crate::daemon::Handle;
use crate::host::random;

pub(super) fn routes() -> Router<Handle> {
    let trust = async |State(daemon): State<Handle>| respond(daemon.call(|daemon, now| daemon.peer.trust(now)).await);
    let convert = command(|peer, Body::<api::Convert>(how), now| peer.convert(how.force, &[secret()?, secret()?], now));
    let network_key = get(query(|peer, ()| peer.export_key()))
        .put(command(|peer, Body(key), now| peer.unlock(&key, now)))
        .delete(command(|peer, Body(how), now| peer.lock(how, now)))
        .post(command(|peer, Body(request), now| peer.recover(&request, &secret()?, now)));
    let add_admin = command(|peer, Segment::<String>(host), now| peer.add_admin(&host, now));
    let cancel = command(|peer, Segment::<String>(id), now| peer.remove(Kind::Invitation, &id, now));
    let revoke = command(|peer, Body::<api::RevokeHosts>(request), now| peer.revoke_hosts(&request.hosts, now));
    Router::new()
        .route(routes::TRUST, get(trust).post(convert))
        .route(routes::NETWORK_KEY, network_key)
        .route(routes::ADMIN, put(add_admin))
        .route(routes::INVITATIONS, post(invite))
        .route(routes::INVITATION, delete(cancel))
        .route(routes::REVOCATIONS, post(revoke))
}

async fn invite(State(daemon): State<Handle>, Body(request): Body<api::Invite>) -> Reply<Json<api::Invited>> {
    daemon.command(|peer, now| peer.found_if_alone(&[secret()?, secret()?], now)).await?;
    wait_for(&daemon, Goal::Founding).await?;
    Ok(Json(daemon.command(move |peer, now| peer.invite(&request, secret()?, now)).await?))
}

fn secret() -> Result<[u8; 32], Failure> {
    random::seed().map_err(Failure::unavailable)
}
