//! API handlers for diagnosis: problems, surveys, the containers of all hosts, the inspection of one, the paths to a host,
//! and the wait after a change.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use tokio::time::sleep;
use weft_api::container_fault::{self, ContainerFault};
use weft_api::directory::Containers;
use weft_api::discovery::Listing;
use weft_api::inspection::{Inspect, Inspection};
use weft_api::monitoring::{ContainerTraffic, Problem};
use weft_api::paths::HostPaths;
use weft_api::survey::{Survey, SurveyOptions};
use weft_api::{gateway_bridge, routes};
use weft_peer::{
    Check, Failure, Goal, NetworkSnapshot, Now, Peer, Pending, ReplyData, SurveyDetails, keep_problems_of,
};
use weft_settings::parse::peer_name;
use weft_wire::PeerName;

use super::{Body, Reply, Segment, command, query};
use crate::daemon::Handle;
use crate::host::clock::now;
use crate::host::{inspection, traffic};

/// The longest wait for a change of the discovered containers or of the copies, well within the patience of a client.
const CHANGE_WAIT: Duration = Duration::from_secs(6);

pub(super) fn routes() -> Router<Handle> {
    let problems = command(|peer, (Segment::<String>(source), Body(all)), _| peer.report_problems(&source, all));
    let container_faults = command(|peer, Body::<Vec<ContainerFault>>(all), _| {
        peer.report_problems(container_fault::SOURCE, all.into_iter().map(Problem::from).collect())
    });
    let bridge_faults = command(|peer, Body::<Vec<gateway_bridge::Fault>>(all), _| {
        peer.report_problems(gateway_bridge::SOURCE, all.into_iter().map(Problem::from).collect())
    });
    Router::new()
        .route(routes::PROBLEMS, put(problems))
        .route(routes::CONTAINER_FAULTS, put(container_faults))
        .route(routes::GATEWAY_BRIDGE_FAULTS, put(bridge_faults))
        .route(routes::SURVEY, get(survey))
        .route(routes::CONTAINERS, get(containers))
        .route(routes::SURVEY_CONTAINERS, get(survey_containers))
        .route(routes::DISCOVERY, put(command(|peer, Body(report), now| peer.report_for_discovery(report, now))))
        .route(routes::DISCOVERED, get(discovered))
        .route(routes::COPIES_CHANGE, get(copies_change))
        .route(routes::INSPECT, post(inspect))
        .route(routes::PATHS, get(paths))
        .route(routes::EVENTS, get(query(|peer, Segment(after)| Ok(peer.events(after)))))
        .route(routes::TRAFFIC, get(async |State(daemon)| traffic(&daemon).await.map(Json)))
}

/// Waits until other hosts have reached a goal, and returns the peer's findings.
pub(super) async fn wait_for(daemon: &Handle, goal: Goal) -> Result<Vec<String>, Failure> {
    match daemon.request(|daemon, now| daemon.peer.wait_for(goal, now)).await? {
        ((), ReplyData::Findings(findings)) => Ok(findings),
        ((), ReplyData::Done | ReplyData::Address(_) | ReplyData::Attached(_) | ReplyData::Survey(..)) => {
            Ok(Vec::new())
        }
    }
}

/// Starts a survey of other hosts, and waits for their answers.
async fn run_survey(
    daemon: &Handle,
    begin: impl FnOnce(&mut Peer, Now) -> Result<Pending<()>, Failure> + Send + 'static,
) -> Result<(Survey, BTreeMap<PeerName, SurveyDetails>), Failure> {
    match daemon.request(|daemon, now| begin(&mut daemon.peer, now)).await? {
        ((), ReplyData::Survey(survey, details)) => Ok((survey, details)),
        ((), ReplyData::Done | ReplyData::Address(_) | ReplyData::Attached(_) | ReplyData::Findings(_)) => {
            Err(Failure::unavailable("the survey has no result"))
        }
    }
}

async fn survey(State(daemon): State<Handle>, Body(options): Body<SurveyOptions>) -> Reply<Json<Survey>> {
    let mut check = Check::default();
    loop {
        let mut survey = judged_survey(&daemon).await?;
        if let Some(host) = &options.host {
            keep_problems_of(&mut survey, host, peer_name(host).ok())?;
        }
        if !options.lasting {
            return Ok(Json(survey));
        }
        if let Some(lasting) = check.handle_problems(survey.problems, now()) {
            survey.problems = lasting;
            return Ok(Json(survey));
        }
        sleep(Check::PAUSE).await;
    }
}

async fn judged_survey(daemon: &Handle) -> Result<Survey, Failure> {
    let (survey, _) = run_survey(daemon, Peer::survey).await?;
    let mut survey = daemon.call(|daemon, now| daemon.peer.judge(survey, now)).await?;
    let usage = daemon.examine(Peer::network_snapshot, NetworkSnapshot::usage).await?;
    let unused = usage.notes(&survey);
    survey.notes.extend(unused);
    Ok(survey)
}

pub(super) async fn traffic(daemon: &Handle) -> Reply<Vec<ContainerTraffic>> {
    Ok(daemon.examine(|peer| peer.status().local_containers(), |containers| traffic::read(containers)).await?)
}

pub(super) async fn containers(State(daemon): State<Handle>) -> Reply<Json<Containers>> {
    list(&daemon, BTreeMap::new()).await
}

async fn survey_containers(State(daemon): State<Handle>) -> Reply<Json<Containers>> {
    list(&daemon, run_survey(&daemon, Peer::survey_containers).await?.1).await
}

async fn list(daemon: &Handle, answers: BTreeMap<PeerName, SurveyDetails>) -> Reply<Json<Containers>> {
    let reported = answers.into_iter().filter_map(|(peer, details)| Some((peer, details.containers?)));
    let listed = daemon.examine(
        |peer| peer.status().directory(),
        |directory| Containers::new(directory.containers(reported.collect()), directory.nodes().clone()),
    );
    Ok(Json(listed.await?))
}

async fn discovered(State(daemon): State<Handle>, Segment(version): Segment<u64>) -> Reply<Json<Option<Listing>>> {
    daemon.call(|daemon, now| daemon.peer.discover(now)).await?;
    wait_for_change(&daemon, move |peer| peer.has_discovered_since(version)).await?;
    Ok(Json(daemon.query(move |peer| peer.has_discovered_since(version).then(|| peer.discovered())).await?))
}

async fn copies_change(State(daemon): State<Handle>, Segment(version): Segment<u64>) -> Reply<Json<u64>> {
    wait_for_change(&daemon, move |peer| peer.status().copies_version() != version).await?;
    Ok(Json(daemon.query(|peer| peer.status().copies_version()).await?))
}

async fn wait_for_change(daemon: &Handle, has_changed: impl Fn(&Peer) -> bool + Send + 'static) -> Reply<()> {
    // A handover waits for all calls.
    let gate = daemon.call(|daemon, _| daemon.io.gate.clone()).await?;
    daemon.until(CHANGE_WAIT, move |peer| gate.is_closed() || has_changed(peer)).await?;
    Ok(())
}

async fn inspect(State(daemon): State<Handle>, Body(request): Body<Inspect>) -> Reply<Json<Inspection>> {
    if let Some(site) = daemon.query(move |peer| peer.status().attach_point(request.container)).await? {
        return Ok(Json(inspection::inspect(site, request).await?));
    }
    let (_, mut answers) = run_survey(&daemon, move |peer, now| peer.inspect(request, now)).await?;
    let why = match answers.pop_first().map(|(_, details)| details.inspection) {
        Some(Some(inspection)) => return Ok(Json(inspection)),
        Some(None) => "its host cannot inspect it",
        None => "its host does not answer",
    };
    Err(Failure::unavailable(why).into())
}

async fn paths(State(daemon): State<Handle>, Path(host): Path<String>) -> Reply<Json<HostPaths>> {
    Ok(Json(daemon.call(move |daemon, now| daemon.peer.status().paths(&host, now)).await??))
}
