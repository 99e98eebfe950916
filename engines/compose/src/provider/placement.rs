//! Refuses an `up` that would apply one host's files to another, or take a service away from its data.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::time::{Instant, sleep};
use weft_api::Client;
use weft_api::home::{DataCopy, Role};
use weft_docker::compose_folder::{ComposeFolder, DOCKER_IDENTITY};
use weft_terminal::caller::CommandResult;
use weft_terminal::output::joined;

use super::invocation::Invocation;
use super::wait::{POLL_INTERVAL, Wait};

/// The time before a refusal, in which a take or a `down -v` that has just ended on another host becomes known here.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);

/// Returns the name of this host. Fails unless Compose talks to its Docker, and uses the files that are `meant` for it.
pub(super) async fn check_host(
    folder: &ComposeFolder,
    meant: Option<&str>,
    placed: &[&Wait],
    invocation: &Invocation,
) -> anyhow::Result<String> {
    let here = folder.host().context("weft has not said which host this is: start it here")?;
    if let Some(meant) = meant {
        let is_named = |host: &str| placed.iter().any(|wait| wait.hosts.contains(host));
        ensure!(
            meant == here || !is_named(meant) && !is_named(&here),
            "these settings were resolved for another host than {here}: give this host the project's own files, and not the output of `docker compose config`"
        );
    }
    let mut info = Command::new("docker");
    info.args(&invocation.of_docker).args(["info", "--format", DOCKER_IDENTITY]).stdin(Stdio::null());
    // A host may have Compose alone, which then has its usual socket.
    if let Ok(output) = info.output() {
        let own = folder.client().docker_identity().await.context("weft's Docker plugin does not answer")?;
        ensure!(
            String::from_utf8_lossy(&output.stdout).trim() == own,
            "Compose talks to another Docker than that of {here}, and would give it the services of {here}: run it on that host, without DOCKER_HOST or a context"
        );
    }
    Ok(here)
}

/// Fails if the placement would leave data behind that is on this host, or start a service here without its data.
pub(super) async fn check_homes(router: &Client, project: &str, here: &str, placed: &[&Wait]) -> CommandResult {
    let deadline = Instant::now() + REFUSAL_DELAY;
    loop {
        let mut copies = router.copies().await?;
        copies.retain(|copy| copy.counts_for(project));
        let objections = Vec::from_iter(placed.iter().filter_map(|wait| objection(wait, here, &copies)));
        if objections.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!("{}", objections.join("; "));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn objection(Wait { service, hosts, .. }: &Wait, here: &str, copies: &[DataCopy]) -> Option<String> {
    let copies = Vec::from_iter(copies.iter().filter(|copy| copy.service == *service));
    let homes = Vec::from_iter(copies.iter().filter(|copy| copy.role == Role::Home));
    let own = copies.iter().find(|copy| copy.is_local).map(|copy| copy.role);
    if !hosts.contains(here) && own != Some(Role::Home) {
        return None;
    }
    let take = format!("`weft project take {service}`");
    if homes.iter().any(|home| !home.is_on(hosts)) {
        let kept = homes.iter().find(|home| home.is_on(hosts));
        let homes = joined(homes.iter().map(|home| &home.host), ",");
        let keep = format!("`weft setup compose --place {service}={homes}`");
        let remedy = match kept {
            Some(kept) => {
                format!("to go on without the data of the others, run {take} on {}, or keep all with {keep}", kept.host)
            }
            None => format!("keep it there with {keep}, or copy its data and run {take} on {}", joined(hosts, " or ")),
        };
        return Some(format!(
            "{service} has its data on {homes}, but these files place it on {}: {remedy}",
            joined(hosts, ",")
        ));
    }
    if own == Some(Role::Home) {
        None
    } else if homes.iter().any(|home| home.host.eq_ignore_ascii_case(here)) {
        Some(format!(
            "{service} has its data on a host of the same name: if that is this machine before a reset, or you have restored the data here, run {take}; otherwise rename one of the hosts"
        ))
    } else if own == Some(Role::Former) || own.is_some() && homes.is_empty() {
        Some(format!(
            "the data of {service} on {here} is not what its clients have had last: remove its volumes here, or run {take} to serve them as they are"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placement_is_refused_where_it_leaves_data_or_would_serve_other_data() {
        use Role::{Former, Home, Second};
        for (hosts, copies, expected) in [
            ("here", &[][..], ""),
            ("b", &[("here", Home)], "has its data on a, but"),
            ("here", &[("here", Home), ("b", Former)], ""),
            ("here", &[("here", Home), ("b", Home)], "to go on without the data of the others"),
            ("here", &[("b", Home)], "has its data on b, but"),
            ("c", &[("b", Home), ("here", Second)], ""),
            ("here,b", &[("b", Home), ("here", Second)], ""),
            ("here,b", &[("b", Home), ("here", Former)], "not what its clients have had"),
            ("here", &[("here", Second)], "not what its clients have had"),
            ("here", &[("namesake", Home)], "a host of the same name"),
        ] {
            let copies = copies.iter().map(|(host, role)| {
                let mut copy = DataCopy::default();
                copy.service = "db".to_owned();
                copy.host = host.replace("here", "a").replace("namesake", "A");
                copy.role = *role;
                copy.is_local = *host == "here";
                copy
            });
            let placed = hosts.replace("here", "a");
            let found = objection(&Wait::parse(&format!("db:only:{placed}")).unwrap(), "a", &Vec::from_iter(copies));
            let found = found.unwrap_or_default();
            let has_remedy = found.contains("`weft project take db`");
            assert!(found.contains(expected) && has_remedy != expected.is_empty(), "{hosts}: {found}");
        }
    }
}
